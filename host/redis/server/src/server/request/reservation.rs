//! Memory that is taken from the [pool](super::pool) before it is used.
//!
//! An attempt does not know its size, so its reservation grows with what it reads and builds. It never waits
//! while it runs: if the pool refuses, the attempt fails as after a conflict, and the next one waits for a
//! larger reservation.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::sync::Notify;

use super::pool::{AccountId, Pool};
use crate::budget::MemorySource;
use crate::planted::{self, Bug};

/// The part of a reservation that an attempt takes along to other threads.
pub struct Meter {
    pool: Arc<Pool>,
    pub(super) account: AccountId,
    /// The size that was asked for at first.
    pub(super) asked: usize,
    /// The bytes granted so far. Changes only under the pool's lock.
    reserved: AtomicUsize,
    granted: Notify,
    /// The peak size of what the attempt has built.
    built: AtomicUsize,
    /// The bytes of the rows that the attempt has fetched from a cluster.
    fetched: AtomicUsize,
    is_refused: AtomicBool,
    is_closed: AtomicBool,
}

impl Meter {
    pub(super) fn grant(&self, bytes: usize) {
        self.reserved.fetch_add(bytes, Relaxed);
        self.granted.notify_one();
    }

    pub(crate) fn is_granted(&self) -> bool {
        self.reserved() >= self.asked
    }

    /// Waits until the first size is reserved.
    pub(crate) async fn granted(&self) {
        while !self.is_granted() {
            self.granted.notified().await;
        }
    }

    pub(super) fn reserved(&self) -> usize {
        self.reserved.load(Relaxed)
    }

    fn needed(&self) -> usize {
        self.built.load(Relaxed).saturating_add(self.fetched.load(Relaxed))
    }

    /// Charges fetched rows, of which a transaction keeps at most `kept_max` bytes.
    pub(crate) fn add_rows(&self, bytes: usize, kept_max: usize) -> bool {
        if self.fetched.load(Relaxed) < kept_max && !self.is_refused() {
            self.fetched.fetch_add(bytes, Relaxed);
        }
        self.grow()
    }

    fn grow(&self) -> bool {
        let missing = || self.needed().saturating_sub(self.pool.allowance() + self.reserved());
        if missing() == 0 || planted::is(Bug::RepliesNeedNoRoom) {
            return true;
        }
        self.pool.change(|ledger| {
            let more = missing();
            if self.is_closed.load(Relaxed) {
                return true;
            }
            let has_grown = !self.is_refused() && ledger.try_reserve(self.account, more);
            self.reserved.fetch_add(if has_grown { more } else { 0 }, Relaxed);
            self.is_refused.store(!has_grown, Relaxed);
            has_grown
        })
    }

    /// Returns whether the pool has refused the attempt.
    pub fn is_refused(&self) -> bool {
        self.is_refused.load(Relaxed)
    }

    /// Ends the charging, so that a commit is not refused halfway.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    /// What the next attempt should reserve; 0 unless this one was refused. It grows fast enough to bound the
    /// repetitions.
    pub(super) fn next_size(&self) -> usize {
        let needed = if self.is_refused() { self.needed() } else { 0 };
        needed.saturating_add(if self.asked == 0 { needed / 4 } else { needed })
    }
}

impl MemorySource for Meter {
    fn cover(&self, bytes: usize) -> bool {
        self.built.fetch_max(bytes, Relaxed);
        self.grow()
    }
}

impl std::fmt::Debug for Meter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes for {:?}", self.reserved(), self.account)
    }
}

/// Memory of the pool, or a place in its queue. Dropping it gives up either.
#[derive(Debug)]
pub(super) struct Reservation(Arc<Meter>);

impl Reservation {
    pub(super) fn new(pool: &Arc<Pool>, account: AccountId, bytes: usize) -> Self {
        let meter = Arc::new(Meter {
            pool: pool.clone(),
            account,
            asked: bytes,
            reserved: 0.into(),
            granted: Notify::new(),
            built: 0.into(),
            fetched: 0.into(),
            is_refused: false.into(),
            is_closed: false.into(),
        });
        if bytes > 0 {
            pool.change(|ledger| ledger.waiters.push((meter.clone(), bytes)));
        }
        Self(meter)
    }
}

impl Deref for Reservation {
    type Target = Arc<Meter>;

    fn deref(&self) -> &Arc<Meter> {
        &self.0
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Without another handle, no thread can be growing it, and it is in no queue.
        if Arc::get_mut(&mut self.0).is_some_and(|meter| meter.reserved() == 0) {
            return;
        }
        self.pool.change(|ledger| {
            self.close();
            ledger.waiters.retain(|(meter, _)| !Arc::ptr_eq(meter, &self.0));
            ledger.update(self.account, |account| account.reserved -= self.reserved());
        });
    }
}
