//! The embedded database as a [`Backend`].
//!
//! Space 0 maps directly to the `default` column family. Values that other programs store there appear as
//! Redis strings, and vice versa.

use std::sync::Arc;

use nokv_core::engine::{CompressedValue, ReadMode};
use nokv_core::formats::redis::{Kind, SYSTEM_MASTER};
use nokv_core::formats::{KeyRef, Seq};
use nokv_core::read::ReadBudget;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};
use parking_lot::{Mutex, RwLock};

use super::backend::{Admin, Clock, Placement};
use super::backend::{
    Backend, BatchLimit, CommitError, Conditions, Cursor, Measure, READ_BYTES_MAX, Space, Stored, Table,
    Unchanged, View,
};
use super::changes::Changes;
use super::counts::CounterStore;
use super::prefetch::with_prefix;
use nokv_db::internal::WritePace;
use nokv_db::stats::{MemorySnapshot, RedisMetrics};
use nokv_db::{Db, IterOptions, Snapshot, WriteOptions};

mod cursor;
mod format;
mod inspect;
mod layout;
mod ledger;
mod repair;
#[cfg(test)]
mod tests;

use cursor::Walk;
use format::FormatMark;
use layout::{ColumnFamilies, TableLocation};
use ledger::Ledger;
pub use {inspect::check, inspect::faults, repair::repair};

/// A write batch buffer larger than this is not kept for reuse.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// Limits on the rows and value bytes that the non-blocking backend reads between two calls of
/// [`Backend::begin`]. Reading either amount from memory takes under a millisecond.
pub(crate) const NONBLOCKING_ROWS_MAX: u64 = 2000;
const NONBLOCKING_VALUE_BYTES_MAX: u64 = 1 << 20;
const UNSYNCED: WriteOptions = WriteOptions { sync: Some(false), disable_wal: false, deadline: None };

/// An embedded database with the column families of the Redis layer.
pub struct Embedded<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    places: ColumnFamilies,
    ledger: Arc<Ledger>,
    format: Arc<FormatMark>,
    /// Buffer reused by the next commit.
    batch: Mutex<WriteBatch>,
    reads: Reads<V, I>,
}

/// The read mode of a backend. It does not affect writes.
enum Reads<V: Vfs, I: MemIndex> {
    /// The live database, waiting for the disk.
    Blocking,
    /// Reads fail instead of waiting: see [`Backend::nonblocking`].
    NonBlocking(Arc<ReadBudget>),
    /// Reads see a snapshot: see [`Backend::snapshot`]. One transaction uses it, so the lock has no
    /// contention.
    At(RwLock<Snapshot<V, I>>),
}

/// Creates the backend like [`Embedded::new`], but is not generic, so that it is compiled with this package's
/// optimisation level.
///
/// # Errors
/// As [`Embedded::new`].
#[inline(never)]
pub fn on_files(db: Db) -> Result<Arc<dyn Backend>> {
    Ok(Arc::new(Embedded::new(db)?))
}

impl<V: Vfs, I: MemIndex> Embedded<V, I> {
    /// Wraps `db` and creates any missing column families. After a repair of the engine, it first deletes and
    /// logs the keys that have lost rows.
    ///
    /// # Errors
    /// A column family could not be created. [`Error::Corrupt`] if there is Redis data without its system
    /// family.
    pub fn new(db: Db<V, I>) -> Result<Self> {
        // The server answers `LOADING` until it has finished an interrupted load.
        db.allow_partial();
        if db.engine().repair_losses()?.is_some() {
            if db.options().read_only {
                return Err(Error::corrupt(
                    db.engine().dir(),
                    0,
                    "the repair of the Redis data has not finished",
                ));
            }
            repair(&db, &mut |finding| {
                tracing::warn!(%finding, action = finding.repair().0, "finishing the repair of the Redis data");
                Ok(())
            })?;
        } else if inspect::lacks_system_family(&db)? {
            return Err(Error::corrupt(db.engine().dir(), 0, inspect::NO_SYSTEM_FAMILY));
        }

        // A database that no server has opened can still be exported: its missing tables are empty.
        let places =
            if db.options().read_only { ColumnFamilies::existing(&db) } else { ColumnFamilies::open(&db)? };
        // Move large strings to the value log at flush. Collections are left out, because they are read in
        // ranges. Skip this if the user has raised the threshold, and so wants values in tables.
        if (1..=nokv_db::Options::default().value_threshold_bytes)
            .contains(&db.options().value_threshold_bytes)
        {
            for table in [Table::Keys(0), Table::Keys(1)].into_iter().filter(|table| places.has(*table)) {
                db.engine().separate_at_flush(places.of(table).cf, READ_BYTES_MAX as usize + 1);
            }
        }
        Ok(Self::over(db, places))
    }

