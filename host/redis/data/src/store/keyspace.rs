//! The Redis keyspace on top of a transaction: typed keys, expiry and key counts.
//!
//! 1. Every change to a key goes through [`Keyspace::put`], [`Keyspace::save`], [`Keyspace::remove`] or a flush.
//!    These maintain `redis.expiries`, the counts and the effects.
//! 2. Every change to a collection must save its head, even if the head is unchanged.
//! 3. Effects are published after the commit. A failed transaction has none.
//! 4. A transaction reads at a single time, [`Keyspace::now`]. Keys that expired by then are invisible;
//!    `keyspace/expiry.rs` deletes them.

use std::sync::Arc;

use nokv_core::formats::redis::packed::{
    NUMBER as PACKED_NUMBER, Packed, encode_spaces, is_allowed_by, is_packed,
};
use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::{self, Head, Kind, NAME_BYTES_MAX, SPACES};
use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use self::charges::Counted;
use self::expiry::{Due, Own};
use self::held::collection_end;
use self::random_key::Surveys;
use self::room::Hand;
use self::stale::Removals;
use super::backend::{Backend, CommitError, Cursor, Stored, Table, Unchanged};
use super::build::{Builds, record_name};
use super::changes::Put;
use super::counts::Counts;
use super::effects::{Class, Effects};
use super::field_expiry;
use super::in_place::InPlace;
use super::numbers::Numbers;
use super::ranks::Ranks;
use super::sizes::{self, Sizes};
use super::txn::Txn;
use super::uses::Uses;
use crate::budget::Budget;
use crate::fail::{Answer, Fail};

mod charges;
mod expiry;
mod fields;
mod fork;
mod held;
mod packed;
mod random_key;
mod room;
mod stale;
mod strings;

pub use held::{Collection, Found, Slot, part_of};
pub(in crate::store) use held::{Elements, has_scores, state_of, weight_of_head};
#[doc(hidden)]
pub use packed::packed_elements;
#[doc(hidden)]
pub use strings::join_chunks;
pub(crate) use strings::{Parts, pad};

/// Collections with up to this many elements are removed by point deletes, and larger ones by a range delete.
const SINGLE_DELETES_MAX: usize = 32;

fn shifted(ms: u64, by_ms: i64) -> u64 {
    if ms == 0 { 0 } else { ms.saturating_add_signed(by_ms).max(1) }
}

/// The keys of all databases, and the current transaction on them.
pub struct Keyspace {
    txn: Txn,
    now: u64,
    effects: Effects,
    /// The database-to-space mapping: committed, and as the transaction sees it.
    spaces: [u8; SPACES],
    spaces_now: [u8; SPACES],
    numbers: Numbers,
    counts: Counts,
    sizes: Sizes,
    uses: Uses,
    /// Strings that commands changed in place.
    in_place: InPlace,
    /// If set, lookups do not update LRU/LFU statistics.
    spares_uses: bool,
    /// Position of the eviction scan.
    hand: Hand,
    /// Position of the expiry scan in `redis.expiries`.
    due: Due,
    /// Set during a write command, whose lookups delete expired keys.
    takes_expired: bool,
    /// Expired keys that reads encountered, with their spaces.
    met: Vec<(u8, Vec<u8>)>,
    /// On a replica: the expiries set by its own clients, ordered by time.
    own: Option<Own>,
    /// A key that was removed only to be overwritten, so it gets no `new` event.
    replaced: Option<(u8, Vec<u8>)>,
    /// Collections whose elements were written ahead of their heads.
    builds: Builds,
    /// Recent pops and trims.
    removals: Removals,
    /// Rank indexes of large collections.
    ranks: Ranks,
    /// Key samples for `RANDOMKEY`. Created by the first pick or fork.
    surveys: Option<Arc<Surveys>>,
    /// The position in the master's replication stream, stored atomically with the next write.
    followed: Option<Vec<u8>>,
    /// The current request's budget, and how much of `effects` has been charged to it.
    budget: Budget,
    counted: Counted,
    /// Other servers write to the backend too, and each read may take a round trip.
    is_remote: bool,
    /// Whether the stored entry `spaces` allows packed collections, stale rows and chunked strings.
    allows_packed: bool,
    /// Set in a fork: the state needed to merge it back into its parent.
    origin: Option<Box<fork::Origin>>,
}

