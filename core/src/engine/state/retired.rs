//! Obsolete tables, memtables and value-log segments that readers may still hold.
//!
//! 1. An object is added only after the manifest edit that makes it obsolete.
//! 2. A table or memtable has no reader once this list holds its only reference.
//! 3. Files are deleted outside the lock.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::{Seq, TableId};

use crate::engine::gc::SegmentId;
use crate::engine::state::Directory;
use crate::engine::{LevelStats, ValueLogStep};
use crate::error::Result;
use crate::heat::Signals;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::read::view::Tables;
use crate::sync::{Arc, Mutex};
use crate::table::Table;
use crate::vfs::Vfs;
use crate::vlog::ValueLog;

/// Defers deletion until the last reader has finished.
pub(crate) struct Retired<V: Vfs, I> {
    lists: Mutex<Lists<V, I>>,
}

struct Lists<V: Vfs, I> {
    /// Tables to unlink when their last reader leaves.
    tables: Vec<Arc<Table<V>>>,
    /// Flushed memtables that a pinned view may hold.
    memtables: Vec<Arc<Memtable<I>>>,
    /// Collected value-log segments, deleted once no retired table or memtable references them.
    segments: Vec<Segment>,
    /// The seq up to which a backup has read the log; `Seq::MAX` without a backup.
    followed: Seq,
    pins: Vec<PinSlot<V>>,
}

#[derive(Clone, Copy)]
struct Segment {
    id: SegmentId,
    bytes: u64,
    /// The seq after which no log record points to this segment.
    logged_up_to: Seq,
}

/// Deletes the file at a path, given its size.
type Delete<'d> = &'d dyn Fn(&str, u64) -> Result<()>;

type PinSlot<V> = Arc<Mutex<Option<Arc<Tables<V>>>>>;

/// Keeps tables and their values on the disk, until [`Retired::revoke_holds`] revokes it.
pub(crate) struct TablePin<V: Vfs>(PinSlot<V>);

impl<V: Vfs> TablePin<V> {
    pub(crate) fn is_revoked(&self) -> bool {
        self.0.lock().is_none()
    }
}

impl<V: Vfs> Drop for TablePin<V> {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

impl<V: Vfs, I> Lists<V, I> {
    /// The segments that no backup has yet to read.
    fn passed_segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter().filter(|segment| segment.logged_up_to <= self.followed)
    }
}

/// What readers keep from being freed.
pub(crate) struct RetiredStats {
    pub(crate) tables: u64,
    pub(crate) table_bytes: u64,
    pub(crate) segments: u64,
    pub(crate) memtable_bytes: u64,
}

impl<V: Vfs, I: MemIndex> Retired<V, I> {
    pub(crate) fn new() -> Self {
        Self {
            lists: Mutex::new(Lists {
                tables: Vec::new(),
                memtables: Vec::new(),
                segments: Vec::new(),
                followed: Seq::MAX,
                pins: Vec::new(),
            }),
        }
    }

    pub(crate) fn add_tables(&self, tables: Vec<Arc<Table<V>>>) {
        self.lists.lock().tables.extend(tables);
    }

    pub(crate) fn add_memtable(&self, memtable: Arc<Memtable<I>>) {
        self.lists.lock().memtables.push(memtable);
    }

    /// Retires value-log segments, given as ids and sizes. No log record after `logged_up_to` points to them.
    pub(crate) fn add_segments(&self, segments: impl Iterator<Item = (SegmentId, u64)>, logged_up_to: Seq) {
        self.lists.lock().segments.extend(segments.map(|(id, bytes)| Segment { id, bytes, logged_up_to }));
    }

    pub(crate) fn segments(&self) -> Vec<SegmentId> {
        self.lists.lock().segments.iter().map(|segment| segment.id).collect()
    }

    pub(crate) fn pin(&self, tables: Arc<Tables<V>>) -> TablePin<V> {
        let slot = Arc::new(Mutex::new(Some(tables)));
        let pins = &mut self.lists.lock().pins;
        pins.retain(|slot| Arc::strong_count(slot) > 1);
        pins.push(slot.clone());
        TablePin(slot)
    }

    /// Keeps the segments that log records after `seq` may point to.
    pub(crate) fn follow_from(&self, seq: Seq) {
        self.lists.lock().followed = seq;
    }

    /// The seq up to which a backup has read the log; [`Seq::MAX`] without a backup.
    pub(crate) fn followed(&self) -> Seq {
        self.lists.lock().followed
    }

    pub(crate) fn release_followed_segments(&self) {
        for segment in self.lists.lock().segments.iter_mut() {
            segment.logged_up_to = Seq::ZERO;
        }
    }

    /// Keeps at most `bytes` of segments for a backup. It releases the oldest first, which the backup is
    /// least likely to need.
    pub(crate) fn limit_followed_segments(&self, bytes: u64) {
        let lists = &mut *self.lists.lock();
        let mut followed =
            Vec::from_iter(lists.segments.iter_mut().filter(|s| s.logged_up_to > lists.followed));
        followed.sort_unstable_by_key(|segment| (segment.logged_up_to, segment.id.1));
        let mut newer_bytes = 0;
        for segment in followed.into_iter().rev() {
            newer_bytes += segment.bytes;
            if newer_bytes > bytes {
                segment.logged_up_to = Seq::ZERO;
            }
        }
    }

    /// Gives up the files of running checkpoints and of backups.
    pub(crate) fn revoke_holds(&self) {
        self.revoke_pins();
        self.release_followed_segments();
    }