    fn over(db: Db<V, I>, places: ColumnFamilies) -> Self {
        Self {
            db,
            places,
            ledger: Arc::default(),
            format: Arc::default(),
            batch: Mutex::default(),
            reads: Reads::Blocking,
        }
    }

    /// Another backend over the same database.
    fn with_reads(&self, reads: Reads<V, I>) -> Arc<dyn Backend> {
        Arc::new(Self {
            db: self.db.clone(),
            places: self.places,
            ledger: self.ledger.clone(),
            format: self.format.clone(),
            batch: Mutex::default(),
            reads,
        })
    }

    /// Runs `read` in this backend's mode.
    #[inline]
    fn read<T>(&self, read: impl FnOnce(ReadMode<'_, V, I>) -> T) -> T {
        let snapshot;
        read(match &self.reads {
            Reads::Blocking => ReadMode::Latest,
            Reads::NonBlocking(budget) => ReadMode::NonBlocking(budget),
            Reads::At(at) => {
                snapshot = at.read();
                snapshot.read_mode()
            }
        })
    }

    /// Moves the snapshot, if there is one, to the present.
    fn renew_snapshot(&self) {
        // A snapshot is refused only by a closed database, and every later read reports that.
        if let Reads::At(at) = &self.reads
            && let Ok(now) = self.db.snapshot()
        {
            *at.write() = now;
        }
    }

    const fn location_of(&self, table: Table) -> TableLocation {
        self.places.of(table)
    }
}

impl<V: Vfs, I: MemIndex> Backend for Embedded<V, I> {
    fn seq(&self) -> u64 {
        match &self.reads {
            Reads::At(at) => at.read().seq().0,
            Reads::Blocking | Reads::NonBlocking(_) => self.db.published_seq().0,
        }
    }

    fn begin(&self) -> u64 {
        if let Reads::NonBlocking(budget) = &self.reads {
            budget.refill();
        }
        self.seq()
    }

    /// Moves the snapshot to the present. The transaction continues, so the read budget is not refilled.
    fn catch_up(&self) {
        self.renew_snapshot();
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        let location = self.location_of(table);
        let entry =
            self.read(|mode| self.db.get_stored_in(mode, location.cf, location.key(key, &mut Vec::new())))?;
        Ok(entry.map(|entry| Stored {
            value: entry.value,
            kind: entry.meta,
            expires_at: entry.expires_at.unwrap_or(0),
        }))
    }

    fn get_for_part(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        match &self.reads {
            Reads::NonBlocking(budget) => budget.for_part(|| self.get(table, key)),
            Reads::Blocking | Reads::At(_) => self.get(table, key),
        }
    }

    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        let location = self.location_of(table);
        let found =
            self.read(|mode| self.db.get_inline_in(mode, location.cf, location.key(key, &mut Vec::new())))?;
        let Some((entry, len)) = found else { return Ok(None) };
        let may_omit = || len > READ_BYTES_MAX && Kind::from_byte(entry.meta).is_some_and(Kind::is_single);
        if entry.value.len() as u64 != len && !may_omit() {
            return Ok(self.get(table, key)?.map(Stored::with_len));
        }
        Ok(Some((
            Stored { value: entry.value, kind: entry.meta, expires_at: entry.expires_at.unwrap_or(0) },
            len,
        )))
    }

