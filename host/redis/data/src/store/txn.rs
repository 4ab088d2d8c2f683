//! An optimistic transaction on a [`Backend`]. Reads see its own writes, and it commits only if no key that
//! it read from [`Table::Keys`] was written in the meantime.
//!
//! 1. Every change to a collection also writes its head. Conflicts are therefore detected on keys alone, and
//!    element reads need no precondition.
//! 2. Nothing is written before [`Txn::commit`], except by [`Txn::spill`].
//! 3. Point reads record the expiry of each stored entry in the [`Sightings`]. The user of a cursor does that
//!    itself.

use std::sync::Arc;

use nokv_core::formats::redis::collection_prefix;
use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use super::backend::{Backend, CommitError, Conditions, Cursor, KeyCount, Measure, Stored, Table, Unchanged};
use super::changes::{Changes, Put};
use super::counts::Deltas;
use super::sightings::Sightings;
use super::writes::Walk;

/// A transaction. It can be used again after [`Txn::begin`].
pub struct Txn {
    backend: Arc<dyn Backend>,
    /// The blocking backend while reads are non-blocking, and vice versa; see [`Txn::is_blocking`]. Created
    /// on first use.
    other: Option<Arc<dyn Backend>>,
    is_blocking: bool,
    changes: Changes,
    read: Conditions,
    since: u64,
    /// The time by which expiries are judged. At 0, nothing has expired.
    now: u64,
    sightings: Arc<Sightings>,
    /// Whether a key that is created and then deleted still gets a tombstone: see [`Txn::leave_traces`].
    leaves_traces: bool,
}

