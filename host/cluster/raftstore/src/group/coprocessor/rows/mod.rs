//! A coprocessor request's view of a region: its own writes on top of proposed writes on top of applied data.
//!
//! 1. A request may read and write only unlocked rows of its region.
//! 2. Every read and write is charged to a byte budget, because the request blocks the store's thread.
//! 3. A request consists of *units*, such as commands or scripts. Each has the whole budget, whatever ran
//!    before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::internal::ClientKeys;
use nokv_percolator::{Lock, unix_ms};
use nokv_proto::v1::{self, Mutation, MutationKind, PeerState, Value};
use nokv_proto::{Bytes, attached};

use self::reads::Reads;
use super::applied::Applied;
use super::cache::LeaderCache;
use super::touched::Touched;
use crate::flush_locks::FlushLocks;
use crate::group::NO_REGION;
use crate::group::placement::stats::written_keys;
use crate::group::redis::tally::{Replaced, replaced};
use crate::group::validate::DiskSpace;
use crate::group::writes::overlay::Overlay;
use crate::refusal::lock_of;

mod parts;
mod ranges;
mod reads;

/// The budget of one unit, in bytes of keys and values. The largest one holds up its store for about as long
/// as its distributed transaction would.
const BUDGET_BYTES: usize = 8 << 20;
/// A request starts no further unit once it has spent this much.
const REQUEST_BYTES: usize = 1 << 20;
/// Bytes charged for each row, on top of its size. This limits a unit to 16,384 rows.
pub(super) const ROW_BYTES: usize = 512;
/// Bytes charged instead of `ROW_BYTES` for a point read of a row that the request has read or written
/// before.
const KNOWN_ROW_BYTES: usize = 128;
/// What one request may spend on building range indexes, in addition to its budget.
pub(super) const BUILD_BYTES: usize = 2 << 20;

/// The command cannot run in the coprocessor: a row is in another region, locked or unreadable, or the budget
/// is spent. The caller falls back to a transaction, which also reports any read error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeedsTransaction;

impl From<nokv_db::Error> for NeedsTransaction {
    fn from(_: nokv_db::Error) -> Self {
        Self
    }
}

/// A reason for a failed coprocessor access ([`NeedsTransaction`]) that falling back to a write transaction
/// would not avoid.
#[derive(Debug)]
pub enum Obstacle {
    /// A row is locked by another transaction.
    Locked(v1::Lock),
    /// The region with this id accepts only deletes, because its disks are full.
    DisksFull(u64),
}

/// One page of a range scan.
#[derive(Debug, Default)]
pub struct Page {
    /// Keys and values in scan order. Deleted keys are omitted.
    pub rows: Vec<(Bytes, Value)>,
    /// The part of the range that remains to be scanned, if any.
    pub rest: Option<(Bytes, Bytes)>,
}

/// The writes of a finished coprocessor request, and a summary of its reads.
pub(super) struct Effects {
    pub(super) writes: Vec<Mutation>,
    /// The written keys whose newest version may be above `newest`, because the request did not read them.
    pub(super) unread: Vec<Bytes>,
    /// The Redis keys that the request both read and wrote. Empty unless the region has counters.
    pub(super) replaced: Vec<Replaced>,
    /// The newest version that the request read.
    pub(super) newest: u64,
    /// The earliest expiry time of the live values that the request read; 0 if none expires.
    pub(super) deadline_ms: u64,
    /// Whether the request could have had another result at an earlier time.
    pub(super) depends_on_time: bool,
    pub(super) touched: Touched,
}

/// One of a request's writes.
struct Write {
    /// The mutation, without its key, which has moved to the map of writes.
    mutation: Mutation,
    /// The key's rank in its range index, and whether it has a row there. `None` until a lookup by rank needs
    /// it.
    indexed: Option<(u64, bool)>,
}

/// How much of a value a read needs.
#[derive(Clone, Copy)]
enum Extent {
    Whole,
    /// Of a string that does not expire, only its length.
    Head,
    /// Of any string, only its length. The caller verifies the head.
    UnverifiedHead,
}

/// The state of the running unit.
#[derive(Default)]
struct Unit {
    /// Whether the last range index that the unit asked for is still being built.
    awaits_index: bool,
    /// Whether the unit failed because that index is incomplete.
    is_postponed: bool,
}

