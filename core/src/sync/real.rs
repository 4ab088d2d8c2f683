//! Production primitives: `parking_lot` and `arc-swap` with `std`, spin locks without. Miri also uses spin
//! locks, because `parking_lot` casts integers to pointers under contention, which strict provenance forbids.

use super::Arc;

pub use core::hint::spin_loop;
#[doc(no_inline)]
pub use portable_atomic::{
    AtomicBool, AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};

#[cfg(all(
    feature = "fork-safe",
    not(all(feature = "keep-parking-lot", feature = "planted")),
    not(miri)
))]
pub use super::fork_safe::{Mutex, Mutex as FairMutex, MutexGuard, RwLock};
#[cfg(all(
    feature = "std",
    any(not(feature = "fork-safe"), all(feature = "keep-parking-lot", feature = "planted")),
    not(miri)
))]
pub use parking_lot::{FairMutex, Mutex, MutexGuard, RwLock};
#[cfg(any(not(feature = "std"), miri))]
pub use spin::{Mutex, Mutex as FairMutex, MutexGuard, RwLock};
// Cargo cannot leave out a dependency when a feature is on, and would call this one unused.
#[cfg(all(feature = "std", not(miri)))]
use spin as _;

/// A field written once before it is published. A plain value here; `loom` checks that each read happens
/// after the write.
#[repr(transparent)]
pub struct Fixed<T>(T);

impl<T: Copy> Fixed<T> {
    /// Holds `value`.
    #[inline(always)]
    pub const fn new(value: T) -> Self {
        Self(value)
    }

    /// The value.
    #[inline(always)]
    pub const fn get(&self) -> T {
        self.0
    }
}

/// A small id for the calling thread, assigned round-robin so that concurrent threads rarely share one.
#[cfg(feature = "std")]
#[inline]
pub fn thread_number() -> usize {
    use core::cell::Cell;
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    std::thread_local!(static MINE: Cell<usize> = const { Cell::new(usize::MAX) });
    // Thread-locals may be gone during thread exit. Any id will do then.
    MINE.try_with(|mine| match mine.get() {
        usize::MAX => {
            let number = NEXT.fetch_add(1, Ordering::Relaxed) % 1024;
            mine.set(number);
            number
        }
        number => number,
    })
    .unwrap_or(0)
}

/// A small number for the calling thread, from where its stack lies.
#[cfg(not(feature = "std"))]
#[inline]
pub fn thread_number() -> usize {
    let here = 0u8;
    (&raw const here as usize) >> 12
}

/// An `Arc` that is replaced as a whole. Loading it writes to no line that readers share (with `std`).
#[cfg(feature = "std")]
pub struct ArcCell<T>(arc_swap::ArcSwap<T>);

/// What [`ArcCell::load`] returns: derefs to the `Arc`.
#[cfg(feature = "std")]
pub type ArcGuard<T> = arc_swap::Guard<Arc<T>>;

#[cfg(feature = "std")]
impl<T> ArcCell<T> {
    /// Holds `value`.
    pub fn new(value: Arc<T>) -> Self {
        Self(arc_swap::ArcSwap::new(value))
    }

    /// The current value, for a short read.
    #[inline]
    pub fn load(&self) -> ArcGuard<T> {
        self.0.load()
    }

    /// The current value, to keep.
    pub fn load_full(&self) -> Arc<T> {
        self.0.load_full()
    }

    /// Replaces the value.
    pub fn store(&self, value: Arc<T>) {
        self.0.store(value);
    }
}

/// An `Arc` that is replaced as a whole.
#[cfg(not(feature = "std"))]
pub struct ArcCell<T>(Mutex<Arc<T>>);

/// What [`ArcCell::load`] returns: derefs to `T`.
#[cfg(not(feature = "std"))]
pub type ArcGuard<T> = Arc<T>;

#[cfg(not(feature = "std"))]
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

/// An atomically replaceable `Option<Arc<T>>`, initially empty. With `std`, loads write to no shared cache
/// line.
#[cfg(feature = "std")]
pub struct ArcSlot<T>(arc_swap::ArcSwapOption<T>);

/// What [`ArcSlot::get`] returns: derefs to the `Arc`.
#[cfg(feature = "std")]
pub struct Held<T>(arc_swap::Guard<Option<Arc<T>>>);

#[cfg(feature = "std")]
impl<T> Default for ArcSlot<T> {
    fn default() -> Self {
        Self(arc_swap::ArcSwapOption::const_empty())
    }
}

#[cfg(feature = "std")]
impl<T> ArcSlot<T> {
    /// The current value, for a short read.
    #[inline]
    pub fn get(&self) -> Option<Held<T>> {
        let held = self.0.load();
        held.is_some().then(|| Held(held))
    }

    /// Replaces the value and returns the previous one.
    pub fn replace(&self, value: Option<Arc<T>>) -> Option<Arc<T>> {
        self.0.swap(value)
    }
}

#[cfg(feature = "std")]
impl<T> From<Arc<T>> for Held<T> {
    fn from(value: Arc<T>) -> Self {
        Self(arc_swap::Guard::from_inner(Some(value)))
    }
}

#[cfg(feature = "std")]
impl<T> core::ops::Deref for Held<T> {
    type Target = Arc<T>;

    #[inline]
    fn deref(&self) -> &Arc<T> {
        match &*self.0 {
            Some(value) => value,
            None => unreachable!("made only around a value"),
        }
    }
}

/// An atomically replaceable `Option<Arc<T>>`, initially empty.
#[cfg(not(feature = "std"))]
pub struct ArcSlot<T>(Mutex<Option<Arc<T>>>);

/// What [`ArcSlot::get`] returns.
#[cfg(not(feature = "std"))]
pub type Held<T> = super::Kept<T>;

#[cfg(not(feature = "std"))]
impl<T> Default for ArcSlot<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

#[cfg(not(feature = "std"))]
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
