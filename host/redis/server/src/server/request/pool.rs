//! The memory pool of all requests. Any thread may use it.
//!
//! A client has an account for its requests, and one for its attempts and replies.
//!
//! 1. An account may grow only while as much stays free as it then has. So large accounts always leave room
//!    for smaller ones, however slow their clients are.
//! 2. Of each kind, one account may be in *overdraft*: it grows without limit, and does not count. It returns
//!    to the pool as soon as it fits.
//! 3. The overdraft passes to the oldest waiter. So nobody starves, and half-read requests cannot deadlock
//!    each other. A client that holds memory for a reply never waits for that of a request, so the two kinds
//!    cannot either.
//! 4. Buffers can also grow without asking, as for a client that sends a whole pipeline before it reads. Such
//!    an account counts for at most half of the pool, and `maxmemory-clients` bounds it.
//! 5. Each client has an *allowance* of each kind, for which it never waits. Allowances shrink as clients
//!    arrive, so that together they take half as much as the pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::reservation::Meter;

/// The bounds of [`Pool::allowance`].
pub(crate) const ALLOWANCE_BYTES_MIN: usize = 1 << 10;
pub(crate) const ALLOWANCE_BYTES_MAX: usize = 40 << 10;

/// What a client needs memory for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Request,
    /// Running an attempt, and holding its reply.
    Reply,
}

/// A client's id, and the kind of its account.
pub(super) type AccountId = (u64, Need);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Account {
    /// The client's buffers.
    pub(super) held: usize,
    pub(super) reserved: usize,
}

#[derive(Default)]
pub(super) struct Accounts {
    capacity: usize,
    /// The sum of [`Accounts::charge`].
    used: usize,
    /// The accounts by id. Empty ones are removed.
    accounts: BTreeMap<AccountId, Account>,
    /// By [`Need`]: the client in overdraft. There is one while anybody waits for that kind.
    overdrawn: [Option<u64>; 2],
    /// The reservations that wait, oldest first, each with its size.
    pub(super) waiters: Vec<(Arc<Meter>, usize)>,
    reserved: usize,
}

impl Accounts {
    fn size(&self, id: AccountId) -> usize {
        self.accounts.get(&id).map_or(0, |account| account.held + account.reserved)
    }

    fn is_overdrawn(&self, (client, need): AccountId) -> bool {
        self.overdrawn[need as usize] == Some(client)
    }

    /// The bytes that an account counts against the pool: none in overdraft, and at most half of the
    /// capacity.
    fn charge(&self, id: AccountId) -> usize {
        if self.is_overdrawn(id) { 0 } else { self.size(id).min(self.capacity / 2) }
    }

    fn fits(&self, id: AccountId, more: usize) -> bool {
        more <= self.capacity.saturating_sub(self.used) / 2
            && self.size(id) + more <= self.capacity.saturating_sub(self.used - self.charge(id)) / 2
    }

    pub(super) fn update(&mut self, id: AccountId, change: impl FnOnce(&mut Account)) {
        self.used -= self.charge(id);
        let account = self.accounts.entry(id).or_default();
        self.reserved -= account.reserved;
        change(account);
        self.reserved += account.reserved;
        if account.held + account.reserved == 0 {
            self.accounts.remove(&id);
        }
        self.used += self.charge(id);
    }

    /// Reserves `more` bytes if the rules allow it now.
    pub(super) fn try_reserve(&mut self, id: AccountId, more: usize) -> bool {
        if !self.is_overdrawn(id) && !self.fits(id, more) {
            if self.overdrawn[id.1 as usize].is_some() {
                return false;
            }
            self.used -= self.charge(id);
            self.overdrawn[id.1 as usize] = Some(id.0);
        }
        self.update(id, |account| account.reserved += more);
        true
    }

    /// Ends the overdrafts that are no longer needed, and serves the waiters.
    fn grant_waiters(&mut self) {
        for need in [Need::Request, Need::Reply] {
            let Some(id) = self.overdrawn[need as usize].map(|client| (client, need)) else { continue };
            // An attempt that runs in overdraft must be able to finish.
            if self.accounts.get(&id).is_none_or(|account| account.reserved == 0) && self.fits(id, 0) {
                self.overdrawn[need as usize] = None;
                self.used += self.charge(id);
            }
        }
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|(meter, bytes)| {
            let is_granted = self.try_reserve(meter.account, *bytes);
            if is_granted {
                meter.grant(*bytes);
            }
            !is_granted
        });
        self.waiters = waiters;
    }
}

/// The memory pool of all requests. The module's documentation has its rules.
#[derive(Default)]
pub(crate) struct Pool {
    ledger: Mutex<Accounts>,
    /// Copies from the ledger, so that small requests take no lock.
    free: AtomicUsize,
    reserved: AtomicUsize,
    share: AtomicUsize,
    is_short: AtomicBool,
}

