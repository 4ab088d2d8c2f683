//! The exact counters of a single-writer backend: keys, expiries and data size by space.
//!
//! An embedded database commits them with the data (`../embedded/ledger.rs`). If another program has written
//! to it, a background thread counts the keys as of startup, while later changes accumulate here.
//!
//! A key without an expiry is counted by its entry, and any other key by its row in `redis.expiries`. A
//! compaction that began before the engine was told to retain an expired entry may drop it, even after a
//! recount has seen it. The row then shows that the key has not yet been subtracted, but its size is lost, so
//! finding such a row causes a recount.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use nokv_core::formats::redis::SPACES;
use nokv_core::formats::redis::counters::Totals;

use self::recount::Recount;
use super::backend::Backend;
use super::effects::CountChanges;
use super::txn::Txn;
use crate::fail::{Answer, Fail};

mod deltas;
mod recount;

pub(crate) use deltas::{Baseline, Deltas};
pub use recount::Counted;

/// Maximum time that startup waits for the count.
const BEFORE_SERVING: Duration = Duration::from_millis(100);

/// A backend that commits the counters with the data.
pub trait CounterStore {
    /// The stored counters, if they account for every write to the database.
    fn load(&self) -> nokv_core::Result<Option<[Totals; SPACES]>>;

    /// Whether no other program has written. The counters may need a recount even so.
    fn accounts_for_all_writes(&self) -> nokv_core::Result<bool>;

    /// Calls `open` between two commits, to take the state that will be counted. Returns a ticket for the
    /// result, unless the backend is read-only.
    fn begin_recount(&self, open: &mut dyn FnMut()) -> Option<u64>;

    /// Stores the result, unless a later recount has begun.
    fn finish_recount(&self, ticket: u64, counted: &[Totals; SPACES]) -> nokv_core::Result<()>;
}

/// Key counts by space.
pub struct Counts {
    totals: [Totals; SPACES],
    /// Until then the totals hold only the changes since startup.
    is_known: bool,
    counting: Option<Box<(Receiver<Answer<Counted>>, Baseline)>>,
    is_inexact: bool,
    /// Whether space 0 may have keys with an expiry but no expiry index row.
    may_have_strays: bool,
    failed: Option<Fail>,
    /// The hash fields that have expired since the start, or since the statistics were reset.
    pub expired_fields: u64,
}

