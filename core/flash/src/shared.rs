//! A value with several owners and a lock. Locking it from an interrupt of its holder never returns.

#[cfg(target_has_atomic = "ptr")]
mod cell {
    use nokv_core::sync::{Arc, Mutex, MutexGuard};

    pub(crate) struct Shared<T>(Arc<Mutex<T>>);

    impl<T> Shared<T> {
        pub fn new(value: T) -> Self {
            Self(Arc::new(Mutex::new(value)))
        }

        pub fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock()
        }
    }

    impl<T> Clone for Shared<T> {
        fn clone(&self) -> Self {
            Self(self.0.clone())
        }
    }
}

/// Without compare-and-swap the holder takes the value out of its slot, so interrupts are masked only for
/// that move. The last owner drops the value. Safe code cannot free the slot, so its three words stay
/// allocated.
#[cfg(not(target_has_atomic = "ptr"))]
mod cell {
    use alloc::boxed::Box;
    use core::cell::RefCell;
    use core::ops::{Deref, DerefMut};

    struct Slot<T> {
        value: Option<Box<T>>,
        owners: usize,
    }

    pub(crate) struct Shared<T: 'static>(&'static critical_section::Mutex<RefCell<Slot<T>>>);

    pub(crate) struct Guard<'a, T: 'static>(&'a Shared<T>, Option<Box<T>>);

    impl<T> Shared<T> {
        pub fn new(value: T) -> Self {
            let slot = Slot { value: Some(Box::new(value)), owners: 1 };
            Self(Box::leak(Box::new(critical_section::Mutex::new(RefCell::new(slot)))))
        }

        fn with<R>(&self, work: impl FnOnce(&mut Slot<T>) -> R) -> R {
            critical_section::with(|section| work(&mut self.0.borrow_ref_mut(section)))
        }

        pub fn lock(&self) -> Guard<'_, T> {
            loop {
                if let Some(value) = self.with(|slot| slot.value.take()) {
                    return Guard(self, Some(value));
                }
            }
        }
    }

    impl<T> Clone for Shared<T> {
        fn clone(&self) -> Self {
            self.with(|slot| slot.owners += 1);
            Self(self.0)
        }
    }

    impl<T> Drop for Shared<T> {
        fn drop(&mut self) {
            drop(self.with(|slot| {
                slot.owners -= 1;
                if slot.owners == 0 { slot.value.take() } else { None }
            }));
        }
    }

    impl<T> Deref for Guard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.1.as_ref().expect("held until the drop")
        }
    }

    impl<T> DerefMut for Guard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.1.as_mut().expect("held until the drop")
        }
    }

    impl<T> Drop for Guard<'_, T> {
        fn drop(&mut self) {
            self.0.with(|slot| slot.value = self.1.take());
        }
    }
}

pub(crate) use cell::Shared;
