//! A single-slot channel on which one thread waits for a message from another.

use std::time::Instant;

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Condvar, Mutex, spin_loop, spins};

/// Holds at most one message; a new message replaces an unread one.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    message: Mutex<Option<T>>,
    /// Set once any message has been sent, so that the receiver can spin without the lock.
    has_message: AtomicBool,
    came: Condvar,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self { message: Mutex::new(None), has_message: AtomicBool::new(false), came: Condvar::new() }
    }
}

impl<T> Mailbox<T> {
    /// Stores `message` and wakes the receiver.
    pub(crate) fn send(&self, message: T) {
        *self.message.lock() = Some(message);
        self.has_message.store(true, Ordering::Release);
        self.came.notify_one();
    }

    /// Spins for less time than a sleep and wake-up would take. Returns true if a message has been sent.
    pub(crate) fn spin_for_message(&self) -> bool {
        for _ in 0..spins(256) {
            if self.has_message.load(Ordering::Acquire) {
                return true;
            }
            spin_loop();
        }
        false
    }

    /// Sleeps until a message arrives and takes it. Returns `None` if `until` passes first.
    pub(crate) fn wait(&self, until: Option<Instant>) -> Option<T> {
        let mut message = self.message.lock();
        while message.is_none() {
            match until {
                None => self.came.wait(&mut message),
                Some(until) => {
                    if self.came.wait_until(&mut message, until).timed_out() {
                        break;
                    }
                }
            }
        }
        message.take()
    }
}
