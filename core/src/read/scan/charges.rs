//! Charges a scan's sources with what it paid for merging them, so that a range that is scanned often is
//! flushed and compacted into one sorted run.

use super::Scan;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// A seek in a table costs about as much as this many switches between tables.
const SWITCHES_PER_SEEK: u64 = 4;
/// A seek that reads its block from the file costs about as much as this many in the cache.
const SEEKS_PER_MISS: u64 = 3;

/// A scan's steps from a key of an older source to a key of a newer one.
#[derive(Default)]
pub(super) struct Switches {
    to_active_memtable: u64,
    to_others: u64,
}

impl Switches {
    /// Counts a step from source `from` to source `to`. It has no branches, since the order of the sources is
    /// unpredictable.
    #[inline(always)]
    pub(super) fn note(&mut self, from: usize, to: usize) {
        let is_switch = to < from;
        self.to_active_memtable += u64::from(is_switch & (to == 0));
        self.to_others += u64::from(is_switch & (to != 0));
    }
}

impl<V: Vfs, I: MemIndex> Scan<V, I> {
    /// Charges the upper sources with the cost of this scan; call it when the scan ends. The oldest run would
    /// be read in any case, and is not charged.
    ///
    /// While nothing is written, one merge removes all upper tables for good, so each is charged with the
    /// whole loss. Under writes, merging that early costs more than it saves.
    pub(crate) fn charge_merged_sources(&mut self, is_quiet: bool) {
        let switches = core::mem::take(&mut self.switches);
        let sources = &self.merge.sources;
        let mut upper_tables = sources.current_tables();
        if upper_tables.next_back().is_none() {
            return;
        }
        if switches.to_active_memtable > 0 {
            sources.view.active.add_switches(switches.to_active_memtable);
        }

        let mut seeks = 1;
        if is_quiet {
            seeks = upper_tables.clone().count() as u64 + switches.to_others / SWITCHES_PER_SEEK;
        }
        if sources.has_missed_cache() {
            seeks *= SEEKS_PER_MISS;
        }
        upper_tables.for_each(|table| table.add_extra_seeks(seeks));
    }
}
