//! Blocking reads at the end of a log in this process. Thread-safe; any number of readers can share one
//! watch.
//!
//! 1. The epoch is incremented after every change to the log. A reader loads the epoch, reads the log, and
//!    sleeps only while the epoch is unchanged, so it misses no change.
//! 2. A writer takes the watch's lock only if a reader is waiting.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::vfs::Vfs;
use nokv_core::wal::{LogOptions, LogReader, Next, Record};

use crate::Result;
use crate::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use crate::sync::{Condvar, Mutex, now};

/// Wakes [`TailReader`]s when a log changes. See [`super`] for an example.
#[derive(Debug, Default)]
pub struct LogWatch {
    epoch: AtomicU64,
    waiters: AtomicUsize,
    lock: Mutex<()>,
    changed: Condvar,
}

impl LogWatch {
    /// Creates a watch that is not yet attached to a log.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Returns `options` with a change hook that notifies this watch. An existing hook is kept and runs
    /// first.
    pub fn attach_to(self: &Arc<Self>, mut options: LogOptions) -> LogOptions {
        let watch = Arc::clone(self);
        let before = options.on_change.take();
        options.on_change = Some(Arc::new(move || {
            if let Some(hook) = &before {
                hook();
            }
            watch.wake();
        }));
        options
    }

    /// Signals that the log changed and wakes all waiting readers.
    pub fn wake(&self) {
        // Waker and waiter each write and then read with `SeqCst`, so at least one sees the other's write.
        self.epoch.fetch_add(1, Ordering::SeqCst);
        if self.waiters.load(Ordering::SeqCst) > 0 {
            drop(self.lock.lock());
            self.changed.notify_all();
        }
    }

    fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Sleeps until the log's change counter (the epoch) differs from `seen`. Returns false if the deadline
    /// `until` passes first.
    fn wait(&self, seen: u64, until: Option<Instant>) -> bool {
        self.waiters.fetch_add(1, Ordering::SeqCst);
        let mut lock = self.lock.lock();
        let mut in_time = true;
        while in_time && self.epoch() == seen {
            match until {
                None => self.changed.wait(&mut lock),
                Some(until) => in_time = !self.changed.wait_until(&mut lock, until).timed_out(),
            }
        }
        drop(lock);
        self.waiters.fetch_sub(1, Ordering::SeqCst);
        self.epoch() != seen
    }
}

/// The result of [`TailReader::next`].
#[derive(Debug, PartialEq, Eq)]
pub enum Tailed<'a> {
    /// The next record of the log.
    Record(Record<'a>),
    /// The timeout elapsed without a new record.
    NoNewData,
    /// The log was closed or failed, and all its records have been returned.
    End,
}

/// A log reader that blocks at the end of the log until a new record arrives.
pub struct TailReader<'l, V: Vfs> {
    reader: LogReader<'l, V>,
    watch: &'l LogWatch,
    payload: Vec<u8>,
}

impl<'l, V: Vfs> TailReader<'l, V> {
    /// Continues from the position of `reader`. The log must have been opened with options from
    /// [`LogWatch::attach_to`] on `watch`; otherwise this reader is never woken.
    pub const fn new(reader: LogReader<'l, V>, watch: &'l LogWatch) -> Self {
        Self { reader, watch, payload: Vec::new() }
    }

    /// Returns the next record, crossing segment boundaries. At the end of the log it waits for up to
    /// `at_most`: `None` waits indefinitely, and zero does not wait.
    ///
    /// # Errors
    /// As [`LogReader::next`].
    pub fn next(&mut self, at_most: Option<Duration>) -> Result<Tailed<'_>> {
        // A deadline that overflows `Instant` is treated as no deadline.
        let until = at_most.and_then(|time| now().checked_add(time));
        let (position, log_index) = loop {
            let seen = self.watch.epoch();
            match self.reader.next()? {
                Next::Record(record) => {
                    self.payload.clear();
                    self.payload.extend_from_slice(record.payload);
                    break (record.position, record.log_index);
                }
                Next::End => return Ok(Tailed::End),
                Next::NoNewData if at_most == Some(Duration::ZERO) => return Ok(Tailed::NoNewData),
                Next::NoNewData => {
                    if !self.watch.wait(seen, until) {
                        return Ok(Tailed::NoNewData);
                    }
                }
            }
        };
        Ok(Tailed::Record(Record { position, log_index, payload: &self.payload }))
    }

    /// Returns the underlying reader at its current position.
    pub fn into_inner(self) -> LogReader<'l, V> {
        self.reader
    }
}
