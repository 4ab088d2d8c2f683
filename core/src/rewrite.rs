//! Rewrites file contents that may exist only in the page cache.
//!
//! A failed fsync can mark pages clean that never reached the disk: reads still see them, but later syncs
//! skip them. After an unclean shutdown this cannot be ruled out. Rewriting dirties the pages, so the next
//! sync persists them.
//!
//! Call it before the first sync of a file that is reused after an unclean shutdown.

use alloc::vec;

use crate::error::{IoContext, IoOp, Result};
use crate::vfs::VfsFile;

const PIECE_BYTES: usize = 64 << 10;

/// Reads `from..to` and writes it in place, up to the end of the file.
pub(crate) fn rewrite_range<F: VfsFile>(file: &F, path: &str, from: u64, to: u64) -> Result<()> {
    rewrite_in_chunks(file, path, from, to, PIECE_BYTES)
}

/// [`rewrite_range`] with a buffer of at most `piece_bytes`.
pub(crate) fn rewrite_in_chunks<F: VfsFile>(
    file: &F,
    path: &str,
    from: u64,
    to: u64,
    piece_bytes: usize,
) -> Result<()> {
    let mut piece =
        vec![0u8; usize::try_from(to.saturating_sub(from)).unwrap_or(piece_bytes).min(piece_bytes)];
    let mut at = from;
    while at < to {
        let len = usize::try_from(to - at).unwrap_or(piece_bytes).min(piece_bytes);
        let read = file.read_at(&mut piece[..len], at).at("read", path)?;
        if read == 0 {
            break;
        }
        let write = || file.write_at(&piece[..read], at).at(IoOp::Write.name(), path);
        match write() {
            // A file system that copies on write keeps the old blocks until a sync.
            Err(error) if error.is_no_space() && at > from => {
                file.sync().at(IoOp::Sync.name(), path)?;
                write()
            }
            written => written,
        }?;
        at += read as u64;
    }
    Ok(())
}
