//! Fits compactions to the free space. On a large disk with space to spare, the options apply unchanged.

use alloc::vec::Vec;

use crate::compact::{BusySet, Choice, Input, PickOptions, Reason};
use crate::engine::Engine;
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::read::view::Tables;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// On a disk that readers have filled, they may keep this fraction of a compaction's inputs. Otherwise one
/// small table could block the merge that frees the rest.
const HELD_SHARE_MAX: u64 = 4;
/// Tables that are larger together are not joined for the block or so that this would free.
const JOINED_BYTES_MAX: u64 = 32 << 10;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The size at which a compaction ends an output.
    pub(in crate::engine) fn table_bytes(&self) -> u64 {
        self.options.table_bytes.min(self.space.plan().file_bytes_max)
    }

    pub(in crate::engine) fn pick_options(&self) -> PickOptions {
        let limit = self.space.plan().base_bytes_max;
        let pick = self.options.pick;
        PickOptions {
            base_bytes: pick.base_bytes.min(limit),
            input_bytes: pick.input_bytes.min(limit),
            // An ingest set puts off a merge, which then is larger.
            use_ingest: pick.use_ingest && limit >= pick.base_bytes,
            ..pick
        }
    }

    /// Whether a copy of the inputs would fit, and leave space for the flushes that run beside the merge.
    pub(in crate::engine) fn surely_fits(&self, tables: &Tables<V>, choice: &Choice) -> bool {
        let Choice::Merge { inputs, .. } = choice else { return true };
        let bytes = inputs
            .iter()
            .filter_map(|input| tables.find(input.id))
            .map(|source| source.table.meta().file_bytes);
        bytes.sum::<u64>() <= self.merged_bytes_max()
    }

    fn merged_bytes_max(&self) -> u64 {
        let plan = self.space.plan();
        let room = if self.step_empties_reserve(&plan) { plan.held_bytes } else { plan.free_bytes };
        room / 4 * 3
    }

    /// The size up to which neighbouring tables are joined to free space; `None` if that is not needed.
    pub(in crate::engine) fn joined_bytes_max(&self) -> Option<u64> {
        let is_needed = self.lacks_spare_space()
            && !self.space.is_filled_by_readers()
            && !planted::is(Bug::TinyTablesStay);
        is_needed.then(|| JOINED_BYTES_MAX.min(self.table_bytes() / 2).min(self.merged_bytes_max()))
    }

    /// Whether a compaction must wait for the space that another step is about to release.
    pub(in crate::engine) fn waits_for_room(&self, busy: &BusySet) -> bool {
        self.space.last_free_bytes() / 4 < self.space.plan().step_bytes
            && (busy.running() > 0 || self.retired.has_removable() || self.schedule.removing.is_set())
    }

    /// Whether a compaction must wait until readers have let go of its inputs. Before that it cannot delete
    /// them, and would only take the reserve.
    pub(in crate::engine) fn waits_for_readers(&self, tables: &Tables<V>, choice: &Choice) -> bool {
        let Choice::Merge { inputs, .. } = choice else { return false };
        if !self.space.is_filled_by_readers() {
            return false;
        }
        let sources = || inputs.iter().filter_map(|input| tables.find(input.id));
        let held = sources().filter(|source| Tables::is_held_elsewhere(source.table));
        let held_bytes: u64 = held.map(|source| source.table.meta().file_bytes).sum();
        let input_bytes: u64 = sources().map(|source| source.table.meta().file_bytes).sum();
        held_bytes > input_bytes / HELD_SHARE_MAX
    }

    /// Whether a table of this size could not be rewritten on a full volume.
    pub(in crate::engine) fn is_oversized(&self, bytes: u64) -> bool {
        bytes / 2 > self.space.plan().file_bytes_max
    }

    /// Turns the move of an oversized table into a merge, which splits it, if that fits the disk.
    pub(in crate::engine) fn split_oversized(&self, tables: &Tables<V>, choice: Choice) -> Choice {
        if let Choice::Move { tables: moved, from, to } = &choice
            && let [id] = &moved[..]
            && !to.ingest
            && let Some(bytes) = tables.find(*id).map(|source| source.table.meta().file_bytes)
            && self.is_oversized(bytes)
            && !self.space.is_filled_by_readers()
            && bytes < self.space.last_free_bytes() / 2
        {
            let inputs = Vec::from([Input { level: from.level, ingest: from.ingest, id: *id }]);
            return Choice::Merge { inputs, to: *to, reason: Reason::LevelZero };
        }
        choice
    }

    /// Records that a merge has fitted. Its inputs may not be deleted for a while, so the next choice needs a
    /// new plan.
    pub(in crate::engine) fn note_merge_fitted(&self) {
        self.space.retry_from_bytes.store(0, Ordering::Relaxed);
        self.measure_space();
    }

    /// Records that a merge has run out of space. From now on only merges that surely fit are tried, until
    /// the free space has doubled.
    ///
    /// Returns whether that rule is new. The failure is then no reason to think that other steps fail too, and
    /// deletes go on waiting for them.
    pub(in crate::engine) fn note_merge_ran_out(&self) -> bool {
        self.note_retries_ended();
        let free_bytes = self.measure_space().free_bytes;
        let retry_from = free_bytes.saturating_mul(2).max(1);
        let earlier = self.space.retry_from_bytes.swap(retry_from, Ordering::Relaxed);
        // If the free space is unknown, the rule never applies.
        (earlier..retry_from).contains(&free_bytes)
    }
}