impl Keyspace {
    /// Loads the stored metadata and starts counting keys if necessary.
    ///
    /// # Errors
    /// A storage operation failed, or the metadata is corrupt.
    pub fn open(backend: Arc<dyn Backend>, now: u64) -> Answer<Self> {
        // ORDER: before any read. From here on the engine retains expired entries until they are deleted.
        backend.keep_expired_from(0);
        let mut txn = Txn::new(backend);
        let stored = txn.get(Table::System, redis::SYSTEM_SPACES)?;
        let allows_packed = stored.as_ref().is_some_and(|stored| is_allowed_by(&stored.value));
        let spaces = match stored {
            Some(stored) => redis::decode_spaces(&stored.value)?,
            None => std::array::from_fn(|i| i as u8),
        };
        let sizes = Sizes::open(&mut txn)?;
        let counts = Counts::open(&mut txn)?;
        let mut keyspace = Self { now, sizes, counts, allows_packed, ..Self::new(txn, spaces) };
        keyspace.remove_unfinished()?;
        keyspace.load_stale_records()?;
        Ok(keyspace)
    }

    /// A short-lived keyspace that loads no metadata and builds no caches. [`Keyspace::next_due`] reports only the
    /// expiries set through this keyspace.
    #[doc(hidden)]
    pub fn transient(backend: Arc<dyn Backend>, spaces: [u8; SPACES], numbers: std::ops::Range<u64>) -> Self {
        let (numbers, due, ranks) = (Numbers::reserved(numbers), Due::from(u64::MAX), Ranks::none());
        Self { numbers, due, ranks, ..Self::new(Txn::new(backend), spaces) }
    }

    /// Replaces this keyspace with a new [`Keyspace::transient`] one on the same backend. Only the buffers of the
    /// transaction are kept.
    #[doc(hidden)]
    pub fn reset_transient(&mut self, spaces: [u8; SPACES], numbers: std::ops::Range<u64>) {
        let mut new = Self::transient(self.txn.backend().clone(), spaces, numbers);
        std::mem::swap(&mut new.txn, &mut self.txn);
        new.txn.begin();
        *self = new;
    }

    fn new(txn: Txn, spaces: [u8; SPACES]) -> Self {
        let builds = Builds::new(txn.backend().batch_limit());
        Self {
            is_remote: txn.backend().is_shared(),
            allows_packed: false,
            origin: None,
            txn,
            now: 0,
            effects: Effects::default(),
            spaces,
            spaces_now: spaces,
            numbers: Numbers::default(),
            counts: Counts::unkept(),
            sizes: Sizes::UNKNOWN,
            uses: Uses::default(),
            in_place: InPlace::default(),
            spares_uses: false,
            hand: Hand::default(),
            due: Due::from(0),
            takes_expired: false,
            met: Vec::new(),
            own: None,
            replaced: None,
            builds,
            removals: Removals::default(),
            ranks: Ranks::new(),
            surveys: None,
            followed: None,
            budget: Budget::unlimited(),
            counted: Counted::default(),
        }
    }

    /// Records that a forwarded command accessed a key. `used_at` is the access time, if it counts for LRU/LFU.
    #[doc(hidden)]
    pub fn used_elsewhere(&mut self, space: u8, key: &[u8], used_at: Option<u64>, writes: bool) {
        if let Some(now) = used_at.filter(|_| writes || !self.uses.ignores_reads) {
            self.uses.touch(space, key, now);
        }
        if writes {
            self.in_place.forget(space, key);
        }
    }

    /// The transaction's time in milliseconds on the backend's clock: Unix time, apart from a cluster's clock offset.
    pub const fn now(&self) -> u64 {
        self.now
    }

    /// Converts a client's Unix time to the backend's clock. Only 0 maps to 0.
    #[doc(hidden)]
    pub fn store_time(&self, unix_ms: u64) -> u64 {
        shifted(unix_ms, self.txn.backend().clock_offset_ms().saturating_neg())
    }

    /// Converts a time on the backend's clock to Unix time, for a reply.
    #[doc(hidden)]
    pub fn wall_time(&self, store_ms: u64) -> u64 {
        shifted(store_ms, self.txn.backend().clock_offset_ms())
    }

    /// The transaction.
    pub const fn txn(&mut self) -> &mut Txn {
        &mut self.txn
    }

    /// The transaction, read-only.
    pub const fn txn_ref(&self) -> &Txn {
        &self.txn
    }

    /// The side effects to publish after the commit.
    pub const fn effects(&mut self) -> &mut Effects {
        &mut self.effects
    }

    /// Collections whose elements were written ahead of their heads.
    pub(super) const fn builds(&mut self) -> &mut Builds {
        &mut self.builds
    }