impl Pool {
    /// Changes the ledger, and grants the waiting reservations that then fit.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Accounts) -> T) -> T {
        let ledger = &mut *self.ledger.lock();
        let result = change(ledger);
        ledger.grant_waiters();
        self.free.store(ledger.capacity.saturating_sub(ledger.used), Ordering::Relaxed);
        self.is_short.store(ledger.used > ledger.capacity / 2, Ordering::Relaxed);
        self.reserved.store(ledger.reserved, Ordering::Relaxed);
        result
    }

    pub(super) fn set_capacity(&self, capacity: usize, clients: usize) {
        self.share.store(capacity / clients.max(1), Ordering::Relaxed);
        self.change(|ledger| {
            ledger.capacity = capacity;
            ledger.used = ledger.accounts.keys().map(|id| ledger.charge(*id)).sum();
        });
    }

    /// The capacity for each client.
    #[inline]
    pub(crate) fn share(&self) -> usize {
        self.share.load(Ordering::Relaxed)
    }

    /// The bytes that a client may hold for requests, and again for replies, without being charged to the
    /// pool.
    #[inline]
    pub(crate) fn allowance(&self) -> usize {
        (self.share() / 4).clamp(ALLOWANCE_BYTES_MIN, ALLOWANCE_BYTES_MAX)
    }

    /// Returns whether more than half of the pool is taken.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// The size to which a query buffer may grow without a reservation. It is charged afterwards.
    #[inline]
    pub(crate) fn unreserved_bytes(&self) -> usize {
        if self.is_short() { self.allowance() } else { ALLOWANCE_BYTES_MAX }
    }

    /// The size of the largest new account that fits.
    #[inline]
    pub(crate) fn room(&self) -> usize {
        self.free.load(Ordering::Relaxed) / 2
    }

    /// The bytes that are reserved, as opposed to held in clients' buffers.
    #[inline]
    pub(crate) fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Relaxed)
    }

    /// The size of all accounts.
    pub(super) fn bytes(&self) -> usize {
        self.ledger.lock().accounts.values().map(|account| account.held + account.reserved).sum()
    }

    /// The clients in overdraft, by [`Need`].
    pub(crate) fn overdrawn(&self) -> [Option<u64>; 2] {
        self.ledger.lock().overdrawn
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.ledger.lock().waiters.is_empty()
    }

    /// Returns whether an account of `client` is in the way of another client.
    pub(super) fn is_awaited(&self, client: u64) -> bool {
        let ledger = self.ledger.lock();
        let is_charged =
            [Need::Request, Need::Reply].into_iter().any(|need| ledger.charge((client, need)) > 0);
        ledger.waiters.iter().filter(|(meter, _)| meter.account.0 != client).any(|(meter, bytes)| {
            ledger.is_overdrawn((client, meter.account.1))
                || (is_charged && ledger.size(meter.account) + bytes <= ledger.capacity / 2)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::reservation::Reservation;
    use super::*;

    const MIB: usize = 1 << 20;

    fn pool() -> Arc<Pool> {
        let pool = Arc::<Pool>::default();
        pool.set_capacity(16 * MIB, 1);
        pool
    }

    fn ask(pool: &Arc<Pool>, client: u64, mib: usize) -> Reservation {
        Reservation::new(pool, (client, Need::Request), mib * MIB)
    }

    #[test]
    fn large_reservations_leave_room_for_smaller_ones() {
        let pool = pool();
        let all =
            [(1, 45), (2, 5), (3, 5), (4, 5), (5, 2), (6, 1)].map(|(client, mib)| ask(&pool, client, mib));
        assert_eq!(all.each_ref().map(|of| of.is_granted()), [true, true, true, false, true, true]);
        assert!(Reservation::new(&pool, (7, Need::Reply), 45 * MIB).is_granted());
        drop(all);
        assert_eq!((pool.bytes(), pool.room(), pool.overdrawn()), (0, 8 * MIB, [None; 2]));
    }

    #[test]
    fn overdraft_passes_to_the_oldest_waiter_that_has_not_left() {
        let pool = pool();
        let [first, left, second, third] = [1, 2, 3, 4].map(|client| ask(&pool, client, 20));
        drop((left, first));
        assert!(second.is_granted() && !third.is_granted());
    }

    #[test]
    fn half_read_requests_that_fill_the_pool_finish_in_turn() {
        let pool = pool();
        let hold =
            |client, mib| pool.change(|of| of.update((client, Need::Request), |own| own.held = mib * MIB));
        (1..=4).for_each(|client| hold(client, 4));
        for (client, more) in [1, 2, 3, 4].map(|client| (client, ask(&pool, client, 6))) {
            assert!(more.is_granted());
            hold(client, 10);
            drop(more);
            assert_eq!(pool.overdrawn()[0], Some(client));
            hold(client, 0);
        }
    }
}
