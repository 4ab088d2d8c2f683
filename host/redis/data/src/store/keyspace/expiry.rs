//! Keys whose time has come.
//!
//! 1. A key with an expiry has a row in `redis.expiries`; key and row are written and deleted in one batch. A space has as
//!    many keys as it has entries without an expiry, and rows: what expired counts until it is taken out.
//! 2. It is taken out by the first write command that looks the key up, before the command does anything with the key, and
//!    by [`Keyspace::expire_due`] in the order of time. Reads write nothing: they note what they met ([`Keyspace::take_met`]),
//!    and it is taken out in a transaction of its own behind them.
//!    A replica takes out what its own clients gave an expiry, and leaves all else to its master.
//! 3. The store keeps what expired until it is taken out ([`Backend::keep_expired_from`]). What it dropped before the front
//!    was opened has a row alone. If such a key is made anew before the row is taken out, both count, and nothing is told
//!    when the row goes: the key is there.
//! 4. A key of database 0 that another program gave an expiry has no row. It does not count, and goes without an event.
//! 5. A hash whose fields expire may have one more row, which counts as no key: see `fields.rs`.
//!
//! [`Backend::keep_expired_from`]: super::super::backend::Backend::keep_expired_from

use std::collections::BTreeSet;

use nokv_core::formats::redis::{self, Kind, SPACES};

use super::super::backend::Table;
use super::super::effects::Class;
use super::super::field_expiry::INDEX_VALUE;
use super::Keyspace;
use crate::fail::Answer;

/// So many keys are noted that expired and that reads met. Others go in their time.
const MET_MAX: usize = 1024;
/// So many expiries of its own a replica knows. Other keys are hidden when their time has come, and stay.
pub(super) const OWN_MAX: usize = 1 << 16;

/// Time, space and key.
pub(super) type Own = BTreeSet<(u64, u8, Vec<u8>)>;

/// Where the first row of each space stands, or a place before it.
#[derive(Debug)]
pub(super) struct Due {
    /// Time and key.
    next: [(u64, Vec<u8>); SPACES],
    /// The first time of all.
    first: u64,
    /// Where each space stood before the open transaction moved it: space, time and key.
    moved_from: Vec<(u8, u64, Vec<u8>)>,
    /// What the store was told to keep.
    kept_from: u64,
    /// While a fork continues the scan: the rows that were added here since.
    added: Option<Box<Self>>,
}

impl Due {
    /// No row is due before this time.
    pub(super) fn from(time: u64) -> Self {
        Self {
            next: std::array::from_fn(|_| (time, Vec::new())),
            first: time,
            moved_from: Vec::new(),
            kept_from: u64::MAX,
            added: None,
        }
    }

    /// A copy for a fork that continues the scan. See [`Due::take_back`].
    pub(super) fn lend(&mut self) -> Self {
        self.added = Some(Box::new(Self::from(u64::MAX)));
        Self { next: self.next.clone(), first: self.first, ..Self::from(0) }
    }

    /// Continues where the fork has stopped, or at a row that was added meanwhile.
    pub(super) fn take_back(&mut self, lent: &Self) {
        let Some(added) = self.added.take() else { return };
        (self.next, self.first) = (lent.next.clone(), lent.first);
        self.add_all(&added);
    }

    /// The first rows of `other` exist from now on.
    pub(super) fn add_all(&mut self, other: &Self) {
        for (space, (time, key)) in (0..).zip(&other.next) {
            self.add(space, *time, key);
        }
    }

    /// Each space with the time of its first row.
    pub(super) fn times(&self) -> impl Iterator<Item = (u8, u64)> {
        (0..).zip(self.next.iter().map(|(time, _)| *time))
    }

    /// A row is there from now on.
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

    /// Where the first row of a space may stand.
    pub(super) fn place(&self, space: u8) -> Vec<u8> {
        let (time, key) = &self.next[usize::from(space) % SPACES];
        redis::expiry_key(space, *time, key)
    }

    /// There is nothing before this place.
    pub(super) fn move_to(&mut self, space: u8, next: (u64, Vec<u8>)) {
        let (time, key) = std::mem::replace(&mut self.next[usize::from(space) % SPACES], next);
        self.moved_from.push((space, time, key));
        self.first = self.next.iter().map(|(time, _)| *time).min().unwrap_or(u64::MAX);
    }

