//! Learns from an operation that has run out of space, and decides whether it is worth another attempt.

use super::file::{Fallback, RECORD_BYTES};
use super::{Probing, ReserveStamp};
use crate::engine::Engine;
use crate::engine::space::policy::PROBED_BYTES_MIN;
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Called when an operation that began at `stamp` has failed because the disk is full. Measures the disk
    /// and empties the reserve file. Returns whether another attempt, under the new plan, may end
    /// differently.
    #[cold]
    pub(in crate::engine) fn learn_from_no_space(&self, stamp: ReserveStamp) -> bool {
        if self.health.check_writable().is_err() {
            return false;
        }
        let mut probing = self.space.reserve.probing.lock();
        let may_retry = self.was_resized_since(stamp) || self.measure_after_failure(&mut probing);
        drop(probing);

        if may_retry {
            self.space.budget_bytes.store(0, Ordering::Relaxed);
            self.measure_space();
            self.signals.work_ready();
        }
        may_retry
    }

    /// Runs `attempt`, and repeats it after a full disk as long as [`Engine::learn_from_no_space`] says that
    /// a retry may succeed. A failed attempt must have no effect.
    pub(in crate::engine) fn retry_with_reserve<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        loop {
            let stamp = self.reserve_stamp();
            match attempt() {
                Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) => {}
                result => return result,
            }
        }
    }

    /// Called once no step that has run out of space is being tried again.
    pub(in crate::engine) fn note_retries_ended(&self) {
        self.space.reserve.has_run_out.store(false, Ordering::Relaxed);
    }

    fn measure_after_failure(&self, probing: &mut Probing) -> bool {
        let reserve = &self.space.reserve;
        let had_run_out = reserve.has_run_out.swap(true, Ordering::Relaxed);
        let plan = self.measure_space();
        let before = self.read_disk();
        // No step needs more than a copy of everything. A small database needs more for its next writes.
        let small_bytes = plan.reserve_file_bytes + PROBED_BYTES_MIN;
        let enough_bytes = (2 * before.occupied_bytes).max(plan.look_ahead_bytes).max(small_bytes);

        // A failure that a probe does not explain, such as a lack of inodes, repeats several times a second.
        let is_new = !had_run_out || (before.is_limited() && plan.spare_bytes > 0);
        if plan.spare_bytes == 0 && !before.is_limited() {
            // The report explains it. If that turns out to be a constant, what has once fitted proves
            // nothing.
            reserve.capacity.lock().record.proven_bytes = 0;
        } else if is_new {
            let bytes = probing.file.len() + enough_bytes.min(before.free_bytes);
            self.probe(probing, bytes.min(before.probe_bytes_max()), Fallback::Filler);
        }

        let free_bytes = self.read_disk().free_bytes;
        let has_given_reserve = free_bytes < enough_bytes
            && probing.file.len() > RECORD_BYTES
            && self.resize_reserve(probing, |file| file.shrink(self.fs(), 0)).is_some();
        // A retry can end differently only with the space of the reserve, or under a plan for a far smaller
        // disk. `has_run_out` keeps the file from growing again between the retries.
        has_given_reserve || free_bytes < before.free_bytes / 2
    }
}
