//! Host hooks: hot key detection and event callbacks. By default no key is hot.

use nokv_formats::{KeyBuf, KeyRef};

use crate::sync::Arc;

use crate::engine::ValueLogStep;

/// Hot key detection.
pub trait Heat: Send + Sync + 'static {
    /// Do the values of this key go to the hot buckets of the value log?
    fn is_hot(&self, key: KeyRef<'_>) -> bool {
        let _ = key;
        false
    }

    /// The most-read keys; compaction prioritizes their levels. Called under the `install` lock on every compaction
    /// pick, so it must return a precomputed list.
    fn read_most(&self) -> Arc<[KeyBuf]> {
        Arc::default()
    }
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

    /// A compaction holds no lock and offers the CPU to other threads. Called after each write of its output buffer.
    #[doc(hidden)]
    fn compaction_pause(&self) {}

    /// Reports a value-log event.
    fn value_log(&self, step: &ValueLogStep) {
        let _ = step;
    }
}

/// Ignores all calls.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoSignals;

impl Signals for NoSignals {}
