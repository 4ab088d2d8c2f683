//! Keeps a step that has run out of space from writing its files again and again, which would wear the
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

/// The attempts at one step since it first ran out of space.
#[derive(Default)]
pub(in crate::engine) struct Retries {
    attempts: AtomicU64,
    /// The free space with which it has last failed.
    free_bytes: AtomicU64,
}

impl Retries {
    /// Counts an attempt, and returns whether to leave it out because no space has come back.
    pub(in crate::engine) fn skips(&self, free_bytes: impl FnOnce() -> u64) -> bool {
        let attempts = self.attempts.load(Ordering::Relaxed);
        let is_turn = attempts.is_power_of_two() || attempts.is_multiple_of(ATTEMPTS_PER_WRITE);
        let skips = !is_turn && free_bytes() <= self.free_bytes.load(Ordering::Relaxed);
        self.attempts.fetch_add(u64::from(skips), Ordering::Relaxed);
        skips
    }

    pub(in crate::engine) fn note_failure(&self, free_bytes: u64) {
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.attempts.fetch_add(1, Ordering::Relaxed);
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Runs the `flush` of `memtable`, unless that has run out of space and would do so again.
    pub(in crate::engine) fn flush_if_it_may_fit(
        &self,
        memtable: &Memtable<I>,
        flush: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let retries = &self.space.failed_flush;
        let free_bytes = || match self.measure_space().free_bytes {
            bytes if bytes < memtable.memory_bytes() as u64 => bytes,
            _ => u64::MAX,
        };
        if let Some(error) = self.health.transient_error()
            && error.is_no_space()
            && retries.skips(free_bytes)
        {
            return Err(error);
        }

        let result = flush();
        if result.as_ref().is_err_and(|error| error.is_no_space()) {
            retries.note_failure(self.measure_space().free_bytes.min(u64::MAX - 1));
        } else {
            retries.attempts.store(0, Ordering::Relaxed);
        }
        result
    }
}
