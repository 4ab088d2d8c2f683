//! The storage interface of the Redis layer: ordered tables, reads, and an atomic multi-key commit with
//! optimistic conflict detection.
//!
//! It is implemented by the embedded database ([`super::embedded`]) and by the cluster.

use std::sync::Arc;

use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

pub use self::admin::{Admin, Space};
pub use self::clock::Clock;
pub use self::placement::{BatchLimit, Placement};
use super::changes::Changes;

mod admin;
mod clock;
mod placement;

/// [`Backend::get_metadata`] returns every value up to this length.
pub const READ_BYTES_MAX: u64 = 511;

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
    pub fn with_len(self) -> (Self, u64) {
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

/// The result of [`Backend::count_keys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyCount {
    /// The number of entries that had not expired at `as_of`.
    pub keys: u64,
    /// The time of the count.
    pub as_of: u64,
    /// No counted entry that is alive expires before this time; 0 if none expires.
    pub first_expiry: u64,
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
    /// The commit must precede this time, at which something that was seen alive expires. A backend that
    /// other servers share checks it. The only server of a backend does so itself, under its commit lock.
    pub deadline: Option<u64>,
}

impl Conditions {
    /// No preconditions.
    pub const NONE: Self = Self { list: Vec::new(), keys: Vec::new(), deadline: None };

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
        self.deadline = None;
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

/// The rows of a store of ordered tables. The supertraits have the rest of the store.
pub trait Backend: Placement + Clock + Admin + Send + Sync {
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

    /// Reads the entry of `key`, even if it has expired; the caller checks the expiry. See
    /// [`Clock::keep_expired_from`].
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>>;

    /// Reads an entry like [`Backend::get`], for a caller that needs only a part of the value. A value that
    /// is cached does not count toward the limit of a non-blocking backend.
    fn get_for_part(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.get(table, key)
    }

    /// Returns the expiry time of `key` in Unix milliseconds (0 = never), if it exists. Does not read the
    /// value.
    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>>;

    /// Hints that [`Backend::expiry_of`] will be called for these keys, so that the backend can overlap the
    /// reads.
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
    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        Ok(self.get(table, key)?.as_ref().map(Stored::measure))
    }

    /// Reads an entry like [`Backend::get`], and also returns the value's length. A large string or document
    /// may come back empty. A backend that does so must accept a put that [keeps the
    /// value](super::changes::Put::keeps_value), unless it [is shared](Placement::is_shared).
    fn get_metadata(&self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        Ok(self.get(table, key)?.map(Stored::with_len))
    }

    /// Opens a cursor over a consistent view of `lower..upper` (`None` is unbounded), including expired
    /// entries. The first `advance` moves to the first entry, or to the last if `reverse` is set.
    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>>;

    /// A key-only forward [`Backend::scan`]: the backend may omit values.
    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        self.scan(table, lower, upper, false)
    }

    /// Scans keys like [`Backend::scan_keys`], backwards over a whole table from its last key.
    fn scan_keys_backward(&self, table: Table) -> Result<Box<dyn Cursor>> {
        self.scan(table, &[], None, true)
    }

    /// Counts the entries that have not expired at some time up to `now`. `None` if the caller has to scan
    /// them.
    fn count_keys(&self, _table: Table, _now: u64) -> Result<Option<KeyCount>> {
        Ok(None)
    }

    /// Draws a random stored key without a scan. `None` if this draw has failed, or the backend cannot
    /// sample.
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
    /// [`Admin::sync`].
    ///
    /// # Errors
    /// [`CommitError`].
    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError>;

    /// Returns whether `condition` holds.
    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool>;

    /// Returns a point-in-time view of all tables that does not block writers, or `None` if unsupported.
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
}

/// A point-in-time view of all tables.
pub trait View: Send {
    /// Fails if the view holds only a part of the data, as during a full sync.
    fn check_complete(&self) -> crate::fail::Answer<()> {
        Ok(())
    }

    /// A forward [`Backend::scan`] of this view.
    fn scan(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>>;
}

/// Iterates over entries in key order.
pub trait Cursor: Send {
    /// Moves to the next entry. Returns false at the end.
    fn advance(&mut self) -> Result<bool>;

    /// The current key. Empty before the first `advance`.
    fn key(&self) -> &[u8];

    /// Reads the current entry.
    fn entry(&self) -> Result<Stored>;

    /// The current entry's expiry time in Unix milliseconds; 0 = never.
    fn expires_at(&self) -> Result<u64> {
        self.entry().map(|entry| entry.expires_at)
    }

    /// The current entry's metadata.
    fn measure(&self) -> Result<Measure> {
        self.entry().map(|entry| entry.measure())
    }

    /// Calls `look` with the current value, without copying it if possible.
    fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.entry().map(|entry| look(&entry.value))
    }
}
