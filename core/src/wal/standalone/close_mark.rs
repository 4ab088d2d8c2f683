//! Tells a damaged last record from an incomplete one, after a clean close.
//!
//! The original walfs counts a record in the header before the record is durable, so a header alone proves
//! nothing about the last record. A close therefore copies the header, which it has stored after a sync, to a
//! file that walfs ignores. The copy vouches for the records as long as the header stays the same. So nobody
//! has to remove it, and a crash at any step leaves only a mark that does not count.

use nokv_formats::walfs::{CLOSE_MARK_BYTES, CLOSE_MARK_FILE_NAME, SegmentHeader, close_mark};

use crate::error::{IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::wal::survey::Surveyed;
use crate::wal::tail::write_temporary;

/// Stores the mark for the synced last segment.
pub(super) fn write<V: Vfs>(fs: &V, dir: &str, segment: u32, header: &SegmentHeader) -> Result<()> {
    let mark = close_mark(segment, header);
    if header.entry_count == 0 || read(fs, dir)? == Some(mark) {
        return Ok(());
    }
    let path = join(dir, CLOSE_MARK_FILE_NAME);
    let temporary = write_temporary(fs, &path, &mark)?;
    fs.rename(&temporary, &path).at(IoOp::Rename.name(), &path)?;
    fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)
}

/// Sets [`Surveyed::closed_end`] of the segment that the mark vouches for. Call it before headers are rebuilt.
pub(crate) fn apply<V: Vfs>(fs: &V, dir: &str, surveyed: &mut [Surveyed]) -> Result<()> {
    for s in surveyed.iter_mut().filter(|s| s.damage.is_some()) {
        if let Ok(header) = &s.header
            && read(fs, dir)? == Some(close_mark(s.number, header))
        {
            s.closed_end = header.write_offset;
        }
    }
    Ok(())
}

fn read<V: Vfs>(fs: &V, dir: &str) -> Result<Option<[u8; CLOSE_MARK_BYTES]>> {
    let path = join(dir, CLOSE_MARK_FILE_NAME);
    let file = match fs.open(&path, OpenMode::Read) {
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(None),
        opened => opened.at(IoOp::Open.name(), &path)?,
    };
    let mut mark = [0; CLOSE_MARK_BYTES];
    let len = file.read_at(&mut mark, 0).at("read", &path)?;
    Ok((len == CLOSE_MARK_BYTES).then_some(mark))
}
