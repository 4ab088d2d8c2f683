//! Lends the idle part of a server's client buffers to the engine's caches.
//!
//! 1. At most half is lent. The other half covers a request whose memory is not counted while it runs.
//! 2. Clients take back twice what they use, at once. The loan grows again by one step for each tick.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use nokv_core::table::TableShared;

/// The loan changes in this many steps, because a change locks all of the cache.
const STEPS: usize = 16;

/// A loan from the buffers of clients to the caches. It ends when this is dropped.
pub struct CacheLoan {
    caches: AssertUnwindSafe<Arc<TableShared>>,
    step_bytes: usize,
    /// The steps that are not lent. It changes only under `resizing`.
    kept: AtomicUsize,
    resizing: Mutex<()>,
}

impl CacheLoan {
    /// Creates a loan with nothing lent yet. `clients_bytes` is the clients' share of the memory budget.
    pub fn new(caches: Arc<TableShared>, clients_bytes: usize) -> Self {
        Self {
            caches: AssertUnwindSafe(caches),
            step_bytes: (clients_bytes / 2 / STEPS).max(1),
            kept: AtomicUsize::new(STEPS),
            resizing: Mutex::new(()),
        }
    }

    /// Shrinks the loan if the clients need more, now that they use `used` bytes.
    #[inline]
    pub fn recall(&self, used: usize) {
        let kept = self.kept.load(Ordering::Relaxed);
        if kept < STEPS && used.saturating_mul(2) >= (kept + 1) * self.step_bytes {
            self.tick(used);
        }
    }

    /// Resizes the loan for clients that use `used` bytes. It grows by at most one step per call. Called
    /// periodically.
    pub fn tick(&self, used: usize) {
        let _resizing = self.resizing.lock().unwrap_or_else(PoisonError::into_inner);
        let kept_min = self.kept.load(Ordering::Relaxed).saturating_sub(1);
        let kept = (used.saturating_mul(2) / self.step_bytes).clamp(kept_min, STEPS);
        self.keep(kept);
    }

    fn keep(&self, steps: usize) {
        let lent_bytes = |kept: usize| (STEPS - kept) * self.step_bytes;
        let before = self.kept.swap(steps, Ordering::Relaxed);
        self.caches.change_loan(lent_bytes(before), lent_bytes(steps));
    }
}

impl Drop for CacheLoan {
    fn drop(&mut self) {
        self.keep(STEPS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loan_grows_by_steps_to_half_and_is_recalled_at_once() {
        let caches = Arc::new(TableShared::new(1 << 20, 1));
        let loan = CacheLoan::new(caches.clone(), 32 << 20);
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

    #[test]
    fn the_loans_of_a_node_and_its_gateway_add_up() {
        let caches = Arc::new(TableShared::new(1 << 20, 1));
        let [node, gateway] = [64, 32].map(|mib| CacheLoan::new(caches.clone(), mib << 20));
        let lent_mib = || caches.loans().1 >> 20;
        for _ in 0..STEPS {
            node.tick(0);
            gateway.tick(0);
        }
        assert_eq!(lent_mib(), 48);

        node.recall(64 << 20);
        gateway.tick(0);
        assert_eq!(lent_mib(), 16);
        drop(gateway);
        assert_eq!(lent_mib(), 0);
    }
}
