//! Lock-free scheduling state of background work. Flushes and compactions are claimed under the install lock
//! instead.
//!
//! 1. At most one step runs of each kind that has a [`RunFlag`].
//! 2. A flush that waits for a batch to be published is woken by that batch's writer.

use nokv_formats::Seq;

use crate::engine::wal::trim::QUIET_CHECKS;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::write::publish::Publisher;

/// A pause of this many idle checks is always quiet.
const QUIET_CHECKS_MAX: u64 = 600;

/// Marks a kind of step as running.
pub(crate) struct RunFlag(AtomicBool);

impl RunFlag {
    fn new() -> Self {
        Self(AtomicBool::new(false))
    }

    /// Sets the flag. Returns false if it was set already.
    pub(crate) fn try_set(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn clear(&self) {
        self.0.store(false, Ordering::Release);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Which steps run, and what the next flush waits for.
pub(crate) struct Schedule {
    pub(crate) removing: RunFlag,
    pub(crate) dropping_tables: RunFlag,
    pub(crate) preallocating: RunFlag,
    pub(crate) picking_victims: RunFlag,
    /// Whether the claimed WAL step is to make a segment. Otherwise it only populates pages, or tends the
    /// reserve file.
    pub(crate) segment_due: AtomicBool,
    /// Writers are about to reach pages that are not faulted in.
    pub(crate) pages_due: RunFlag,
    /// The compactions and GC steps that are running.
    pub(crate) merges: AtomicU64,
    pub(crate) flushing: RunFlag,
    /// The seq that must be published before the next flush can start; 0 if none waits.
    flush_waits_for: AtomicU64,
    opened_at: Seq,
    /// The published seq at the last idle check.
    idle_at: AtomicU64,
    /// The number of consecutive idle checks that have found that seq.
    idle_checks: AtomicU64,
    /// The number of such checks after which the database counts as quiet.
    quiet_checks: AtomicU64,
    /// The count of written bytes at the last idle check, and the number of checks in a row that found much
    /// written.
    written_at_check: AtomicU64,
    busy_checks: AtomicU64,
    /// The count of point reads at the last flush.
    reads_at_flush: AtomicU64,
}

impl Schedule {
    /// `opened_at` is the published seq.
    pub(crate) fn new(opened_at: Seq) -> Self {
        Self {
            removing: RunFlag::new(),
            dropping_tables: RunFlag::new(),
            preallocating: RunFlag::new(),
            picking_victims: RunFlag::new(),
            segment_due: AtomicBool::new(false),
            pages_due: RunFlag::new(),
            merges: AtomicU64::new(0),
            flushing: RunFlag::new(),
            flush_waits_for: AtomicU64::new(0),
            idle_checks: AtomicU64::new(0),
            quiet_checks: AtomicU64::new(QUIET_CHECKS),
            opened_at,
            idle_at: AtomicU64::new(opened_at.0),
            written_at_check: AtomicU64::new(0),
            busy_checks: AtomicU64::new(0),
            reads_at_flush: AtomicU64::new(0),
        }
    }

    pub(crate) fn merging<T>(&self, step: impl FnOnce() -> T) -> T {
        self.merges.fetch_add(1, Ordering::AcqRel);
        let result = step();
        self.merges.fetch_sub(1, Ordering::AcqRel);
        result
    }

    /// Called once by each flush, with the count of all point reads so far.
    pub(crate) fn reads_since_last_flush(&self, reads: u64) -> u64 {
        reads.saturating_sub(self.reads_at_flush.swap(reads, Ordering::Relaxed))
    }

    /// Whether a memtable that ends at `last` is fully inserted. If not, requests a wakeup.
    pub(crate) fn poll_flush(&self, publisher: &Publisher, last: Seq) -> bool {
        if publisher.published() >= last {
            return true;
        }
        // Recheck after setting the marker, in case the batch was published in between.
        self.flush_waits_for.store(last.0, Ordering::SeqCst);
        publisher.published() >= last
    }

    /// Called after publishing. Returns true, once, when the waiting flush can start.
    #[inline]
    pub(crate) fn take_flush_wakeup(&self, publisher: &Publisher) -> bool {
        let waited_for = self.flush_waits_for.load(Ordering::SeqCst);
        waited_for != 0
            && publisher.published().0 >= waited_for
            && self.flush_waits_for.swap(0, Ordering::SeqCst) != 0
    }

    /// Called by each idle check, with the count of all written bytes so far.
    pub(crate) fn note_written(&self, bytes: u64, busy_from: u64) {
        if bytes.saturating_sub(self.written_at_check.swap(bytes, Ordering::Relaxed)) >= busy_from {
            self.busy_checks.fetch_add(1, Ordering::Relaxed);
        } else {
            self.busy_checks.store(0, Ordering::Relaxed);
        }
    }

    /// Whether writers keep filling memtables. One burst can span two checks.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy_checks.load(Ordering::Relaxed) > 2
    }

    /// Whether the published seq is the same as at the previous call.
    pub(crate) fn check_idle(&self, published: u64) -> bool {
        let previous = self.idle_at.swap(published, Ordering::Relaxed);
        if previous == published {
            self.idle_checks.fetch_add(1, Ordering::Relaxed);
            return true;
        }

        // The time before the first write says nothing about the pauses between writes.
        let pause = self.idle_checks.swap(0, Ordering::Relaxed);
        if pause >= QUIET_CHECKS && previous != self.opened_at.0 {
            self.quiet_checks.store((2 * pause).min(QUIET_CHECKS_MAX), Ordering::Relaxed);
        }
        false
    }

    /// Whether the last idle check has found no new write.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle_checks.load(Ordering::Relaxed) > 0
    }

    /// Whether nothing was written for twice as long as in the previous pause, so that regular bursts never
    /// count.
    pub(crate) fn is_quiet(&self, published: u64) -> bool {
        self.idle_checks.load(Ordering::Relaxed) >= self.quiet_checks.load(Ordering::Relaxed)
            && self.idle_at.load(Ordering::Relaxed) == published
    }
}