impl Txn {
    /// Begins a transaction.
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            since: backend.begin(),
            backend,
            other: None,
            is_blocking: true,
            changes: Changes::default(),
            read: Conditions::NONE,
            now: 0,
            sightings: Arc::default(),
            leaves_traces: false,
        }
    }

    /// The time by which expiries are judged.
    pub(super) const fn now(&self) -> u64 {
        self.now
    }

    pub(super) const fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    /// The expiries that the transaction has relied on.
    pub const fn sightings(&self) -> &Arc<Sightings> {
        &self.sightings
    }

    /// Records an expiry time (0 = never) that the transaction relies on, and returns whether it has passed.
    #[inline]
    pub(crate) fn see(&self, expires_at: u64) -> bool {
        self.sightings.note(expires_at, self.now)
    }

    /// Records the expiry of an entry that was read from the backend.
    #[inline]
    fn seen<T>(&self, read: Result<Option<T>>, expires_at: impl FnOnce(&T) -> u64) -> Result<Option<T>> {
        if let Ok(Some(entry)) = &read {
            self.see(expires_at(entry));
        }
        read
    }

    /// Returns whether reads may wait.
    pub(super) const fn is_blocking(&self) -> bool {
        self.is_blocking
    }

    /// Switches between the backend and its [non-blocking view](Backend::nonblocking). Returns false if it
    /// has none.
    #[inline]
    pub(super) fn set_blocking(&mut self, is_blocking: bool) -> bool {
        if self.other.is_none() {
            self.other = self.backend.nonblocking();
        }
        let Some(other) = &mut self.other else { return false };
        if std::mem::replace(&mut self.is_blocking, is_blocking) != is_blocking {
            std::mem::swap(&mut self.backend, other);
        }
        true
    }

    /// Continues on the blocking backend of `live`. The preconditions stay.
    pub fn leave_snapshot(&mut self, live: &Self) {
        let backend = match &live.other {
            Some(other) if !live.is_blocking => other,
            _ => &live.backend,
        };
        self.backend = backend.clone();
        self.other = None;
        self.is_blocking = true;
    }

    /// The preconditions of its commit.
    pub(super) const fn conditions(&self) -> &Conditions {
        &self.read
    }

    /// Discards all reads and writes and begins a new transaction.
    pub fn begin(&mut self) {
        self.changes.clear();
        self.read.clear();
        self.sightings.clear();
        self.since = self.backend.begin();
    }

    /// Records that a command runs in the transaction. See [`Changes::uses_reserve`].
    #[inline]
    pub fn note_command(&mut self, is_denyoom: bool) {
        self.changes.note_command(is_denyoom);
    }

    /// Sets whether a key created and deleted within one transaction still writes a tombstone. `WATCH` needs
    /// it to detect the change.
    pub const fn leave_traces(&mut self, leaves: bool) {
        self.leaves_traces = leaves;
    }

    /// The store.
    pub const fn backend(&self) -> &Arc<dyn Backend> {
        &self.backend
    }

    /// The sequence number at which the transaction began.
    pub const fn since(&self) -> u64 {
        self.since
    }

    /// The buffered writes.
    pub const fn changes(&self) -> &Changes {
        &self.changes
    }

    /// What the writes change in the counters.
    pub(super) const fn deltas(&mut self) -> &mut Deltas {
        &mut self.changes.deltas
    }

    /// Approximate memory usage of the writes and preconditions.
    pub fn memory(&self) -> usize {
        self.changes.memory() + self.read.memory()
    }

    /// Adds a commit precondition.
    pub fn require(&mut self, condition: Unchanged) {
        self.read.push(condition.table, &condition.key, condition.since);
    }

    pub(super) fn note_read(&mut self, table: Table, key: &[u8]) {
        self.read.push(table, key, self.since);
    }

    /// The entry of `key`.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn get(&mut self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        if let Some(own) = self.changes.get(table, key) {
            return self.own_entry(table, key, own);
        }
        if matches!(table, Table::Keys(_)) {
            self.read.push(table, key, self.since);
        }
        self.seen(self.backend.get(table, key), |stored| stored.expires_at)
    }

    /// Reads a Redis key like [`Backend::get_for_part`], and sees the transaction's own writes.
    pub(super) fn get_for_part(&mut self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        if let Some(own) = self.changes.get(table, key) {
            return self.own_entry(table, key, own);
        }
        self.read.push(table, key, self.since);
        self.seen(self.backend.get_for_part(table, key), |stored| stored.expires_at)
    }

    /// Reads like [`Txn::get`], for a row of a collection, which needs no precondition.
    pub(super) fn get_untracked(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
        self.changes.get(table, key).map_or_else(|| self.backend.get(table, key), |own| Ok(own.map(stored)))
    }

    fn own_entry(&self, table: Table, key: &[u8], own: Option<&Put>) -> Result<Option<Stored>> {
        match own {
            Some(put) if put.keeps_value() => {
                Ok(self.backend.get(table, key)?.map(|old| with_expiry(old, put)))
            }
            own => Ok(own.map(stored)),
        }
    }

    /// Reads a Redis key like [`Backend::get_metadata`], and sees the transaction's own writes.
    pub(super) fn get_metadata(&mut self, table: Table, key: &[u8]) -> Result<Option<(Stored, u64)>> {
        match self.changes.get(table, key) {
            Some(Some(put)) if put.keeps_value() => {
                Ok(self.backend.get_metadata(table, key)?.map(|(old, len)| (with_expiry(old, put), len)))
            }
            Some(own) => Ok(own.map(|put| stored(put).with_len())),
            None => {
                self.read.push(table, key, self.since);
                self.seen(self.backend.get_metadata(table, key), |(stored, _)| stored.expires_at)
            }
        }
    }

    /// Removes and returns the buffered point writes in `lower..upper`.
    pub(super) fn take_writes(
        &mut self,
        table: Table,
        lower: &[u8],
        upper: &[u8],
    ) -> Vec<(Vec<u8>, Option<Put>)> {
        self.changes.drain(table, lower, upper)
    }

    /// Returns the expiry time of `key` in Unix milliseconds (0 = never), if it exists. Does not read the
    /// value.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn expiry_of(&mut self, table: Table, key: &[u8]) -> Result<Option<u64>> {
        if let Some(own) = self.changes.get(table, key) {
            return Ok(own.map(|put| put.expires_at));
        }
        if matches!(table, Table::Keys(_)) {
            self.read.push(table, key, self.since);
        }
        self.seen(self.backend.expiry_of(table, key), |expires_at| *expires_at)
    }

    /// Returns the metadata of `key`, if it exists, without loading the stored value.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn measure(&mut self, table: Table, key: &[u8]) -> Result<Option<Measure>> {
        if let Some(own) = self.changes.get(table, key) {
            let Some(put @ &Put { kind, expires_at, .. }) = own else { return Ok(None) };
            if put.keeps_value() {
                return Ok(self.backend.measure(table, key)?.map(|old| Measure { expires_at, ..old }));
            }
            return Ok(Some(Measure { kind, expires_at, len: put.value.len() as u64 }));
        }
        if matches!(table, Table::Keys(_)) {
            self.read.push(table, key, self.since);
        }
        self.seen(self.backend.measure(table, key), |measure| measure.expires_at)
    }

    /// Sets `key`.
    pub fn put(&mut self, table: Table, key: &[u8], put: Put) {
        self.changes.put(table, key, put);
    }

    /// Takes over the puts of `puts`.
    pub(super) fn put_all(&mut self, puts: &mut Changes) {
        self.changes.absorb(puts);
    }

    /// Sets `key` to plain bytes.
    pub fn set(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.changes.put(table, key, Put { value, kind: 0, expires_at: 0 });
    }

    /// Deletes `key`. If only this transaction created it, the put is discarded instead. Batched commands
    /// that fill and drain a queue thus leave no tombstones for later scans to skip.
    pub fn delete(&mut self, table: Table, key: &[u8]) {
        let leaves_trace = self.leaves_traces && !matches!(table, Table::Elements | Table::Scores);
        if !leaves_trace && self.changes.has_put(table, key) && self.backend.lacks(table, key) {
            self.changes.forget(table, key);
        } else {
            self.changes.delete(table, key);
        }
    }

    /// Removes a range.
    pub fn delete_range(&mut self, table: Table, lower: &[u8], upper: Option<&[u8]>) {
        self.changes.delete_range(table, lower, upper);
    }

    /// Keeps the transaction's flush from deleting the rows that a collection writes ahead of the commit. No
    /// row of that collection may be stored yet. A cluster's flush cannot make such exceptions.
    pub(super) fn spare_new_collection(&mut self, space: u8, number: u64) {
        let [lower, upper] = [number, number + 1].map(|number| collection_prefix(space, number));
        for table in [Table::Elements, Table::Scores] {
            self.changes.spare_range(table, &lower, &upper);
        }
    }

    /// A cursor over `lower..upper` with the transaction's own writes so far.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn scan(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let stored = self.backend.scan(table, lower, upper, reverse)?;
        Ok(self.with_own_writes(stored, table, lower, upper, reverse))
    }

    /// Opens a cursor like a forward [`Txn::scan`], but the backend may omit values.
    pub(crate) fn scan_keys(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Box<dyn Cursor>> {
        let stored = self.backend.scan_keys(table, lower, upper)?;
        Ok(self.with_own_writes(stored, table, lower, upper, false))
    }

    /// Opens a cursor like [`Txn::scan_keys`], backwards over a whole table from its last key.
    pub(crate) fn scan_keys_backward(&self, table: Table) -> Result<Box<dyn Cursor>> {
        let stored = self.backend.scan_keys_backward(table)?;
        Ok(self.with_own_writes(stored, table, &[], None, true))
    }

    /// Counts keys like [`Backend::count_keys`], including the transaction's own writes so far.
    pub(crate) fn count_keys(&self, table: Table) -> Result<Option<u64>> {
        let is_flushed = match self.changes.ranges().iter().find(|range| range.table == table) {
            Some(range) if range.lower.is_empty() && range.upper.is_none() => true,
            Some(_) => return Ok(None),
            None => false,
        };
        let nothing = KeyCount { keys: 0, as_of: self.now, first_expiry: 0 };
        let stored = if is_flushed { Some(nothing) } else { self.backend.count_keys(table, self.now)? };
        let Some(KeyCount { keys: mut count, as_of: now, first_expiry }) = stored else { return Ok(None) };
        self.see(first_expiry);

        let mut written: Vec<&[u8]> = Vec::new();
        for (_, writes) in self.changes.tables().filter(|(of, _)| *of == table) {
            written.extend(writes.iter().map(|(key, _)| &key[..]));
        }
        if !is_flushed && !written.is_empty() {
            self.backend.read_expiries_ahead(table, &mut written.iter().copied())?;
        }
        let live = |expiry: Option<u64>| u64::from(expiry.is_some_and(|at| at == 0 || at > now));
        for key in written {
            let before = if is_flushed { None } else { self.backend.expiry_of(table, key)? };
            let after = self.changes.get(table, key).flatten().map(|put| put.expires_at);
            count = (count + live(after)).saturating_sub(live(before));
        }
        Ok(Some(count))
    }

    fn with_own_writes(
        &self,
        stored: Box<dyn Cursor>,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Box<dyn Cursor> {
        if !self.changes.concern(table) {
            return stored;
        }
        let own = self.changes.walk(table, lower, upper, reverse);
        self.merged(stored, own, table, lower, upper, reverse)
    }

    /// Deletes `lower..upper` and returns a cursor over its previous contents, including uncommitted writes.
    ///
    /// # Errors
    /// The cursor could not be opened. Nothing is deleted.
    pub fn take_range(&mut self, table: Table, lower: &[u8], upper: &[u8]) -> Result<Box<dyn Cursor>> {
        let stored = self.backend.scan(table, lower, Some(upper), false)?;
        let own = Walk::over(self.changes.drain(table, lower, upper));
        let cursor = self.merged(stored, own, table, lower, Some(upper), false);
        self.changes.delete_range(table, lower, Some(upper));
        Ok(cursor)
    }

    /// A cursor that overlays the transaction's writes on the stored entries.
    fn merged(
        &self,
        stored: Box<dyn Cursor>,
        own: Walk,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        reverse: bool,
    ) -> Box<dyn Cursor> {
        let hidden = self.changes.ranges_in(table, lower, upper).to_vec();
        Box::new(Merged { stored, own, hidden, table, reverse, state: State::Fresh, current: None })
    }

    /// Commits. Returns the sequence number of the last write, or the backend's current one if nothing was
    /// written.
    ///
    /// # Errors
    /// [`CommitError`]: nothing was written.
    pub fn commit(&mut self) -> std::result::Result<u64, CommitError> {
        if !self.changes.is_empty() {
            self.read.deadline = self.sightings.deadline();
            return self.backend.commit(&self.changes, &self.read);
        }
        Ok(self.backend.seq())
    }

    /// Writes `changes` immediately, without preconditions. Only for unreferenced data, such as the elements
    /// of a collection that has no head yet.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn spill(&mut self, changes: &Changes) -> Result<()> {
        self.write_ahead(changes).map(|_| ())
    }

    /// Writes `changes` at once like `spill`, and returns the sequence number of the last write.
    pub(super) fn write_ahead(&mut self, changes: &Changes) -> Result<u64> {
        match self.backend.commit(changes, &Conditions::NONE) {
            Ok(seq) => Ok(seq),
            Err(CommitError::Store(error)) => Err(error),
            Err(CommitError::Conflict) => Err(Error::Conflict),
        }
    }
}

