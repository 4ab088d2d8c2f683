//! The WAL watchdog: deletes obsolete segments, and monitors Raft record volume and group lag.
//!
//! [`Engine::next_work`] hands out a pass periodically. [`decide`] and [`raft_status`] are pure.
//!
//! Without Raft groups, or with the watchdog off, a flush deletes obsolete segments itself. Otherwise flushes
//! and pointer updates only advance the manifest's WAL floor, and the watchdog deletes a few segments per
//! pass. Open and clean close delete all segments below the floor.
//!
//! | step of a pass | crash after it leaves |
//! |---|---|
//! | a. manifest edit {log floor}, where it can rise | segments below the floor, which the open removes |
//! | b. segments unlinked, oldest first, each durably | fewer of them |

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::manifest::{Edit, RaftPointer};

use crate::engine::{Engine, WalSegment};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicU64, Ordering};
use crate::vfs::Vfs;
use crate::wal::RecordCounts;

/// Most segments that a pass removes, where the options say 0.
const MAX_BATCH: usize = 4;

/// WAL cleanup and warning thresholds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct WatchdogOptions {
    /// Enables the watchdog. If false, flushes delete segments and there are no volume warnings.
    pub enabled: bool,
    /// Minimum number of obsolete segments before a pass deletes any; 0 means 1.
    pub min_removable: usize,
    /// Most segments that a pass removes; 0 = 4.
    pub max_batch: usize,
    /// Warn when Raft records reach this fraction of all records; 0 = never.
    pub warn_ratio: f64,
    /// Segments with Raft records above which it warns; 0 = never.
    pub warn_segments: u64,
    /// Segments that a group may lag behind the active one without a warning; 0 = never warns. Counts also
    /// when the watchdog is off.
    pub lag_warn_segments: u64,
}

impl Default for WatchdogOptions {
    fn default() -> Self {
        Self {
            enabled: false,
            min_removable: 1,
            max_batch: MAX_BATCH,
            warn_ratio: 0.35,
            warn_segments: 6,
            lag_warn_segments: 8,
        }
    }
}

/// Inputs to [`decide`].
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The segments, oldest first: number, and what they hold.
    pub segments: &'a [(u32, RecordCounts)],
    /// The active segment, which is never deleted.
    pub active: u32,
    /// Segments below this one are not needed by any memtable or Raft pointer.
    pub floor: u32,
}

/// The action and the warnings of a watchdog pass.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Decision {
    /// Remove the segments below this one.
    pub remove_below: Option<u32>,
    /// Obsolete segments.
    pub removable: usize,
    /// Segments with Raft records.
    pub segments_with_raft_records: usize,
    /// Obsolete segments with Raft records.
    pub removable_raft_segments: usize,
    /// Share of Raft records among all, from 0 to 1; 0 of an empty log.
    pub typed_record_ratio: f64,
    /// Whether Raft records exceed a warning threshold.
    pub warn: bool,
    /// The warning text; empty if there is none.
    pub reason: String,
}

/// Decides which segments to delete and whether to warn. Pure.
pub fn decide(inputs: &Inputs<'_>, options: &WatchdogOptions) -> Decision {
    let floor = inputs.floor.min(inputs.active);
    let mut decision = Decision::default();
    let mut total = RecordCounts::default();
    for (number, counts) in inputs.segments {
        let has_raft = counts.raft() > 0;
        let can_go = *number < floor;
        total += *counts;
        decision.segments_with_raft_records += usize::from(has_raft);
        decision.removable += usize::from(can_go);
        decision.removable_raft_segments += usize::from(has_raft && can_go);
    }
    if total.total() > 0 {
        decision.typed_record_ratio = total.raft() as f64 / total.total() as f64;
    }

    if !options.enabled {
        return decision;
    }
    if decision.removable >= options.min_removable.max(1) {
        let batch = if options.max_batch == 0 { MAX_BATCH } else { options.max_batch };
        // At least the active segment follows the last deleted one.
        let first_kept = inputs.segments.get(decision.removable.min(batch)).map(|(number, _)| *number);
        decision.remove_below = Some(first_kept.map_or(floor, |number| number.min(floor)));
    }

    let mut reasons: Vec<String> = Vec::new();
    if options.warn_ratio > 0.0 && total.total() > 0 && decision.typed_record_ratio >= options.warn_ratio {
        reasons.push(format!(
            "raft records are {:.2} of all log records; the warning threshold is {:.2}",
            decision.typed_record_ratio, options.warn_ratio
        ));
    }
    if options.warn_segments > 0 && decision.segments_with_raft_records as u64 > options.warn_segments {
        reasons.push(format!(
            "{} log segments hold raft records, more than {}",
            decision.segments_with_raft_records, options.warn_segments
        ));
    }
    decision.warn = !reasons.is_empty();
    decision.reason = reasons.join("; ");
    decision
}

/// How far Raft groups lag behind the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// Groups.
    pub group_count: u64,
    /// Groups whose lag exceeds the threshold.
    pub lagging_groups: u64,
    /// The lowest segment that a group needs; 0 without groups.
    pub min_log_segment: u32,
    /// The highest segment in which a group's needed records start; 0 without groups.
    pub max_log_segment: u32,
    /// The most segments that a group lies behind the active one.
    pub max_lag_segments: u64,
    /// The lag warning threshold in segments; 0 = disabled.
    pub lag_warn_threshold: u64,
    /// Whether any group exceeds the threshold.
    pub lag_warning: bool,
}

