//! Key expiry.
//!
//! 1. A key with an expiry has a row in `redis.expiries`. Key and row are written and deleted in the same
//!    batch. The key count of a space is its entries without an expiry plus its rows, so an expired key
//!    counts until it is deleted.
//! 2. An expired key is deleted lazily, when a write command looks it up, or actively in time order by
//!    [`Keyspace::expire_due`]. Reads never write: they record the expired keys that they encounter
//!    ([`Keyspace::take_met`]), and a separate transaction deletes those afterwards. A replica deletes only
//!    keys whose expiry its own clients set, and leaves the rest to its master.
//! 3. The engine retains expired entries until they are deleted (`Clock::keep_expired_from`). An entry
//!    that it dropped before the keyspace was opened leaves only its row. If that key is recreated before the
//!    row is deleted, both are counted, and deleting the row emits no event because the key exists.
//! 4. A key in database 0 whose expiry another program set has no row. It is not counted and expires without
//!    an event.
//! 5. A hash with field expiries may have one more row, which does not count as a key; see `fields.rs`.
//!
//! `Clock::keep_expired_from`: super::super::backend::Backend::keep_expired_from

use std::collections::BTreeSet;

use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::{self, Kind, SPACES};

use super::super::backend::{Backend, Table};
use super::super::effects::Class;
use super::super::field_expiry::INDEX_VALUE;
use super::Keyspace;
use super::collections::{SINGLE_DELETES_MAX, STEP_BYTES_MAX};
use crate::fail::Answer;

/// Maximum number of expired keys that reads record for deletion. Active expiry handles the rest.
const MET_MAX: usize = 1024;
/// Maximum number of locally set expiries that a replica tracks. Further keys are hidden on expiry but not
/// deleted.
pub(super) const OWN_MAX: usize = 1 << 16;

/// The expiries that a replica's own clients set, as time, space and key.
pub(super) type Own = BTreeSet<(u64, u8, Vec<u8>)>;

/// Position of the expiry scan: a lower bound on the first index row of each space.
#[derive(Debug)]
pub(super) struct Due {
    /// For each space: the expiry time and key at which the scan resumes.
    next: [(u64, Vec<u8>); SPACES],
    /// The earliest time in `next`.
    first: u64,
    /// Undo log of the current transaction: the previous positions, as space, time and key.
    moved_from: Vec<(u8, u64, Vec<u8>)>,
    /// The time last passed to `Backend::keep_expired_from`.
    kept_from: u64,
    /// While a fork runs the scan: the earliest index rows that this keyspace has added in the meantime.
    added: Option<Box<Self>>,
}

impl Due {
    /// Positions the scan of every space at `time`. No index row may be due earlier.
    pub(super) fn from(time: u64) -> Self {
        Self {
            next: std::array::from_fn(|_| (time, Vec::new())),
            first: time,
            moved_from: Vec::new(),
            kept_from: time,
            added: None,
        }
    }

    /// A copy for a fork that continues the scan. See [`Due::take_back`].
    pub(super) fn lend(&mut self) -> Self {
        self.added = Some(Box::new(Self::from(u64::MAX)));
        Self { next: self.next.clone(), first: self.first, ..Self::from(0) }
    }

    /// Adopts the fork's scan positions, then rewinds them to any earlier row that was added in the meantime.
    pub(super) fn take_back(&mut self, lent: &Self) {
        let Some(added) = self.added.take() else { return };
        self.next = lent.next.clone();
        self.first = lent.first;
        self.add_all(&added);
    }

    /// Lowers each position to that of `other`, if it is earlier.
    pub(super) fn add_all(&mut self, other: &Self) {
        for (space, (time, key)) in (0..).zip(&other.next) {
            self.add(space, *time, key);
        }
    }

    /// Each space with the time of its first row.
    pub(super) fn times(&self) -> impl Iterator<Item = (u8, u64)> {
        (0..).zip(self.next.iter().map(|(time, _)| *time))
    }

    /// Accounts for a new index row.
    pub(super) fn add(&mut self, space: u8, time: u64, key: &[u8]) {
        if let Some(added) = &mut self.added {
            added.add(space, time, key);
        }
        let next = &mut self.next[usize::from(space) % SPACES];
        if (time, key) < (next.0, &next.1) {
            *next = (time, key.to_vec());
            self.first = time.min(self.first);
        }
    }

    /// The index key at which the scan of a space resumes.
    pub(super) fn resume_key(&self, space: u8) -> Vec<u8> {
        let (time, key) = &self.next[usize::from(space) % SPACES];
        redis::expiry_key(space, *time, key)
    }

