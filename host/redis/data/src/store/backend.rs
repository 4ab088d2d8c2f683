//! What the Redis front needs of a store: ordered tables, reads, and one write primitive that is atomic over any keys
//! and refuses to write over what changed since it was read.
//!
//! The embedded database is one ([`super::embedded`]); a cluster is another.

use std::sync::Arc;

use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use super::changes::Changes;
use super::ranks::RankIndex;
use crate::cluster::Cluster;
use nokv_db::stats::RedisMetrics;

/// A table of the front: see `nokv_core::formats::redis` for what stands in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Keys of a space: strings, and heads of collections.
    Keys(u8),
    /// Elements of collections.
    Elements,
    /// Members of sorted sets in the order of their scores.
    Scores,
    /// Keys in the order of their expiry.
    Expiries,
    /// What the front notes for itself.
    System,
}

/// What is stored under a key.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The value.
    pub value: Value,
    /// The entry's byte: the type, for keys.
    pub kind: u8,
    /// When it expires, in Unix milliseconds; 0 = never.
    pub expires_at: u64,
}

impl Stored {
    /// All but the value.
    pub fn measure(&self) -> Measure {
        Measure { kind: self.kind, expires_at: self.expires_at, len: self.value.len() as u64 }
    }
}

/// What is stored under a key, but for the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measure {
    /// The entry's byte: the type, for keys.
    pub kind: u8,
    /// When it expires, in Unix milliseconds; 0 = never.
    pub expires_at: u64,
    /// Bytes of the value.
    pub len: u64,
}

/// "Nobody wrote `key` after `since`."
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unchanged {
    /// Its table.
    pub table: Table,
    /// The key.
    pub key: Vec<u8>,
    /// The seq at which it was read.
    pub since: u64,
}

/// Conditions of a commit.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// Of each: table, end of its key in `keys`, seq.
    list: Vec<(Table, usize, u64)>,
    keys: Vec<u8>,
}

impl Conditions {
    /// None.
    pub const NONE: Self = Self { list: Vec::new(), keys: Vec::new() };

    /// Adds that nobody wrote `key` after `since`.
    pub fn push(&mut self, table: Table, key: &[u8], since: u64) {
        self.keys.extend_from_slice(key);
        self.list.push((table, self.keys.len(), since));
    }

    /// Table, key and seq of each.
    pub fn iter(&self) -> impl Iterator<Item = (Table, &[u8], u64)> {
        let mut start = 0;
        self.list.iter().map(move |(table, end, since)| {
            let key = self.keys.get(start..*end).unwrap_or_default();
            start = *end;
            (*table, key, *since)
        })
    }

    /// What they take in memory.
    pub(super) const fn memory(&self) -> usize {
        self.keys.len() + self.list.len() * size_of::<(Table, usize, u64)>()
    }

    /// Forgets all, and keeps its memory.
    pub fn clear(&mut self) {
        self.list.clear();
        self.keys.clear();
    }
}

/// Why a commit wrote nothing.
#[derive(Debug, Clone)]
pub enum CommitError {
    /// Something that was read has changed: read again.
    Conflict,
    /// The store cannot, or says why not.
    Store(Error),
}

/// A store of ordered tables.
pub trait Backend: Send + Sync {
    /// The seq up to which reads see writes.
    fn seq(&self) -> u64;

    /// From now on, reads see all that was written before this call. Gives their seq.
    fn begin(&self) -> u64 {
        self.seq()
    }

    /// As [`Backend::begin`], in the middle of a transaction: the collections that it has found stay in use.
    fn catch_up(&self) {
        self.begin();
    }

    /// These keys are about to be read or written. A store in this process may fetch their memory together.
    fn prefetch(&self, _table: Table, _keys: &[&[u8]]) {}

    /// The number under which a new collection of `key` is stored, given an unused one. A cluster keeps its rows near that key.
    fn place_collection(&self, number: u64, _key: &[u8]) -> u64 {
        number
    }

    /// Would a new collection of `key` be in a better place than this one?
    fn is_away(&self, _number: u64, _key: &[u8]) -> bool {
        false
    }