fn stored(put: &Put) -> Stored {
    Stored { value: Value::owned(put.value.clone()), kind: put.kind, expires_at: put.expires_at }
}

fn with_expiry(old: Stored, put: &Put) -> Stored {
    Stored { expires_at: put.expires_at, ..old }
}

#[derive(PartialEq, Eq)]
enum State {
    Fresh,
    /// The stored cursor is on an entry that has not been consumed.
    Stands,
    /// The stored cursor's entry has been consumed.
    Given,
    Ended,
}

/// A cursor that overlays the transaction's writes on the stored entries.
struct Merged {
    stored: Box<dyn Cursor>,
    own: Walk,
    hidden: Vec<super::changes::DeletedRange>,
    table: Table,
    reverse: bool,
    state: State,
    /// The current entry if it is a buffered write. Otherwise the current entry is the stored cursor's.
    current: Option<(Vec<u8>, Put)>,
}

impl Merged {
    /// Advances the stored cursor to the next entry that no range delete covers.
    fn advance_stored(&mut self) -> Result<()> {
        loop {
            if !self.stored.advance()? {
                self.state = State::Ended;
                return Ok(());
            }
            if !super::changes::covers(&self.hidden, self.table, self.stored.key()) {
                self.state = State::Stands;
                return Ok(());
            }
        }
    }
}

