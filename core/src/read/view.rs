//! Read views: a fixed set of memtables and tables, like RocksDB's `SuperVersion`.
//!
//! Sources, newest first: the active memtable, the sealed ones, level 0 by seq, then for each level its
//! ingest set by seq and its sorted tables.

use alloc::vec::Vec;

use nokv_formats::{KeyRef, Seq, TableMeta};

use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::index::MemIndex;
use crate::level::{TableInfo, Version as TableVersion};
use crate::memtable::Memtable;
use crate::range_set::RangeSet;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

impl<V: Vfs> TableInfo for Arc<Table<V>> {
    #[inline]
    fn meta(&self) -> &TableMeta {
        Table::meta(self)
    }

    #[inline]
    fn value_bytes(&self) -> u64 {
        Table::value_bytes(self)
    }

    #[inline]
    fn skipped(&self) -> u64 {
        Table::skipped(self)
    }

    #[inline]
    fn extra_seeks(&self) -> u64 {
        Table::extra_seeks(self)
    }
}

/// The tables of the tree.
pub type Tables<V> = TableVersion<Arc<Table<V>>>;

impl<V: Vfs> Tables<V> {
    /// Whether a table of the current version is also in an older one that is still read, or in a cursor.
    /// The other readers of the current version show only after the next change.
    pub(crate) fn is_held_elsewhere(table: &Arc<Table<V>>) -> bool {
        // A version lists a table with range deletes twice.
        let own_references = if table.meta().props.range_deletes > 0 { 2 } else { 1 };
        Arc::strong_count(table) > own_references
    }
}

/// One consistent set of sources.
pub struct View<V: Vfs, I> {
    /// Number of the view; a later view has a higher one.
    pub id: u64,
    /// The mutable memtable.
    pub active: Arc<Memtable<I>>,
    /// Immutable memtables awaiting flush, newest first.
    pub sealed: Vec<Arc<Memtable<I>>>,
    /// The tables.
    pub tables: Arc<Tables<V>>,
}

impl<V: Vfs, I: MemIndex> View<V, I> {
    /// The next view: the same memtables over other tables.
    pub(crate) fn with_tables(&self, tables: Arc<Tables<V>>) -> Self {
        Self { id: self.id + 1, active: self.active.clone(), sealed: self.sealed.clone(), tables }
    }

    /// The memtables, newest first.
    pub fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable<I>>> {
        core::iter::once(&self.active).chain(&self.sealed)
    }

    /// The merged range tombstones of all sources; `None` if there are none. Coverage depends only on seq, so
    /// their sources do not matter. Each fragment counts as a skipped key of its source.
    pub fn ranges(&self) -> Result<Option<RangeSet>> {
        let mut all: Option<RangeSet> = None;
        let mut add = |set: &RangeSet| all.get_or_insert_default().merge(set.fragments().to_vec());
        for memtable in self.memtables() {
            if let Some(set) = memtable.ranges() {
                memtable.add_skipped(set.fragments().len() as u64);
                add(&set);
            }
        }
        for table in self.tables.with_range_deletes() {
            let set = table.range_set_from(ReadTier::Disk)?;
            table.add_skipped(set.fragments().len() as u64);
            add(set);
        }
        Ok(all)
    }

    /// Prefetches the filters of all sources that may hold `key`, overlapping the cache misses.
    #[inline]
    pub(crate) fn prefetch_filters(&self, key: KeyRef<'_>, hash: u64) {
        for memtable in self.memtables() {
            memtable.prefetch_filter(hash);
        }
        for (n, level) in self.tables.occupied_levels() {
            let single = if n == 0 { &level.tables } else { &level.ingest };
            for table in single {
                table.prefetch_filter(hash);
            }
            if n > 0
                && !level.tables.is_empty()
                && let Some(table) = reaching(&level.tables, key).first()
            {
                table.prefetch_filter(hash);
            }
        }
    }

    /// Visits the tables that may hold `key`, newest source first, until `visit` says stop.
    #[inline]
    pub fn tables_for<'v>(
        &'v self,
        key: KeyRef<'_>,
        mut visit: impl FnMut(&'v Arc<Table<V>>) -> Result<bool>,
    ) -> Result<()> {
        for (n, level) in self.tables.occupied_levels() {
            if n == 0 {
                for table in &*level.tables {
                    if covers(table, key) && !visit(table)? {
                        return Ok(());
                    }
                }
                continue;
            }

            for table in &level.ingest {
                if covers(table, key) && !visit(table)? {
                    return Ok(());
                }
            }
            // Two tables match if a range tombstone in one ends at the other's first key.
            for table in reaching(&level.tables, key).iter().take_while(|t| covers(t, key)) {
                if !visit(table)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// The newest seq of any write that touched `key` after `since`; `None` if none did.
    pub fn touched_since(&self, key: KeyRef<'_>, hash: u64, since: Seq) -> Result<Option<Seq>> {
        self.touched_since_from(key, hash, since, ReadTier::Disk)
    }

    /// As [`View::touched_since`], reading only from `tier`.
    pub(crate) fn touched_since_from(
        &self,
        key: KeyRef<'_>,
        hash: u64,
        since: Seq,
        tier: ReadTier,
    ) -> Result<Option<Seq>> {
        for memtable in self.memtables() {
            // With a single version, the first entry is the newest.
            let versions_max = if memtable.is_plain() { 1 } else { usize::MAX };
            let entries = memtable.may_hold(hash).then(|| memtable.index().entries(key));
            let entry = entries.and_then(|mut entries| {
                let mut version = None;
                let next_version = || {
                    version.inspect(|version| I::skip_entries(&mut entries, *version, Seq::ZERO));
                    entries.next().inspect(|entry| version = Some(entry.version))
                };
                core::iter::from_fn(next_version).take(versions_max).map(|entry| entry.seq).max()
            });
            let newest = entry.max(memtable.range_delete(key, Seq::MAX));
            if newest.is_some_and(|seq| seq > since) {
                return Ok(newest);
            }
        }

        let mut newest = None;
        self.tables_for(key, |table| {
            // An ingested table may be at any position, so check all tables newer than `since`.
            if table.meta().props.seq_max <= since {
                return Ok(true);
            }

            table.find_from(key, hash, tier, &mut |entry, _| {
                newest = newest.max(Some(entry.seq));
                core::ops::ControlFlow::Continue(())
            })?;
            if table.meta().props.range_deletes > 0 {
                newest = newest.max(table.range_set_from(tier)?.newest_covering(key, Seq::MAX));
            }
            Ok(true)
        })?;
        Ok(newest.filter(|seq| *seq > since))
    }
}

/// The sorted tables of a level that end at `key` or later.
#[inline]
fn reaching<'t, V: Vfs>(sorted: &'t [Arc<Table<V>>], key: KeyRef<'_>) -> &'t [Arc<Table<V>>] {
    &sorted[sorted.partition_point(|t| t.meta().props.largest.as_ref() < key)..]
}

#[inline]
fn covers<V: Vfs>(table: &Table<V>, key: KeyRef<'_>) -> bool {
    let props = &table.meta().props;
    props.smallest.as_ref() <= key && key <= props.largest.as_ref()
}
