//! The storage interface of the Redis layer: ordered tables, reads, and an atomic multi-key commit with
//! optimistic conflict detection.
//!
//! It is implemented by the embedded database ([`super::embedded`]) and by the cluster.

use std::sync::Arc;

use nokv_core::read::point::Value;
use nokv_core::{Error, Result};
use nokv_db::internal::WritePace;
use nokv_db::stats::{MemorySnapshot, RedisMetrics};

use super::changes::Changes;
use super::counts::CounterStore;
use super::ranks::RankIndex;

/// [`Backend::get_metadata`] returns every value up to this length.
pub(super) const READ_BYTES_MAX: u64 = 511;

/// A logical table of the Redis layer. `nokv_core::formats::redis` defines the row formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// The Redis keys of one space: string values and collection heads.
    Keys(u8),
    /// Elements of collections.
    Elements,
    /// Members of sorted sets in the order of their scores.
    Scores,
    /// The expiry index: keys ordered by expiry time.
    Expiries,
    /// Internal metadata.
    System,
}

/// A stored entry.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The value.
    pub value: Value,
    /// The entry's meta byte. For a Redis key, it is the data type.
    pub kind: u8,
    /// When it expires, in Unix milliseconds; 0 = never.
    pub expires_at: u64,
}

impl Stored {
    pub(super) fn with_len(self) -> (Self, u64) {
        let len = self.value.len() as u64;
        (self, len)
    }

    /// Returns the entry's metadata.
    pub fn measure(&self) -> Measure {
        Measure { kind: self.kind, expires_at: self.expires_at, len: self.value.len() as u64 }
    }
}

/// The metadata of a stored entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measure {
    /// The entry's meta byte. For a Redis key, it is the data type.
    pub kind: u8,
    /// When it expires, in Unix milliseconds; 0 = never.
    pub expires_at: u64,
    /// Value length in bytes.
    pub len: u64,
}

/// A commit precondition: `key` has not been written after sequence number `since`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unchanged {
    /// Its table.
    pub table: Table,
    /// The key.
    pub key: Vec<u8>,
    /// The sequence number at which the key was read.
    pub since: u64,
}

/// The preconditions of a commit.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// For each condition: the table, the end offset of its key in `keys`, and the sequence number.
    list: Vec<(Table, usize, u64)>,
    keys: Vec<u8>,
}

impl Conditions {
    /// No preconditions.
    pub const NONE: Self = Self { list: Vec::new(), keys: Vec::new() };

    /// Requires that `key` has not been written after `since`.
    pub fn push(&mut self, table: Table, key: &[u8], since: u64) {
        self.keys.extend_from_slice(key);
        self.list.push((table, self.keys.len(), since));
    }

    /// Iterates over the conditions as `(table, key, since)`.
    pub fn iter(&self) -> impl Iterator<Item = (Table, &[u8], u64)> {
        let mut start = 0;
        self.list.iter().map(move |(table, end, since)| {
            let key = self.keys.get(start..*end).unwrap_or_default();
            start = *end;
            (*table, key, *since)
        })
    }

    /// Memory usage in bytes.
    pub(super) const fn memory(&self) -> usize {
        self.keys.len() + self.list.len() * size_of::<(Table, usize, u64)>()
    }

    /// Removes all conditions but keeps the allocations.
    pub fn clear(&mut self) {
        self.list.clear();
        self.keys.clear();
    }
}

/// Why a commit wrote nothing.
#[derive(Debug, Clone)]
pub enum CommitError {
    /// A precondition failed. The transaction can be retried.
    Conflict,
    /// The backend failed or rejected the write.
    Store(Error),
}

/// A store of ordered tables.
pub trait Backend: Send + Sync {
    /// The sequence number of the latest write visible to reads.
    fn seq(&self) -> u64;

    /// Makes all earlier writes visible to subsequent reads. Returns the read sequence number.
    fn begin(&self) -> u64 {
        self.seq()
    }

    /// Makes all earlier writes visible like [`Backend::begin`], but in the middle of a transaction, which
    /// keeps using the collections that it has already looked up.
    fn catch_up(&self) {
        self.begin();
    }

