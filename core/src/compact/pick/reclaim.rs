//! Picks the compactions that no level's size asks for: those that free space, and those that speed up scans.
//!
//! One rule covers all garbage: a compaction runs if the dead bytes that it frees, or takes one level closer
//! to being freed, are a given share of the bytes that it reads. A few tombstones thus sink through the
//! levels that are cheap to pass, and collect above the first that is not. With a share of a fifth,
//! reclaiming a byte costs at most five for each level, and about a fifth of a level stays dead.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::LazyCell;

use nokv_formats::{TableId, TableMeta};

use super::{LAST, Picker, Pressure, key_span};
use crate::compact::cuts::overlap_cuts;
use crate::compact::garbage::Garbage;
use crate::compact::{Choice, Input, LevelSet, Reason};
use crate::level::{Source, TableInfo};
use crate::sizes::sum;

/// One more output file costs as much as reading this fraction of `base_bytes`.
const FILE_SHARE: u64 = 128;
/// Minimum number of dead keys that scans must skip in a table to trigger its compaction: about a millisecond
/// of work.
const SKIPPED_MIN: u64 = 16 << 10;
/// A scan's seek in one more cached table costs about as much as compacting this many bytes.
const SEEK_BYTES: u64 = 256;
/// Minimum number of such seeks to trigger a compaction, which also has a fixed cost.
const EXTRA_SEEKS_MIN: u64 = 16 << 10;

impl<'a, T: TableInfo> Picker<'a, T> {
    /// Picks a compaction whose dead bytes are at least `percent` of its cost, and that `may_run`.
    pub(crate) fn reclaim(
        &self,
        pressure: &Pressure,
        percent: u64,
        garbage: &dyn Fn(&T) -> Garbage,
        may_run: &dyn Fn(&Choice) -> bool,
    ) -> Option<Choice> {
        let garbage =
            |table: &T| if self.is_settled(table, pressure) { garbage(table) } else { Garbage::default() };
        let pays =
            |gain: u64, cost: u64| gain > 0 && gain.saturating_mul(100) >= cost.saturating_mul(percent);
        let tables: LazyCell<BTreeMap<TableId, &T>, _> =
            LazyCell::new(|| self.version.tables().map(|table| (table.meta().id, table)).collect());

        let is_worthwhile = |choice: &Choice| {
            let Choice::Merge { inputs, to, .. } = choice else { return true };
            let gain = |input: &Input| {
                // Rewriting the target's tables frees their own garbage, but not what they hide in lower
                // levels.
                let stays = inputs.len() > 1 && (input.level, input.ingest) == (to.level, to.ingest);
                if stays { garbage(tables[&input.id]).own() } else { garbage(tables[&input.id]).total() }
            };
            let metas: Vec<_> = inputs.iter().map(|input| tables[&input.id].meta()).collect();
            pays(sum(inputs.iter().map(gain)), self.cost(&metas, *to))
        };

        self.version.sources().find_map(|source| {
            let meta = source.table.meta();
            let mut found = garbage(source.table);
            let is_sorted = source.level > 0 && !source.ingest;

            // Without deletes, a rewrite may drop nothing: a purge stays while an expiring value needs it.
            let has_deletes = meta.props.deletes + meta.props.range_deletes > 0;
            if found.hidden > 0 && !has_deletes && is_sorted && self.is_lowest(source.level, meta) {
                found.hidden = 0;
            }

            if !pays(found.total(), meta.file_bytes) {
                return None;
            }

            let reason = if found.expired > found.total() / 2 { Reason::Expired } else { Reason::Dead };
            // Small tables above a large one may pay only together. If taking the table down does not pay at
            // all, a rewrite in place may still pay for its own garbage.
            let with_neighbours = || {
                let set = LevelSet { level: source.level, ingest: false };
                let taken =
                    (is_sorted && source.level < LAST).then(|| self.with_enclosed(source.level, meta))?;
                (taken.len() > 1).then(|| self.merge_into(set, taken, source.level + 1, reason))?
            };
            let accept = |choice: Option<Choice>| choice.filter(is_worthwhile).filter(may_run);
            accept(self.push_down_or_rewrite(&source, reason)).or_else(|| accept(with_neighbours())).or_else(
                || {
                    let set = LevelSet { level: source.level, ingest: false };
                    let is_worth_rewriting = is_sorted && pays(found.own(), self.cost(&[meta], set));
                    is_worth_rewriting.then(|| self.rewrite(set, meta, reason))?.filter(may_run)
                },
            )
        })
    }

