//! The size of the reserve file between probes. It grows with the data, and yields to a step that needs its
//! space.

use super::Probing;
use super::file::{Fallback, Growth, RECORD_BYTES};
use crate::engine::Engine;
use crate::engine::space::policy::Plan;
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// The activity of the database, which decides how much of the free space the reserve file may take.
#[derive(Clone, Copy)]
pub(in crate::engine) enum When {
    Busy,
    AtRest,
    Closed,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    pub(in crate::engine) fn refill_reserve(&self, when: When) {
        if let Some(mut probing) = self.space.reserve.probing.try_lock() {
            self.fit_reserve(&mut probing, &self.measure_space(), when);
        }
    }

    /// Shrinks the reserve file before a flush or merge, if the disk is tight. The space is then better used
    /// for garbage, which costs fewer rewrites.
    pub(in crate::engine) fn yield_reserve_to_step(&self) {
        let plan = self.space.plan();
        if plan.left_after(self.gc.unmoved_bytes()).is_none() {
            self.shrink_reserve(0);
        } else if self.space.reserve.capacity().reserve_bytes / 2 > plan.reserve_file_bytes_max {
            self.shrink_reserve(plan.reserve_file_bytes_max);
        }
    }

    /// Empties the reserve file if that gives GC the space that it lacks, and returns whether it does. Called
    /// when GC has found no victim that fits.
    pub(in crate::engine) fn yield_reserve_to_gc(&self) -> bool {
        let needed = self.space.needed_for_gc_bytes.load(Ordering::Relaxed);
        let missing = needed.saturating_sub(self.space.last_free_bytes());
        let held = self.space.reserve.capacity().reserve_bytes.saturating_sub(RECORD_BYTES);
        let is_enough = (1..=held).contains(&missing);
        if is_enough {
            self.shrink_reserve(0);
        }
        is_enough
    }

    fn shrink_reserve(&self, bytes: u64) {
        let reserve = &self.space.reserve;
        if reserve.capacity().reserve_bytes > bytes.max(RECORD_BYTES) {
            self.resize_reserve(&mut reserve.probing.lock(), |file| file.shrink(self.fs(), bytes));
            self.measure_space();
        }
    }

    /// The size that the reserve file is to get, if that is worth a change.
    pub(super) fn next_reserve_bytes(&self, plan: &Plan, when: When) -> Option<u64> {
        let reserve = &self.space.reserve;
        let current = reserve.capacity().reserve_bytes.max(RECORD_BYTES);
        let wanted = plan.reserve_file_bytes;
        if !reserve.may_grow() {
            return None;
        }
        // What a flush has just made needless is wanted again soon.
        let kept = if matches!(when, When::Busy) { self.space.sizes.memtable } else { 0 };
        if current / 2 > wanted.saturating_add(kept) {
            return Some(wanted);
        }

        let room = match when {
            // No writer can use the rest of the disk, but other programs could.
            When::AtRest if plan.spare_bytes == 0 => plan.free_bytes.saturating_add(current) / 2,
            When::Closed => plan.free_bytes.saturating_add(current) / 2,
            When::AtRest | When::Busy => plan.reserve_file_bytes_max.min(current + plan.spare_bytes / 2),
        };
        // The room changes with every sweep, and following it closely would cost a port its filler each time.
        let bytes = wanted.min(room);
        let is_worthwhile = current < bytes / 4 * 3;
        (is_worthwhile && !reserve.has_run_out()).then_some(bytes)
    }

    pub(super) fn fit_reserve(&self, probing: &mut Probing, plan: &Plan, when: When) {
        let Some(bytes) = self.next_reserve_bytes(plan, when) else { return };
        if bytes < probing.file.len() {
            // A port that has to write the file would pay for that after each pause.
            let is_modest = probing.file.len() / 2 <= bytes.saturating_add(self.space.sizes.memtable);
            if matches!(when, When::AtRest) && is_modest && !probing.file.can_preallocate(self.fs()) {
                return;
            }
            self.resize_reserve(probing, |file| file.shrink(self.fs(), bytes));
        } else {
            // Keeping a part would leave the disk full.
            let kept_bytes =
                |growth: &Growth| if growth.refused_bytes.is_none() { bytes } else { growth.from_bytes };
            self.grow_reserve(probing, bytes, Fallback::Filler, kept_bytes);
            if probing.file.len() < bytes {
                // Whatever kept it from growing would do so again.
                self.space.reserve.has_run_out.store(true, Ordering::Relaxed);
            }
        }
        self.measure_space();
    }
}