    /// Advances the position of a space. No row may exist before `next`.
    pub(super) fn move_to(&mut self, space: u8, next: (u64, Vec<u8>)) {
        let (time, key) = std::mem::replace(&mut self.next[usize::from(space) % SPACES], next);
        self.moved_from.push((space, time, key));
        self.first = self.next.iter().map(|(time, _)| *time).min().unwrap_or(u64::MAX);
    }

    /// Rolls back the positions after a transaction that did not commit.
    pub(super) fn not_committed(&mut self) {
        while let Some((space, time, key)) = self.moved_from.pop() {
            self.add(space, time, &key);
        }
    }

    /// Returns the time for `Backend::keep_expired_from`, if the transaction adds an expiry before the
    /// retained ones.
    pub(super) fn before_commit(&mut self) -> Option<u64> {
        (self.first < self.kept_from).then(|| {
            self.kept_from = self.first;
            self.first
        })
    }

    /// Confirms the positions after a commit. Returns the time for `Backend::keep_expired_from`, if it
    /// changed.
    pub(super) fn committed(&mut self) -> Option<u64> {
        self.moved_from.clear();
        let before = std::mem::replace(&mut self.kept_from, self.first);
        (before != self.first).then_some(self.first)
    }
}

/// Prefetches a collection that is about to be deleted, by making the first reads of that deletion.
pub(super) fn read_collection(
    backend: &dyn Backend,
    space: u8,
    (key, number): (&[u8], u64),
) -> nokv_core::Result<()> {
    let lower = redis::collection_prefix(space, number);
    let upper = redis::collection_prefix(space, number.saturating_add(1));
    let scan = |table| {
        let mut cursor = backend.scan(table, &lower, Some(&upper), false)?;
        let mut rows = 0;
        while rows <= SINGLE_DELETES_MAX && cursor.advance()? {
            rows += 1;
        }
        Ok(())
    };
    if backend.get(Table::Keys(space), key)?.is_none() || number == redis::packed::NUMBER {
        return Ok(());
    }
    // Both are tried, so that a miss in one does not hide a miss in the other.
    scan(Table::Elements).and(scan(Table::Scores))
}