    /// Can it store this key of an element or a score? If not, a commit fails with [`Error::KeyTooLarge`]. All fit under a number
    /// that did not come from [`Backend::place_collection`].
    fn fits(&self, _row: &[u8]) -> bool {
        true
    }

    /// Are there other servers that write to it?
    fn is_shared(&self) -> bool {
        false
    }

    /// What it offers as a cluster, if it is one.
    fn cluster(self: Arc<Self>) -> Option<Arc<dyn Cluster>> {
        None
    }

    /// May hashes with field expiries be stored? A cluster says no while an older release could meet them.
    ///
    /// # Errors
    /// It cannot tell now.
    #[doc(hidden)]
    fn takes_field_expiry(&self) -> Result<bool> {
        Ok(true)
    }

    /// Does a range delete cost the same whatever is in the range? Where it does not, large collections go in steps.
    fn has_range_deletes(&self) -> bool {
        true
    }

    /// Collection numbers that were never used, at least one, if the store has a source of them. Otherwise they come from
    /// a counter in [`Table::System`].
    ///
    /// # Errors
    /// The store's error.
    #[doc(hidden)]
    fn unused_numbers(&self) -> Result<Option<std::ops::Range<u64>>> {
        Ok(None)
    }

    /// Its own index of ranks in collections, if it keeps one.
    #[doc(hidden)]
    fn rank_index(&self) -> Option<&dyn RankIndex> {
        None
    }

    /// The time in milliseconds, if it has a clock of its own. Expiries are stored by that clock.
    fn unix_ms(&self) -> Option<u64> {
        None
    }

    /// The time at the last [`Backend::begin`]. Its transaction judges expiry by exactly this time.
    fn snapshot_ms(&self) -> Option<u64> {
        self.unix_ms()
    }

    /// Wall time minus the time of its own clock.
    fn clock_offset_ms(&self) -> i64 {
        0
    }

    /// Wall time in Unix microseconds, if this machine's clock is not to be used.
    fn wall_us(&self) -> Option<u64> {
        None
    }

    /// The entry of `key`, also one that expired: whoever reads knows what time it is. See [`Backend::keep_expired_from`].
    ///
    /// # Errors
    /// What the store met.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>>;

    /// When the entry of `key` expires, in Unix milliseconds (0 = never), if there is one. Its value is not looked at.
    ///
    /// # Errors
    /// What the store met.
    fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>>;

    /// [`Backend::expiry_of`] is about to be called for these keys. A store that has to ask others can ask for all at once.
    ///
    /// # Errors
    /// What the store met.
    fn read_expiries_ahead(&self, _table: Table, _keys: &mut dyn Iterator<Item = &[u8]>) -> Result<()> {
        Ok(())
    }

    /// As [`Backend::get`], of an entry whose value nobody looks at: a store may leave it where it is.
    ///
    /// # Errors
    /// What the store met.
    fn measure(&self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        Ok(self.get(table, key)?.as_ref().map(Stored::measure))
    }

    /// A cursor over the entries of `lower..upper` (no `upper`: to the end), at one moment, with those that expired. It
    /// stands before the first one, or before the last one if it goes backwards.
    ///
    /// # Errors
    /// What the store met.
    fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>>;

    /// As [`Backend::scan`], forwards, for those who do not look at values: a store may leave them out.
    ///
    /// # Errors
    /// What the store met.
    fn scan_keys(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        self.scan(table, lower, upper, false)
    }

    /// Is there certainly no entry of `key`, not even one that expired? A store that would have to ask others says no.
    fn lacks(&self, _table: Table, _key: &[u8]) -> bool {
        false
    }

    /// Writes all of `changes` or nothing, provided that `unchanged` holds. Gives the seq of the last write. What it
    /// acknowledges survives the death of the process, and power loss after the next [`Backend::sync`].
    ///
    /// # Errors
    /// [`CommitError`].
    fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError>;

    /// Does `condition` hold?
    ///
    /// # Errors
    /// What the store met.
    fn is_unchanged(&self, condition: &Unchanged) -> Result<bool>;

    /// Makes everything durable that was committed before the call; gives the seq up to which it is.
    ///
    /// # Errors
    /// What the store met; it takes no more writes then.
    fn sync(&self) -> Result<u64>;

