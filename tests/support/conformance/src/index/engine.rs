//! Runs the engine on indexes from the caller's function.
//!
//! The engine creates indexes from a `Config`, which the check does not have, and the function is neither
//! `Send` nor `'static`. An adapter therefore takes them from a pool that is refilled between steps.

use std::sync::{Arc, Mutex};

use nokv_core::MemIndex;
use nokv_core::formats::{EntryRef, KeyRef};
use nokv_vfs_mem::MemFs;

use crate::workload;

/// More memtables than one step creates.
const POOL_LEN: usize = 8;

pub(super) fn run<I: MemIndex>(make: &impl Fn() -> I) {
    let pool = Arc::new(Mutex::new(Vec::<I>::new()));
    let refill = || pool.lock().unwrap().resize_with(POOL_LEN, make);
    workload::run::<MemFs, Pooled<I>>(&MemFs::new(), "check", &pool, &refill).unwrap();
}

struct Pooled<I>(Arc<I>);

impl<I: MemIndex> MemIndex for Pooled<I> {
    type Config = Arc<Mutex<Vec<I>>>;
    type Entries<'a> = I::Entries<'a>;
    type Cursor = I::Cursor;

    fn new(pool: &Self::Config, _bytes: usize) -> Self {
        Self(Arc::new(pool.lock().unwrap().pop().expect("the pool was refilled")))
    }

    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) {
        self.0.insert(key, entry);
    }

    fn entries(&self, key: KeyRef<'_>) -> Self::Entries<'_> {
        self.0.entries(key)
    }

    fn prefetch(&self, keys: &[KeyRef<'_>]) {
        self.0.prefetch(keys);
    }

    fn cursor(self: &Arc<Self>) -> Self::Cursor {
        I::cursor(&self.0)
    }

    /// Capped, because the index was not sized for the workload's small memtables.
    fn memory_bytes(&self) -> usize {
        self.0.memory_bytes().min(64 << 10)
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