    /// Hints that these keys are about to be read or written, so that the backend can prefetch them in one
    /// batch.
    fn prefetch(&self, _table: Table, _keys: &[&[u8]]) {}

    /// Returns whether the store's options ask for a sync of each write. Commits leave that to the server.
    fn wants_synced_writes(&self) -> bool {
        false
    }

    /// Compresses a value ahead of its write, if the backend would compress it then.
    fn compress_ahead(&self, _table: Table, _value: &[u8]) -> Option<nokv_core::engine::CompressedValue> {
        None
    }

    /// Derives the id (collection number) of a new collection at `key` from an unused `number`. A cluster
    /// uses this to co-locate the collection's rows with the key.
    fn place_collection(&self, number: u64, _key: &[u8]) -> u64 {
        number
    }

    /// Returns whether the collection is not co-located with `key`, although a new one would be.
    fn is_away(&self, _number: u64, _key: &[u8]) -> bool {
        false
    }

    /// Returns whether this element or score key is short enough to store. If not, a commit fails with
    /// [`Error::KeyTooLarge`]. Keys always fit if their collection number did not come from
    /// [`Backend::place_collection`].
    fn fits(&self, _row: &[u8]) -> bool {
        true
    }

    /// Returns whether other servers also write to this backend.
    fn is_shared(&self) -> bool {
        false
    }

    /// Stores a small named record (a note) outside any transaction, such as the position of a `SCAN` cursor.
    /// All servers of a shared backend can read it until `expires_at`. An embedded backend stores nothing.
    fn store_note(&self, _name: &[u8], _note: &[u8], _expires_at: u64) -> Result<()> {
        Ok(())
    }

    /// Reads a record that [`Backend::store_note`] has stored.
    fn read_note(&self, _name: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Returns whether range deletes have constant cost. If not, large collections are deleted incrementally.
    fn has_range_deletes(&self) -> bool {
        true
    }

    /// Allocates at least one unused collection number, if the backend has its own allocator. Otherwise
    /// numbers come from a counter in [`Table::System`].
    ///
    /// # Errors
    /// The store's error.
    fn unused_numbers(&self) -> Result<Option<std::ops::Range<u64>>> {
        Ok(None)
    }

    /// Returns the backend's own rank index, if it has one.
    fn rank_index(&self) -> Option<&dyn RankIndex> {
        None
    }

    /// The current time in milliseconds, if the backend has its own clock. Stored expiry times use that
    /// clock.
    fn unix_ms(&self) -> Option<u64> {
        None
    }

    /// The time of the last [`Backend::begin`]. The transaction checks all expiries against this time.
    fn snapshot_ms(&self) -> Option<u64> {
        self.unix_ms()
    }

    /// Wall time minus the time of the backend's clock.
    fn clock_offset_ms(&self) -> i64 {
        0
    }

    /// Wall time in Unix microseconds, if the backend supplies it. `None` means to use the local clock.
    fn wall_us(&self) -> Option<u64> {
        None
    }

    /// Reads the entry of `key`, even if it has expired; the caller checks the expiry. See
    /// [`Backend::keep_expired_from`].
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>>;

    /// Reads an entry like [`Backend::get`], for a caller that needs only a part of the value. A value that
    /// is cached does not count toward the limit of a non-blocking backend.
    fn get_for_part(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.get(table, key)
    }

    /// Returns the expiry time of `key` in Unix milliseconds (0 = never), if it exists. Does not read the
    /// value.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>>;

    /// Hints that [`Backend::expiry_of`] will be called for these keys, so that the backend can overlap the
    /// reads.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn read_expiries_ahead(&self, table: Table, keys: &mut dyn Iterator<Item = &[u8]>) -> Result<()> {
        let keys: Vec<_> = keys.collect();
        self.read_ahead(keys.len(), &|backend, at| backend.expiry_of(table, keys[at]).map(drop))
    }

    /// Returns a number that changes when a flush or compaction may have moved rows out of the blocks that
    /// were read ahead.
    fn files_version(&self) -> u64 {
        0
    }

