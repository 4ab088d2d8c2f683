//! When the active memtable is sealed before it is full: deleted data in it is in the way of every scan, and a flush leaves
//! of it what tables need and no more.
//!
//! Who may call it: writers, under `commit`; background steps; the host when it finds nothing to do.
//!
//! | sign | bound |
//! |---|---|
//! | most of what was written is gone again: locks, queues, sliding windows | [`GONE_MIN`] deletes for each flush |
//! | scans stepped over much that they did not see | half as many steps as there were writes |
//! | range deletes are so many that the next one is slow to insert | [`RANGE_PIECES_MAX`] pieces for each flush |
//! | no write came for a while, and the last ones were deletes | one flush for each burst |
//!
//! A flush costs about as much for an entry as a scan for a few of them. So what is done here costs in proportion to what
//! it saves.

use crate::engine::{Commit, Engine};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// Keys that were written and deleted in one memtable from which on it may be sealed for them: a scan over them takes less than
/// a millisecond.
const GONE_MIN: u64 = 4 << 10;
/// Steps over dead keys from which on it may be sealed for them.
const SKIPPED_MIN: u64 = 16 << 10;
/// Pieces of range deletes from which on it is sealed: an insert among them takes some microseconds.
const RANGE_PIECES_MAX: usize = 8 << 10;
/// Deletes that are worth a flush when no more writes come.
const QUIET_MIN: u64 = 4 << 10;
/// ... or so large a part of the entries in tables, which the deletes are merged with.
const QUIET_SHARE: u64 = 256;

/// What a memtable holds and was through.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Signs {
    /// Operations written to it.
    ops: u64,
    /// Deletes of keys.
    deletes: u64,
    /// Those of keys that were written to the same memtable.
    gone: u64,
    /// Steps that scans made over keys of which they saw nothing.
    skipped: u64,
}

impl Signs {
    /// A write and a delete of each key, and up to as many writes again: the heads of queues, for example.
    const fn is_mostly_gone(self) -> bool {
        self.gone >= GONE_MIN && self.gone.saturating_mul(4) >= self.ops
    }

    const fn is_in_the_way(self) -> bool {
        self.skipped >= SKIPPED_MIN && self.skipped.saturating_mul(2) >= self.ops
    }

    /// `table_entries`: all that tables hold.
    const fn is_worth_a_pause(self, table_entries: u64) -> bool {
        self.deletes >= QUIET_MIN
            && self.deletes.saturating_mul(4) >= self.ops
            && self.deletes >= table_entries / QUIET_SHARE
    }
}

fn signs_of<I: MemIndex>(memtable: &Memtable<I>, next_seq: u64) -> Signs {
    Signs {
        ops: next_seq.saturating_sub(memtable.first_seq().0),
        deletes: memtable.deletes(),
        gone: memtable.gone(),
        skipped: memtable.skipped(),
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Is the active memtable to be sealed before the next write? Never while another one waits for its flush: no writer
    /// waits for this.
    pub(super) fn seals_early(&self, commit: &Commit<I>) -> bool {
        let active = &commit.active;
        let is_mostly_gone =
            active.gone() >= GONE_MIN && signs_of(active, commit.next_seq.0).is_mostly_gone();
        (is_mostly_gone || active.range_pieces() >= RANGE_PIECES_MAX) && self.view.load().sealed.is_empty()
    }

    /// Seals the active memtable if scans stepped over much of it in vain, or it filled with what is gone while another one was
    /// flushed. What keeps it from that passes, or is told to the next writer.
    pub(super) fn seal_what_is_in_the_way(&self) {
        let view = self.view.load();
        let may_be = view.active.skipped() >= SKIPPED_MIN || view.active.gone() >= GONE_MIN;
        let is_in_the_way = may_be && view.sealed.is_empty() && {
            let signs = signs_of(&view.active, self.publisher.published().0 + 1);
            signs.is_in_the_way() || signs.is_mostly_gone()
        };
        drop(view);
        if is_in_the_way {
            let _ = self.rotate_memtable();
        }
    }

    /// For the host, now and then, while there is nothing else to do: if nothing was written since the last call, and deletes
    /// before that, they are flushed, so that what they delete is gone from the tables soon.
    pub fn look_when_idle(&self) {
        let last = self.publisher.published().0;
        if self.idle_at.swap(last, Ordering::Relaxed) != last {
            return;
        }
        let view = self.view.load();
        if view.active.deletes() < QUIET_MIN {
            return;
        }
        let table_entries = view.tables.tables().map(|table| table.meta().props.entries()).sum();
        let is_worth_it = signs_of(&view.active, last + 1).is_worth_a_pause(table_entries);
        drop(view);
        if is_worth_it {
            let _ = self.rotate_memtable();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_and_queues_are_mostly_gone_and_a_mixed_load_is_not() {
        let signs = |ops, gone| Signs { ops, deletes: gone, gone, skipped: 0 };
        // Written and deleted; written, deleted, and a head written with each.
        assert!(signs(2 * GONE_MIN, GONE_MIN).is_mostly_gone());
        assert!(signs(4 * GONE_MIN, GONE_MIN).is_mostly_gone());
        assert!(!signs(4 * GONE_MIN + 1, GONE_MIN).is_mostly_gone());
        assert!(!signs(2 * GONE_MIN - 2, GONE_MIN - 1).is_mostly_gone(), "too few to be worth a flush");
        // Deletes of what tables hold have to go there.
        assert!(!Signs { gone: 0, ..signs(GONE_MIN, GONE_MIN) }.is_mostly_gone());
    }

    #[test]
    fn steps_in_vain_must_have_cost_what_a_flush_does() {
        let signs = |ops, skipped| Signs { ops, skipped, ..Signs::default() };
        assert!(signs(2 * SKIPPED_MIN, SKIPPED_MIN).is_in_the_way());
        assert!(!signs(2 * SKIPPED_MIN + 1, SKIPPED_MIN).is_in_the_way());
        assert!(!signs(10, SKIPPED_MIN - 1).is_in_the_way());
    }

    #[test]
    fn a_pause_is_used_where_deletes_are_many() {
        let signs = |ops, deletes| Signs { ops, deletes, ..Signs::default() };
        assert!(signs(QUIET_MIN, QUIET_MIN).is_worth_a_pause(0));
        assert!(!signs(QUIET_MIN, QUIET_MIN - 1).is_worth_a_pause(0));
        assert!(!signs(5 * QUIET_MIN, QUIET_MIN).is_worth_a_pause(0), "most of it is no delete");
        assert!(!signs(QUIET_MIN, QUIET_MIN).is_worth_a_pause((QUIET_MIN + 1) * QUIET_SHARE));
    }
}