    /// Whether the table's garbage can be dropped now: it is not being compacted, and no snapshot is older
    /// than it. Entries that a snapshot still sees would be written out again, and the table chosen again.
    fn is_settled(&self, table: &T, pressure: &Pressure) -> bool {
        !self.busy.holds(table.meta().id) && table.meta().props.seq_max <= pressure.oldest_snapshot
    }

    /// The cost of a merge, in bytes.
    fn cost(&self, inputs: &[&'a TableMeta], to: LevelSet) -> u64 {
        let cuts = key_span(inputs)
            .map_or(0, |(low, high)| overlap_cuts(self.version, to.level, low..=high, self.opts).count());
        let files = (cuts as u64).saturating_mul(self.opts.base_bytes / FILE_SHARE);
        sum(inputs.iter().map(|meta| meta.file_bytes)).saturating_add(files)
    }

    /// Picks a compaction that speeds up scans, and costs no more than they have already lost without it.
    pub(crate) fn for_scans(&self, pressure: &Pressure) -> Option<Choice> {
        self.version.sources().find_map(|source| {
            let reason = self.skip_reason(&source, pressure).or_else(|| self.seek_reason(&source))?;
            self.push_down_or_rewrite(&source, reason)
        })
    }

    /// Returns a reason to compact the table once scans have skipped as many entries as the compaction would
    /// read. Even a few clustered tombstones slow scans.
    fn skip_reason(&self, source: &Source<'a, T>, pressure: &Pressure) -> Option<Reason> {
        let meta = source.table.meta();
        let steps = source.table.skipped();
        let has_deletes = meta.props.deletes + meta.props.range_deletes > 0;
        let has_expired = (1..=pressure.now_ms).contains(&meta.props.expiry_min);
        if steps < SKIPPED_MIN || !(has_deletes || has_expired) || !self.is_settled(source.table, pressure) {
            return None;
        }
        let entries = meta.props.entries().saturating_add(meta.props.range_deletes);
        let reason = if has_deletes { Reason::Dead } else { Reason::Expired };
        (u128::from(steps) >= self.scaled_by_overlap(entries, source.level + 1, meta)).then_some(reason)
    }

    /// Takes a table down once scans have spent as much on seeks in it as its compaction would cost. A range
    /// that is scanned often thus becomes one sorted run, for at most twice the cost of the best choice.
    fn seek_reason(&self, source: &Source<'a, T>) -> Option<Reason> {
        let meta = source.table.meta();
        let seeks = source.table.extra_seeks();
        if seeks < EXTRA_SEEKS_MIN || self.busy.holds(meta.id) {
            return None;
        }
        let (reason, below) = match (source.level, source.ingest) {
            (0, _) => (Reason::LevelZero, 1),
            (level, true) => (Reason::IngestFull, level),
            (level, false) if self.is_lowest(level, meta) => return None,
            (level, false) => (Reason::LevelFull, level + 1),
        };
        let spent = u128::from(seeks) * u128::from(SEEK_BYTES);
        (spent >= self.scaled_by_overlap(meta.file_bytes, below, meta)).then_some(reason)
    }

    /// Scales an `amount` of a table up to a merge with the first level from `level` on that overlaps it.
    fn scaled_by_overlap(&self, amount: u64, level: u8, meta: &TableMeta) -> u128 {
        let below = (level..=LAST).map(|n| self.overlap_per_mille(n, meta)).find(|overlap| *overlap > 0);
        u128::from(amount) * u128::from(below.unwrap_or(0).saturating_add(1000)) / 1000
    }
}
