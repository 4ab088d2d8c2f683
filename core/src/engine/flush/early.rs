//! Early flush triggers. Deleted data in the active memtable slows every scan, and a flush drops all but the
//! necessary tombstones.
//!
//! Called by writers (under `commit`), by background steps, and by the idle check.
//!
//! | trigger | threshold |
//! |---|---|
//! | most written keys were deleted again: locks, queues, sliding windows | [`CHURN_MIN`] deletes per flush |
//! | scans skipped many invisible keys | half as many skips as writes |
//! | scans often switch between it and the tables | a switch for each entry that the merge would rewrite |
//! | range tombstones are numerous enough to slow inserts | [`RANGE_FRAGMENTS_MAX`] fragments per flush |
//! | writes paused after a burst of deletes | one flush per burst |
//! | a quiet database is about to merge level 0 | see `compaction::quiet` |
//! | its writes hide much data in tables, and will not fill it soon | the gain that a compaction needs |
//! | it references many large values, all of which a recovery reads | [`VALUES_PER_MEMTABLE`] times its limit; half of it in a pause |
//!
//! Flushing one entry costs about as much as scanning a few, so the cost is proportional to the saving.

use nokv_formats::Seq;

use crate::engine::{Commit, Engine};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::vfs::Vfs;

/// Minimum number of keys written and deleted in one memtable for an early flush. Scanning that many takes
/// under a millisecond.
const CHURN_MIN: u64 = 4 << 10;
/// Minimum number of dead keys skipped by scans for an early flush.
const SKIPPED_MIN: u64 = 16 << 10;
/// Minimum number of scans' switches to the memtable for an early flush.
const SWITCHES_MIN: u64 = 64 << 10;
/// Range tombstone fragments that trigger an early flush. At this count an insert takes a few microseconds.
const RANGE_FRAGMENTS_MAX: usize = 8 << 10;
/// Minimum number of deletes for an idle flush.
const IDLE_DELETES_MIN: u64 = 4 << 10;
/// An idle flush also needs one delete per this many table entries, since compaction must merge the two.
const IDLE_ENTRIES_PER_DELETE: u64 = 256;

/// Writers are busy if they fill a memtable within this many idle checks.
const BUSY_CHECKS: u64 = 60;

/// A memtable may reference this many times its size limit in the value log, and at least
/// [`VALUE_BYTES_MIN`].
const VALUES_PER_MEMTABLE: u64 = 4;
const VALUE_BYTES_MIN: u64 = 16 << 20;

/// Memtable statistics that drive the early flush triggers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct FlushTriggers {
    /// Operations written to it.
    ops: u64,
    /// Number of point deletes.
    deletes: u64,
    /// Deletes of keys that were written to the same memtable.
    gone: u64,
    /// Number of invisible keys that scans skipped.
    skipped: u64,
}

impl FlushTriggers {
    /// Allows a put and a delete per key, plus as many other writes, such as queue head updates.
    const fn is_mostly_deleted(self) -> bool {
        self.gone >= CHURN_MIN && self.gone.saturating_mul(4) >= self.ops
    }

    const fn slows_scans(self) -> bool {
        self.skipped >= SKIPPED_MIN && self.skipped.saturating_mul(2) >= self.ops
    }

    /// Whether an idle flush pays off. `table_entries` is the entry count of all tables.
    const fn wants_idle_flush(self, table_entries: u64) -> bool {
        self.deletes >= IDLE_DELETES_MIN
            && self.deletes.saturating_mul(4) >= self.ops
            && self.deletes >= table_entries / IDLE_ENTRIES_PER_DELETE
    }
}

