//! The size of the reserve file between probes. It grows with the data, and yields to a step that needs its
//! space.

use super::Probing;
use super::file::{Fallback, Growth, RECORD_BYTES};
use crate::engine::Engine;
use crate::engine::space::policy::{BLOCK_BYTES, Plan};
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// The file is allocated anew only if this many times its size is free.
const RENEWAL_ROOM: u64 = 4;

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
            if !self.has_flush_work() {
                self.note_retries_ended();
            }
            self.fit_reserve(&mut probing, &self.measure_space(), when);
        }
    }

    /// Shrinks the reserve file before a flush or merge, if the disk is tight. The space is then better used
    /// for garbage, which costs fewer rewrites.
    pub(in crate::engine) fn yield_reserve_to_step(&self) {
        let plan = self.space.plan();
        let bytes_max = plan.reserve_file_bytes_max;
        // Both limits change with every step, and following them closely would cost a port its filler each time.
        let tolerance = bytes_max.saturating_sub(plan.floor_bytes).max(plan.floor_bytes / 4);
        if self.step_empties_reserve(&plan) {
            self.shrink_reserve(0);
        } else if self.space.reserve.capacity().reserve_bytes > bytes_max.saturating_add(tolerance) {
            self.shrink_reserve(bytes_max);
        }
    }

    pub(in crate::engine::space) fn step_empties_reserve(&self, plan: &Plan) -> bool {
        plan.left_after(self.gc.unmoved_bytes()).is_none()
    }

    /// Called after each step. Asks for the floor of the reserve file back, before others can take it.
    pub(in crate::engine) fn reclaim_borrowed_reserve(&self) {
        let is_short = self.space.reserve.capacity().reserve_bytes < self.space.plan().floor_bytes / 2;
        if is_short && !self.is_reserve_due() && !self.health.is_closed() {
            self.measure_space();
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

    /// Gives `bytes` of new data what the file holds above its floor, if that is enough. Returns what is left
    /// after them, as [`Plan::left_after`].
    pub(in crate::engine::space) fn yield_reserve_to_writer(&self, bytes: u64) -> Option<u64> {
        let kept_bytes = self.space.plan().reserve_file_bytes_beside(bytes)?;
        self.shrink_reserve(kept_bytes);
        self.space.plan().left_after(bytes)
    }

    /// Empties the reserve file, for a step that gets out of a full disk.
    pub(in crate::engine) fn release_reserve(&self) {
        self.shrink_reserve(0);
    }

    /// Allocates the reserve file anew after an open, where that is cheap and safe. A copy of the directory
    /// may share its blocks, which would then free nothing.
    pub(in crate::engine) fn renew_reserve(&self) {
        let mut probing = self.space.reserve.probing.lock();
        let bytes = probing.file.len();
        let has_room =
            || (bytes.saturating_mul(RENEWAL_ROOM)..u64::MAX).contains(&self.read_disk().free_bytes);
        if bytes > RECORD_BYTES && has_room() && probing.file.can_preallocate(self.fs()) {
            self.resize_reserve(&mut probing, |file| file.shrink(self.fs(), 0));
            self.grow_reserve(&mut probing, bytes, Fallback::Filler, |growth| growth.to_bytes);
        }
    }

    fn is_step_under_way(&self) -> bool {
        self.is_freeing_space() || self.has_collections() || self.gc.unmoved_bytes() > 0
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
        let is_too_large = match when {
            // It would have to grow again after each flush.
            When::Busy => false,
            When::AtRest => current / 2 > wanted,
            When::Closed => current > wanted,
        };
        if is_too_large {
            return Some(wanted);
        }

        // The floor may take all but an eighth of the free space.
        let floor = plan.floor_bytes.min(current.saturating_add(plan.free_bytes / 8 * 7));
        // No writer uses the rest of the disk now, but other programs could.
        let held = plan.free_bytes.saturating_add(current);
        let smallest =
            (held.saturating_sub(BLOCK_BYTES) / BLOCK_BYTES * BLOCK_BYTES).min(plan.reserve_file_bytes_min);
        let guarded = floor.max(held / 2).max(smallest);
        let room = match when {
            When::Busy if self.is_step_under_way() && self.step_empties_reserve(plan) => 0,
            When::AtRest if plan.spare_bytes == 0 => guarded,
            When::Closed => guarded,
            When::AtRest if current < smallest => guarded,
            When::AtRest | When::Busy => {
                floor.max(plan.reserve_file_bytes_max.min(current + plan.spare_bytes / 2))
            }
        };
        // The room changes with every sweep, and following it closely would cost a port its filler each time.
        let bytes = wanted.min(room);
        let is_worthwhile = current < bytes / 4 * 3
            || current < bytes.min(floor) / 8 * 7
            || (!matches!(when, When::Busy) && current < smallest);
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
            // If the disk had less than it seemed, only the floor is worth keeping, and an eighth stays free.
            let kept_bytes = |growth: &Growth| match growth.refused_bytes {
                None => bytes,
                Some(_) => plan.floor_bytes.min(growth.to_bytes / 8 * 7).max(growth.from_bytes),
            };
            self.grow_reserve(probing, bytes, Fallback::Filler, kept_bytes);
            if probing.file.len() < bytes {
                // Whatever kept it from growing would do so again.
                self.space.reserve.has_run_out.store(true, Ordering::Relaxed);
            }
        }
        self.measure_space();
    }
}