    /// Borrows the rank indexes and the transaction together.
    pub(super) const fn ranks_and_txn(&mut self) -> (&mut Ranks, &mut Txn) {
        (&mut self.ranks, &mut self.txn)
    }

    /// A lower bound on the next collection number.
    pub(super) const fn next_number(&self) -> u64 {
        self.numbers.next()
    }

    /// The exact key counts.
    pub const fn counts(&mut self) -> &mut Counts {
        &mut self.counts
    }

    /// The space of each database, as committed.
    pub const fn spaces(&self) -> [u8; SPACES] {
        self.spaces
    }

    /// Persists the key counts for the next open, and lets the engine drop expired entries unless a master
    /// controls expiry. Nothing may be written afterwards.
    ///
    /// # Errors
    /// The commit failed. The next open recounts the keys.
    pub fn close(&mut self, now: u64) -> std::result::Result<(), CommitError> {
        let seq = self.txn.backend().seq();
        let mut result = Ok(());
        if let Some(counts) = self.counts.to_store(seq) {
            self.begin(now);
            self.txn.set(Table::System, redis::SYSTEM_COUNTS, counts);
            result = self.commit().map(drop);
        }
        let has_master = self.txn.backend().get(Table::System, redis::SYSTEM_MASTER);
        if matches!(has_master, Ok(None)) {
            self.txn.backend().keep_expired_from(u64::MAX);
        }
        result
    }

    /// The space (physical key space) that holds database `db`. `SWAPDB` changes this mapping.
    pub fn space(&self, db: u8) -> u8 {
        self.spaces_now[usize::from(db) % SPACES]
    }

    /// The database that is mapped to `space`.
    pub(super) fn db_of(&self, space: u8) -> u8 {
        self.spaces_now.iter().position(|s| *s == space).unwrap_or(0) as u8
    }

    /// Starts a transaction at `now`, or at the backend's time if it has a clock. Discards uncommitted changes.
    pub fn begin(&mut self, now: u64) {
        self.effects.clear();
        self.spaces_now = self.spaces;
        self.starts(false);
        self.met.clear();
        self.due.not_committed();
        self.builds.abandoned();
        // The next transaction retries a failed sweep.
        if self.has_leftovers() && self.origin.is_none() && self.txn.is_blocking() {
            let _ = self.sweep();
        }
        self.ranks.begin();
        self.txn.begin();
        self.now = self.txn.backend().snapshot_ms().unwrap_or(now);
        // Clear an earlier allocation failure. Nothing was written under the invalid number.
        let _ = self.numbers.check();
    }

    /// Sets the replication position that non-empty commits store along with their writes. `None` stores none.
    pub fn follow(&mut self, place: Option<Vec<u8>>) {
        self.followed = place;
    }

    /// Starts a command within the transaction.
    pub fn starts(&mut self, writes: bool) {
        self.takes_expired = writes;
        self.budget.start_command();
        self.replaced = None;
        self.spares_uses = false;
    }

    /// As [`Keyspace::starts`], but also sets the time against which expiries are checked.
    pub fn starts_at(&mut self, now: u64, writes: bool) {
        self.now = now;
        self.starts(writes);
    }

    /// Commits the transaction. The caller then publishes the effects.
    ///
    /// # Errors
    /// [`CommitError`]: nothing was written, and the effects are discarded.
    pub fn commit(&mut self) -> std::result::Result<u64, CommitError> {
        self.commit_by(Self::commit_rebuilt)
    }

    /// As [`Keyspace::commit`], but fails if the changes exceed one batch. For callers that can split them instead.
    ///
    /// # Errors
    /// As [`Keyspace::commit`].
    pub fn commit_as_is(&mut self) -> std::result::Result<u64, CommitError> {
        self.commit_by(|keys| keys.txn.commit())
    }