    pub(crate) fn revoke_pins(&self) {
        let revoked = core::mem::take(&mut self.lists.lock().pins);
        for slot in revoked {
            drop(TablePin(slot));
        }
    }

    /// The size of the obsolete tables that are not deleted yet.
    pub(crate) fn table_bytes(&self) -> u64 {
        self.lists.lock().tables.iter().map(|table| table.meta().file_bytes).sum()
    }

    /// The size of the obsolete files that readers and followers keep.
    pub(crate) fn held_bytes(&self) -> u64 {
        let retired = self.lists.lock();
        let tables = retired.tables.iter().filter(|table| Arc::strong_count(table) > 1);
        tables
            .map(|table| table.meta().file_bytes)
            .chain(retired.segments.iter().map(|segment| segment.bytes))
            .sum()
    }

    pub(crate) fn has_removable(&self) -> bool {
        let retired = self.lists.lock();
        retired.tables.iter().any(|t| Arc::strong_count(t) == 1)
            || retired.memtables.iter().any(|m| Arc::strong_count(m) == 1)
            || (retired.passed_segments().next().is_some()
                && retired.tables.is_empty()
                && retired.memtables.is_empty())
    }

    /// Frees the memtables that no reader holds.
    pub(crate) fn free_memtables(&self) {
        self.lists.lock().memtables.retain(|m| Arc::strong_count(m) > 1);
    }

    /// Frees the memtables and deletes the tables that no reader holds.
    pub(crate) fn remove_tables(&self, directory: &Directory<V>, delete: Delete<'_>) -> Result<()> {
        self.free_memtables();
        let mut gone = {
            let mut retired = self.lists.lock();
            let (gone, kept) = core::mem::take(&mut retired.tables)
                .into_iter()
                .partition::<Vec<_>, _>(|t| Arc::strong_count(t) == 1);
            retired.tables = kept;
            gone
        };
        while let Some(table) = gone.last() {
            let path = directory.table_path(table.meta().id);
            table.forget();
            if let Err(error) = delete(&path, table.meta().file_bytes) {
                // Their retry also ends the report of a full disk.
                self.add_tables(gone);
                return Err(error);
            }
            gone.pop();
        }
        Ok(())
    }

    /// Deletes retired segments once no retired table or memtable references them.
    pub(crate) fn remove_segments(
        &self,
        vlog: &ValueLog<V>,
        signals: &dyn Signals,
        delete: Delete<'_>,
    ) -> Result<()> {
        let free: Vec<Segment> = {
            let retired = self.lists.lock();
            let by_tables = |id: &SegmentId| {
                retired
                    .tables
                    .iter()
                    .any(|t| t.meta().props.live.iter().any(|l| (l.bucket, l.segment) == *id))
            };
            let by_memtables = |id: &SegmentId| retired.memtables.iter().any(|m| m.names_segment(id.0, id.1));
            let is_read = |id: &SegmentId| by_tables(id) || by_memtables(id);
            let is_free =
                |segment: &&Segment| planted::is(Bug::SegmentRemovedUnderReader) || !is_read(&segment.id);
            retired.passed_segments().filter(is_free).copied().collect()
        };

        for Segment { id, bytes, .. } in free {
            delete(&vlog.forget_segment(id.0, id.1)?, bytes)?;
            signals.value_log(&ValueLogStep::Removed { bucket: id.0, segment: id.1 });
            self.lists.lock().segments.retain(|s| s.id != id);
        }
        Ok(())
    }

    pub(crate) fn has_table_below(&self, id: TableId) -> bool {
        self.lists.lock().tables.iter().any(|table| table.meta().id < id)
    }

    /// The number of files that await deletion.
    pub(crate) fn file_count(&self) -> usize {
        let retired = self.lists.lock();
        retired.segments.len() + retired.tables.len()
    }

    pub(crate) fn stats(&self) -> RetiredStats {
        let retired = self.lists.lock();
        let held = || retired.tables.iter().filter(|t| Arc::strong_count(t) > 1);
        let memtables = retired.memtables.iter().filter(|m| Arc::strong_count(m) > 1);
        RetiredStats {
            tables: held().count() as u64,
            table_bytes: held().map(|t| t.meta().file_bytes).sum(),
            segments: retired.segments.len() as u64,
            memtable_bytes: memtables.map(|m| m.memory_bytes() as u64).sum(),
        }
    }

    /// Adds the bytes of the tables that readers hold to the levels that those tables left.
    pub(crate) fn add_pinned_bytes(&self, levels: &mut [LevelStats]) {
        for table in self.lists.lock().tables.iter().filter(|t| Arc::strong_count(t) > 1) {
            if let Some(level) = levels.get_mut(table.level() as usize) {
                level.pinned_bytes += table.meta().file_bytes;
            }
        }
    }

    /// For each segment, the bytes referenced by the tables and memtables that readers hold.
    pub(crate) fn pinned_values(&self) -> BTreeMap<SegmentId, u64> {
        let mut pinned: BTreeMap<SegmentId, u64> = BTreeMap::new();
        let retired = self.lists.lock();
        for table in retired.tables.iter().filter(|t| Arc::strong_count(t) > 1) {
            for l in &table.meta().props.live {
                *pinned.entry((l.bucket, l.segment)).or_default() += l.bytes;
            }
        }
        for memtable in retired.memtables.iter().filter(|m| Arc::strong_count(m) > 1) {
            for (id, bytes) in memtable.live() {
                *pinned.entry(id).or_default() += bytes;
            }
        }
        pinned
    }
}
