//! The leader's writes that are proposed but not yet applied. Command evaluation reads them on top of the
//! engine's data.
//!
//! 1. A key is in the overlay from the proposal that writes it until that entry is applied.
//! 2. The overlay is cleared when the term or the leader changes, or when a proposal is dropped.
//! 3. Every proposed version, lock and status record also updates the leader's cache, which outlives the
//!    entry.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included};

use nokv_percolator::{FinalStatus, Lock};
use nokv_proto::Bytes;
use nokv_proto::internal::Arena;
use nokv_proto::v1::{FlushLock, SpaceTombstone, Value};

use crate::data::StatusRecord;
use crate::group::coprocessor::{Applied, LeaderCache};
use crate::group::redis::flush::RowsSinceFlush;
use crate::group::redis::tally::Tally;
use crate::planted::{self, Bug};
use crate::tombstones::Tombstones;

/// A transaction's status record that is proposed but not yet applied.
#[derive(Debug, Clone)]
struct ProposedStatus {
    /// The log index of its entry.
    index: u64,
    /// The transaction's start timestamp.
    start: u64,
    status: FinalStatus,
    /// The coprocessor's reply.
    reply: Bytes,
}

/// The unapplied writes to one key. For an unset field, the engine has the current value.
#[derive(Debug, Clone, Default)]
pub struct Pending {
    /// Log index of the last entry that writes the key.
    until: u64,
    /// The key's newest proposed version.
    newest: Option<Value>,
    /// The key's proposed lock. `Some(None)` means that the lock is being removed.
    lock: Option<Option<Lock>>,
    /// Status records of transactions with this primary key.
    outcomes: Vec<ProposedStatus>,
}

/// Proposed but unapplied writes, by key.
#[derive(Debug, Default)]
pub struct Overlay {
    keys: BTreeMap<Bytes, Pending>,
    /// The log index and key of each write, in log order.
    order: VecDeque<(u64, Bytes)>,
    /// Holds the keys. It is released whenever the overlay becomes empty.
    arena: Arena,
    pub(in crate::group) cache: LeaderCache,
    /// A copy of the region's range tombstones and flush locks.
    pub(in crate::group) tombstones: Vec<SpaceTombstone>,
    pub(in crate::group) flush_locks: Vec<FlushLock>,
    pub(in crate::group) since_flush: RowsSinceFlush,
    /// The region's counters, unless they are absent.
    pub(in crate::group) tally: Option<Box<Tally>>,
    /// The keys with versions that a running purge scan may miss. `None` if no such scan runs.
    pub(in crate::group) written: Option<BTreeSet<Vec<u8>>>,
}

impl Overlay {
    /// Copies the pending writes. The copy's cache is empty.
    pub fn without_cache(&self) -> Self {
        Self {
            keys: self.keys.clone(),
            order: self.order.clone(),
            tombstones: self.tombstones.clone(),
            flush_locks: self.flush_locks.clone(),
            since_flush: self.since_flush.clone(),
            tally: self.tally.clone(),
            written: self.written.clone(),
            ..Self::default()
        }
    }

    /// The newest pending version of a key.
    pub fn newest(&self, key: &[u8]) -> Option<&Value> {
        self.keys.get(key)?.newest.as_ref()
    }

    /// An applied version as commands see it, which is deleted if a range tombstone hides it.
    pub(in crate::group) fn visible(&self, key: &[u8], applied: Value) -> Value {
        Tombstones(&self.tombstones).apply(key, applied, 0)
    }

    /// The newest version of a key, pending or applied.
    pub(in crate::group) fn value(
        &self,
        key: &[u8],
        applied: &dyn Applied,
    ) -> nokv_db::Result<Option<Value>> {
        match self.newest(key) {
            Some(proposed) => Ok(Some(proposed.clone())),
            None => Ok(applied.value(key)?.map(|value| self.visible(key, value))),
        }
    }

    /// Like [`Overlay::value`], but with [`Applied::value_head`].
    pub(in crate::group) fn value_head(
        &self,
        key: &[u8],
        applied: &dyn Applied,
    ) -> nokv_db::Result<Option<(Value, u64)>> {
        match self.newest(key) {
            Some(proposed) => Ok(Some((proposed.clone(), 0))),
            None => Ok(applied.value_head(key)?.map(|(value, unread)| (self.visible(key, value), unread))),
        }
    }

    /// The log index of the last unapplied write to one of `keys`; 0 if there is none. A flush does not count:
    /// its lock is applied before it takes its commit timestamp.
    pub fn last_write_of(&self, keys: &[Bytes]) -> u64 {
        keys.iter().filter_map(|key| self.keys.get(key)).map(|pending| pending.until).max().unwrap_or(0)
    }

