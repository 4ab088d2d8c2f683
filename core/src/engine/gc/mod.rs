//! Value-log garbage collection. Rewrites the tables that reference victim segments and moves their live
//! values to the head segment. GC bypasses the write path, so it cannot race with writes to the same keys.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. victims chosen among sealed segments | nothing |
//! | b. writers drained, memtables that reference victims flushed, victims sampled | tables that reference them |
//! | c. each such table rewritten in its level; key, version and seq are kept | as a compaction: sync, then edit |
//! | d. manifest edit {remove segment}, once unreferenced | the file, deleted by the next open |
//! | e. file unlinked | nothing to do |
//!
//! 1. An automatic *job* covers one bucket; a manual job may cover all. A bucket has at most one job.
//! 2. A writer that appended a value before its segment was sealed may publish the pointer after step a, and
//!    so may a flush or merge that moves values. Both count as *in flight*; step b waits until all that were
//!    at step a have left.
//! 3. The jobs of a pass form one *sweep*. Each table rewrite and each compaction moves values out of the
//!    victims of all jobs, so a table is rewritten about once. Moving is always safe; only the removal relies
//!    on the sample.
//! 4. Buckets are reserved after the victims are picked; segments that another job freed in between are
//!    skipped. From then on, only this job removes segments from these buckets.
//! 5. A pass is due at an interval, when the value log has grown, on a full disk, and after a pass that found
//!    victims. Its steps run on any number of threads. A step rewrites one table. Load is checked between
//!    steps, and GC pauses while it is high.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::vlog::SEGMENT_HEADER_BYTES;

use crate::engine::Engine;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::{GcPlan, SegmentUse, pick_victims};

mod collector;
mod growth;
mod pass;
mod relocate;
pub(super) mod reuse;
mod segments;
mod stats;
mod step;
mod verify;
mod victims;

pub(crate) use collector::Collector;
pub use pass::GcTick;
pub(super) use relocate::Relocator;
pub(crate) use segments::{Segments, Uninstalled};
pub use stats::{GcStats, HeadInfo};
pub(crate) use step::CollectStep;
pub use verify::{Contradiction, Refusal};

/// A value-log segment: bucket and number.
pub type SegmentId = (u16, u32);

/// What a collection freed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcReport {
    /// Segments that became unreferenced. Their files are deleted after the last reader finishes.
    pub segments: u64,
    /// Bytes of those segments.
    pub bytes: u64,
    /// Bytes of live values that were moved.
    pub moved_bytes: u64,
    /// Segments excluded from GC because they failed verification.
    pub refused: u64,
}

/// The result of a GC step.
#[derive(Debug)]
pub enum GcStep {
    /// Waiting for in-flight writers or flushes. Run pending flushes, then step again.
    Wait,
    /// Something was done; step again.
    Again,
    /// Done.
    Done(GcReport),
}

/// A segment to collect.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Victim {
    pub(crate) id: SegmentId,
    pub(crate) bytes: u64,
}

impl From<&SegmentUse> for Victim {
    fn from(s: &SegmentUse) -> Self {
        Self { id: (s.bucket, s.segment), bytes: s.bytes }
    }
}

/// Segments that are collected together.
#[derive(Debug)]
pub(crate) struct SegmentBatch {
    pub(crate) buckets: Vec<u16>,
    /// Victims not yet removed.
    pub(crate) victims: Vec<Victim>,
    /// Identifies the writers that were in flight when the victims were sealed. The job waits for them.
    barrier: u64,
    verified: bool,
    is_automatic: bool,
    is_started: bool,
    pub(crate) report: GcReport,
}

/// A manual collection under way: its caller drives it with [`Engine::gc_step`].
#[derive(Debug)]
pub struct Collection {
    job: SegmentBatch,
    /// The segments that wait for the space that the job's victims free.
    later: BTreeSet<SegmentId>,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Starts collecting all segments whose garbage ratio is at least `discard_ratio`, except in buckets that
    /// another caller or thread is collecting. It replaces automatic jobs that wait for their next step. If
    /// the copies would take more than half of the free space, it works in several sweeps, as long as one
    /// fits.
    ///
    /// # Errors
    /// [`Error::GcRejected`] if that leaves no bucket; [`Error::NothingToCollect`];
    /// [`Error::InvalidArgument`] for a ratio that is not between 0 and 1.
    pub fn gc_start(&self, discard_ratio: f64) -> Result<Collection> {
        self.health.check_writable()?;
        if !(discard_ratio > 0.0 && discard_ratio < 1.0) {
            return Err(Error::InvalidArgument(alloc::format!(
                "discard_ratio {discard_ratio} is not between 0 and 1"
            )));
        }
        self.gc_start_with(pick_victims(&self.collectable_segments(), discard_ratio))
    }