    /// Hints that the reads of `read` will be made for each of `0..count`, so that the backend can overlap
    /// their waits. `read` must have no effect: it may run several times or not at all, and may see rows that
    /// are outdated or missing.
    fn read_ahead(&self, _count: usize, _read: &dyn Fn(&dyn Backend, usize) -> Result<()>) -> Result<()> {
        Ok(())
    }

    /// Looks up an entry like [`Backend::get`], but returns only metadata, so the backend need not load the
    /// value.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        Ok(self.get(table, key)?.as_ref().map(Stored::measure))
    }

    /// Reads an entry like [`Backend::get`], and also returns the value's length. A large string or document
    /// may come back empty. A backend that does so must accept a put that [keeps the
    /// value](super::changes::Put::keeps_value).
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        Ok(self.get(table, key)?.map(Stored::with_len))
    }

    /// Opens a cursor over a consistent view of `lower..upper` (`None` is unbounded), including expired
    /// entries. The first `advance` moves to the first entry, or to the last if `reverse` is set.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>>;

    /// A key-only forward [`Backend::scan`]: the backend may omit values.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        self.scan(table, lower, upper, false)
    }

    /// Scans keys like [`Backend::scan_keys`], backwards over a whole table from its last key.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn scan_keys_backward(&self, table: Table) -> Result<Box<dyn Cursor>> {
        self.scan(table, &[], None, true)
    }

    /// Returns whether a scan of a collection caches the rows that follow, so that successive pops share a
    /// round trip.
    fn reads_ahead(&self) -> bool {
        false
    }

    /// The number of entries that have not expired at some time up to `now`, and that time. `None` if the
    /// caller has to scan them.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn count_keys(&self, _table: Table, _now: u64) -> Result<Option<(u64, u64)>> {
        Ok(None)
    }

    /// Returns the backend's stored counters, if it commits them with the data.
    fn counter_store(&self) -> Option<&dyn CounterStore> {
        None
    }

    /// Draws a random stored key without a scan. `None` if this draw has failed, or the backend cannot
    /// sample.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn sample_key(&self, _table: Table, _seed: u64) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Returns true only if `key` has no entry, not even an expired one. A backend that would need a remote
    /// read returns false.
    fn lacks(&self, _table: Table, _key: &[u8]) -> bool {
        false
    }

    /// Atomically writes `changes` if all conditions in `unchanged` hold. Returns the sequence number of the
    /// last write. An acknowledged commit survives a process crash, and a power failure after the next
    /// [`Backend::sync`].
    ///
    /// # Errors
    /// [`CommitError`].
    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError>;

    /// Returns whether `condition` holds.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool>;

    /// Makes all earlier commits durable. Returns the last durable sequence number.
    ///
    /// # Errors
    /// The sync failed. The backend rejects all further writes.
    fn sync(&self) -> Result<u64>;

    /// Retains entries that expire at or after `unix_ms` until they are deleted explicitly. Entries with an
    /// earlier expiry may be dropped once they have expired, as may all entries that expired before the first
    /// call.
    fn keep_expired_from(&self, unix_ms: u64);

    /// The reason why the backend rejects writes, if it does.
    fn failure(&self) -> Option<String>;

    /// Maximum number of files and connections that the backend keeps open.
    fn files_max(&self) -> usize {
        64
    }

    /// The size limit of a commit. A larger one fails with [`Error::BatchTooLarge`] and writes nothing.
    fn batch_limit(&self) -> BatchLimit {
        BatchLimit::NONE
    }

    /// The maximum value length, if it is below Redis's string limit.
    fn value_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Returns a point-in-time view of all tables that does not block writers, or `None` if unsupported.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn view(&self) -> Result<Option<Box<dyn View>>> {
        Ok(None)
    }

    /// A non-blocking handle to the live store, for one thread that must not wait. Its reads and cursors fail
    /// with [`Error::WouldBlock`] instead of waiting for the disk, and once they have done a small amount of
    /// work since its last [`Backend::begin`]. So does [`Backend::commit`] while writes are stopped.
    /// `None` if the store cannot tell whether a read
    /// would wait.
    fn nonblocking(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Whether commits should wait for the store's background work.
    fn write_pace(&self) -> WritePace {
        WritePace::Free
    }

    /// Blocks until [`Backend::write_pace`] may have changed.
    fn wait_for_write_pace(&self) {}

    /// Waits until garbage collection has freed space for `bytes` of a file in `dir`, or until `is_cancelled`
    /// returns true.
    ///
    /// # Errors
    /// The file would take the store's reserve.
    fn admit_copy(
        &self,
        _dir: &std::path::Path,
        _bytes: u64,
        _is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        Ok(())
    }

    /// The bytes of the store's disk that other files can take before its writers must wait.
    fn spare_bytes(&self) -> u64 {
        u64::MAX
    }

    /// The time up to which expired keys may have left the store without a write.
    fn expiry_cut_ms(&self) -> u64 {
        0
    }

    /// The approximate size of a dump, if enough space for one could be freed on the store's own disk.
    fn copy_bytes_in_reach(&self) -> Option<u64> {
        None
    }

    /// The memory of each of the store's components in this process.
    fn memory(&self) -> Option<MemorySnapshot> {
        None
    }

    /// A snapshot at the current sequence number, for one transaction that may block. [`Backend::begin`] does
    /// not move the snapshot; [`Backend::catch_up`] and a successful [`Backend::commit`] move it to the
    /// present. Commits and [`Backend::is_unchanged`] use the live store. Cursors may outlive the snapshot.
    /// `None` if the store has no snapshots.
    ///
    /// # Errors
    /// [`Error::Closed`] if the store is closed.
    fn snapshot(&self) -> Result<Option<Arc<dyn Backend>>> {
        Ok(None)
    }

    /// Writes a checkpoint of the whole store to a new or empty directory, while writes continue.
    ///
    /// # Errors
    /// A storage error, or [`Error::InvalidArgument`] if the directory is not empty or checkpoints are
    /// unsupported.
    fn checkpoint(&self, _target: &str) -> Result<u64> {
        Err(Error::InvalidArgument(
            "this backend does not support checkpoints; back up a cluster with nokv cluster backup"
                .to_owned(),
        ))
    }

    /// Removes what has been deleted or overwritten so far from the store's files. Blocks until that is done,
    /// or `is_cancelled` returns true. Returns the paths of the copies that it has left.
    ///
    /// # Errors
    /// A storage error.
    fn erase(&self, _is_cancelled: &dyn Fn() -> bool) -> Result<Vec<String>> {
        Err(Error::InvalidArgument("this backend cannot erase deleted data".to_owned()))
    }

    /// Adds the Redis layer's metrics to the backend's statistics.
    fn attach(&self, _metrics: Arc<dyn RedisMetrics>) {}

    /// Returns memory and disk usage, where the backend tracks them.
    fn space(&self) -> Space {
        Space::default()
    }
}