impl Cursor for Merged {
    fn advance(&mut self) -> Result<bool> {
        self.current = None;
        loop {
            if matches!(self.state, State::Fresh | State::Given) {
                self.advance_stored()?;
            }
            let Some((own_key, _)) = self.own.peek() else {
                let stands = self.state == State::Stands;
                if stands {
                    self.state = State::Given;
                }
                return Ok(stands);
            };

            if self.state == State::Stands {
                let order = own_key.as_slice().cmp(self.stored.key());
                let order = if self.reverse { order.reverse() } else { order };
                if order.is_gt() {
                    self.state = State::Given;
                    return Ok(true);
                }
                if order.is_eq() {
                    // The buffered write shadows the stored entry.
                    self.state = State::Given;
                }
            }

            if let Some((key, Some(put))) = self.own.pop() {
                self.current = Some((key, put));
                return Ok(true);
            }
        }
    }

    fn key(&self) -> &[u8] {
        self.current.as_ref().map_or_else(|| self.stored.key(), |(key, _)| key)
    }

    fn expires_at(&self) -> Result<u64> {
        self.current.as_ref().map_or_else(|| self.stored.expires_at(), |(_, put)| Ok(put.expires_at))
    }

    fn entry(&self) -> Result<Stored> {
        match &self.current {
            // The stored cursor is still on the entry that the put shadows.
            Some((_, put)) if put.keeps_value() => Ok(with_expiry(self.stored.entry()?, put)),
            Some((_, put)) => Ok(stored(put)),
            None => self.stored.entry(),
        }
    }
}