    fn commit_by(
        &mut self,
        commit: fn(&mut Self) -> std::result::Result<u64, CommitError>,
    ) -> std::result::Result<u64, CommitError> {
        if let Some(place) = self.followed.as_ref().filter(|_| !self.txn.changes().is_empty()) {
            self.txn.set(Table::System, redis::SYSTEM_MASTER, place.clone());
        }
        let checked = self.numbers.check().and_then(|()| self.bring_home()).map_err(CommitError::Store);
        let ranked = self.ranks.prepare(&mut self.txn);
        match checked.and_then(|()| commit(self)) {
            Ok(seq) => {
                self.ranks.committed(&ranked, self.txn.changes(), seq);
                self.spaces = self.spaces_now;
                self.counts.apply(&self.effects.counts);
                self.sizes.apply(&self.effects.counts);
                let counts = std::mem::take(&mut self.effects.counts);
                if let Some(origin) = &mut self.origin {
                    origin.committed.push(counts);
                }
                self.builds.committed();
                // A fork knows only its own expiries, so only the main keyspace may tell the engine which expired
                // entries to retain.
                if let Some(unix_ms) = self.due.committed().filter(|_| self.origin.is_none()) {
                    self.txn.backend().keep_expired_from(unix_ms);
                }
                Ok(seq)
            }
            Err(error) => {
                self.builds.abandoned();
                self.ranks.not_committed(&ranked);
                self.effects.clear();
                self.spaces_now = self.spaces;
                self.due.not_committed();
                Err(error)
            }
        }
    }