    /// Entries that expire at this time or later stay until they are deleted; those that expire before may go at any time
    /// after. All may go that expired before the first call.
    fn keep_expired_from(&self, unix_ms: u64);

    /// Why it takes no writes, if it does not.
    fn failure(&self) -> Option<String>;

    /// Most files and connections that it has open at a time.
    fn files_max(&self) -> usize {
        64
    }

    /// What one commit may write; more is [`Error::BatchTooLarge`], and nothing is written.
    fn batch_limit(&self) -> BatchLimit {
        BatchLimit::NONE
    }

    /// The longest value that it stores, if that is less than a Redis string may have.
    fn value_bytes_max(&self) -> Option<usize> {
        None
    }

    /// All tables as they are now, for as long as the view lives; it holds up nobody. `None` where the store has none.
    ///
    /// # Errors
    /// What the store met.
    fn view(&self) -> Result<Option<Box<dyn View>>> {
        Ok(None)
    }

    /// The same live store, for one thread that must not wait. Its reads and cursors fail with [`Error::WouldBlock`] instead
    /// of waiting for the disk, and once they have done a small amount of work since its last [`Backend::begin`].
    /// [`Backend::commit`] is not limited. `None` where the store cannot tell whether a read would wait.
    fn nonblocking(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// The store at the current seq, for one transaction that may wait. [`Backend::begin`] does not move the snapshot;
    /// [`Backend::catch_up`] and a successful [`Backend::commit`] move it to the present. Commits and
    /// [`Backend::is_unchanged`] use the live store. Cursors may outlive it. `None` where the store has no snapshots.
    ///
    /// # Errors
    /// [`Error::Closed`] if the store is closed.
    fn snapshot(&self) -> Result<Option<Arc<dyn Backend>>> {
        Ok(None)
    }

    /// Copies the whole store, as it is by now, into a directory that is new or empty. Writers go on.
    ///
    /// # Errors
    /// What the store met; [`Error::InvalidArgument`] if the directory holds something, or if the store cannot.
    fn checkpoint(&self, _target: &str) -> Result<u64> {
        Err(Error::InvalidArgument(
            "this backend does not support checkpoints; back up a cluster with nokv cluster backup"
                .to_owned(),
        ))
    }

    /// Shows the front's counters among the store's statistics.
    fn attach(&self, _metrics: Arc<dyn RedisMetrics>) {}

    /// Bytes of memory and of disk that it takes, as far as it counts them.
    fn space(&self) -> Space {
        Space::default()
    }
}

/// What one commit may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimit {
    /// Bytes of keys and values, and some for each write.
    pub bytes: u64,
    /// Writes.
    pub writes: u64,
}

impl BatchLimit {
    /// Anything.
    pub const NONE: Self = Self { bytes: u64::MAX, writes: u64::MAX };
}

/// What a store takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes of memory.
    pub memory: Option<u64>,
    /// Bytes of files.
    pub disk: Option<u64>,
}

/// All tables at one moment.
pub trait View: Send {
    /// As [`Backend::scan`], forwards, at that moment.
    ///
    /// # Errors
    /// What the store met.
    fn scan(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>>;
}

/// Walks entries in key order.
pub trait Cursor: Send {
    /// To the next entry; false at the end.
    ///
    /// # Errors
    /// What the store met.
    fn advance(&mut self) -> Result<bool>;

    /// The key that it stands on; empty before the first step.
    fn key(&self) -> &[u8];

    /// The entry that it stands on.
    ///
    /// # Errors
    /// What the store met.
    fn entry(&self) -> Result<Stored>;

    /// When the entry that it stands on expires, in Unix milliseconds; 0 = never.
    ///
    /// # Errors
    /// What the store met.
    fn expires_at(&self) -> Result<u64> {
        self.entry().map(|entry| entry.expires_at)
    }

    /// The entry that it stands on, whose value nobody looks at.
    ///
    /// # Errors
    /// What the store met.
    fn measure(&self) -> Result<Measure> {
        self.entry().map(|entry| entry.measure())
    }

    /// Shows the value of the entry that it stands on, without a copy where the store can.
    ///
    /// # Errors
    /// What the store met.
    fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.entry().map(|entry| look(&entry.value))
    }
}