/// The size limit of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimit {
    /// Maximum bytes of keys and values, including a per-write overhead.
    pub bytes: u64,
    /// Maximum number of writes.
    pub writes: u64,
}

impl BatchLimit {
    /// No limit.
    pub const NONE: Self = Self { bytes: u64::MAX, writes: u64::MAX };
}

/// Memory and disk usage of a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes of memory.
    pub memory: Option<u64>,
    /// Bytes of files.
    pub disk: Option<u64>,
}

/// A point-in-time view of all tables.
pub trait View: Send {
    /// Fails if the view holds only a part of the data, as during a full sync.
    fn check_complete(&self) -> crate::fail::Answer<()> {
        Ok(())
    }

    /// A forward [`Backend::scan`] of this view.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn scan(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>>;
}

/// Iterates over entries in key order.
pub trait Cursor: Send {
    /// Moves to the next entry. Returns false at the end.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn advance(&mut self) -> Result<bool>;

    /// The current key. Empty before the first `advance`.
    fn key(&self) -> &[u8];

    /// Reads the current entry.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn entry(&self) -> Result<Stored>;

    /// The current entry's expiry time in Unix milliseconds; 0 = never.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn expires_at(&self) -> Result<u64> {
        self.entry().map(|entry| entry.expires_at)
    }

    /// The current entry's metadata.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn measure(&self) -> Result<Measure> {
        self.entry().map(|entry| entry.measure())
    }

    /// Calls `look` with the current value, without copying it if possible.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.entry().map(|entry| look(&entry.value))
    }
}
