//! Synchronization primitives for the model checkers `loom` (exhaustive, small tests) and `shuttle`
//! (randomized, large tests). Compiled only with `--cfg loom` or `--cfg shuttle`.
//!
//! The workspace's crates use these through their own `sync` modules. Invariants:
//! 1. Nothing depends on the clock or the OS thread, so the schedule alone determines a run.
//! 2. A timed wait yields a few times and then times out. Code that relies on a timeout is thus never
//!    reported as deadlocked, and code that relies on a wakeup must use an untimed wait.

#[cfg(loom)]
use loom as checker;
#[cfg(shuttle)]
use shuttle as checker;

use alloc::sync::Arc;
use core::ops::{Deref, DerefMut};

pub use checker::hint::spin_loop;
pub use checker::sync::atomic::{
    AtomicBool, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
pub use checker::thread;

use checker::sync as base;

/// As `parking_lot::Mutex`.
#[derive(Debug, Default)]
pub struct Mutex<T>(base::Mutex<T>);

/// As `parking_lot::MutexGuard`.
pub struct MutexGuard<'a, T> {
    /// The mutex, kept to lock it again after a wait.
    #[cfg(shuttle)]
    mutex: &'a Mutex<T>,
    held: Option<base::MutexGuard<'a, T>>,
}

impl<T> Mutex<T> {
    /// Holds `value`.
    #[cfg(loom)]
    pub fn new(value: T) -> Self {
        Self(base::Mutex::new(value))
    }

    /// Holds `value`.
    #[cfg(shuttle)]
    pub const fn new(value: T) -> Self {
        Self(base::Mutex::new(value))
    }

    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.guard(self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }

    /// The lock, if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().ok().map(|held| self.guard(held))
    }

    fn guard<'a>(&'a self, held: base::MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        MutexGuard {
            #[cfg(shuttle)]
            mutex: self,
            held: Some(held),
        }
    }

    /// Returns the value mutably, which needs no lock.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The value.
    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.held.as_ref().expect("empty only while it waits")
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.held.as_mut().expect("empty only while it waits")
    }
}

/// As `parking_lot::RwLock`.
#[derive(Debug, Default)]
pub struct RwLock<T>(base::RwLock<T>);

/// As `parking_lot::RwLockReadGuard`.
pub type RwLockReadGuard<'a, T> = base::RwLockReadGuard<'a, T>;

impl<T> RwLock<T> {
    /// Holds `value`.
    pub fn new(value: T) -> Self {
        Self(base::RwLock::new(value))
    }

    /// Waits until nobody writes.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Waits until nobody reads or writes.
    pub fn write(&self) -> base::RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// An `Arc` that is replaced as a whole.
pub struct ArcCell<T>(Mutex<Arc<T>>);

/// What [`ArcCell::load`] returns: derefs to `T`.
pub type ArcGuard<T> = Arc<T>;

impl<T> ArcCell<T> {
    /// Holds `value`.
    pub fn new(value: Arc<T>) -> Self {
        Self(Mutex::new(value))
    }

    /// The current value, for a short read.
    pub fn load(&self) -> ArcGuard<T> {
        self.0.lock().clone()
    }

    /// The current value, to keep.
    pub fn load_full(&self) -> Arc<T> {
        self.0.lock().clone()
    }

    /// Replaces the value.
    pub fn store(&self, value: Arc<T>) {
        *self.0.lock() = value;
    }
}

/// An atomically replaceable `Option<Arc<T>>`, initially empty.
pub struct ArcSlot<T>(Mutex<Option<Arc<T>>>);

/// What [`ArcSlot::get`] returns.
pub type Held<T> = super::Kept<T>;

impl<T> Default for ArcSlot<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> ArcSlot<T> {
    /// The current value, for a short read.
    pub fn get(&self) -> Option<Held<T>> {
        self.0.lock().clone().map(Held::from)
    }

    /// Replaces the value and returns the previous one.
    pub fn replace(&self, value: Option<Arc<T>>) -> Option<Arc<T>> {
        core::mem::replace(&mut *self.0.lock(), value)
    }
}

/// A field written once before it is published. Under `loom`, a read that does not happen after the write
/// fails the test.
pub struct Fixed<T> {
    value: T,
    #[cfg(loom)]
    written: loom::cell::UnsafeCell<()>,
}

impl<T: Copy> Fixed<T> {
    /// Holds `value`.
    pub fn new(value: T) -> Self {
        Self {
            value,
            #[cfg(loom)]
            written: loom::cell::UnsafeCell::new(()),
        }
    }

    /// The value.
    pub fn get(&self) -> T {
        #[cfg(loom)]
        self.written.with(|_| ());
        self.value
    }
}

/// A small number for the calling thread.
#[cfg(shuttle)]
pub fn thread_number() -> usize {
    usize::from(shuttle::current::me())
}

/// A small number for the calling thread: the models of `loom` do not depend on it.
#[cfg(loom)]
pub fn thread_number() -> usize {
    0
}

/// A condition variable.
#[cfg(shuttle)]
#[derive(Debug, Default)]
pub struct Condvar {
    base: base::Condvar,
    /// Notification count, for timed waits.
    calls: core::sync::atomic::AtomicU64,
}

#[cfg(shuttle)]
impl Condvar {
    /// Creates a condition variable.
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits for a notification.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let held = guard.held.take().expect("a guard that does not wait");
        guard.held = Some(self.base.wait(held).unwrap_or_else(|poisoned| poisoned.into_inner()));
    }

    /// Waits with a simulated timeout (rule 2). Returns false if not notified.
    pub fn wait_some<T>(&self, guard: &mut MutexGuard<'_, T>) -> bool {
        use shuttle::rand::Rng;
        let seen = self.calls.load(Ordering::Relaxed);
        for _ in 0..shuttle::rand::thread_rng().gen_range(1..5) {
            guard.held = None;
            thread::yield_now();
            guard.held = guard.mutex.lock().held.take();
            if self.calls.load(Ordering::Relaxed) != seen {
                return true;
            }
        }
        false
    }

    /// Wakes one.
    pub fn notify_one(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.base.notify_one();
    }

    /// Wakes all.
    pub fn notify_all(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.base.notify_all();
    }
}
