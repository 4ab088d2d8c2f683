//! Sends a large file to the disk while it is written.
//!
//! Left in the page cache, it would push out the pages of readers, and its sync would then occupy the disk in
//! one piece, with reads and WAL syncs queued behind it.

use crate::sync::{AtomicU64, Ordering};
use crate::vfs::{IoResult, VfsFile};

/// Counts the written bytes of one file whose write-back has not started.
///
/// The system reports a failed write once. So after an error the file must be given up, even if its sync
/// succeeds.
#[derive(Debug, Default)]
pub struct WriteBack {
    dirty_bytes: AtomicU64,
}

impl WriteBack {
    /// The bytes between two write-backs: a few milliseconds of a slow disk.
    pub const STEP_BYTES: usize = 512 << 10;

    /// Writes `bytes`, and starts a write-back after each step.
    ///
    /// # Errors
    /// The error of this write, or of an earlier one that has since failed on its way to the disk.
    pub fn write_at(&self, file: &impl VfsFile, bytes: &[u8], mut offset: u64) -> IoResult<()> {
        for step in bytes.chunks(Self::STEP_BYTES) {
            file.write_at(step, offset)?;
            offset += step.len() as u64;
            self.count(step.len());
            self.start_if_due(|| file.write_back())?;
        }
        Ok(())
    }

    /// Counts bytes that the caller has written itself.
    pub fn count(&self, bytes: usize) {
        self.dirty_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Clears the count of dirty bytes. Call it before a sync.
    pub(crate) fn reset(&self) {
        self.dirty_bytes.store(0, Ordering::Relaxed);
    }

    pub(crate) fn is_due(&self) -> bool {
        self.dirty_bytes.load(Ordering::Relaxed) >= Self::STEP_BYTES as u64
    }

    /// Calls `write_back` if a step is complete.
    ///
    /// # Errors
    /// The error of `write_back`.
    pub fn start_if_due<E>(&self, write_back: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        if !self.is_due() {
            return Ok(());
        }
        self.reset();
        write_back()
    }
}
