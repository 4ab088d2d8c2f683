//! Access to the engine's WAL for the Raft layer, and the region catalog.
//!
//! Raft groups store their log entries and state as *typed records* in the same WAL as the write batches. A
//! group's *pointer* is the WAL position from which its records are still needed. Raft stores and tools get a
//! handle from [`Db::wal`]. The retention rules are documented at [`nokv_core::engine::Engine::append_typed`]
//! and related methods.

use nokv_core::engine::watchdog::Decision;
use nokv_core::engine::{Engine, RaftStatus, RecordKind, TypedSection, WalSegment, WalStatus};
use nokv_core::formats::{CfId, Seq};
use nokv_core::manifest::{RaftPointer, RegionMeta};
use nokv_core::wal::{Position, RecordCounts};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};
use nokv_vfs_std::StdFs;

use super::commit::CommitParams;
use super::{Db, WriteOptions};
use crate::index::BuiltinIndex;

/// A handle to the WAL of an open database, for Raft records. Cheap to create and clone.
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
/// use nokv::{RaftPointer, RecordKind};
/// let wal = db.wal();
/// let at = wal.append_typed(RecordKind::RaftEntries, 7, b"entry 1", true)?;
/// wal.set_raft_pointer(RaftPointer { group: 7, segment: at.segment, offset: at.offset, ..Default::default() })?;
/// let mut found = Vec::new();
/// wal.replay_group(7, |kind, _, bytes| {
///     found.push((kind, bytes.to_vec()));
///     Ok(())
/// })?;
/// assert_eq!(found, [(RecordKind::RaftEntries, b"entry 1".to_vec())]);
/// # Ok(())
/// # }
/// ```
pub struct Wal<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    db: Db<V, I>,
}

impl<V: Vfs, I: MemIndex> Clone for Wal<V, I> {
    fn clone(&self) -> Self {
        Self { db: self.db.clone() }
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Wal<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").field("db", &self.db).finish()
    }
}

impl<V: Vfs, I: MemIndex> Wal<V, I> {
    /// Appends a record for a Raft group and returns its start position. On return the record survives a
    /// process crash, and with `sync` also a power failure.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for a custom kind below 128 or a group id of 2^56 or more;
    /// [`Error::BatchTooLarge`]; [`Error::OutcomeUnknown`] after a failed write or sync; [`Error::ReadOnly`];
    /// [`Error::Closed`]. A full disk returns [`Error::Io`] with nothing written.
    pub fn append_typed(&self, kind: RecordKind, group: u64, bytes: &[u8], sync: bool) -> Result<Position> {
        self.append_sections(&[TypedSection { kind, group, bytes }], sync)
    }

