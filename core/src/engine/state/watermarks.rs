//! Sequence numbers that record how far writes were synced, flushed and compacted away. Each only rises.

use nokv_formats::Seq;

use crate::sync::{AtomicU64, Ordering};

/// The engine's seq watermarks. The published seq belongs to the publisher.
pub(crate) struct Watermarks {
    synced: AtomicU64,
    flushed: AtomicU64,
    unlogged: AtomicU64,
    dropped: AtomicU64,
    applied_early: AtomicU64,
}

impl Watermarks {
    /// The watermarks after a recovery that ended at `last`.
    pub(crate) fn new(last: Seq, flushed: Seq) -> Self {
        Self {
            synced: AtomicU64::new(last.0),
            flushed: AtomicU64::new(flushed.0),
            unlogged: AtomicU64::new(0),
            // What earlier processes dropped is not known.
            dropped: AtomicU64::new(last.0),
            applied_early: AtomicU64::new(0),
        }
    }

    /// The highest seq up to which every logged write survives a power failure.
    #[inline]
    pub(crate) fn durable(&self) -> Seq {
        Seq(self.synced.load(Ordering::Acquire)).max(self.flushed())
    }

    #[inline]
    pub(crate) fn note_synced(&self, seq: Seq) {
        self.synced.fetch_max(seq.0, Ordering::AcqRel);
    }

    /// The highest seq up to which every write is in tables.
    #[inline]
    pub(crate) fn flushed(&self) -> Seq {
        Seq(self.flushed.load(Ordering::Acquire))
    }

    pub(crate) fn note_flushed(&self, seq: Seq) {
        self.flushed.fetch_max(seq.0, Ordering::AcqRel);
    }

    /// Whether the tables alone are a state that the database has had. They are not while a delete that has
    /// removed entries from them is still in a memtable.
    pub(crate) fn are_tables_whole(&self) -> bool {
        self.applied_early.load(Ordering::Acquire) <= self.flushed().0
    }

    /// Records that writes up to `seq` may have removed entries of tables before their flush. The caller holds `install`.
    pub(crate) fn note_applied_early(&self, seq: Seq) {
        self.applied_early.fetch_max(seq.0, Ordering::AcqRel);
    }

    /// The last seq of a write that bypassed the WAL.
    pub(crate) fn unlogged(&self) -> Seq {
        Seq(self.unlogged.load(Ordering::Acquire))
    }

    /// Records the last seq of a write that bypassed the WAL. The caller holds the commit lock.
    #[inline]
    pub(crate) fn note_unlogged(&self, seq: Seq) {
        debug_assert!(seq >= self.unlogged(), "a watermark must not fall");
        self.unlogged.store(seq.0, Ordering::Release);
    }

    /// The highest seq of a write whose last trace a merge may have removed. Read it after loading the view.
    #[inline]
    pub(crate) fn dropped(&self) -> Seq {
        Seq(self.dropped.load(Ordering::SeqCst))
    }

    /// Records that a merge has dropped tombstones up to `seq`. The merge calls this before it installs its
    /// outputs, because conflict checks depend on it.
    pub(crate) fn note_dropped(&self, seq: Seq) {
        self.dropped.fetch_max(seq.0, Ordering::SeqCst);
    }
}