    /// Looks a key up.
    ///
    /// # Errors
    /// A storage operation failed, or the key is too long.
    pub fn slot<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        Ok(Slot { db, key, found: self.find(db, key)? })
    }

    /// Returns the value of a key, unless it is missing or expired.
    ///
    /// # Errors
    /// As [`Keyspace::slot`].
    pub fn find(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        self.find_stored(db, key)?.map(|found| self.joined(db, key, found)).transpose()
    }

    /// As [`Keyspace::slot`], by [`Keyspace::find_stored`].
    pub(crate) fn stored_slot<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        Ok(Slot { db, key, found: self.find_stored(db, key)? })
    }

    /// As [`Keyspace::find`], but a chunked string appears as the collection that stores it. For commands that need
    /// neither type nor value.
    pub(crate) fn find_stored(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        if key.len() > NAME_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.len()).into());
        }
        let table = Table::Keys(self.space(db));
        let Some(stored) = self.txn.get(table, key)? else { return Ok(None) };
        if self.is_over(stored.expires_at) {
            if self.takes_expired {
                self.take_expired(self.space(db), key, stored.expires_at)?;
            } else {
                self.meet(db, key);
            }
            return Ok(None);
        }
        let Some(found) = self.without_expired_fields(db, key, found(stored)?)? else { return Ok(None) };
        self.used(self.space(db), key);
        Ok(Some(found))
    }

    /// Returns the stored value of a key even if it has expired, for `DEBUG`.
    ///
    /// # Errors
    /// As [`Keyspace::find`].
    pub fn stored(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        if key.len() > NAME_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.len()).into());
        }
        let stored = self.txn.get(Table::Keys(self.space(db)), key)?;
        stored.map(|stored| self.joined(db, key, found(stored)?)).transpose()
    }

    /// Returns whether an expiry time has been reached. 0 means never.
    const fn is_over(&self, expires_at: u64) -> bool {
        expires_at != 0 && expires_at <= self.now
    }

    /// Returns whether a key exists. Neither reads the value nor deletes an expired key.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn holds(&mut self, db: u8, key: &[u8]) -> Answer<bool> {
        Ok(self.expiry_of(db, key)?.is_some())
    }

    /// Looks up a key that must be a string or missing.
    ///
    /// # Errors
    /// As [`Keyspace::slot`]; [`Fail::WRONG_TYPE`].
    pub fn string<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        let slot = self.slot(db, key)?;
        match &slot.found {
            Some(found) if found.kind != Kind::String => Err(Fail::WRONG_TYPE),
            _ => Ok(slot),
        }
    }

    /// Sets a key to a string. `expires_at` is in Unix milliseconds, 0 for never.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put(&mut self, slot: Slot<'_>, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        self.put_as(slot, Kind::String, value, expires_at)
    }

    /// As [`Keyspace::put`], for a string that is modified in place. See [`Keyspace::is_in_place`].
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put_in_place(&mut self, slot: Slot<'_>, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        let (space, key) = (self.space(slot.db), slot.key);
        let tag = self.in_place.tag(space, key, &value);
        self.put(slot, value, expires_at)?;
        self.in_place.note(space, key, tag);
        Ok(())
    }

    /// Returns whether the last write modified this string in place. Only short, recently written strings are
    /// tracked.
    pub fn is_in_place(&self, db: u8, key: &[u8], value: &[u8]) -> bool {
        self.in_place.has(self.space(db), key, value)
    }

    /// As [`Keyspace::put`], for any type that is stored as a single entry.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put_as(&mut self, slot: Slot<'_>, kind: Kind, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        let space = self.space(slot.db);
        self.in_place.forget(space, slot.key);
        if let Some(found) = &slot.found {
            self.leave(space, slot.key, found, true)?;
            self.effects.counts.weigh(space, value.len() as u64, found.weight);
        } else {
            self.added(slot.db, slot.key, value.len() as u64);
        }
        self.write(slot.db, slot.key, (kind, 0), value, expires_at);
        Ok(())
    }

    /// Looks up a collection. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// As [`Keyspace::slot`]; [`Fail::WRONG_TYPE`].
    pub fn collection<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Answer<Option<Collection<'k>>> {
        let Some(found) = self.find(db, key)? else { return Ok(None) };
        if found.kind != kind {
            return Err(Fail::WRONG_TYPE);
        }
        let mut of = self.collection_of(db, key, &found)?;
        if self.takes_expired {
            self.pack_if_small(&mut of)?;
        }
        Ok(Some(of))
    }

    /// Decodes the collection from a lookup result.
    ///
    /// # Errors
    /// The stored head is corrupt.
    pub fn collection_of<'k>(&self, db: u8, key: &'k [u8], found: &Found) -> Answer<Collection<'k>> {
        let head = Head::decode(&found.value)?;
        let mut elements = Elements::of(&head);
        elements.packed = Packed::decode(found.kind, &found.value)?;
        Ok(Collection {
            db,
            key,
            kind: found.kind,
            expires_at: found.expires_at,
            head,
            stream: state_of(found.kind, &found.value)?,
            exists: true,
            space: self.space(db),
            elements,
        })
    }

    /// Looks up a collection, or creates an empty one if the key does not exist.
    ///
    /// # Errors
    /// As [`Keyspace::collection`].
    pub fn collection_or_new<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Answer<Collection<'k>> {
        match self.collection(db, key, kind)? {
            Some(collection) => Ok(collection),
            None => Ok(self.new_collection(db, key, kind)),
        }
    }

    /// Creates an empty, unsaved collection. The caller must remove any old value of the key before saving it;
    /// see [`Keyspace::remove`].
    pub fn new_collection<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Collection<'k> {
        let packed = self.may_pack(kind).then(Packed::default);
        let number = if packed.is_some() { PACKED_NUMBER } else { self.place_new(key) };
        let head = Head { collection: number, count: 0, longest: 0, flags: 0, ends: None, bytes: Some(0) };
        let (stream, mut elements, space) = (State::default(), Elements::of(&head), self.space(db));
        elements.packed = packed;
        Collection { db, key, kind, expires_at: 0, head, stream, exists: false, space, elements }
    }

    /// Allocates the number for the rows of a collection at `key`.
    fn place_new(&mut self, key: &[u8]) -> u64 {
        let number = self.take_number();
        self.txn.backend().place_collection(number, key)
    }

    /// Writes the head. If the collection is empty and not a stream, deletes the key instead.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn save(&mut self, collection: &Collection<'_>) -> Answer<()> {
        self.save_unseen(collection)?;
        // Saving a new collection that is still empty does not count as a write.
        if collection.exists || collection.head.count > 0 || collection.kind == Kind::Stream {
            self.effects.touch(collection.db, collection.key);
        }
        Ok(())
    }

    /// As [`Keyspace::save`], for a change that neither wakes blocked clients nor invalidates client caches.
    ///
    /// # Errors
    /// As [`Keyspace::save`].
    pub fn save_unseen(&mut self, collection: &Collection<'_>) -> Answer<()> {
        self.save_conversion(collection)?;
        // The change is still propagated to replicas.
        self.effects.stream.writes += 1;
        let Collection { db, key, kind, expires_at, exists, space, elements, .. } = collection;
        let head = collection.stored_head();
        let weight = weight_of_head(&head);
        let before = elements.weight.replace(weight);
        let first = field_expiry::first(&head);
        let [old, new] = [elements.first_expiry.replace(first), first]
            .map(|first| field_expiry::index_time(first, *expires_at));
        self.move_field_row(*space, key, old, new);
        if head.count == 0 && *kind != Kind::Stream {
            if *exists {
                let value = Value::owned(collection.to_value());
                let found = Found { kind: *kind, expires_at: *expires_at, value, weight: before };
                self.remove_found(*db, key, &found)?;
            }
            return Ok(());
        }
        if *exists {
            self.effects.counts.weigh(*space, weight, before);
        } else {
            self.added(*db, key, weight);
        }
        let value = collection.to_value();
        let table = Table::Keys(*space);
        if !*exists && *expires_at != 0 {
            self.add_row(*space, key, (*kind, head.collection), *expires_at);
        }
        self.txn.put(table, key, Put { value, kind: *kind as u8, expires_at: *expires_at });
        Ok(())
    }

    /// Deletes a key and its elements. Returns false if it does not exist.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn remove(&mut self, slot: &Slot<'_>) -> Answer<bool> {
        let Some(found) = &slot.found else { return Ok(false) };
        self.remove_found(slot.db, slot.key, found)?;
        Ok(true)
    }

    /// As [`Keyspace::remove`], for a key that the same command then overwrites.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn replace(&mut self, slot: &Slot<'_>) -> Answer<bool> {
        let was_there = self.remove(slot)?;
        self.replaced = was_there.then(|| (slot.db, slot.key.to_vec()));
        Ok(was_there)
    }

    /// Accounts for a new key whose value counts as `weight` bytes.
    fn added(&mut self, db: u8, key: &[u8], weight: u64) {
        let space = self.space(db);
        self.used(space, key);
        self.effects.counts[usize::from(space)] += 1;
        self.effects.counts.weigh(space, sizes::of_key(key) + weight, 0);
        if self.replaced.take().is_none_or(|(of, name)| (of, &name[..]) != (db, key)) {
            self.effects.event(Class::NEW, "new", db, key);
        }
    }

    fn remove_found(&mut self, db: u8, key: &[u8], found: &Found) -> Answer<()> {
        let space = self.space(db);
        self.leave(space, key, found, true)?;
        self.effects.counts[usize::from(space)] -= 1;
        self.effects.counts.weigh(space, 0, sizes::of_key(key) + found.weight);
        self.txn.delete(Table::Keys(space), key);
        self.effects.touch(db, key);
        Ok(())
    }

    /// Sets a key's expiry to a future time, or clears it if `expires_at` is 0.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn set_expiry(&mut self, slot: Slot<'_>, expires_at: u64) -> Answer<()> {
        let Some(found) = slot.found else { return Ok(()) };
        let space = self.space(slot.db);
        let found = self.unjoined(space, slot.key, &found)?.unwrap_or(found);
        // Most expiries are set once. One that changes will probably change again.
        if found.kind == Kind::String && found.expires_at != 0 && self.may_split(slot.db, found.value.len()) {
            let old = Found { value: Value::owned(Vec::new()), ..found };
            let slot = Slot { db: slot.db, key: slot.key, found: Some(old) };
            return self.split(&slot, &found.value, expires_at).map(drop);
        }
        self.leave(space, slot.key, &found, false)?;
        let collection = collection_number(&found)?;
        self.write(slot.db, slot.key, (found.kind, collection), found.value.into_vec(), expires_at);
        Ok(())
    }

    /// Renames `from` to `to` within its database. `to` must not exist.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn rename(&mut self, from: Slot<'_>, to: &[u8]) -> Answer<()> {
        let Some(found) = from.found else { return Ok(()) };
        let space = self.space(from.db);
        let found = self.unjoined(space, from.key, &found)?.unwrap_or(found);
        self.leave(space, from.key, &found, false)?;
        // A sweep would look under the old name.
        self.reclaim_found(from.db, from.key, &found)?;
        self.txn.delete(Table::Keys(space), from.key);
        self.effects.counts.weigh(space, to.len() as u64, from.key.len() as u64);
        self.used(space, to);
        self.effects.touch(from.db, from.key);
        self.effects.event(Class::NEW, "new", from.db, to);
        let collection = collection_number(&found)?;
        self.write(from.db, to, (found.kind, collection), found.value.into_vec(), found.expires_at);
        Ok(())
    }

    /// Writes a key's entry and its expiry index rows.
    fn write(&mut self, db: u8, key: &[u8], of: (Kind, u64), value: Vec<u8>, expires_at: u64) {
        let space = self.space(db);
        if expires_at != 0 {
            self.add_row(space, key, of, expires_at);
        }
        let first = field_expiry::first_of(of.0 as u8, &value);
        self.move_field_row(space, key, None, field_expiry::index_time(first, expires_at));
        self.txn.put(Table::Keys(space), key, Put { value, kind: of.0 as u8, expires_at });
        self.effects.touch(db, key);
    }

    /// Deletes the expiry index rows of a key's old value, and its elements if `with_elements` is set.
    fn leave(&mut self, space: u8, key: &[u8], found: &Found, with_elements: bool) -> Answer<()> {
        let head = if with_elements { self.unjoined(space, key, found)? } else { None };
        let found = head.as_ref().unwrap_or(found);
        if found.expires_at != 0 {
            self.delete_row(space, key, found.expires_at)?;
        }
        self.move_field_row(space, key, fields::index_time_of(found), None);
        if with_elements && !found.kind.is_single() && !is_packed(&found.value) {
            let head = Head::decode(&found.value)?;
            self.drop_elements(space, has_scores(found.kind, &head), head.collection)?;
        }
        Ok(())
    }

    /// Removes all elements of a collection.
    fn drop_elements(&mut self, space: u8, has_scores: bool, collection: u64) -> Result<()> {
        let lower = redis::collection_prefix(space, collection);
        let upper = collection_end(space, collection);
        let tables: &[Table] =
            if has_scores { &[Table::Elements, Table::Scores] } else { &[Table::Elements] };
        let mut is_large = false;
        for table in tables {
            let mut cursor = self.txn.scan(*table, &lower, Some(&upper), false)?;
            let mut keys = Vec::new();
            while keys.len() <= SINGLE_DELETES_MAX && cursor.advance()? {
                keys.push(cursor.key().to_vec());
            }
            drop(cursor);
            if keys.len() > SINGLE_DELETES_MAX && !std::mem::replace(&mut is_large, true) {
                self.effects.freed_lazily += 1;
            }
            if keys.len() > SINGLE_DELETES_MAX && !self.txn.backend().has_range_deletes() {
                self.txn.set(Table::System, &record_name(collection), vec![space]);
                self.builds.dropped(space, collection);
                return Ok(());
            }
            if keys.len() > SINGLE_DELETES_MAX {
                self.txn.delete_range(*table, &lower, Some(&upper));
            } else {
                keys.iter().for_each(|key| self.txn.delete(*table, key));
            }
        }
        Ok(())
    }

    /// Allocates a collection number. Check that the allocation succeeded before writing under it; see [`Numbers`].
    pub(super) fn take_number(&mut self) -> u64 {
        self.numbers.take(self.txn.backend().as_ref())
    }

    /// Checks that every collection created since the last call has got a number. The commit checks it too.
    ///
    /// # Errors
    /// The backend could not allocate a collection number.
    #[doc(hidden)]
    pub fn check_numbers(&mut self) -> Result<()> {
        self.numbers.check()
    }

    /// Removes all keys of a database.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn flush(&mut self, db: u8) -> Answer<()> {
        let space = self.space(db);
        self.txn.delete_range(Table::Keys(space), &[], None);
        for table in [Table::Elements, Table::Scores, Table::Expiries] {
            self.txn.delete_range(table, &[space], Some(&[space + 1]));
        }
        self.effects.counts.zero(space);
        self.effects.is_flushed = true;
        self.effects.swapped.push((db, db));
        Ok(())
    }

    /// Removes all keys of all databases.
    pub fn flush_all(&mut self) {
        self.effects.is_flushed = true;
        for space in 0..SPACES as u8 {
            self.txn.delete_range(Table::Keys(space), &[], None);
            self.effects.counts.zero(space);
            self.effects.swapped.push((space, space));
        }
        for table in [Table::Elements, Table::Scores, Table::Expiries] {
            self.txn.delete_range(table, &[], None);
        }
    }

    /// Swaps two databases.
    pub fn swap(&mut self, a: u8, b: u8) {
        self.spaces_now.swap(usize::from(a), usize::from(b));
        self.txn.set(
            Table::System,
            redis::SYSTEM_SPACES,
            encode_spaces(&self.spaces_now, self.allows_packed),
        );
        self.effects.swapped.push((a, b));
    }

    /// Removes the orphaned elements that an earlier process left without a head.
    fn remove_unfinished(&mut self) -> Answer<()> {
        let mut cursor = self.txn.scan(Table::System, redis::SYSTEM_BUILDING, None, false)?;
        let mut left = Vec::new();
        while cursor.advance()? && cursor.key().starts_with(redis::SYSTEM_BUILDING) {
            left.push((cursor.key().to_vec(), cursor.entry()?.value));
        }
        drop(cursor);
        let since = self.txn.since();
        for (name, value) in left {
            let (space, collection) = redis::split_building(&name, &value)?;
            if self.txn.backend().has_range_deletes() {
                self.drop_elements(space, true, collection)?;
                self.txn.delete(Table::System, &name);
            } else {
                // Another server may still be building it. Rewriting the record makes that server retry.
                self.txn.require(Unchanged { table: Table::System, key: name.clone(), since });
                self.txn.set(Table::System, &name, vec![space]);
                self.builds.found(space, collection);
            }
        }
        match self.txn.commit() {
            Ok(_) => self.txn.begin(),
            Err(CommitError::Store(error)) => return Err(error.into()),
            // Another server changed a record first, so leave the cleanup to it.
            Err(CommitError::Conflict) if self.txn.backend().is_shared() => {
                self.builds.forget_found();
                self.txn.begin();
            }
            Err(CommitError::Conflict) => return Err(Error::Conflict.into()),
        }
        Ok(())
    }

    /// Reloads the database-to-space mapping, which another server on the same backend may have changed.
    ///
    /// # Errors
    /// A storage operation failed, or the metadata is corrupt.
    pub fn refresh(&mut self) -> Answer<()> {
        self.txn.begin();
        if let Some(stored) = self.txn.get(Table::System, redis::SYSTEM_SPACES)? {
            self.spaces = redis::decode_spaces(&stored.value)?;
            self.spaces_now = self.spaces;
        }
        Ok(())
    }

    /// Advances a key cursor to the next live key. Records the expired keys that it skips.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn next_live(&mut self, db: u8, cursor: &mut dyn Cursor) -> Result<bool> {
        while cursor.advance()? {
            if !self.is_over(cursor.expires_at()?) {
                return Ok(true);
            }
            self.meet(db, cursor.key());
        }
        Ok(false)
    }

    /// A cursor over the keys of a database from `from` on, including expired ones. Use it with
    /// [`Keyspace::next_live`].
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn all_keys(&self, db: u8, from: &[u8]) -> Result<Box<dyn Cursor>> {
        self.txn.scan(Table::Keys(self.space(db)), from, None, false)
    }

    /// A cursor over the keys of a database from `from` on.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn keys(&self, db: u8, from: &[u8]) -> Result<Box<dyn Cursor>> {
        let all = self.txn.scan(Table::Keys(self.space(db)), from, None, false)?;
        Ok(Box::new(Live { all, now: self.now }))
    }

    /// As [`Keyspace::all_keys`], but only the keys that start with `prefix`. On a cluster it neither reads the regions
    /// after them, nor conflicts with writes there.
    /// Unless `needs_values`, the backend may omit the values.
    pub(crate) fn all_keys_with(
        &self,
        db: u8,
        prefix: &[u8],
        from: &[u8],
        needs_values: bool,
    ) -> Result<Box<dyn Cursor>> {
        let end = nokv_core::engine::prefix_end(prefix);
        let from = prefix.max(end.as_deref().map_or(from, |end| from.min(end)));
        let table = Table::Keys(self.space(db));
        if needs_values {
            self.txn.scan(table, from, end.as_deref(), false)
        } else {
            self.txn.scan_keys(table, from, end.as_deref())
        }
    }

    /// As [`Keyspace::all_keys_with`], without values and expired keys.
    pub(crate) fn keys_with(&self, db: u8, prefix: &[u8]) -> Result<Box<dyn Cursor>> {
        Ok(Box::new(Live { all: self.all_keys_with(db, prefix, prefix, false)?, now: self.now }))
    }

    /// Records a keyspace event if its class is enabled.
    pub fn event(&mut self, class: Class, event: &'static str, db: u8, key: &[u8]) {
        self.effects.event(class, event, db, key);
    }
}