    /// Starts a manual collection of those segments whose buckets can be reserved.
    pub(super) fn gc_start_with(&self, mut picked: Vec<SegmentUse>) -> Result<Collection> {
        // An automatic job between two steps gives way: without threads, nobody else would finish it. The
        // next pass finds what is left of its victims.
        for job in self.gc.take_queued(&picked) {
            if job.verified {
                self.gc_ended(&job);
            }
            self.gc.end(&job);
        }

        self.gc.reserve_manual(&mut picked)?;
        // The first sweep must not move values into a victim of a later one.
        self.seal_heads(&picked);
        let buckets = buckets_of(&picked);
        let first = self.take_fitting_victims(&mut picked);
        let job = SegmentBatch { buckets, ..self.gc_job(&first, false) };
        if job.victims.is_empty() && picked.is_empty() {
            self.gc.end(&job);
            return Err(Error::NothingToCollect);
        }
        Ok(Collection { job, later: picked.iter().map(SegmentUse::id).collect() })
    }

    /// Seals those of `segments` that are heads. A head would keep receiving values, among them those that
    /// its own collection moves.
    fn seal_heads(&self, segments: &[SegmentUse]) {
        for s in segments.iter().filter(|s| s.head) {
            self.vlog.seal_head(s.bucket, s.segment);
        }
    }

    /// Builds a job from the segments in `picked` that still exist. The caller has reserved their buckets.
    fn gc_job(&self, picked: &[SegmentUse], is_automatic: bool) -> SegmentBatch {
        self.seal_heads(picked);
        self.gc.note_picked(picked.iter().map(|s| (s.bucket, s.segment)));
        // ORDER: victims are sealed and known, so writers and merges that enter from now on add no reference
        // to them.
        let barrier = self.in_flight.barrier();
        let buckets = buckets_of(picked);
        debug_assert!(!is_automatic || buckets.len() <= 1, "an automatic job has one bucket (invariant 1)");
        // ORDER: list after reserving the buckets, when only this job can remove their segments. Another job
        // may have freed some of `picked` earlier, which must not be mistaken for corruption.
        let existing = self.value_segments().list();
        let victims: Vec<Victim> =
            picked.iter().map(Victim::from).filter(|v| existing.iter().any(|s| s.id() == v.id)).collect();
        SegmentBatch {
            buckets,
            victims,
            barrier,
            verified: false,
            is_automatic,
            is_started: false,
            report: GcReport::default(),
        }
    }

    /// One step of a collection. After an error the collection is over.
    ///
    /// # Errors
    /// Returns the error of a failed table rewrite or manifest edit.
    pub fn gc_step(&self, gc: &mut Collection) -> Result<GcStep> {
        self.gc_step_unless(gc, &|| false)
    }

