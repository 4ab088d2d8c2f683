//! The Redis keyspace on top of a transaction: typed keys, expiry and key counts.
//!
//! 1. Every change to a key goes through [`Keyspace::put`], [`Keyspace::save`], [`Keyspace::remove`] or a
//!    flush. These maintain `redis.expiries`, the counts and the effects.
//! 2. Every change to a collection must save its head, even if the head is unchanged.
//! 3. Effects are published after the commit. A failed transaction has none.
//! 4. A transaction reads at a single time, [`Keyspace::now`]. Keys that expired by then are invisible;
//!    `expiry.rs` deletes them.

use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::redis::{self, SPACES};

use self::charges::Counted;
use self::evict::Hand;
use self::expiry::{Due, Own};
use self::lookup::found;
use self::random_key::Surveys;
use self::stale::Removals;
use super::backend::{Backend, Table};
use super::build::Builds;
use super::counts::Counts;
use super::effects::{Class, Effects};
use super::in_place::InPlace;
use super::numbers::Numbers;
use super::ranks::Ranks;
use super::txn::Txn;
use super::uses::Uses;
use crate::budget::Budget;
use crate::cursors::UnknownCursor;
use crate::fail::Answer;

mod charges;
mod collections;
mod counters;
mod databases;
mod entries;
mod evict;
mod expiry;
mod fields;
mod fork;
mod held;
mod lookup;
mod order;
mod packed;
mod prepared;
mod random_key;
mod sampler;
mod scans;
mod stale;
mod store;
mod strings;
mod transaction;

pub use held::{Collection, Found, Slot, part_of};
pub(in crate::store) use held::{Elements, has_scores, state_of};
pub use order::in_redis_order;
pub use packed::packed_elements;
pub use prepared::Footprint;
pub use sampler::{SampleSpec, Sampler};
pub use strings::in_order;
pub(crate) use strings::{ChunkWriter, Parts, is_chunked, is_split, pad};

/// What applies to one command of a transaction.
#[derive(Default)]
struct RunningCommand {
    /// Set during a write command, whose lookups delete expired keys.
    takes_expired: bool,
    /// If set, lookups do not update LRU/LFU statistics.
    spares_uses: bool,
    /// A key that was removed only to be overwritten, so it gets no `new` event.
    replaced: Option<(u8, Vec<u8>)>,
}

/// The keys of all databases, and the current transaction on them.
pub struct Keyspace {
    txn: Txn,
    effects: Effects,
    /// The database-to-space mapping: committed, and as the transaction sees it.
    spaces: [u8; SPACES],
    spaces_now: [u8; SPACES],
    numbers: Numbers,
    counts: Counts,
    uses: Uses,
    /// Strings that commands changed in place.
    in_place: InPlace,
    command: RunningCommand,
    /// Position of the eviction scan.
    hand: Hand,
    /// Position of the expiry scan in `redis.expiries`.
    due: Due,
    /// Expired keys that reads encountered, with their spaces.
    met: Vec<(u8, Vec<u8>)>,
    /// On a replica: the expiries set by its own clients, ordered by time.
    own: Option<Own>,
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
    is_shared: bool,
    /// Set by a gateway for one attempt.
    pub unknown_cursor: UnknownCursor,
    /// False only in tests.
    packs: bool,
    /// Set in a fork: the state needed to merge it back into its parent.
    origin: Option<Box<fork::Origin>>,
    /// Set while reads are prepared for another thread.
    footprint: Option<Box<Footprint>>,
}

impl Keyspace {
    /// Loads the stored metadata and starts counting keys if necessary.
    ///
    /// # Errors
    /// A storage operation failed, or the metadata is corrupt.
    pub fn open(backend: Arc<dyn Backend>, now: u64) -> Answer<Self> {
        // ORDER: before any read. From here on the engine retains expired entries until they are deleted.
        backend.keep_expired_from(0);
        // ORDER: before a recount, which hides that another program has written.
        super::position::forget_if_in_doubt(&backend)?;
        let mut txn = Txn::new(backend);
        let spaces = match txn.get(Table::System, redis::SYSTEM_SPACES)? {
            Some(stored) => redis::decode_spaces(&stored.value)?,
            None => std::array::from_fn(|i| i as u8),
        };
        let counts = Counts::open(&mut txn)?;
        txn.set_now(now);
        let mut keyspace = Self { counts, ..Self::new(txn, spaces) };
        keyspace.remove_unfinished()?;
        keyspace.load_stale_records()?;
        Ok(keyspace)
    }