fn collection_number(found: &Found) -> Answer<u64> {
    if found.kind.is_single() {
        return Ok(0);
    }
    Ok(Head::decode(&found.value)?.collection)
}

/// A cursor that skips expired keys.
struct Live {
    all: Box<dyn Cursor>,
    now: u64,
}

impl Cursor for Live {
    fn advance(&mut self) -> Result<bool> {
        while self.all.advance()? {
            let expires_at = self.all.expires_at()?;
            if expires_at == 0 || expires_at > self.now {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        self.all.key()
    }

    fn entry(&self) -> Result<Stored> {
        self.all.entry()
    }

    fn expires_at(&self) -> Result<u64> {
        self.all.expires_at()
    }
}

/// Decodes the entry of a key.
fn found(stored: Stored) -> Answer<Found> {
    let kind = Kind::from_byte(stored.kind)
        .ok_or_else(|| Fail::text(format!("ERR storage: a key of unknown type {}", stored.kind)))?;
    let weight = match kind {
        kind if kind.is_single() => stored.value.len() as u64,
        // A corrupt head is reported later, when it is used.
        _ => Head::decode(&stored.value).map_or(0, |head| weight_of_head(&head)),
    };
    Ok(Found { kind, expires_at: stored.expires_at, value: stored.value, weight })
}

#[cfg(test)]
mod tests;