    /// Like [`Engine::gc_step`]. A cancelled step ends the collection with [`Error::Busy`].
    pub(super) fn gc_step_unless(
        &self,
        gc: &mut Collection,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<GcStep> {
        let result = self.retry_with_reserve(|| self.gc_step_inner(gc, is_cancelled));
        if !matches!(result, Ok(GcStep::Wait | GcStep::Again)) {
            self.gc.end(&gc.job);
        }
        if let Err(error) = &result
            && !is_transient(error)
            && !matches!(error, Error::ReadOnly(_) | Error::Closed)
        {
            self.health.poison(error);
        }
        result
    }

    fn gc_step_inner(&self, gc: &mut Collection, is_cancelled: &dyn Fn() -> bool) -> Result<GcStep> {
        let Collection { job, later } = gc;
        debug_assert!(!job.is_automatic, "an automatic job must run from the queue");
        self.health.check_writable()?;
        let Some(action) = self.gc_next_action(job)? else { return Ok(GcStep::Wait) };
        self.schedule.merging(|| self.gc_run_action(job, action, is_cancelled))?;
        if !job.victims.is_empty() {
            return Ok(GcStep::Again);
        }

        if let Some(victims) = self.take_next_victims(later) {
            let next = self.gc_job(&victims, false);
            *job = SegmentBatch { buckets: core::mem::take(&mut job.buckets), report: job.report, ..next };
            return Ok(GcStep::Again);
        }
        self.gc_ended(job);
        Ok(GcStep::Done(job.report))
    }

    /// The victims of a manual collection's next sweep. `None` also if none fits, as when readers keep the
    /// last ones.
    fn take_next_victims(&self, later: &mut BTreeSet<SegmentId>) -> Option<Vec<SegmentUse>> {
        if later.is_empty() {
            return None;
        }
        let mut segments = self.collectable_segments();
        segments.retain(|s| later.contains(&s.id()));
        let mut victims = self.take_fitting_victims(&mut segments);
        let room = self.space.plan().left_after(0)?;
        victims.truncate(victims::count_within(&victims, room));

        for victim in &victims {
            later.remove(&victim.id());
        }
        (!victims.is_empty()).then_some(victims)
    }

    /// Cancels a collection. Values already relocated stay relocated.
    pub fn gc_abandon(&self, gc: Collection) {
        self.gc.end(&gc.job);
    }

    /// Segments excluded from GC because they failed verification.
    pub fn gc_refusals(&self) -> Vec<Refusal> {
        self.gc.refusals()
    }

    /// Returns the current statistics of value-log GC.
    pub fn gc_stats(&self) -> GcStats {
        let counters = self.counters.shared.values();
        let mut uses = self.segment_uses();
        uses.retain(|s| s.live <= s.bytes);
        let queued = pick_victims(&uses, self.options.gc.discard_ratio);
        let heads = self.vlog.segments().into_iter().filter(|s| s.head);
        let pending = self.retired.file_count();
        let plan = GcPlan::new(&self.options.gc, self.gc_load_of(&self.scores_now()));
        GcStats {
            gc_runs: counters.gc_runs,
            segments_removed: counters.gc_segments,
            head_updates: self.vlog.head_updates(),
            gc_parallelism: plan.parallelism() as u64,
            discard_queue: queued.len() as u64,
            pending_deletes: pending as u64,
            heads: heads
                .map(|s| {
                    let len = s.size.saturating_sub(SEGMENT_HEADER_BYTES);
                    (s.bucket, HeadInfo { len, offset: s.size, fid: s.segment })
                })
                .collect(),
            ..self.gc.stats()
        }
    }
}

fn buckets_of(segments: &[SegmentUse]) -> Vec<u16> {
    let mut buckets: Vec<u16> = segments.iter().map(|s| s.bucket).collect();
    buckets.sort_unstable();
    buckets.dedup();
    buckets
}

/// A value-log event: see [`crate::heat::Signals::value_log`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueLogStep {
    /// A bucket got a new head.
    Rotated(crate::vlog::Rotation),
    /// A collection started.
    Started {
        /// Its buckets.
        buckets: Vec<u16>,
        /// Segments that it collects.
        segments: usize,
        /// Their bytes.
        bytes: u64,
    },
    /// A table was merged.
    Merged {
        /// Bytes of values that moved out of victims.
        moved_bytes: u64,
    },
    /// A segment was excluded from GC.
    Refused(Refusal),
    /// A segment became unreferenced.
    Collected {
        /// Its bucket.
        bucket: u16,
        /// Its number.
        segment: u32,
        /// Its bytes.
        bytes: u64,
    },
    /// The file of a segment was unlinked.
    Removed {
        /// Its bucket.
        bucket: u16,
        /// Its number.
        segment: u32,
    },
    /// A collection ended.
    Ended {
        /// Its buckets.
        buckets: Vec<u16>,
        /// What it freed.
        report: GcReport,
    },
    /// Automatic collection did not start under load.
    Skipped,
}

impl core::fmt::Display for ValueLogStep {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Rotated(r) => {
                write!(f, "bucket {} rotated to segment {}", r.bucket, r.segment)?;
                match r.left {
                    Some((segment, bytes)) => {
                        write!(f, " after {segment} of {bytes} bytes, {} values", r.entries)
                    }
                    None => Ok(()),
                }
            }
            Self::Started { buckets, segments, bytes } => {
                write!(f, "collection of {segments} segments, {bytes} bytes, in buckets {buckets:?} started")
            }
            Self::Merged { moved_bytes } => write!(f, "collection moved {moved_bytes} bytes of a table"),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Collected { bucket, segment, bytes } => {
                write!(f, "segment {segment} of bucket {bucket}, {bytes} bytes, is no longer referenced")
            }
            Self::Removed { bucket, segment } => {
                write!(f, "segment {segment} of bucket {bucket} was removed")
            }
            Self::Ended { buckets, report } => write!(
                f,
                "collection in buckets {buckets:?} freed {} segments, {} bytes, and moved {} bytes",
                report.segments, report.bytes, report.moved_bytes
            ),
            Self::Skipped => f.write_str("collection is waiting for flushes and compactions"),
        }
    }
}

impl ValueLogStep {
    /// Formats the event as text.
    pub fn describe(&self) -> String {
        self.to_string()
    }
}
