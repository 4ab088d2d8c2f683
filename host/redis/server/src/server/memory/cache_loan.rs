//! Lends the idle part of `maxmemory-clients` to the engine's caches.
//!
//! 1. At most half is lent. The other half covers a request whose memory is not counted while it runs.
//! 2. Clients take back twice what they use, at once. The loan grows again by one step for each tick.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use nokv_core::table::TableShared;

/// The loan changes in this many steps, because a change locks all of the cache.
const STEPS: usize = 16;

pub(crate) struct CacheLoan {
    caches: AssertUnwindSafe<Arc<TableShared>>,
    step_bytes: usize,
    /// The steps that are not lent.
    kept: usize,
}

impl CacheLoan {
    /// Creates a loan with nothing lent yet. `clients_bytes` is the clients' share of the memory budget.
    pub(in crate::server) fn new(caches: Arc<TableShared>, clients_bytes: usize) -> Self {
        Self { caches: AssertUnwindSafe(caches), step_bytes: (clients_bytes / 2 / STEPS).max(1), kept: STEPS }
    }

    /// Shrinks the loan if the clients need more, now that they use `used` bytes.
    #[inline]
    pub(in crate::server) fn recall(&mut self, used: usize) {
        if self.kept < STEPS && used.saturating_mul(2) >= (self.kept + 1) * self.step_bytes {
            self.tick(used);
        }
    }

    /// Resizes the loan for clients that use `used` bytes. It grows by at most one step per call. Called
    /// periodically.
    pub(in crate::server) fn tick(&mut self, used: usize) {
        self.kept = (used.saturating_mul(2) / self.step_bytes).clamp(self.kept.saturating_sub(1), STEPS);
        self.caches.set_loan((STEPS - self.kept) * self.step_bytes);
    }
}

impl Drop for CacheLoan {
    fn drop(&mut self) {
        self.caches.set_loan(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loan_grows_by_steps_to_half_and_is_recalled_at_once() {
        let caches = Arc::new(TableShared::new(1 << 20, 1));
        let mut loan = CacheLoan::new(caches.clone(), 32 << 20);
        let lent_mib = || caches.loans().1 >> 20;
        loan.tick(0);
        assert_eq!(lent_mib(), 1);
        (0..100).for_each(|_| loan.tick(0));
        for (used_mib, expected) in [(0, 16), (3, 10), (1, 10), (8, 0), (99, 0)] {
            loan.recall(used_mib << 20);
            assert_eq!(lent_mib(), expected);
        }
        loan.tick(0);
        drop(loan);
        assert_eq!(lent_mib(), 0);
    }
}