    /// Keys were to go in a transaction that did not commit: what was due still is.
    pub(super) fn not_committed(&mut self) {
        while let Some((space, time, key)) = self.moved_from.pop() {
            self.add(space, time, &key);
        }
    }

    /// The transaction committed; gives what the store is to keep from now on, if it does not know.
    pub(super) fn committed(&mut self) -> Option<u64> {
        self.moved_from.clear();
        let before = std::mem::replace(&mut self.kept_from, self.first);
        (before != self.first).then_some(self.first)
    }
}

impl Keyspace {
    /// When a key expires (0: never), if it holds anything.
    ///
    /// # Errors
    /// What the store met.
    pub fn expiry_of(&mut self, db: u8, key: &[u8]) -> Answer<Option<u64>> {
        let table = Table::Keys(self.space(db));
        Ok(self.txn.expiry_of(table, key)?.filter(|expires_at| !self.is_over(*expires_at)))
    }

    /// The earliest time at which [`Keyspace::expire_due`] may have something to do.
    pub const fn next_due(&self) -> u64 {
        self.due.first
    }

    /// Each space that may have rows due at `now`, with the row at which its scan continues.
    #[doc(hidden)]
    pub fn due_positions(&self, now: u64) -> Vec<(u8, Vec<u8>)> {
        let due = self.due.times().filter(|(_, time)| *time <= now);
        due.map(|(space, _)| (space, self.due.place(space))).collect()
    }

    /// Somebody else may have added a row of this time, or a later one.
    #[doc(hidden)]
    pub fn expect_expiry(&mut self, space: u8, time: u64) {
        self.due.add(space, time, &[]);
    }

    /// Takes up to `limit` keys out whose time has come, within the transaction; gives their number. With fewer than
    /// `limit`, all that are due at `now` are out.
    ///
    /// # Errors
    /// Returns the store's error. The caller abandons the transaction then, so all keys that were due still are.
    pub fn expire_due(&mut self, limit: usize) -> Answer<usize> {
        let mut done = 0;
        for space in 0..SPACES as u8 {
            if self.due.next[usize::from(space)].0 <= self.now && done < limit {
                done += self.expire_due_of(space, limit - done).inspect_err(|_| self.due.not_committed())?;
            }
        }
        Ok(done)
    }

    fn expire_due_of(&mut self, space: u8, limit: usize) -> Answer<usize> {
        let mut due = Vec::new();
        let mut next = (u64::MAX, Vec::new());
        // Not from the first one that there ever was: what went before is deleted, and would be walked over.
        let from = self.due.place(space);
        let mut cursor = self.txn.scan(Table::Expiries, &from, Some(&[space + 1]), false)?;
        while cursor.advance()? {
            let (time, key) = redis::split_expiry_key(cursor.key())?;
            if time > self.now || due.len() == limit {
                next = (time, key.to_vec());
                break;
            }
            due.push((time, key.to_vec(), cursor.entry()?.value));
        }
        drop(cursor);
        self.txn
            .backend()
            .read_expiries_ahead(Table::Keys(space), &mut due.iter().map(|(_, key, _)| &key[..]))?;
        // ORDER: a hash whose fields go adds its next row, which may stand before this position.
        self.due.move_to(space, next);
        for (time, key, row) in &due {
            if row[..] == *INDEX_VALUE {
                self.take_field_row(space, *time, key)?;
            } else {
                self.take_row(space, *time, key, row)?;
            }
        }
        Ok(if self.due.next[usize::from(space)].0 <= self.now { limit } else { due.len() })
    }

    /// Takes a key out if its time has come.
    ///
    /// # Errors
    /// What the store met.
    pub fn expire_key(&mut self, db: u8, key: &[u8]) -> Answer<()> {
        self.expire_in(self.space(db), key)
    }

    /// As [`Keyspace::expire_key`], of a space.
    ///
    /// # Errors
    /// What the store met.
    pub fn expire_in(&mut self, space: u8, key: &[u8]) -> Answer<()> {
        match self.txn.expiry_of(Table::Keys(space), key)? {
            Some(time) if self.is_over(time) => self.take_expired(space, key, time),
            Some(_) => self.expire_fields(space, key).map(drop),
            None => Ok(()),
        }
    }

