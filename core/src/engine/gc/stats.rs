//! Value-log GC statistics.

use alloc::collections::BTreeMap;

use super::SegmentId;
use crate::sync::{AtomicU64, Ordering};
use crate::vlog::Sampled;

/// Counters since the open.
#[derive(Default)]
pub(crate) struct GcCounters {
    throttled: AtomicU64,
    skipped: AtomicU64,
    rejected: AtomicU64,
    refused: AtomicU64,
    moved_bytes: AtomicU64,
    sampled_records: AtomicU64,
    sampled_bytes: AtomicU64,
}

impl GcCounters {
    /// The counters, with all other fields at their defaults.
    pub(super) fn values(&self) -> GcStats {
        let load = |a: &AtomicU64| a.load(Ordering::Relaxed);
        GcStats {
            gc_throttled: load(&self.throttled),
            gc_skipped: load(&self.skipped),
            gc_rejected: load(&self.rejected),
            gc_refused: load(&self.refused),
            moved_bytes: load(&self.moved_bytes),
            sampled_records: load(&self.sampled_records),
            sampled_bytes: load(&self.sampled_bytes),
            ..GcStats::default()
        }
    }

    pub(super) fn throttled(&self) {
        self.throttled.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn skipped(&self) {
        self.skipped.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn rejected(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn moved(&self, bytes: u64) {
        self.moved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn sampled(&self, records: u64, bytes: u64) {
        self.sampled_records.fetch_add(records, Ordering::Relaxed);
        self.sampled_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The head of a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeadInfo {
    /// Bytes of records in it.
    pub len: u64,
    /// Where the next record goes.
    pub offset: u64,
    /// Its segment number.
    pub fid: u32,
}

/// A snapshot of value-log GC statistics. Counters reset on open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GcStats {
    /// Completed jobs. A manual collection counts as one.
    pub gc_runs: u64,
    /// Segments that they freed.
    pub segments_removed: u64,
    /// How often a bucket got a new head.
    pub head_updates: u64,
    /// Running jobs.
    pub gc_active: u64,
    /// Jobs that wait to be started.
    pub gc_scheduled: u64,
    /// Passes that started with fewer jobs at once because of the load.
    pub gc_throttled: u64,
    /// Passes that did not start because of the load.
    pub gc_skipped: u64,
    /// Manual collections that were refused because one ran.
    pub gc_rejected: u64,
    /// Automatic jobs that may run at once now, by options and load.
    pub gc_parallelism: u64,
    /// Segments excluded from GC because they failed verification.
    pub gc_refused: u64,
    /// Bytes of values that were moved.
    pub moved_bytes: u64,
    /// Records that were read to verify segments.
    pub sampled_records: u64,
    /// Their bytes.
    pub sampled_bytes: u64,
    /// The last sample.
    pub last_sample: Option<(SegmentId, Sampled)>,
    /// Uncollected segments whose garbage ratio has reached the discard ratio.
    pub discard_queue: u64,
    /// Obsolete segments and tables awaiting deletion.
    pub pending_deletes: u64,
    /// Heads, by bucket.
    pub heads: BTreeMap<u16, HeadInfo>,
}