    /// A short-lived keyspace that loads no metadata and builds no caches. [`Keyspace::next_due`] reports
    /// only the expiries set through this keyspace.
    pub fn transient(backend: Arc<dyn Backend>, spaces: [u8; SPACES], numbers: std::ops::Range<u64>) -> Self {
        let numbers = Numbers::reserved(numbers);
        let due = Due::from(u64::MAX);
        let ranks = Ranks::none();
        Self { numbers, due, ranks, ..Self::new(Txn::new(backend), spaces) }
    }

    /// Replaces this keyspace with a new [`Keyspace::transient`] one on the same backend. Only the buffers of
    /// the transaction are kept.
    pub fn reset_transient(&mut self, spaces: [u8; SPACES], numbers: std::ops::Range<u64>) {
        let mut new = Self::transient(self.txn.backend().clone(), spaces, numbers);
        std::mem::swap(&mut new.txn, &mut self.txn);
        new.txn.begin();
        new.txn.set_now(0);
        *self = new;
    }

    fn new(txn: Txn, spaces: [u8; SPACES]) -> Self {
        let builds = Builds::new(txn.backend().batch_limit());
        Self {
            is_shared: txn.backend().is_shared(),
            unknown_cursor: UnknownCursor::Search,
            packs: true,
            origin: None,
            footprint: None,
            txn,
            effects: Effects::default(),
            spaces,
            spaces_now: spaces,
            numbers: Numbers::default(),
            counts: Counts::unkept(),
            uses: Uses::default(),
            in_place: InPlace::default(),
            command: RunningCommand::default(),
            hand: Hand::default(),
            due: Due::from(0),
            met: Vec::new(),
            own: None,
            builds,
            removals: Removals::default(),
            ranks: Ranks::new(),
            surveys: None,
            followed: None,
            budget: Budget::unlimited(),
            counted: Counted::default(),
        }
    }

    /// Records that a forwarded command accessed a key. `used_at` is the access time, if it counts for
    /// LRU/LFU.
    pub fn used_elsewhere(&mut self, space: u8, key: &[u8], used_at: Option<u64>, writes: bool) {
        if let Some(now) = used_at
            && (writes || !self.uses.ignores_reads)
        {
            self.uses.touch(space, key, now);
        }
        if writes {
            self.in_place.forget(space, key);
        }
    }

    /// The transaction's time in milliseconds on the backend's clock: Unix time, apart from a cluster's clock
    /// offset.
    pub const fn now(&self) -> u64 {
        self.txn.now()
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

    /// Lets the engine drop expired entries, unless a master controls expiry. Nothing may be written afterwards.
    pub fn close(&mut self) {
        let has_master = self.txn.backend().get(Table::System, redis::SYSTEM_MASTER);
        if matches!(has_master, Ok(None)) {
            self.txn.backend().keep_expired_from(u64::MAX);
        }
    }

    /// The space (physical key space) that holds database `db`. `SWAPDB` changes this mapping.
    pub fn space(&self, db: u8) -> u8 {
        self.spaces_now[usize::from(db) % SPACES]
    }

    /// The database that is mapped to `space`.
    pub(super) fn db_of(&self, space: u8) -> u8 {
        self.spaces_now.iter().position(|s| *s == space).unwrap_or(0) as u8
    }

    /// Allocates a collection number. Check that the allocation succeeded before writing under it; see
    /// [`Numbers`].
    pub(super) fn take_number(&mut self) -> u64 {
        self.numbers.take(self.txn.backend().as_ref())
    }

    /// Checks that every collection created since the last call has got a number. The commit checks it too.
    ///
    /// # Errors
    /// The backend could not allocate a collection number.
    pub fn check_numbers(&mut self) -> Result<()> {
        self.numbers.check()
    }

    /// Records a keyspace event if its class is enabled.
    pub fn event(&mut self, class: Class, event: &'static str, db: u8, key: &[u8]) {
        self.effects.event(class, event, db, key);
    }
}

#[cfg(test)]
mod tests;