impl Keyspace {
    /// The expiry time of a key (0 = never), or `None` if it is missing or expired.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn expiry_of(&mut self, db: u8, key: &[u8]) -> Answer<Option<u64>> {
        let table = Table::Keys(self.space(db));
        let expiry = self.txn.expiry_of(table, key)?;
        if let Some(footprint) = &mut self.footprint {
            footprint.note_expiry(expiry.unwrap_or(0));
        }
        Ok(expiry.filter(|expires_at| !self.is_over(*expires_at)))
    }

    /// The earliest time at which [`Keyspace::expire_due`] may have something to do.
    pub const fn next_due(&self) -> u64 {
        self.due.first
    }

    /// Each space that may have rows due at `now`, with the row at which its scan continues.
    pub fn due_positions(&self, now: u64) -> Vec<(u8, Vec<u8>)> {
        let due = self.due.times().filter(|(_, time)| *time <= now);
        due.map(|(space, _)| (space, self.due.resume_key(space))).collect()
    }

    /// Rewinds the expiry scan, because another writer may have added a row at or after `time`.
    pub fn expect_expiry(&mut self, space: u8, time: u64) {
        self.due.add(space, time, &[]);
    }

    /// Deletes up to `limit` expired keys in the transaction and returns their number. A result below `limit`
    /// means that no key is still due at `now`.
    ///
    /// # Errors
    /// A storage operation failed. The caller must abandon the transaction, and the keys remain due.
    pub fn expire_due(&mut self, limit: usize) -> Answer<usize> {
        let mut done = 0;
        for space in 0..SPACES as u8 {
            if self.due.next[usize::from(space)].0 <= self.txn.now() && done < limit {
                done += self.expire_due_of(space, limit - done).inspect_err(|_| self.due.not_committed())?;
            }
        }
        Ok(done)
    }

    /// Returns whether a background step has written enough. On an embedded database, this leaves half of a
    /// batch for the next key and the counters.
    pub(super) fn is_step_full(&self) -> bool {
        let changes = self.txn.changes();
        if self.is_shared {
            return changes.bytes() > STEP_BYTES_MAX;
        }
        let writes = changes.tables().map(|(_, writes)| writes.len()).sum::<usize>() + changes.ranges().len();
        let limit = self.txn.backend().batch_limit();
        writes as u64 > limit.writes / 2 || changes.bytes() as u64 > limit.bytes / 2
    }

    /// Overlaps the reads for these rows of the expiry index. Returns the version of the files before that.
    fn load_due(&self, space: u8, due: &[(u64, Vec<u8>, nokv_core::read::point::Value)]) -> Answer<u64> {
        let backend = self.txn.backend();
        let version = backend.files_version();
        backend.read_expiries_ahead(Table::Keys(space), &mut due.iter().map(|(_, key, _)| &key[..]))?;
        let collection =
            |row: &[u8]| redis::split_expiry_value(row).ok().filter(|(kind, _)| !kind.is_single());
        let collections: Vec<_> =
            due.iter().filter_map(|(_, key, row)| Some((&key[..], collection(row)?.1))).collect();
        backend
            .read_ahead(collections.len(), &|backend, at| read_collection(backend, space, collections[at]))?;
        Ok(version)
    }

    fn expire_due_of(&mut self, space: u8, limit: usize) -> Answer<usize> {
        let mut due = Vec::new();
        let mut next = (u64::MAX, Vec::new());
        // Resume at the saved position, to avoid scanning the tombstones of earlier rows.
        let from = self.due.resume_key(space);
        let mut cursor = self.txn.scan(Table::Expiries, &from, Some(&[space + 1]), false)?;
        while cursor.advance()? {
            let (time, key) = redis::split_expiry_key(cursor.key())?;
            if time > self.txn.now() || due.len() == limit {
                next = (time, key.to_vec());
                break;
            }
            due.push((time, key.to_vec(), cursor.entry()?.value));
        }
        drop(cursor);

        let mut loaded = self.load_due(space, &due)?;
        // ORDER: advance first. Expiring hash fields adds the hash's next row, which may sort before this
        // position.
        self.due.move_to(space, next);

        for (at, (time, key, row)) in due.iter().enumerate() {
            if self.is_step_full() {
                self.due.add(space, *time, key);
                break;
            }
            if at.is_multiple_of(8) && self.txn.backend().files_version() != loaded {
                loaded = self.load_due(space, &due[at..])?;
            }
            if row[..] == *INDEX_VALUE {
                self.take_field_row(space, *time, key)?;
            } else {
                self.take_row(space, *time, key, row)?;
            }
        }

        // If keys are still due, return `limit`, so that the caller comes back.
        Ok(if self.due.next[usize::from(space)].0 <= self.txn.now() { limit } else { due.len() })
    }

    /// Deletes a key if it has expired, or otherwise some of its expired hash fields.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn expire_key(&mut self, db: u8, key: &[u8]) -> Answer<()> {
        self.expire_in(self.space(db), key)
    }

    /// Deletes what has expired like [`Keyspace::expire_key`], given a space instead of a database.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn expire_in(&mut self, space: u8, key: &[u8]) -> Answer<()> {
        match self.txn.expiry_of(Table::Keys(space), key)? {
            Some(time) if self.is_over(time) => self.take_expired(space, key, time),
            Some(_) => self.expire_fields(space, key).map(drop),
            None => Ok(()),
        }
    }

    /// Whether keys can expire without a write, because another program has set their expiry.
    #[inline]
    pub fn may_expire_unnoticed(&mut self) -> bool {
        !self.is_shared && self.counts.may_have_strays()
    }

    /// Whether `key` is missing among the keys that other programs write. It may have expired unnoticed.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn is_absent_plain_key(&mut self, key: &[u8]) -> Answer<bool> {
        Ok(key.len() <= nokv_core::formats::redis::NAME_BYTES_MAX
            && self.txn.expiry_of(Table::Keys(0), key)?.is_none_or(|time| self.is_over(time)))
    }

    /// Makes replicas delete a key that may have expired unnoticed, and that they may still have, before the
    /// command that finds it missing.
    pub fn replicate_absence(&mut self, key: &[u8]) {
        let db = self.db_of(0);
        self.effects.stream.say(db, vec![b"DEL".to_vec(), key.to_vec()]);
    }

    /// Records an expired key that a read encountered.
    pub(super) fn meet(&mut self, db: u8, key: &[u8]) {
        if self.met.len() < MET_MAX {
            self.met.push((self.space(db), key.to_vec()));
        }
    }

    /// Takes the expired keys that this transaction's reads encountered, with their spaces.
    pub fn take_met(&mut self) -> Vec<(u8, Vec<u8>)> {
        std::mem::take(&mut self.met)
    }

    /// Deletes a key that a lookup found to be expired.
    pub(super) fn take_expired(&mut self, space: u8, key: &[u8], time: u64) -> Answer<()> {
        match self.txn.get(Table::Expiries, &redis::expiry_key(space, time, key))? {
            Some(row) => self.take_row(space, time, key, &row.value),
            None => {
                self.unweigh(space, key)?;
                self.txn.delete(Table::Keys(space), key);
                let db = self.db_of(space);
                self.effects.gone(db, key);
                Ok(())
            }
        }
    }

    /// Deletes an expiry index row, and the key and elements that it refers to.
    fn take_row(&mut self, space: u8, time: u64, key: &[u8], row: &[u8]) -> Answer<()> {
        let (kind, collection) = redis::split_expiry_value(row)?;
        let table = Table::Keys(space);
        let stored = self.txn.expiry_of(table, key)?;
        let has_scores = kind == Kind::SortedSet
            || (kind == Kind::Hash && self.leave_expired_hash(space, key, time)?)
            || matches!(kind, Kind::Hash | Kind::Set);

        self.txn.delete(Table::Expiries, &redis::expiry_key(space, time, key));
        if stored == Some(time) {
            self.unweigh(space, key)?;
            self.txn.delete(table, key);
        } else if self.counts.tracks_bytes() {
            // The engine dropped the entry, and the totals may still include its size.
            self.txn.deltas().is_inexact = true;
        }
        if stored.is_none() && !self.is_shared {
            // A copy that follows the log still has the entry.
            self.txn.delete(table, key);
        }

        if !kind.is_single() && collection != redis::packed::NUMBER {
            self.drop_elements(space, has_scores, collection)?;
        }

        self.effects.counts[usize::from(space)] -= 1;
        *self.expiry_totals(space) -= Totals::of_expiry(time);
        self.effects.expired += 1;
        // A different expiry means that the key was recreated.
        if stored.is_none_or(|stored| stored == time) {
            let db = self.db_of(space);
            self.effects.gone(db, key);
            self.effects.event(Class::EXPIRED, "expired", db, key);
        }
        Ok(())
    }

    /// Enables or disables tracking of the expiries that a replica's own clients set. The master's commands
    /// run at time 0, which distinguishes them.
    #[inline]
    pub fn note_own(&mut self, is_replica: bool) {
        if is_replica != self.own.is_some() {
            self.own = is_replica.then(Own::new);
        }
    }

    /// Deletes expired keys like [`Keyspace::expire_due`], but only those whose expiry a replica's own
    /// clients set.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn expire_own(&mut self, limit: usize) -> Answer<usize> {
        for done in 0..limit {
            let first = self.own.as_mut().and_then(|own| {
                own.first().is_some_and(|own| own.0 <= self.txn.now()).then(|| own.pop_first())
            });
            let Some(Some((time, space, key))) = first else { return Ok(done) };
            // The master may have overwritten the key since, so check that its expiry is unchanged.
            if self.txn.expiry_of(Table::Keys(space), &key)? == Some(time) {
                self.take_expired(space, &key, time)?;
            } else if !self.has_room_for_fields() || self.expire_own_fields(space, time, &key)? {
                self.own.get_or_insert_default().insert((time, space, key));
                break;
            }
        }
        Ok(limit)
    }

    /// The earliest expiry that a replica's own clients set.
    pub fn next_own(&self) -> Option<u64> {
        self.own.as_ref()?.first().map(|own| own.0)
    }

    /// Adds a key's expiry index row.
    pub(super) fn add_row(&mut self, space: u8, key: &[u8], (kind, collection): (Kind, u64), time: u64) {
        let at = redis::expiry_key(space, time, key);
        self.txn.set(Table::Expiries, &at, redis::expiry_value(kind, collection).to_vec());
        *self.expiry_totals(space) += Totals::of_expiry(time);
        self.due.add(space, time, key);
        if let Some(own) = self.own.as_mut().filter(|own| self.txn.now() != 0 && own.len() < OWN_MAX) {
            own.insert((time, space, key.to_vec()));
        }
    }

    /// Deletes the expiry index row of a key that is being removed or rewritten.
    pub(super) fn delete_row(&mut self, space: u8, key: &[u8], time: u64) -> Answer<()> {
        let at = redis::expiry_key(space, time, key);
        if space == 0 && self.counts.may_have_strays() && self.txn.get(Table::Expiries, &at)?.is_none() {
            // Another program wrote this key, so it has not been counted yet.
            self.effects.counts[0] += 1;
        } else {
            *self.expiry_totals(space) -= Totals::of_expiry(time);
        }
        self.txn.delete(Table::Expiries, &at);
        Ok(())
    }
}
