//! The locks of the feature `fork-safe`, with which a forked child can open databases of its own. The Python
//! extension uses them. They have the methods of `parking_lot` that the engine calls.
//!
//! `parking_lot` queues all sleeping threads in one table per process, linked through their thread-local
//! storage. A forked child inherits the entries of the parent's background threads, and the C library frees
//! that storage when the child starts a thread. The locks of `std` have no state outside themselves, so new
//! ones work after a fork.
//!
//! As in `parking_lot`, a panic poisons nothing. Unlike there, a wait may end without a notification; the
//! engine's waits check their condition again.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "only the host calls the timed waits"
)]

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{self, LockResult, PoisonError, TryLockError, WaitTimeoutResult};
use std::time::{Duration, Instant};

fn unpoisoned<T>(result: LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
pub struct Mutex<T: ?Sized>(sync::Mutex<T>);

/// The guard of a `Mutex`. It is empty only inside a wait, which takes the guard of `std` by value.
pub struct MutexGuard<'a, T: ?Sized>(Option<sync::MutexGuard<'a, T>>);

const HELD: &str = "the guard is empty only inside a wait";

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    pub fn into_inner(self) -> T {
        unpoisoned(self.0.into_inner())
    }
}

impl<T: ?Sized> Mutex<T> {
    pub fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard(Some(unpoisoned(self.0.lock())))
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        match self.0.try_lock() {
            Ok(guard) => Some(MutexGuard(Some(guard))),
            Err(TryLockError::Poisoned(error)) => Some(MutexGuard(Some(error.into_inner()))),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub fn get_mut(&mut self) -> &mut T {
        unpoisoned(self.0.get_mut())
    }
}

impl<T: ?Sized> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect(HELD)
    }
}

impl<T: ?Sized> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect(HELD)
    }
}

#[derive(Debug, Default)]
pub struct Condvar {
    inner: sync::Condvar,
    /// The number of waiting threads, which saves the system call of a notification that nobody waits for. A
    /// waiter counts itself while it holds the mutex, so a notifier that changed the condition under that
    /// mutex sees it.
    waiters: AtomicUsize,
}

impl Condvar {
    pub const fn new() -> Self {
        Self { inner: sync::Condvar::new(), waiters: AtomicUsize::new(0) }
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        guard.0 = Some(unpoisoned(self.inner.wait(guard.0.take().expect(HELD))));
        self.waiters.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitTimeoutResult {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        let (held, result) = unpoisoned(self.inner.wait_timeout(guard.0.take().expect(HELD), timeout));
        guard.0 = Some(held);
        self.waiters.fetch_sub(1, Ordering::Relaxed);
        result
    }

    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, until: Instant) -> WaitTimeoutResult {
        self.wait_for(guard, until.saturating_duration_since(Instant::now()))
    }

    pub fn notify_one(&self) {
        if self.waiters.load(Ordering::Relaxed) > 0 {
            self.inner.notify_one();
        }
    }

    pub fn notify_all(&self) {
        if self.waiters.load(Ordering::Relaxed) > 0 {
            self.inner.notify_all();
        }
    }
}

pub use sync::RwLockReadGuard;

#[derive(Debug, Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self(sync::RwLock::new(value))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        unpoisoned(self.0.read())
    }

    /// Fails only while a writer holds the lock or waits for it.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        match self.0.try_read() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub fn write(&self) -> sync::RwLockWriteGuard<'_, T> {
        unpoisoned(self.0.write())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn only_a_writer_fails_a_try_read() {
        let lock = RwLock::new(0);
        let both = [lock.try_read(), lock.try_read()];
        assert!(both.iter().all(Option::is_some));
        drop(both);
        let _writer = lock.write();
        assert!(lock.try_read().is_none());
    }

    #[test]
    fn no_notification_is_lost() {
        let turn = Mutex::new(0);
        let changed = Condvar::new();
        let play = |side: u32| {
            for _ in 0..1000 {
                let mut held = turn.lock();
                while *held % 2 != side {
                    changed.wait(&mut held);
                }
                *held += 1;
                drop(held);
                changed.notify_one();
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| play(0));
            play(1);
        });
        assert_eq!(*turn.lock(), 2000);
        assert!(changed.wait_until(&mut turn.lock(), Instant::now()).timed_out());
    }
}