/// Computes lag from `segments`, the first segment that each group needs. Pure.
pub fn raft_status(
    segments: impl IntoIterator<Item = u32>,
    active: u32,
    lag_warn_segments: u64,
) -> RaftStatus {
    let mut status = RaftStatus { lag_warn_threshold: lag_warn_segments, ..RaftStatus::default() };
    for segment in segments {
        let lag = u64::from(active.saturating_sub(segment));
        let first = status.group_count == 0;
        status.group_count += 1;
        status.min_log_segment = if first { segment } else { status.min_log_segment.min(segment) };
        status.max_log_segment = status.max_log_segment.max(segment);
        status.max_lag_segments = status.max_lag_segments.max(lag);
        status.lagging_groups += u64::from(lag_warn_segments > 0 && lag > lag_warn_segments);
    }
    status.lag_warning = status.lagging_groups > 0;
    status
}

/// A snapshot of WAL statistics. Counters reset on open.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WalStatus {
    /// The segment that takes records; the last one when read-only, 0 without any.
    pub active_segment: u32,
    /// Segments.
    pub segment_count: u64,
    /// Bytes of the active segment's header and records.
    pub active_bytes: u64,
    /// Segments that were removed.
    pub segments_removed: u64,
    /// Record counts of the WAL.
    pub record_counts: RecordCounts,
    /// Segments with Raft records.
    pub segments_with_raft_records: u64,
    /// Obsolete segments with Raft records.
    pub removable_raft_segments: u64,
    /// Share of Raft records among all.
    pub typed_record_ratio: f64,
    /// Whether Raft records exceed a warning threshold.
    pub typed_record_warning: bool,
    /// The warning text; empty if there is none.
    pub typed_record_reason: String,
    /// Watchdog passes that removed segments.
    pub auto_gc_runs: u64,
    /// Segments that they removed.
    pub auto_gc_removed: u64,
    /// When the last one did, in seconds since the Unix epoch; 0 if none.
    pub auto_gc_last_unix: u64,
}

/// Watchdog counters since open.
#[derive(Default)]
pub(crate) struct Counters {
    runs: AtomicU64,
    removed: AtomicU64,
    last_unix: AtomicU64,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Runs one watchdog pass and returns its decision.
    ///
    /// # Errors
    /// Manifest and I/O errors. Remaining segments are left for a later pass.
    pub fn watchdog_step(&self) -> Result<Decision> {
        self.health.check_writable()?;
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };

        let mut install = self.install.lock();
        let state = install.manifest.state();
        let recorded = state.wal_floor;
        let floor = self.wal.log_floor(state, self.flush_floor(None));
        let decision = self.decide_for(floor);
        let Some(below) = decision.remove_below else { return Ok(decision) };

        // ORDER: delete WAL segments only after the manifest edit that makes them obsolete.
        if below > recorded {
            self.record(&mut install, &[Edit::WalFloor { segment: below }], true)?;
        }

        let before = batch_log.segments_removed();
        let released = batch_log.release_below(below);
        let removed = batch_log.segments_removed().saturating_sub(before);
        if removed > 0 {
            let counters = &self.watchdog;
            counters.runs.fetch_add(1, Ordering::Relaxed);
            counters.removed.fetch_add(removed, Ordering::Relaxed);
            counters.last_unix.store(self.clock.unix_ms() / 1000, Ordering::Relaxed);
        }
        released.inspect_err(|error| self.health.poison_if_fatal(error))?;
        Ok(decision)
    }

    fn decide_for(&self, floor: u32) -> Decision {
        let segments: Vec<_> = match self.wal.log() {
            Some(batch_log) => {
                let tally = batch_log.tally_of_segments();
                batch_log.segments().iter().map(|s| (s.number, tally.of_segment(s.number))).collect()
            }
            None => self.wal_segments().iter().map(|s| (s.number, s.counts)).collect(),
        };
        let active = segments.last().map_or(0, |(number, _)| *number);
        let mut options = self.options.watchdog;
        if self.wal.typed_from() > 0 {
            // A host that manages typed record retention may log nothing else, so only the segment count is
            // meaningful.
            options.warn_ratio = 0.0;
        }
        decide(&Inputs { segments: &segments, active, floor }, &options)
    }

    /// Returns the WAL status. Takes no lock that is held across I/O.
    pub fn wal_status(&self) -> WalStatus {
        let decision = self.decide_for(self.wal.recorded_floor());
        let segments: Vec<WalSegment> = self.wal_segments();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        WalStatus {
            active_segment: segments.last().map_or(0, |s| s.number),
            segment_count: segments.len() as u64,
            active_bytes: segments.last().map_or(0, |s| s.bytes),
            segments_removed: self.wal.log().map_or(0, crate::wal::BatchLog::segments_removed),
            record_counts: self.record_counts(),
            segments_with_raft_records: decision.segments_with_raft_records as u64,
            removable_raft_segments: decision.removable_raft_segments as u64,
            typed_record_ratio: decision.typed_record_ratio,
            typed_record_warning: decision.warn,
            typed_record_reason: decision.reason,
            auto_gc_runs: load(&self.watchdog.runs),
            auto_gc_removed: load(&self.watchdog.removed),
            auto_gc_last_unix: load(&self.watchdog.last_unix),
        }
    }

    /// How far Raft groups lag. Takes no lock that is held across I/O.
    pub fn raft_status(&self) -> RaftStatus {
        let (tally, active) = self.wal.tally();
        let pointers = self.catalog.raft_pointers_by_group();
        let segment_of =
            |group: &u64| pointers.get(group).and_then(RaftPointer::position).map(|at| at.segment);
        let without_pointer = tally.groups().iter().filter(|(group, _)| segment_of(group).is_none());
        let segments: Vec<u32> = pointers
            .keys()
            .filter_map(segment_of)
            .chain(without_pointer.map(|(_, span)| span.first.segment))
            .collect();
        raft_status(segments, active, self.options.watchdog.lag_warn_segments)
    }
}

#[cfg(test)]
mod tests;
