//! A single-slot channel on which one thread waits for a message from another.

use std::time::Instant;

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Condvar, Mutex, spin_loop, spins};

/// Holds at most one message; a new message replaces an unread one.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    word: Mutex<Option<T>>,
    /// Set once any message has been sent, so that the receiver can spin without the lock.
    is_there: AtomicBool,
    came: Condvar,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self { word: Mutex::new(None), is_there: AtomicBool::new(false), came: Condvar::new() }
    }
}

impl<T> Mailbox<T> {
    /// Stores `message` and wakes the receiver.
    pub(crate) fn tell(&self, word: T) {
        *self.word.lock() = Some(word);
        self.is_there.store(true, Ordering::Release);
        self.came.notify_one();
    }

    /// Spins for less time than a sleep and wake-up would take. Returns true if a message has been sent.
    pub(crate) fn comes_soon(&self) -> bool {
        for _ in 0..spins(256) {
            if self.is_there.load(Ordering::Acquire) {
                return true;
            }
            spin_loop();
        }
        false
    }

    /// Sleeps until a message arrives and takes it. Returns `None` if `until` passes first.
    pub(crate) fn wait(&self, until: Option<Instant>) -> Option<T> {
        let mut word = self.word.lock();
        while word.is_none() {
            match until {
                None => self.came.wait(&mut word),
                Some(until) => {
                    if self.came.wait_until(&mut word, until).timed_out() {
                        break;
                    }
                }
            }
        }
        word.take()
    }
}