impl Counts {
    /// Loads the stored counts if they are valid, or starts a background count.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn open(txn: &mut Txn) -> Answer<Self> {
        if txn.backend().is_shared() {
            return Ok(Self::unkept());
        }
        if let Some(totals) = txn.backend().counter_store().map(CounterStore::load).transpose()?.flatten() {
            return Ok(Self { totals, is_known: true, ..Self::unknown(None) });
        }
        let mut counts = Self::unknown(None);
        counts.recount(txn.backend())?;
        counts.wait_briefly();
        Ok(counts)
    }

    pub(super) const fn unknown(failed: Option<Fail>) -> Self {
        Self {
            totals: [Totals::ZERO; SPACES],
            is_known: false,
            counting: None,
            is_inexact: false,
            may_have_strays: false,
            failed,
            expired_fields: 0,
        }
    }

    /// Disabled counts for a shared backend, where no single server sees all writes.
    pub(super) const fn unkept() -> Self {
        Self::unknown(Some(Fail::of("ERR the keys of a shared store are not counted here")))
    }

    /// Starts a background count. The totals must include all commits so far; those that are known stay
    /// available.
    pub(super) fn recount(&mut self, backend: &Arc<dyn Backend>) -> Answer<()> {
        self.is_inexact = false;
        let mut recount = None;
        let open = &mut || recount = Some(Recount::open(backend));
        let ticket = backend.counter_store().and_then(|store| store.begin_recount(open));
        self.expect(recount.unwrap_or_else(|| Recount::open(backend))?.spawn(ticket)?);
        Ok(())
    }

    /// Registers a running count, whose result will arrive on `result`.
    fn expect(&mut self, result: Receiver<Answer<Counted>>) {
        self.counting = Some(Box::new((result, Baseline::new(self.totals))));
        self.may_have_strays = true;
        self.failed = None;
    }

    /// Lets the count of a small database finish before the next request.
    fn wait_briefly(&mut self) {
        if let Some(Ok(counted)) =
            self.counting.as_ref().map(|counting| counting.0.recv_timeout(BEFORE_SERVING))
        {
            self.adopt(counted);
        }
    }

    /// Starts a count, unless the data size is known or one is running.
    pub(super) fn need_bytes(&mut self, backend: &Arc<dyn Backend>) -> Answer<()> {
        if self.bytes().is_none() && self.counting.is_none() {
            self.recount(backend)?;
            self.wait_briefly();
        }
        Ok(())
    }

    /// For tests: counts that stay pending until a result is sent.
    pub fn known_later() -> (Self, std::sync::mpsc::Sender<Answer<Counted>>) {
        let (sender, result) = channel();
        let mut counts = Self::unknown(None);
        counts.expect(result);
        (counts, sender)
    }

    /// For tests: the totals according to a scan on this thread.
    pub fn scan(backend: &Arc<dyn Backend>) -> Answer<[Totals; SPACES]> {
        Ok(Recount::open(backend)?.run()?.totals)
    }

    /// Copies the counts for a forked keyspace. If the background count is still running, the copy never gets
    /// its result.
    pub(super) fn copy(&mut self) -> Self {
        self.poll();
        Self { counting: None, failed: self.failed.clone(), ..*self }
    }

    /// Applies the deltas of a commit.
    pub fn apply(&mut self, changes: &CountChanges) {
        let mut deltas = Deltas::default();
        deltas.complete(changes);
        self.add(&deltas);
    }

    pub(super) fn add(&mut self, deltas: &Deltas) {
        for delta in &deltas.spaces {
            delta.apply_to(&mut self.totals[usize::from(delta.space)]);
            if let Some(counting) = &mut self.counting {
                counting.1.note(delta);
            }
        }
        self.expired_fields += deltas.expired_fields;
        self.is_inexact |= deltas.is_inexact;
    }

    /// The number of keys in a space, or `None` while the background count runs.
    ///
    /// # Errors
    /// The background count failed, or the backend is shared.
    pub fn of(&mut self, space: u8) -> Answer<Option<i64>> {
        Ok(self.are_known()?.then(|| self.totals[usize::from(space) % SPACES].keys))
    }

    /// Returns all totals of a space, as [`Counts::of`] returns its key count.
    pub(super) fn totals(&mut self, space: u8) -> Answer<Option<Totals>> {
        Ok(self.are_known()?.then(|| self.totals[usize::from(space) % SPACES]))
    }

    /// The data size of all spaces, if it is known by now.
    pub(super) fn bytes(&mut self) -> Option<u64> {
        self.poll();
        let sum = || self.totals.iter().fold(0_i64, |sum, totals| sum.saturating_add(totals.bytes));
        self.is_known.then(|| u64::try_from(sum()).unwrap_or(0))
    }

    /// Returns whether the data size is known or being measured.
    pub(super) const fn tracks_bytes(&self) -> bool {
        self.is_known || self.counting.is_some()
    }

    pub(super) const fn needs_recount(&self) -> bool {
        self.is_inexact && self.counting.is_none()
    }

    /// Returns whether space 0 may have keys with an expiry but no expiry index row.
    pub fn may_have_strays(&mut self) -> bool {
        self.poll();
        self.may_have_strays
    }

    /// Returns whether the counts are available.
    ///
    /// # Errors
    /// As [`Counts::of`].
    pub fn are_known(&mut self) -> Answer<bool> {
        self.poll();
        if self.is_known { Ok(true) } else { self.failed.clone().map_or(Ok(false), Err) }
    }

    fn poll(&mut self) {
        match self.counting.as_ref().map(|counting| counting.0.try_recv()) {
            Some(Ok(counted)) => self.adopt(counted),
            Some(Err(TryRecvError::Disconnected)) => {
                self.adopt(Err(Fail::of("ERR the count of keys ended early")))
            }
            Some(Err(TryRecvError::Empty)) | None => {}
        }
    }

    /// Applies the result of the background count, or records its failure.
    fn adopt(&mut self, counted: Answer<Counted>) {
        let Some(counting) = self.counting.take() else { return };
        match counted {
            Ok(counted) => {
                for (space, totals) in self.totals.iter_mut().enumerate() {
                    counting.1.correct(space, totals, counted.totals[space]);
                }
                self.is_known = true;
                self.may_have_strays = counted.has_strays;
            }
            Err(fail) => {
                tracing::warn!(error = %fail.line(), "the keys were not counted: DBSIZE and maxmemory may not work");
                self.failed = Some(fail);
            }
        }
    }
}
