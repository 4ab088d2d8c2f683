//! Bounds the input and the prepared results that I/O threads hold. They borrow a part of what the pool has
//! free, and nobody waits for it: without credit, reads are small and little is prepared.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::server::request::Pool;
use crate::server::state::State;

/// The most memory that all I/O threads together may borrow.
const BYTES_MAX: usize = 64 << 20;
/// Charges count in whole steps of this size, rounded down. So a small request does not update the shared
/// counter.
const STEP_BYTES: usize = 4 << 10;

/// The memory budget that all I/O threads share.
pub(in crate::server) struct Credit {
    pub(in crate::server) pool: Arc<Pool>,
    used: AtomicUsize,
}

impl Credit {
    pub(in crate::server) fn of(state: &State) -> Arc<Self> {
        Arc::new(Self { pool: state.pool.clone(), used: AtomicUsize::new(0) })
    }

    /// The bytes that one charge may still take.
    pub(in crate::server) fn room(&self) -> usize {
        self.left().max(STEP_BYTES - 1)
    }

    fn left(&self) -> usize {
        (self.pool.room() / 2).min(BYTES_MAX).saturating_sub(self.used.load(Ordering::Relaxed))
    }
}

/// Borrowed memory, which is returned on drop.
#[derive(Default)]
pub(in crate::server) struct Charge {
    bytes: usize,
    credit: Option<Arc<Credit>>,
}

impl Charge {
    /// Records `bytes` more. Returns false if they exceed the credit; the caller must stop growing then.
    pub(in crate::server) fn add(&mut self, credit: &Arc<Credit>, bytes: usize) -> bool {
        let before = self.counted();
        self.bytes += bytes;
        let more = self.counted() - before;
        more == 0 || {
            let fits = more <= credit.left();
            self.credit.get_or_insert_with(|| credit.clone()).used.fetch_add(more, Ordering::Relaxed);
            fits
        }
    }

    pub(in crate::server) const fn bytes(&self) -> usize {
        self.bytes
    }

    const fn counted(&self) -> usize {
        self.bytes / STEP_BYTES * STEP_BYTES
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(credit) = &self.credit {
            credit.used.fetch_sub(self.counted(), Ordering::Relaxed);
        }
    }
}
