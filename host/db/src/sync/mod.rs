//! The locks, threads and clock that this crate uses for waiting.
//!
//! With `--cfg shuttle` they are replaced by the model checker's versions, and the rules of
//! `nokv_core::sync::model` apply.

#[cfg(shuttle)]
mod model;

#[cfg(not(shuttle))]
pub(crate) use {
    nokv_core::sync::blocking::{Condvar, FairMutex, Mutex, MutexGuard, RwLock},
    std::hint::spin_loop,
    std::sync::atomic,
    std::thread,
};

#[cfg(shuttle)]
pub(crate) use {
    model::{CallGuard, CloseLock, Condvar, atomic, now},
    nokv_core::sync::model::{Mutex, Mutex as FairMutex, MutexGuard, RwLock, spin_loop, thread},
};

/// The lock that makes closing the database wait for in-flight calls: each call holds it shared, and `close`
/// exclusively.
#[cfg(not(shuttle))]
pub(crate) type CloseLock = RwLock<()>;

/// An in-flight call's shared guard of the [`CloseLock`].
#[cfg(not(shuttle))]
pub(crate) type CallGuard<'a> = nokv_core::sync::blocking::RwLockReadGuard<'a, ()>;

/// The iteration count of a spin loop. It is 1 under the model checker, where each iteration multiplies the
/// schedules.
pub(crate) const fn spins(usual: u32) -> u32 {
    if cfg!(shuttle) { 1 } else { usual }
}

/// The clock for timeouts and deadlines.
#[cfg(not(shuttle))]
#[inline]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// Identifies the calling thread. Unlike `thread::current`, it works until the very end of the thread.
pub(crate) fn thread_id() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(1);
    thread_local!(static ID: u64 = NEXT.fetch_add(1, Ordering::Relaxed));
    if cfg!(shuttle) { nokv_core::sync::thread_number() as u64 } else { ID.try_with(|id| *id).unwrap_or(0) }
}