    fn prefetch(&self, table: Table, keys: &[&[u8]]) {
        let TableLocation { cf, prefix } = self.location_of(table);
        match prefix {
            None => self.db.engine().prefetch(keys.iter().map(|key| KeyRef::new(cf, key))),
            Some(byte) => {
                with_prefix(&[byte], keys, |keys| {
                    self.db.engine().prefetch(keys.iter().map(|key| KeyRef::new(cf, key)));
                });
            }
        }
    }

    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        let location = self.location_of(table);
        self.read(|mode| self.db.expiry_of_in(mode, location.cf, location.key(key, &mut Vec::new())))
    }

    fn read_ahead(&self, count: usize, read: &dyn Fn(&dyn Backend, usize) -> Result<()>) -> Result<()> {
        let may_wait = !matches!(self.reads, Reads::NonBlocking(_));
        let Some(quick) = may_wait.then(|| self.nonblocking()).flatten() else { return Ok(()) };
        nokv_core::read::fetch::overlapped(count, &mut |at, budget| {
            quick.begin();
            read(if budget.is_some() { &*quick } else { self }, at)
        })
    }

    fn files_version(&self) -> u64 {
        self.db.engine().view().id
    }

    fn lacks(&self, table: Table, key: &[u8]) -> bool {
        // A key missing from a snapshot may have been written since. For an element, the precondition on its
        // head detects that.
        let is_element = matches!(table, Table::Elements | Table::Scores);
        (is_element || !matches!(self.reads, Reads::At(_))) && matches!(self.expiry_of(table, key), Ok(None))
    }

    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        let location = self.location_of(table);
        let found =
            self.read(|mode| self.db.measure_in(mode, location.cf, location.key(key, &mut Vec::new())))?;
        Ok(found.map(|(expires_at, kind, len)| Measure { kind, expires_at, len }))
    }

    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let location = self.location_of(table);
        let options = IterOptions { reverse, ..location.range(lower, upper) };
        let iter = self.read(|mode| self.db.iter_stored_in(mode, options))?;
        Ok(Walk::boxed(iter, location, reverse))
    }

    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
        if matches!(self.reads, Reads::NonBlocking(_)) && self.write_pace() == WritePace::Stopped {
            return Err(CommitError::Store(Error::WouldBlock));
        }

        let mut batch = std::mem::take(&mut *self.batch.lock());
        // Kept until the batch is written.
        let mut reuse = None;
        let mut set_expiry = |batch: &mut WriteBatch, key: KeyRef<'_>, expires_at| {
            let reuse = reuse.get_or_insert_with(|| self.db.engine().reuse_values());
            self.read(|mode| reuse.set_expiry(batch, mode, key, expires_at))
        };
        let is_short_of_space = self.db.engine().is_short_of_space();
        self.places.fill(&mut batch, changes, is_short_of_space, &mut set_expiry).map_err(
            |error| match error {
                Error::Conflict => CommitError::Conflict,
                error => CommitError::Store(error),
            },
        )?;
        batch.use_reserve(changes.uses_reserve());
        let marking = self.mark_format(changes, &mut batch).map_err(CommitError::Store)?;

        let mut scratch = Vec::new();
        for (table, key, since) in unchanged.iter() {
            let location = self.location_of(table);
            batch.require_unchanged(location.cf, location.key(key, &mut scratch), Seq(since));
        }

        let is_small = batch.bytes() <= KEPT_BYTES_MAX;
        // A batch with the master's position is a replicated write, which hot-key throttling must not refuse.
        let is_exempt =
            self.db.options().write_hot_key_limit > 0 && changes.has_put(Table::System, SYSTEM_MASTER);
        let write = |batch| {
            let options = &self.ledger.write_options();
            if is_exempt {
                self.db.write_replicated(batch, options)
            } else {
                self.db.write_paced(batch, options)
            }
        };

        let commit = |batch| self.ledger.commit(self.location_of(Table::System).cf, changes, batch, write);
        // An open range is larger than a small database's reserve. The ledger must count the shortened batch.
        let shortened = self.db.engine().commit_shortened(&batch, |short| commit(std::mem::take(short)));
        match shortened.transpose().unwrap_or_else(|| commit(batch)) {
            Ok((seq, batch)) => {
                if let Some(marking) = marking {
                    marking.committed();
                }
                if is_small {
                    *self.batch.lock() = batch;
                }
                self.renew_snapshot();
                Ok(seq.0)
            }
            Err(Error::Conflict) => Err(CommitError::Conflict),
            Err(error) => Err(CommitError::Store(error)),
        }
    }

    fn sample_key(&self, table: Table, seed: u64) -> Result<Option<Vec<u8>>> {
        let location = self.location_of(table);
        let IterOptions { cf, upper, .. } = location.range(&[], None);
        let prefix = location.prefix.as_slice();
        let key = self.read(|mode| {
            self.db.engine().sample_key(mode, KeyRef::new(cf, prefix), upper.as_deref(), seed)
        })?;
        Ok(key.map(|key| key[prefix.len()..].to_vec()))
    }

    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
        let location = self.location_of(condition.table);
        let mut scratch = Vec::new();
        let key = location.key(&condition.key, &mut scratch);
        self.read(|mode| self.db.changed_since_in(mode, location.cf, key, Seq(condition.since)))
            .map(|changed| !changed)
    }

    fn view(&self) -> Result<Option<Box<dyn View>>> {
        let at = self.db.snapshot()?;
        Ok(Some(Box::new(Frozen { db: self.db.clone(), places: self.places, at })))
    }

    fn nonblocking(&self) -> Option<Arc<dyn Backend>> {
        let budget = ReadBudget::new(NONBLOCKING_ROWS_MAX, NONBLOCKING_VALUE_BYTES_MAX);
        Some(self.with_reads(Reads::NonBlocking(Arc::new(budget))))
    }

    fn snapshot(&self) -> Result<Option<Arc<dyn Backend>>> {
        Ok(Some(self.with_reads(Reads::At(RwLock::new(self.db.snapshot()?)))))
    }
}