    /// A read met a key that expired.
    pub(super) fn meet(&mut self, db: u8, key: &[u8]) {
        if self.met.len() < MET_MAX {
            self.met.push((self.space(db), key.to_vec()));
        }
    }

    /// The keys that expired and that reads of this transaction met, by space.
    pub fn take_met(&mut self) -> Vec<(u8, Vec<u8>)> {
        std::mem::take(&mut self.met)
    }

    /// Takes a key out that was found, and whose time has come.
    pub(super) fn take_expired(&mut self, space: u8, key: &[u8], time: u64) -> Answer<()> {
        match self.txn.get(Table::Expiries, &redis::expiry_key(space, time, key))? {
            Some(row) => self.take_row(space, time, key, &row.value),
            None => {
                self.unweigh(space, key)?;
                self.txn.delete(Table::Keys(space), key);
                Ok(())
            }
        }
    }

    /// Takes out what a row is about.
    fn take_row(&mut self, space: u8, time: u64, key: &[u8], row: &[u8]) -> Answer<()> {
        let (kind, collection) = redis::split_expiry_value(row)?;
        let table = Table::Keys(space);
        let stored = self.txn.expiry_of(table, key)?;
        let has_scores =
            kind == Kind::SortedSet || (kind == Kind::Hash && self.leave_expired_hash(space, key, time)?);
        self.txn.delete(Table::Expiries, &redis::expiry_key(space, time, key));
        if stored == Some(time) {
            self.unweigh(space, key)?;
            self.txn.delete(table, key);
        }
        if !kind.is_single() {
            self.drop_elements(space, has_scores, collection)?;
        }
        self.effects.counts[usize::from(space)] -= 1;
        self.effects.expired += 1;
        // Otherwise it was made anew.
        if stored.is_none_or(|stored| stored == time) {
            let db = self.db_of(space);
            self.effects.gone(db, key);
            self.effects.event(Class::EXPIRED, "expired", db, key);
        }
        Ok(())
    }

    /// Are there expiries that no master knows of? A replica notes those that are set at a time: its master's commands run
    /// before all times.
    pub fn note_own(&mut self, is_replica: bool) {
        if is_replica != self.own.is_some() {
            self.own = is_replica.then(Own::new);
        }
    }

    /// As [`Keyspace::expire_due`], of a replica: what its own clients gave an expiry.
    ///
    /// # Errors
    /// What the store met.
    pub fn expire_own(&mut self, limit: usize) -> Answer<usize> {
        for done in 0..limit {
            let first = self
                .own
                .as_mut()
                .and_then(|own| own.first().is_some_and(|own| own.0 <= self.now).then(|| own.pop_first()));
            let Some(Some((time, space, key))) = first else { return Ok(done) };
            // Its master may have written it since.
            if self.txn.expiry_of(Table::Keys(space), &key)? == Some(time) {
                self.take_expired(space, &key, time)?;
            } else if !self.has_room_for_fields() || self.expire_own_fields(space, time, &key)? {
                self.own.get_or_insert_default().insert((time, space, key));
                break;
            }
        }
        Ok(limit)
    }

    /// When the first of them is due.
    pub fn next_own(&self) -> Option<u64> {
        self.own.as_ref()?.first().map(|own| own.0)
    }

    /// Adds the row of a key.
    pub(super) fn add_row(&mut self, space: u8, key: &[u8], (kind, collection): (Kind, u64), time: u64) {
        let at = redis::expiry_key(space, time, key);
        self.txn.set(Table::Expiries, &at, redis::expiry_value(kind, collection).to_vec());
        self.due.add(space, time, key);
        if let Some(own) = self.own.as_mut().filter(|own| self.now != 0 && own.len() < OWN_MAX) {
            own.insert((time, space, key.to_vec()));
        }
    }

    /// Deletes the row of a key that goes, or gets another one.
    pub(super) fn delete_row(&mut self, space: u8, key: &[u8], time: u64) -> Answer<()> {
        let at = redis::expiry_key(space, time, key);
        if space == 0 && self.counts.may_have_strays() && self.txn.get(Table::Expiries, &at)?.is_none() {
            // Another program's: it counts from now on.
            self.effects.counts[0] += 1;
        }
        self.txn.delete(Table::Expiries, &at);
        Ok(())
    }
}
