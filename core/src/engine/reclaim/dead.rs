//! Removes wholly dead tables by a manifest edit, without reading them.
//!
//! | a table is dead if | what its tombstones hid |
//! |---|---|
//! | a newer range delete covers it, and no snapshot is older than that | is hidden by that range delete, which is in a table |
//! | the same for a range delete in a memtable, while no flush fits the disk | is hidden by that range delete, which is durable in the WAL |
//! | all of its column families are dropped | is dropped too |
//! | it has only tombstones and expired values, and no snapshot is older | must not exist: no older table overlaps it |
//!
//! A crash before the edit leaves the tables in place. One after it leaves orphan files, which the next open
//! deletes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::{Seq, TableId};

use crate::access::budget::ReadTier;
use crate::compact::BusySet;
use crate::engine::tree::TreeChange;
use crate::engine::{Engine, Families};
use crate::error::Result;
use crate::index::MemIndex;
use crate::level::{Source, range_of};
use crate::planted::{self, Bug};
use crate::read::view::{Tables, View};
use crate::sync::{Arc, Ordering};
use crate::table::Table;
use crate::vfs::Vfs;

/// The tables to remove in one edit.
pub(super) struct DeadTables<V: Vfs> {
    tables: BTreeMap<TableId, Arc<Table<V>>>,
    /// The highest seq of a write that leaves no trace.
    dropped: Seq,
    /// No range delete in a memtable after this seq has removed a table.
    unflushed: Seq,
    /// Whether the range deletes of a table were not in memory.
    is_incomplete: bool,
}

impl<V: Vfs> DeadTables<V> {
    /// Finds the dead tables, without I/O. No read is older than `oldest`, or evaluates expiry before
    /// `cut_ms`.
    pub(super) fn find(
        tables: &Tables<V>,
        busy: &BusySet,
        families: &Families,
        oldest: Seq,
        cut_ms: u64,
    ) -> Self {
        let oldest = if planted::is(Bug::DeadTableIgnoresSnapshots) { Seq::MAX } else { oldest };
        let mut dead =
            Self { tables: BTreeMap::new(), dropped: Seq::ZERO, unflushed: Seq::ZERO, is_incomplete: false };
        let mut without_values = Vec::new();

        for source in tables.sources() {
            let table = source.table;
            let props = &source.table.meta().props;
            if props.range_deletes > 0 {
                dead.add_covered(tables, table, busy, oldest);
            }
            let has_expired = table.all_values_expire.load(Ordering::Relaxed) && props.expiry_max <= cut_ms;
            if families.dropped_within(props).count() > (props.largest.cf.0 - props.smallest.cf.0) as usize {
                dead.add(table, busy);
            } else if (has_expired || props.puts + props.pointers == 0) && props.seq_max <= oldest {
                without_values.push(source);
            }
        }

        // Oldest source first, so that a dead table does not keep the newer tables above it alive.
        for source in without_values.iter().rev() {
            let meta = source.table.meta();
            let stays = |id: TableId| id != meta.id && !dead.tables.contains_key(&id);
            if !tables
                .sources_in(range_of(meta))
                .any(|s| s.may_be_older_than(source) && stays(s.table.meta().id))
            {
                dead.add(source.table, busy);
                dead.dropped = dead.dropped.max(meta.props.seq_max);
            }
        }
        dead
    }

    /// Adds the tables that range deletes of the memtables cover. Only those after `after` and up to `up_to` count.
    pub(super) fn add_unflushed<I: MemIndex>(
        &mut self,
        view: &View<V, I>,
        busy: &BusySet,
        after: Seq,
        up_to: Seq,
    ) {
        for ranges in view.memtables().filter_map(|memtable| memtable.ranges()) {
            for table in view.tables.tables().filter(|table| !busy.holds(table.meta().id)) {
                let props = &table.meta().props;
                let hides = |seq: Seq| props.seq_max.max(after) < seq && seq <= up_to;
                if ranges.covered_until(props.smallest.as_ref(), hides) > props.largest.as_ref() {
                    self.add(table, busy);
                    self.unflushed = up_to;
                }
            }
        }
    }

    pub(super) fn needs_work(&self) -> bool {
        self.is_incomplete || !self.tables.is_empty()
    }

    fn add(&mut self, table: &Arc<Table<V>>, busy: &BusySet) {
        if !busy.holds(table.meta().id) {
            self.tables.insert(table.meta().id, table.clone());
        }
    }

    fn add_covered(&mut self, tables: &Tables<V>, above: &Table<V>, busy: &BusySet, oldest: Seq) {
        for Source { table, .. } in tables.sources_in(range_of(above.meta())) {
            let props = &table.meta().props;
            let theirs = &above.meta().props;
            if props.seq_max >= theirs.seq_max
                || props.smallest < theirs.smallest
                || props.largest >= theirs.largest
            {
                continue;
            }
            let Ok(ranges) = above.range_set_from(ReadTier::Memory) else {
                self.is_incomplete = true;
                return;
            };
            let hides = |seq: Seq| props.seq_max < seq && seq <= oldest;
            if ranges.covered_until(props.smallest.as_ref(), hides) > props.largest.as_ref() {
                self.add(table, busy);
            }
        }
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Removes the dead tables that no compaction holds.
    pub(in crate::engine) fn remove_dead_tables(&self) -> Result<()> {
        // `DeadTables::find` does no I/O, so load the range deletes before taking the lock.
        let has_ranges = |table: &&Arc<Table<V>>| table.meta().props.range_deletes > 0;
        for table in self.view().tables.tables().filter(has_ranges) {
            table.range_set()?;
        }

        let synced = self.sync_if_flush_is_stuck()?;

        let mut install = self.install.lock();
        let horizon = self.snapshots.horizon(&self.publisher);
        let view = self.view();
        let oldest = horizon.seqs.first().copied().unwrap_or_default();
        let mut dead =
            DeadTables::find(&view.tables, &install.busy, &self.families(), oldest, horizon.cut_ms);
        dead.add_unflushed(&view, &install.busy, self.watermarks.unlogged(), oldest.min(synced));
        if dead.tables.is_empty() {
            return Ok(());
        }

        // ORDER: before the view changes, as in a merge, so that conflict checks know of the lost tombstones.
        self.watermarks.note_dropped(dead.dropped);
        self.watermarks.note_applied_early(dead.unflushed);
        let removed = dead.tables.keys().copied().collect::<Vec<_>>();
        let mut edits = Vec::new();
        self.push_expiry_cut(&install, horizon.cut_ms, &mut edits);
        let next =
            self.record_tree(&mut install, TreeChange { removed: &removed, added: Vec::new() }, edits, true)?;
        // Their surveys counted the removed tables.
        for table in next.tables().filter(has_ranges) {
            drop(table.survey.replace(None));
        }

        self.view.replace(|old| old.with_tables(next));
        self.gc
            .growth
            .add(dead.tables.values().map(|table| table.value_bytes()).fold(0, u64::saturating_add));
        self.retired.add_tables(dead.tables.into_values().collect());
        Ok(())
    }
}