/// The rows of one region, as a coprocessor request reads and writes them.
pub struct CoprocessorRows {
    applied: Arc<dyn Applied>,
    overlay: Arc<Overlay>,
    cache: LeaderCache,
    start: Bytes,
    end: Bytes,
    safe_point: u64,
    timestamp: u64,
    clock_offset_ms: i64,
    deadline_ms: Option<u64>,
    depends_on_time: bool,
    reads: Reads,
    writes: BTreeMap<Bytes, Write>,
    /// The bytes that the request has spent, and the total at which the running unit fails.
    spent: usize,
    spent_max: usize,
    build_bytes_left: usize,
    newest: u64,
    unit: Unit,
    touched: Touched,
    region: u64,
    disk_space: DiskSpace,
    obstacle: Option<Obstacle>,
    hot_keys: Option<ClientKeys>,
}

fn value_of(write: &Mutation) -> Value {
    let deleted = write.kind() == MutationKind::Delete;
    Value { value: write.value.clone(), version: 0, meta: write.meta, expires_at: write.expires_at, deleted }
}

impl CoprocessorRows {
    pub(super) fn new(
        applied: Arc<dyn Applied>,
        overlay: Arc<Overlay>,
        cache: LeaderCache,
        state: &PeerState,
        (timestamp, clock_offset_ms): (u64, i64),
        disk_space: DiskSpace,
    ) -> Self {
        let region = state.region.as_ref().unwrap_or(&NO_REGION);
        Self {
            applied,
            overlay,
            cache,
            start: region.start.clone(),
            end: region.end.clone(),
            safe_point: state.readable_from,
            timestamp,
            clock_offset_ms,
            deadline_ms: None,
            depends_on_time: false,
            reads: Reads::new(timestamp),
            writes: BTreeMap::new(),
            spent: 0,
            spent_max: BUDGET_BYTES,
            build_bytes_left: BUILD_BYTES,
            newest: 0,
            unit: Unit::default(),
            touched: Touched::default(),
            region: region.id,
            disk_space,
            obstacle: None,
            hot_keys: None,
        }
    }

    /// Makes the request count its writes in `hot_keys`. A unit that writes a key at its limit falls back to
    /// a transaction, so that the other units can continue.
    pub(super) fn counted_by(mut self, hot_keys: Option<ClientKeys>) -> Self {
        self.hot_keys = hot_keys;
        self
    }

    /// Disables the building of range indexes, so that every index stays incomplete.
    pub(super) const fn without_index_builds(mut self) -> Self {
        self.build_bytes_left = 0;
        self
    }

    pub(super) fn finish(self) -> (Effects, LeaderCache) {
        let Self {
            mut cache, reads, writes, mut newest, deadline_ms, depends_on_time, touched, overlay, ..
        } = self;
        let mut unread = Vec::new();
        let mut known = Vec::new();
        for key in writes.keys() {
            if let Some(old) = reads.get(key) {
                known.extend(overlay.tally.as_ref().and_then(|_| replaced(key, old.as_ref())));
                continue;
            }
            match cache.newest(key) {
                Some(version) => newest = newest.max(version),
                None => unread.push(key.clone()),
            }
        }

        let writes = writes.into_iter().map(|(key, write)| Mutation { key, ..write.mutation }).collect();
        (
            Effects {
                writes,
                unread,
                replaced: known,
                newest,
                deadline_ms: deadline_ms.unwrap_or(0),
                depends_on_time,
                touched,
            },
            cache,
        )
    }

    /// Starts a unit: a group of accesses that needs all its keys in one region. It gets a budget of its own.
    pub fn begin_unit(&mut self) {
        self.unit = Unit::default();
        self.touched.begin_unit();
        self.spent_max = self.spent.min(REQUEST_BYTES) + BUDGET_BYTES;
    }

    /// Whether the running unit failed only because a range index is incomplete. Every request advances that
    /// index, so the unit should be sent again instead of falling back to a transaction.
    pub const fn is_postponed(&self) -> bool {
        self.unit.is_postponed
    }

    /// Returns and clears the obstacle (a lock or full disks) that made a row access fail since the last
    /// call, if any.
    pub const fn take_obstacle(&mut self) -> Option<Obstacle> {
        self.obstacle.take()
    }

    fn touch(&mut self, key: &[u8]) {
        // The accessed key range feeds load-based region splitting. Leave expiry index entries out of it,
        // because a split that separates them from the request's other keys does not slow the request.
        if !attached::is_index_entry(key) {
            self.touched.add(key);
        }
    }