impl<V: Vfs, I: MemIndex> Placement for Embedded<V, I> {
    fn counter_store(&self) -> Option<&dyn CounterStore> {
        Some(self)
    }

    fn batch_limit(&self) -> BatchLimit {
        let options = self.db.options();
        let or_none = |limit: u64| if limit == 0 { u64::MAX } else { limit };
        let bytes = or_none(options.max_batch_bytes).min(options.mem_table_bytes as u64);
        BatchLimit { bytes, writes: or_none(options.max_batch_count) }
    }

    fn compress_ahead(&self, table: Table, value: &[u8]) -> Option<CompressedValue> {
        self.db.engine().compress_ahead(self.location_of(table).cf, value)
    }
}

impl<V: Vfs, I: MemIndex> Clock for Embedded<V, I> {
    fn keep_expired_from(&self, unix_ms: u64) {
        self.db.keep_expired_from(unix_ms);
    }

    fn expiry_cut_ms(&self) -> u64 {
        self.db.engine().expiry_cut_ms()
    }
}

impl<V: Vfs, I: MemIndex> Admin for Embedded<V, I> {
    fn wants_synced_writes(&self) -> bool {
        self.db.options().sync_writes
    }

    fn sync(&self) -> Result<u64> {
        self.db.sync().map(|seq| seq.0)
    }