    /// Atomically appends several records, of one or more Raft groups: a crash keeps all of them or none.
    ///
    /// # Errors
    /// As [`Wal::append_typed`].
    pub fn append_sections(&self, sections: &[TypedSection<'_>], sync: bool) -> Result<Position> {
        let _entered = self.db.enter()?;
        let engine = &self.db.inner.engine;
        let appended = engine.append_typed(sections)?;
        if sync {
            engine.sync_log_to(appended.end)?;
        }
        Ok(appended.start)
    }

    /// Atomically commits a write batch together with Raft records. Returns the batch's last sequence number
    /// and the start position of the WAL record.
    ///
    /// # Errors
    /// As [`Db::write`] and [`Wal::append_typed`]; [`Error::InvalidArgument`] with `disable_wal`.
    pub fn write_with_sections(
        &self,
        batch: &WriteBatch,
        sections: &[TypedSection<'_>],
        options: &WriteOptions,
    ) -> Result<(Seq, Position)> {
        let _entered = self.db.enter()?;
        self.db.check(CfId::DEFAULT)?;
        for op in batch.iter() {
            self.db.check(op.key.cf)?;
        }
        if options.disable_wal {
            let text = "disable_wal cannot be used when records are written with the batch";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        if batch.is_conditional() {
            self.db.check_conflicts_are_detected()?;
        }

        let inner = &*self.db.inner;
        inner.queue.check(batch)?;
        let sync = options.sync.unwrap_or(inner.options.sync_writes);
        // Do not apply the per-key write rate limit for hot keys: Raft has already committed this batch, so
        // it must be applied.
        let params = CommitParams { sync, scale: 1, no_wait: false, is_paced: false };
        let _admitted = inner.admission.admit(options.deadline)?;
        inner.queue.commit_with_sections(&self.db.target(), batch, sections, options.deadline, params)
    }

    /// Calls `visit` with the kind, WAL position and payload of each retained record of `group`, in log
    /// order. Records appended during the replay are not visited.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the WAL is damaged; [`Error::Io`]; or the first error from `visit`, which ends
    /// the replay.
    pub fn replay_group(
        &self,
        group: u64,
        mut visit: impl FnMut(RecordKind, Position, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let _entered = self.db.enter_with_callback()?;
        self.db.inner.engine.replay_group(group, &mut visit)
    }

    /// Like [`Wal::replay_group`], but replays all groups in a single pass over the WAL. `visit` also
    /// receives the group id.
    ///
    /// # Errors
    /// As [`Wal::replay_group`].
    pub fn replay_all(
        &self,
        mut visit: impl FnMut(u64, RecordKind, Position, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let _entered = self.db.enter_with_callback()?;
        self.db.inner.engine.replay_groups(&mut visit)
    }

    /// The WAL segments, oldest first, with a summary of their records.
    pub fn segments(&self) -> Vec<WalSegment> {
        self.db.inner.engine.wal_segments()
    }

    /// The number of the segment being appended to; 0 if the database is read-only.
    pub fn active_segment(&self) -> u32 {
        self.db.inner.engine.batch_log().map_or(0, |log| log.end().segment)
    }

    /// The position of the next WAL record; `None` if the database is read-only.
    pub fn end(&self) -> Option<Position> {
        self.db.inner.engine.batch_log().map(nokv_core::wal::BatchLog::end)
    }

    /// How many records of each kind the log holds.
    pub fn record_counts(&self) -> RecordCounts {
        self.db.inner.engine.record_counts()
    }

    /// Makes everything that was logged before the call durable.
    ///
    /// # Errors
    /// As [`Db::sync`].
    pub fn sync(&self) -> Result<()> {
        self.db.sync().map(|_| ())
    }

    /// Returns each Raft group's pointer (the WAL position from which its records are still needed), ordered
    /// by group id.
    pub fn raft_pointers(&self) -> Vec<RaftPointer> {
        self.db.inner.engine.raft_pointers()
    }

    /// Durably sets a Raft group's pointer (its WAL retention position), which releases the group's records
    /// before that position. The group's newest [`RecordKind::RaftState`] record is always retained and
    /// replayed.
    ///
    /// Earlier writes are made durable first, which requires a flush if any skipped the WAL ([`Db::apply`],
    /// `disable_wal`). To move many pointers, call [`Db::flush`] once and then this method for each group.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the pointer moves backwards or is not a valid WAL position; the old
    /// pointer is kept. Also the errors of the sync, the flush and the manifest write.
    pub fn set_raft_pointer(&self, pointer: RaftPointer) -> Result<()> {
        self.when_flushed(|engine| engine.set_raft_pointer(pointer))
    }

    /// Removes a Raft group's pointer (its WAL retention position) and releases its WAL records. Earlier
    /// writes are made durable first, as in [`Wal::set_raft_pointer`].
    ///
    /// # Errors
    /// As [`Wal::set_raft_pointer`].
    pub fn remove_raft_group(&self, group: u64) -> Result<()> {
        self.when_flushed(|engine| engine.remove_raft_group(group))
    }

    /// Runs the engine operation `change`, which may need a memtable flush. Retries it for as long as it
    /// returns `Busy` because another thread is flushing.
    fn when_flushed(&self, change: impl Fn(&Engine<V, I>) -> Result<()>) -> Result<()> {
        let _entered = self.db.enter()?;
        loop {
            let epoch = self.db.inner.signals.epoch();
            match change(&self.db.inner.engine) {
                Err(Error::Busy(_)) => self.db.target().wait_for_work(epoch, None)?,
                changed => return changed,
            }
        }
    }

    /// Releases the typed records of all groups before WAL position `at`. This is for a store that tracks its
    /// own retention and sets no per-group pointers (WAL retention positions).
    ///
    /// The release is not persisted. After a reopen, replay returns whatever records remain, which are
    /// harmless to apply again, and this method must be called again. Frequent calls are cheap: nothing
    /// happens until a whole segment can be removed.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `at` is past the end of the WAL; errors of the manifest write and the
    /// file system.
    pub fn release_typed_before(&self, at: Position) -> Result<()> {
        let _entered = self.db.enter()?;
        self.db.inner.engine.release_typed_before(at)
    }

    /// Copies a lagging Raft group's live records to the end of the WAL and moves its pointer (its WAL
    /// retention position) there, so that the group no longer pins old segments. Returns the number of
    /// records copied.
    ///
    /// # Errors
    /// [`Error::Busy`] if the group is written concurrently; retry. [`Error::BatchTooLarge`] if the records
    /// exceed 64 MiB. Otherwise as [`Wal::set_raft_pointer`].
    pub fn rewrite_forward(&self, group: u64) -> Result<u64> {
        let _entered = self.db.enter()?;
        self.db.inner.engine.rewrite_forward(group)
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns a handle for storing Raft records in this database's WAL.
    pub fn wal(&self) -> Wal<V, I> {
        Wal { db: self.clone() }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// The current size and contents of the WAL.
    pub fn wal_status(&self) -> WalStatus {
        self.inner.engine.wal_status()
    }

    /// How far the Raft groups' pointers (WAL retention positions) lag behind the end of the WAL.
    pub fn raft_status(&self) -> RaftStatus {
        self.inner.engine.raft_status()
    }

    /// Runs one pass of the WAL watchdog, which removes obsolete segments, on the calling thread and returns
    /// its decision. Does nothing if `enable_wal_watchdog` is off.
    ///
    /// # Errors
    /// Errors of the manifest write and the file system.
    pub fn wal_watchdog_step(&self) -> Result<Decision> {
        let _entered = self.enter()?;
        self.inner.engine.watchdog_step()
    }

    /// The regions in this store's catalog, ordered by id.
    pub fn regions(&self) -> Vec<RegionMeta> {
        self.inner.engine.regions()
    }

    /// Adds or updates a region in the catalog. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the start and end keys are out of order, or the epoch or state would
    /// move backwards. Also errors of the manifest write.
    pub fn set_region(&self, region: &RegionMeta) -> Result<()> {
        self.set_regions(std::slice::from_ref(region))
    }

    /// Like [`Db::set_region`], but updates several regions atomically. A split is one call with the
    /// shortened parent and the new region.
    ///
    /// # Errors
    /// As [`Db::set_region`]. No region is changed on error.
    pub fn set_regions(&self, regions: &[RegionMeta]) -> Result<()> {
        let _entered = self.enter()?;
        self.inner.engine.set_regions(regions)
    }

    /// Removes a region from the catalog. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the region does not exist. Also errors of the manifest write.
    pub fn remove_region(&self, id: u64) -> Result<()> {
        let _entered = self.enter()?;
        self.inner.engine.remove_region(id)
    }
}
