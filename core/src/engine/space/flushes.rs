//! Keeps a flush that has run out of space from writing its table again and again, which would wear the
//! storage.

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::{AtomicU64, Ordering};
use crate::vfs::Vfs;

/// One in this many attempts writes although no space has come back, in case the free space is not what
/// stopped it.
const ATTEMPTS_PER_WRITE: u64 = 256;

#[derive(Default)]
pub(super) struct FailedFlush {
    /// The attempts since a flush last ended in another way.
    attempts: AtomicU64,
    /// The free space with which the last one has failed.
    free_bytes: AtomicU64,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Fails if the flush of `memtable` has run out of space, and would do so again.
    pub(in crate::engine) fn check_flush_may_fit(&self, memtable: &Memtable<I>) -> Result<()> {
        let failed = &self.space.failed_flush;
        let attempts = failed.attempts.load(Ordering::Relaxed);
        if attempts == 0 || attempts.is_power_of_two() || attempts.is_multiple_of(ATTEMPTS_PER_WRITE) {
            return Ok(());
        }

        let free_bytes = self.measure_space().free_bytes;
        let is_hopeless = free_bytes <= failed.free_bytes.load(Ordering::Relaxed)
            && free_bytes < memtable.memory_bytes() as u64;
        match self.health.transient_error() {
            Some(error) if is_hopeless && error.is_no_space() => Err(error),
            _ => Ok(()),
        }
    }

    /// Records whether a flush has run out of space. Call it before the failure is recorded, which releases
    /// space for the next attempt.
    pub(in crate::engine) fn note_flush_ended(&self, result: &Result<()>) {
        let failed = &self.space.failed_flush;
        if result.as_ref().is_err_and(|error| error.is_no_space()) {
            failed.free_bytes.store(self.measure_space().free_bytes, Ordering::Relaxed);
            failed.attempts.fetch_add(1, Ordering::Relaxed);
        } else {
            failed.attempts.store(0, Ordering::Relaxed);
        }
    }
}
