//! Detects a panic that interrupts a change of shared state, such as one in a host's `Vfs` or index.
//!
//! The flag is set before the lock is released, so the next holder sees it. Without `std` it is never set.

use core::ops::{Deref, DerefMut};

// Not the model checkers' atomic: a panic ends their run.
use portable_atomic::{AtomicBool, Ordering};

use super::{Arc, FairMutex, Mutex, MutexGuard};
use crate::error::{Error, ErrorKind, Result};

/// Whether the thread is unwinding. A destructor must not call the `Vfs` then: a second panic would abort the
/// process.
#[inline]
pub(crate) fn is_unwinding() -> bool {
    #[cfg(feature = "std")]
    return std::thread::panicking();
    #[cfg(not(feature = "std"))]
    return false;
}

/// Records a panic. Clones share the flag.
#[derive(Clone, Default)]
pub(crate) struct PanicFlag(Arc<AtomicBool>);

impl PanicFlag {
    #[inline]
    pub(crate) fn watch(&self) -> PanicWatch<'_> {
        // A call from a destructor is not interrupted by the panic that runs the destructor.
        PanicWatch((!is_unwinding()).then_some(self))
    }

    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        if self.is_set() { Err(interrupted()) } else { Ok(()) }
    }

    #[inline]
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// A mutex that sets this flag if its holder panics.
    pub(crate) fn mutex<T>(&self, value: T) -> WatchedMutex<T> {
        WatchedMutex { mutex: Mutex::new(value), flag: self.clone() }
    }

    /// Like [`PanicFlag::mutex`], for a lock that is held across a sync.
    pub(crate) fn fair_mutex(&self) -> WatchedFairMutex {
        WatchedFairMutex { mutex: FairMutex::new(()), flag: self.clone() }
    }
}

#[cold]
fn interrupted() -> Error {
    Error::Other { kind: ErrorKind::ReadOnly, message: "a panic interrupted an operation".into() }
}

/// A guard that sets its flag if it is dropped by a panic.
pub(crate) struct PanicWatch<'a>(Option<&'a PanicFlag>);

impl Drop for PanicWatch<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(flag) = self.0
            && is_unwinding()
        {
            flag.set();
        }
    }
}

pub(crate) struct WatchedMutex<T> {
    mutex: Mutex<T>,
    flag: PanicFlag,
}

impl<T> WatchedMutex<T> {
    #[inline]
    pub(crate) fn lock(&self) -> WatchedGuard<'_, T> {
        WatchedGuard { _watch: self.flag.watch(), guard: self.mutex.lock() }
    }

    pub(crate) fn try_lock(&self) -> Option<WatchedGuard<'_, T>> {
        Some(WatchedGuard { _watch: self.flag.watch(), guard: self.mutex.try_lock()? })
    }
}

pub(crate) struct WatchedFairMutex {
    mutex: FairMutex<()>,
    flag: PanicFlag,
}

impl WatchedFairMutex {
    #[must_use]
    pub(crate) fn lock(&self) -> impl Sized {
        // The watch comes first, so that it is dropped under the lock.
        (self.flag.watch(), self.mutex.lock())
    }
}

pub(crate) struct WatchedGuard<'a, T> {
    /// Declared first, so that it is dropped under the lock.
    _watch: PanicWatch<'a>,
    guard: MutexGuard<'a, T>,
}

impl<T> Deref for WatchedGuard<'_, T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for WatchedGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}