    /// The keys in `start..end` that have unapplied writes.
    pub fn keys(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &Bytes> + use<'_> {
        self.keys.range::<[u8], _>((Included(start), Excluded(end))).map(|(key, _)| key)
    }

    /// The newest pending version of each key in `start..end`.
    pub fn versions(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = (&Bytes, &Value)> + use<'_> {
        let keys = self.keys.range::<[u8], _>((Included(start), Excluded(end)));
        keys.filter_map(|(key, pending)| Some((key, pending.newest.as_ref()?)))
    }

    /// The keys whose lock is being set (true) or removed (false).
    pub fn locks(&self) -> impl Iterator<Item = (&Bytes, bool)> {
        self.keys.iter().filter_map(|(key, pending)| Some((key, pending.lock.as_ref()?.is_some())))
    }

    /// The pending lock of a key. `Some(None)` means that the lock is being removed.
    pub fn lock(&self, key: &[u8]) -> Option<&Option<Lock>> {
        self.keys.get(key)?.lock.as_ref()
    }

    /// Whether the engine may have a lock on `key`. The cache alone cannot tell, because it shows proposed
    /// removals.
    pub fn may_have_applied_lock(&self, key: &[u8]) -> bool {
        self.cache.may_be_locked(key)
            || self.lock(key).is_some() && !planted::is(Bug::ReadsPassProposedUnlocks)
    }

    /// Returns a transaction's proposed but unapplied status (committed or rolled back), and the reply to its
    /// coprocessor request.
    pub fn outcome(&self, first_key: &[u8], start: u64) -> Option<(FinalStatus, Bytes)> {
        let outcomes = &self.keys.get(first_key)?.outcomes;
        let record = outcomes.iter().find(|record| record.start == start)?;
        Some((record.status, record.reply.clone()))
    }

    /// Like [`Data::committed_outcome`](crate::data::Data::committed_outcome), among the proposed records.
    pub fn committed_outcome(&self, primary: &[u8]) -> Option<StatusRecord> {
        let outcomes = &self.keys.get(primary)?.outcomes;
        let record = outcomes.iter().find(|record| record.status != FinalStatus::RolledBack)?;
        Some(StatusRecord { start: record.start, status: record.status, reply: record.reply.clone() })
    }

    /// Returns the unapplied writes to `key` for updating, and records `index` as the last log entry that
    /// writes the key.
    fn pending(&mut self, key: &[u8], index: u64) -> &mut Pending {
        // A transaction's status record often follows a version of the same key.
        if self.order.back().is_some_and(|(at, last)| *at == index && last == key) {
            return self.keys.get_mut(key).expect("every key in `order` is in `keys`");
        }
        let entry = self.keys.entry(self.arena.copy(key));
        if !matches!(&entry, Entry::Occupied(known) if known.get().until == index) {
            self.order.push_back((index, entry.key().clone()));
        }
        let pending = entry.or_default();
        pending.until = index;
        pending
    }

    /// Records that the entry at `index` writes a new version of `key`.
    pub fn set_newest(&mut self, key: &[u8], index: u64, version: Value) {
        self.cache.write(key, &version);
        if let Some(tally) = &mut self.tally {
            tally.write(key, &version);
        }
        if let Some(written) = &mut self.written {
            written.insert(key.to_vec());
        }
        self.since_flush.note(key, version.deleted);
        self.pending(key, index).newest = Some(version);
    }

    /// Records that the entry at `index` sets or removes the lock of `key`.
    pub fn set_lock(&mut self, key: &[u8], index: u64, lock: Option<Lock>) {
        self.cache.set_lock(key, lock.is_some());
        self.pending(key, index).lock = Some(lock);
    }

    /// Records that the entry at `index` writes a transaction's status.
    pub fn set_outcome(
        &mut self,
        first_key: &[u8],
        index: u64,
        start: u64,
        outcome: FinalStatus,
        reply: Bytes,
    ) {
        self.cache.set_outcome(first_key, start);
        self.pending(first_key, index).outcomes.push(ProposedStatus { index, start, status: outcome, reply });
    }

    /// Drops the writes of the entries up to `index`, which are now applied.
    pub fn applied(&mut self, index: u64) {
        while let Some((at, key)) = self.order.pop_front_if(|(at, _)| *at <= index) {
            match self.keys.entry(key) {
                Entry::Occupied(pending) if pending.get().until == at => drop(pending.remove()),
                // A continuously written key is never removed from the map of unapplied writes, so drop its
                // applied transaction status records here.
                Entry::Occupied(mut pending) => {
                    pending.get_mut().outcomes.retain(|record| record.index > index)
                }
                Entry::Vacant(_) => {}
            }
        }
        if self.order.is_empty() {
            self.arena = Arena::default();
        }
    }

    /// Discards all pending writes. If some of them will never be applied, the caller must clear the cache
    /// too.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.order.clear();
        self.arena = Arena::default();
    }
}