    fn continue_bulk(&self) -> Result<()> {
        // Only logged writes wait for space and leave the reserve to deletes. So all memtables must fit, and
        // a few more, or the mode would change with every flush.
        let spare_memtables = self.spare_bytes() / self.db.options().mem_table_bytes.max(1) as u64;
        match spare_memtables {
            ..5 => return self.end_bulk(),
            5..8 => {}
            8.. => self.ledger.begin_bulk(),
        }
        Ok(())
    }

    fn end_bulk(&self) -> Result<()> {
        self.ledger.end_bulk(|| self.db.flush())
    }

    fn failure(&self) -> Option<String> {
        self.db.engine().failure().map(|error| error.to_string())
    }

    fn files_max(&self) -> usize {
        /// Allowance for the WAL, the value log, compactions and readers.
        const OTHERS: usize = 128;
        self.db.options().open_files_max + OTHERS
    }

    fn write_pace(&self) -> WritePace {
        self.db.write_pace()
    }

    fn wait_for_write_pace(&self) {
        self.db.wait_for_write_pace();
    }

    fn admit_copy(&self, dir: &std::path::Path, bytes: u64, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let free_bytes = || nokv_db::StdFs::new().free_space(&dir.to_string_lossy()).unwrap_or(u64::MAX);
        self.db.admit_copy(bytes, &free_bytes, is_cancelled)
    }

    fn spare_bytes(&self) -> u64 {
        self.db.engine().spare_bytes()
    }

    fn copy_bytes_in_reach(&self) -> Option<u64> {
        self.db.engine().copy_bytes_in_reach()
    }

    fn memory(&self) -> Option<MemorySnapshot> {
        Some(self.db.usage().0)
    }

    fn checkpoint(&self, target: &str) -> Result<u64> {
        self.db.checkpoint_as_copy(target).map(|seq| seq.0)
    }

    fn erase(&self, is_cancelled: &dyn Fn() -> bool) -> Result<Vec<String>> {
        use nokv_core::engine::ErasureStep;
        const PAUSE: std::time::Duration = std::time::Duration::from_millis(10);
        let mut erasure = self.db.engine().begin_erasure()?;
        while !is_cancelled() {
            match self.db.erase_step(&mut erasure, is_cancelled)? {
                ErasureStep::Again => {}
                ErasureStep::Wait(_) => std::thread::sleep(PAUSE),
                ErasureStep::Done => break,
            }
        }
        nokv_db::internal::kept_copies(self.db.engine().fs(), self.db.engine().dir())
    }

    fn attach(&self, metrics: Arc<dyn RedisMetrics>) {
        self.db.info().set_redis_metrics(metrics);
    }

    fn space(&self) -> Space {
        let (memory, space) = self.db.usage();
        let disk = space.table_bytes + space.value_log_bytes + space.wal_bytes;
        Space { memory: Some(memory.used_bytes), disk: Some(disk) }
    }
}

/// The database at a snapshot.
struct Frozen<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    places: ColumnFamilies,
    at: Snapshot<V, I>,
}

/// The cursor of a table whose column family does not exist.
struct NoRows;

impl Cursor for NoRows {
    fn advance(&mut self) -> Result<bool> {
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        &[]
    }

    fn entry(&self) -> Result<Stored> {
        Err(Error::InvalidArgument("the cursor is on no row".to_owned()))
    }
}

impl<V: Vfs, I: MemIndex> View for Frozen<V, I> {
    fn scan(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        if !self.places.has(table) {
            return Ok(Box::new(NoRows));
        }
        let location = self.places.of(table);
        // A one-time full scan should not pollute the block cache.
        let options = || IterOptions { no_cache: true, ..location.range(lower, upper) };
        let iter = || self.db.iter_stored_in(self.at.read_mode(), options());
        Ok(match table {
            Table::Keys(_) => Walk::scouted([iter()?, iter()?], location),
            _ => Walk::boxed(iter()?, location, false),
        })
    }
}
