//! Segment recycling: a released segment becomes a *spare*, and then a new segment. Its blocks were written
//! before, so a sync updates no file system metadata and no zeros are written ahead.
//!
//! The old records stay in the file. Each names the segment it was written to, and segment numbers only grow,
//! so recovery never takes one for a new record. A file that has another link or reader is deleted instead.
//!
//! ```text
//! crash after                                   the next open finds
//! a. N.wal renamed to N.wal.tmp, name synced    a temporary file, which it deletes
//! b. its first page rewritten and synced        the same
//! c. renamed to M.wal, name synced              an empty segment: a header, zeros, then old records
//! ```

use alloc::format;

use nokv_formats::walfs::{parse_segment_file_name, segment_file_name};

use super::Tail;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::wal::segment::Segment;
use crate::wal::survey::SegmentInfo;

const SPARES_MAX: usize = 2;

impl<V: Vfs> Tail<V> {
    /// Durably renames a released segment to a spare. Returns false if it is to be deleted instead. The
    /// caller excludes other removals.
    pub(super) fn keep_as_spare(&self, info: &SegmentInfo) -> Result<bool> {
        // A segment that was below the floor at open has no entries here: its contents are unknown.
        let fits = info.sealed && info.entries > 0 && info.file_bytes == self.bytes_after(u64::MAX);
        let is_wanted = self.config.recycle && {
            let state = self.state.lock();
            state.favors_recycling && !state.is_closed() && info.number >= state.recycles_from
        };
        if !fits || !is_wanted || self.spares.lock().len() >= SPARES_MAX {
            return Ok(false);
        }

        let dir = &self.config.dir;
        let path = join(dir, &segment_file_name(info.number, &self.config.ext));
        // Reuse checks this again. Checking here keeps the slow deletion away from appends.
        if !self.fs.open(&path, OpenMode::ReadWrite).is_ok_and(|file| file.is_exclusive()) {
            return Ok(false);
        }

        let spare = format!("{path}.tmp");
        match self.fs.rename(&path, &spare) {
            Err(e) if matches!(e.kind, IoErrorKind::NoSpace | IoErrorKind::Unsupported) => return Ok(false),
            renamed => renamed.at(IoOp::Rename.name(), &path)?,
        }
        // ORDER: the old name is durably gone before the file is overwritten.
        if let Err(e) = self.fs.sync_dir(dir) {
            // Best effort: the next open removes it otherwise.
            let _ = self.fs.unlink(&spare);
            return Err(Error::io(IoOp::SyncLogDir.name(), dir, e));
        }

        self.spares.lock().push(spare);
        Ok(true)
    }

    /// Makes segment `number`, from a spare if there is one. The caller holds `next`.
    pub(super) fn make_segment(&self, number: u32, bytes: u64, first_log_index: u64) -> Result<Segment<V>> {
        let shape = self.config.shape(bytes, first_log_index);
        let spare = self.spares.lock().pop();
        if let Some(spare) = spare {
            match Segment::recycle(&self.fs, &shape, number, &spare) {
                Ok(Some(segment)) => return Ok(segment),
                Ok(None) => unlink_if_present(&self.fs, &spare)?,
                // Somebody cleaned up temporary files.
                Err(e) if is_missing_file(&e) => {}
                Err(e) => {
                    // Best effort: the next open removes it otherwise.
                    let _ = self.fs.unlink(&spare);
                    return Err(e);
                }
            }
        }
        Segment::create(&self.fs, &shape, number)
    }

    /// Deletes the spares. Returns whether there were any. One that cannot be deleted stays a spare.
    pub fn drop_spares(&self) -> Result<bool> {
        let mut dropped = false;
        loop {
            let spare = self.spares.lock().pop();
            let Some(spare) = spare else { return Ok(dropped) };
            if let Err(e) = unlink_if_present(&self.fs, &spare) {
                self.spares.lock().push(spare);
                return Err(e);
            }
            dropped = true;
        }
    }
}

/// Deletes the spares that a crash left. They are named after segments below `floor`.
pub(crate) fn remove_spares<V: Vfs>(fs: &V, dir: &str, ext: &str, floor: u32) -> Result<()> {
    for entry in fs.list(dir).at("list", dir)? {
        let number = entry.name.strip_suffix(".tmp").and_then(|name| parse_segment_file_name(name, ext));
        if !entry.is_dir && number.is_some_and(|number| number < floor) {
            unlink_if_present(fs, &join(dir, &entry.name))?;
        }
    }
    Ok(())
}

/// Whether an open failed because the file does not exist.
fn is_missing_file(error: &Error) -> bool {
    IoOp::of(error) == Some(IoOp::Open)
        && matches!(error, Error::Io { source, .. } if source.kind == IoErrorKind::NotFound)
}

fn unlink_if_present<V: Vfs>(fs: &V, path: &str) -> Result<()> {
    match fs.unlink(path) {
        Err(e) if e.kind != IoErrorKind::NotFound => Err(Error::io(IoOp::Unlink.name(), path, e)),
        _ => Ok(()),
    }
}
