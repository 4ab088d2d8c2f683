//! Host hooks: hot key detection and event callbacks. By default no key is hot.

use core::time::Duration;

use nokv_formats::{KeyBuf, KeyRef};

use crate::engine::ValueLogStep;
use crate::engine::watchdog::Decision;
use crate::error::{Error, Result};
use crate::pace::{Backlog, Priority};
use crate::sync::Arc;

/// Hot key detection.
pub trait Heat: Send + Sync + 'static {
    /// Do the values of this key go to the hot buckets of the value log?
    fn is_hot(&self, key: KeyRef<'_>) -> bool {
        let _ = key;
        false
    }

    /// The most-read keys; compaction prioritizes their levels. Called under the `install` lock on every
    /// compaction pick, so it must return a precomputed list.
    fn read_most(&self) -> Arc<[KeyBuf]> {
        Arc::default()
    }

    /// How often [`Heat::step`] is due; `None` for never. The open asks once.
    #[doc(hidden)]
    fn step_interval(&self) -> Option<Duration> {
        None
    }

    /// Ages the counters. `warm` brings the block of a key into the cache.
    #[doc(hidden)]
    fn step(&self, _warm: &dyn Fn(KeyRef<'_>) -> Result<()>) {}
}

/// Nothing is hot.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoHeat;

impl Heat for NoHeat {}

/// Calls from the engine to its host. They must be short; none is made under a lock that a reader needs.
pub trait Signals: Send + Sync + 'static {
    /// There may be background work, or a writer that was refused with `Busy` may try again.
    fn work_ready(&self) {}

    /// Reports background I/O. A host with a rate limiter blocks here.
    fn background_io(&self, bytes: u64) {
        let _ = bytes;
    }

    /// As [`Signals::background_io`], for value-log collection, which can wait while other steps are due.
    fn collection_io(&self, bytes: u64) {
        self.background_io(bytes);
    }

    /// A job that holds no lock has written `bytes`. A host with a [`Pacer`](crate::pace::Pacer) sleeps here.
    /// Returns whether it has slept.
    #[doc(hidden)]
    fn pace(&self, _priority: Priority, _bytes: u64, _backlog: &dyn Fn() -> Backlog) -> bool {
        false
    }

    /// Writers have appended large values. Only `Lane::WriteBack` has new work.
    #[doc(hidden)]
    fn write_back_due(&self) {}

    /// A call on the reserve file has failed. The database goes on without its protection.
    #[doc(hidden)]
    fn reserve_failed(&self, _error: &Error) {}

    /// Reports a periodic pass of the WAL watchdog.
    #[doc(hidden)]
    fn watchdog_passed(&self, _decision: &Decision, _took: Duration) {}

    /// Reports a value-log event.
    fn value_log(&self, step: &ValueLogStep) {
        let _ = step;
    }
}

/// Ignores all calls.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoSignals;

impl Signals for NoSignals {}
