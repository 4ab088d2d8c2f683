//! Locks and cells: `parking_lot` and `arc-swap` with `std`, spin locks without. The feature `fork-safe`
//! replaces `parking_lot` by locks that work in a forked child.
//!
//! A lock that is held across a sync is a `FairMutex`. A thread that syncs in a loop would take a `Mutex` again
//! before a waiter wakes, and so starve it. Only `parking_lot` tells the two apart.
//!
//! Built with `--cfg loom` or `--cfg shuttle` they are those of the checker of that name instead (`model`):
//! the tests that run the engine over all or many schedules are built so, nothing else is.

#[doc(no_inline)]
pub use alloc::sync::Arc;

pub(crate) use lazy::Lazy;
pub(crate) use panics::{PanicFlag, PanicWatch, WatchedFairMutex, WatchedGuard, WatchedMutex, is_unwinding};

#[cfg(feature = "fork-safe")]
#[doc(hidden)]
pub mod fork_safe;
mod lazy;
#[cfg(any(loom, shuttle))]
pub mod model;
mod panics;
#[cfg(not(any(loom, shuttle)))]
mod real;

#[cfg(any(loom, shuttle))]
pub use model::{
    ArcCell, ArcGuard, ArcSlot, AtomicBool, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64,
    AtomicUsize, Fixed, Held, Mutex, MutexGuard, Ordering, RwLock, spin_loop, thread_number,
};
#[cfg(not(any(loom, shuttle)))]
#[doc(no_inline)]
pub use real::{
    ArcCell, ArcGuard, ArcSlot, AtomicBool, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64,
    AtomicUsize, Fixed, Held, Mutex, MutexGuard, Ordering, RwLock, spin_loop, thread_number,
};

#[cfg(any(loom, shuttle))]
pub(crate) use model::Mutex as FairMutex;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use real::FairMutex;

/// The locks that `nokv-db` sleeps on.
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod blocking {
    #[cfg(all(feature = "fork-safe", not(all(feature = "keep-parking-lot", feature = "planted"))))]
    pub use super::fork_safe::{Condvar, Mutex, Mutex as FairMutex, MutexGuard, RwLock, RwLockReadGuard};
    #[cfg(any(not(feature = "fork-safe"), all(feature = "keep-parking-lot", feature = "planted")))]
    pub use parking_lot::{Condvar, FairMutex, Mutex, MutexGuard, RwLock, RwLockReadGuard};
}

/// An owned `Arc` that stands in for the `ArcSlot` guard in builds without `arc-swap`.
#[cfg(any(loom, shuttle, not(feature = "std")))]
pub struct Kept<T>(Arc<T>);

#[cfg(any(loom, shuttle, not(feature = "std")))]
impl<T> From<Arc<T>> for Kept<T> {
    fn from(value: Arc<T>) -> Self {
        Self(value)
    }
}

#[cfg(any(loom, shuttle, not(feature = "std")))]
impl<T> core::ops::Deref for Kept<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.0
    }
}

/// Builds an array by repeating an initializer. It is `const` except under `loom`, which tracks each atomic.
#[doc(hidden)]
#[macro_export]
macro_rules! each_new {
    ($new:expr; $count:expr) => {{
        #[cfg(not(loom))]
        let each = [const { $new }; $count];
        #[cfg(loom)]
        let each: [_; $count] = core::array::from_fn(|_| $new);
        each
    }};
}