    /// The cluster time, in milliseconds, against which this request checks key expiry. It comes from the
    /// newest timestamp that the leader has seen.
    pub const fn unix_ms(&self) -> u64 {
        unix_ms(self.timestamp)
    }

    /// The timestamp that [`CoprocessorRows::unix_ms`] comes from.
    pub const fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// The clock offset in milliseconds: wall time minus cluster time ([`CoprocessorRows::unix_ms`]).
    pub const fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms
    }

    /// Records that the reply depends on the time in another way than through the expiry of a row.
    pub const fn depend_on_time(&mut self) {
        self.depends_on_time = true;
    }

    /// Records that the request read `value`.
    fn see(&mut self, value: &Value) {
        self.newest = self.newest.max(value.version);
        self.depends_on_time |= (1..=self.unix_ms()).contains(&value.expires_at);
        // Version 0 marks the request's own uncommitted writes.
        if value.version != 0 && value.expires_at > self.unix_ms() {
            self.deadline_ms = Some(self.deadline_ms.unwrap_or(u64::MAX).min(value.expires_at));
        }
    }

    /// Whether the request may start another unit. If not, the caller should put further units into another
    /// request.
    pub const fn has_budget(&self) -> bool {
        self.spent <= REQUEST_BYTES
    }

    /// Charges for one row of `bytes`.
    const fn spend(&mut self, bytes: usize) -> Result<(), NeedsTransaction> {
        self.charge(ROW_BYTES + bytes)
    }

    const fn charge(&mut self, bytes: usize) -> Result<(), NeedsTransaction> {
        self.spent += bytes;
        if self.spent <= self.spent_max {
            return Ok(());
        }
        self.unit.is_postponed = self.unit.awaits_index;
        Err(NeedsTransaction)
    }

    /// Whether `key` is in the region's range.
    pub fn covers(&self, key: &[u8]) -> bool {
        *key >= *self.start && (self.end.is_empty() || *key < *self.end)
    }

    /// Checks that `key` is in the region and not locked.
    fn admit(&mut self, key: &[u8]) -> Result<(), NeedsTransaction> {
        if !self.covers(key) || key.len() > KEY_BYTES_MAX {
            return Err(NeedsTransaction);
        }
        self.touch(key);
        if let Some(lock) = FlushLocks(&self.overlay.flush_locks).on(key) {
            return self.meet_lock(key, &lock);
        }
        let is_unlocked = match self.cache.locked() {
            Some(locked) => !locked.contains(key),
            None => self.reads.get(key).is_some() || self.writes.contains_key(key),
        };
        if is_unlocked { Ok(()) } else { self.check_lock(key) }
    }

    fn check_lock(&mut self, key: &[u8]) -> Result<(), NeedsTransaction> {
        let lock = self.overlay.lock(key).map_or_else(|| self.applied.lock(key), |lock| Ok(lock.clone()))?;
        lock.map_or(Ok(()), |lock| self.meet_lock(key, &lock))
    }

    /// Records `lock` as the obstacle of this access. Always returns an error.
    fn meet_lock(&mut self, key: &[u8], lock: &Lock) -> Result<(), NeedsTransaction> {
        self.obstacle = Some(Obstacle::Locked(lock_of(key, lock)));
        // The reply may include the lock, so charge for its size.
        self.spend(key.len() + lock.primary.len())?;
        Err(NeedsTransaction)
    }

    /// Hints that `keys` are about to be read. It changes no result, and charges nothing.
    pub fn prefetch(&self, keys: &[&[u8]]) {
        self.applied.prefetch(keys);
    }

    /// Reads the value of a key. An expired value is returned too.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if the key is outside the region, locked or unreadable, or the budget is
    /// spent.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Value>, NeedsTransaction> {
        self.get_owned(Bytes::copy_from_slice(key))
    }

    /// Like [`CoprocessorRows::get`], without a copy of the key.
    ///
    /// # Errors
    /// As [`CoprocessorRows::get`].
    pub fn get_owned(&mut self, key: Bytes) -> Result<Option<Value>, NeedsTransaction> {
        Ok(self.newest_version(key)?.filter(|value| !value.deleted))
    }

    /// Reads a key like [`CoprocessorRows::get_owned`], but may leave out the end of a large string that
    /// does not expire. Also
    /// returns the number of bytes that are left out.
    ///
    /// # Errors
    /// As [`CoprocessorRows::get`].
    pub fn head(&mut self, key: Bytes) -> Result<Option<(Value, u64)>, NeedsTransaction> {
        let head = self.newest_head(key, Extent::Head)?;
        Ok(head.filter(|(value, _)| !value.deleted))
    }

    /// Reads the newest version of a key, which may be a tombstone. The request's own writes have version 0.
    fn newest_version(&mut self, key: Bytes) -> Result<Option<Value>, NeedsTransaction> {
        Ok(self.newest_head(key, Extent::Whole)?.map(|(value, _)| value))
    }

    fn newest_head(&mut self, key: Bytes, extent: Extent) -> Result<Option<(Value, u64)>, NeedsTransaction> {
        let key_bytes = key.len();
        self.admit(&key)?;
        let own = self.writes.get(&key).map(|write| Some(value_of(&write.mutation)));
        let (head, row_bytes) = match own.or_else(|| self.reads.get(&key).cloned()) {
            Some(known) => (known.map(|value| (value, 0)), KNOWN_ROW_BYTES),
            None => (self.read_first(key, extent)?, ROW_BYTES),
        };
        self.charge(row_bytes + key_bytes + head.as_ref().map_or(0, |(value, _)| value.value.len()))?;
        Ok(head)
    }

    /// Reads a key that the request does not know yet, and remembers it unless a part is left out.
    fn read_first(&mut self, key: Bytes, extent: Extent) -> Result<Option<(Value, u64)>, NeedsTransaction> {
        let whole =
            || Ok::<_, NeedsTransaction>(self.overlay.value(&key, &*self.applied)?.map(|value| (value, 0)));
        let head = match extent {
            Extent::Whole => whole()?,
            Extent::UnverifiedHead => self.overlay.value_head(&key, &*self.applied)?,
            Extent::Head => match self.overlay.value_head(&key, &*self.applied)? {
                // No checksum covers a head alone, and a damaged expiry would delete the key. Two bits
                // of the head's tag tell that there is no expiry.
                Some((value, 1..)) if value.expires_at != 0 => whole()?,
                head => head,
            },
        };
        if let Some((value, _)) = &head {
            self.see(value);
        }
        if head.as_ref().is_none_or(|(_, unread)| *unread == 0) {
            self.reads.insert(key, head.as_ref().map(|(value, _)| value));
        }
        Ok(head)
    }

    /// Whether `key` is known not to have been written after the timestamp `since`, not even by this request.
    ///
    /// # Errors
    /// As [`CoprocessorRows::get`].
    pub fn is_unchanged(&mut self, key: &[u8], since: u64) -> Result<bool, NeedsTransaction> {
        Ok(match self.newest_head(Bytes::copy_from_slice(key), Extent::Head)? {
            Some((value, _)) => value.version <= since && !self.writes.contains_key(key),
            // Garbage collection may have removed a version that is newer than `since`.
            None => since >= self.safe_point,
        })
    }

    /// Adds puts and deletes to the request's writes: all of them or none.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if a key is outside the region or locked, the budget is spent, or the
    /// writes add data while the disks are full.
    pub fn write(&mut self, writes: Vec<Mutation>) -> Result<(), NeedsTransaction> {
        self.add_writes(writes, false)
    }

    /// Like [`CoprocessorRows::write`], but also on full disks. For commands that add no lasting data.
    ///
    /// # Errors
    /// As for [`CoprocessorRows::write`], but writes that add data are refused only once the disks are
    /// exhausted.
    pub fn write_on_reserve(&mut self, writes: Vec<Mutation>) -> Result<(), NeedsTransaction> {
        self.add_writes(writes, true)
    }

    fn add_writes(&mut self, writes: Vec<Mutation>, uses_reserve: bool) -> Result<(), NeedsTransaction> {
        if !self.disk_space.admits(&writes, uses_reserve) {
            self.obstacle = Some(Obstacle::DisksFull(self.region));
            return Err(NeedsTransaction);
        }
        for write in &writes {
            self.admit(&write.key)?;
            self.spend(write.key.len() + write.value.len())?;
        }
        if self.hot_keys.as_ref().is_some_and(|hot| !hot.admit_writes(written_keys(&writes))) {
            return Err(NeedsTransaction);
        }
        if !writes.is_empty() {
            self.touched.note_write();
        }
        self.writes.extend(
            writes
                .into_iter()
                .map(|mut mutation| (std::mem::take(&mut mutation.key), Write { mutation, indexed: None })),
        );
        Ok(())
    }
}