fn triggers_of<I: MemIndex>(memtable: &Memtable<I>, next_seq: u64) -> FlushTriggers {
    FlushTriggers {
        ops: next_seq.saturating_sub(memtable.first_seq().0 + memtable.bookkeeping()),
        deletes: memtable.deletes(),
        gone: memtable.gone(),
        skipped: memtable.skipped(),
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether to seal the active memtable before the next write. False while a flush is pending, so that an
    /// early flush never stalls a writer.
    pub(in crate::engine) fn seals_early(&self, commit: &Commit<I>) -> bool {
        let active = &commit.active;
        let is_mostly_deleted =
            active.gone() >= CHURN_MIN && triggers_of(active, commit.next_seq.0).is_mostly_deleted();
        let has_many_values = active.value_bytes() >= self.memtable_value_bytes_max();
        (is_mostly_deleted || has_many_values || active.range_fragments() >= RANGE_FRAGMENTS_MAX)
            && self.view.load().sealed.is_empty()
    }

    /// Seals the active memtable if it slows scans, or if it filled with deleted keys during another flush.
    /// Errors are ignored: they are transient, or the next writer sees them.
    pub(in crate::engine) fn seal_if_slowing_scans(&self) {
        let view = self.view.load();
        let slows_scans = view.sealed.is_empty() && self.slows_scans(&view.active, self.published());
        drop(view);
        if slows_scans {
            let _ = self.rotate_memtable();
        }
    }

    /// Whether scans would gain much from the flush of `memtable`, which ends at `last`.
    pub(in crate::engine) fn slows_scans(&self, memtable: &Memtable<I>, last: Seq) -> bool {
        let triggers = triggers_of(memtable, last.0 + 1);
        let switches = memtable.switches();
        let entries =
            || self.view.load().tables.tables().map(|table| table.meta().props.entries()).sum::<u64>();
        triggers.slows_scans()
            || triggers.is_mostly_deleted()
            || (switches >= SWITCHES_MIN && switches >= triggers.ops.saturating_add(entries()))
    }

    fn memtable_value_bytes_max(&self) -> u64 {
        (self.options.memtable_bytes as u64).saturating_mul(VALUES_PER_MEMTABLE).max(VALUE_BYTES_MIN)
    }

    /// Called at each idle check. Seals the memtable if it slows scans, or keeps much space from being
    /// reclaimed.
    pub(in crate::engine) fn seal_if_idle(&self) {
        self.seal_if_slowing_scans();
        self.schedule
            .note_written(self.counters.written_bytes(), self.options.memtable_bytes as u64 / BUSY_CHECKS);

        let last = self.publisher.published().0;
        let view = self.view();
        let table_entries = || view.tables.tables().map(|table| table.meta().props.entries()).sum();
        let uses_pause = self.schedule.check_idle(last)
            && (view.active.value_bytes() >= self.memtable_value_bytes_max() / (2 * VALUES_PER_MEMTABLE)
                || triggers_of(&view.active, last + 1).wants_idle_flush(table_entries())
                || (self.wants_quiet_merge(&view) && !view.active.is_empty()));
        // After a read error, the survey of the flushed table repeats the lookups and reports it.
        if view.sealed.is_empty() && (uses_pause || self.memtable_hides_much(&view).unwrap_or(true)) {
            drop(view);
            let _ = self.rotate_memtable();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_and_queue_workloads_count_as_mostly_deleted_and_mixed_ones_do_not() {
        let triggers = |ops, gone| FlushTriggers { ops, deletes: gone, gone, skipped: 0 };
        // Written and deleted; written, deleted, and a head written with each.
        assert!(triggers(2 * CHURN_MIN, CHURN_MIN).is_mostly_deleted());
        assert!(triggers(4 * CHURN_MIN, CHURN_MIN).is_mostly_deleted());
        assert!(!triggers(4 * CHURN_MIN + 1, CHURN_MIN).is_mostly_deleted());
        assert!(
            !triggers(2 * CHURN_MIN - 2, CHURN_MIN - 1).is_mostly_deleted(),
            "too few to be worth a flush"
        );
        // Deletes of what tables hold have to go there.
        assert!(!FlushTriggers { gone: 0, ..triggers(CHURN_MIN, CHURN_MIN) }.is_mostly_deleted());
    }

    #[test]
    fn skipped_keys_trigger_a_flush_only_when_they_outweigh_its_cost() {
        let triggers = |ops, skipped| FlushTriggers { ops, skipped, ..FlushTriggers::default() };
        assert!(triggers(2 * SKIPPED_MIN, SKIPPED_MIN).slows_scans());
        assert!(!triggers(2 * SKIPPED_MIN + 1, SKIPPED_MIN).slows_scans());
        assert!(!triggers(10, SKIPPED_MIN - 1).slows_scans());
    }

    #[test]
    fn an_idle_flush_is_wanted_only_with_many_deletes() {
        let triggers = |ops, deletes| FlushTriggers { ops, deletes, ..FlushTriggers::default() };
        assert!(triggers(IDLE_DELETES_MIN, IDLE_DELETES_MIN).wants_idle_flush(0));
        assert!(!triggers(IDLE_DELETES_MIN, IDLE_DELETES_MIN - 1).wants_idle_flush(0));
        assert!(
            !triggers(5 * IDLE_DELETES_MIN, IDLE_DELETES_MIN).wants_idle_flush(0),
            "most of it is no delete"
        );
        assert!(
            !triggers(IDLE_DELETES_MIN, IDLE_DELETES_MIN)
                .wants_idle_flush((IDLE_DELETES_MIN + 1) * IDLE_ENTRIES_PER_DELETE)
        );
    }
}
