//! The state that all GC jobs share: reserved buckets, the job queue and excluded segments. It does no I/O.
//!
//! A job holds its buckets from their reservation until [`Collector::end`]. The host is never called under
//! the lock.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::growth::Growth;
use super::reuse::Reused;
use super::stats::GcCounters;
use super::{GcStats, Refusal, SegmentBatch, SegmentId};
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vlog::{Sampled, SegmentUse};

/// Schedules value-log GC jobs.
#[derive(Default)]
pub(crate) struct Collector {
    state: Mutex<GcState>,
    pub(super) counters: GcCounters,
    pub(crate) growth: Growth,
    pub(crate) reused: Reused,
    /// The live bytes that the running sweep has yet to move, at most.
    unmoved_bytes: AtomicU64,
    /// Whether the engine starts passes by itself.
    pub(in crate::engine) is_automatic: bool,
    /// Whether a pass was requested. It is due as soon as none runs.
    is_pick_requested: AtomicBool,
}

#[derive(Default)]
struct GcState {
    /// Buckets that have a job.
    buckets: BTreeSet<u16>,
    /// Automatic jobs with no running step.
    queue: Vec<SegmentBatch>,
    /// Automatic jobs that have not ended, and those of them that were started.
    automatic: usize,
    started: usize,
    /// Manual collections that have not ended.
    manual: usize,
    /// The victims of all jobs.
    picked: Arc<BTreeSet<SegmentId>>,
    /// The last barrier of the automatic jobs.
    barrier: u64,
    /// Sealed segments that are dead enough, but not worth a rewrite of their tables.
    draining: Vec<SegmentId>,
    refused: BTreeMap<SegmentId, Refusal>,
    /// The segment lists of each [`super::Uninstalled`], oldest first.
    limits: Vec<Arc<Vec<SegmentId>>>,
    /// Sample counter, used to vary the start offset.
    samples: u64,
    last_sample: Option<(SegmentId, Sampled)>,
}

impl GcState {
    fn end(&mut self, job: &SegmentBatch) {
        for bucket in &job.buckets {
            self.buckets.remove(bucket);
        }
        Arc::make_mut(&mut self.picked).retain(|(bucket, _)| !job.buckets.contains(bucket));
        if job.is_automatic {
            debug_assert!(self.automatic > 0, "an automatic job has ended twice");
            self.automatic = self.automatic.saturating_sub(1);
            self.started = self.started.saturating_sub(usize::from(job.is_started));
        } else {
            self.manual = self.manual.saturating_sub(1);
        }
    }
}

impl Collector {
    pub(in crate::engine) fn new(is_automatic: bool) -> Self {
        Self { is_automatic, ..Self::default() }
    }

    pub(in crate::engine) fn request_pick(&self) {
        self.is_pick_requested.store(true, Ordering::Release);
    }

    pub(super) fn is_pick_requested(&self) -> bool {
        self.is_pick_requested.load(Ordering::Acquire)
    }

    pub(super) fn clear_pick_request(&self) {
        self.is_pick_requested.store(false, Ordering::Release);
    }

    pub(super) fn add_limit(&self, segments: Arc<Vec<SegmentId>>) {
        debug_assert!(segments.is_sorted(), "the binary search needs sorted candidates");
        self.state.lock().limits.push(segments);
    }

    pub(super) fn remove_limit(&self, segments: &Arc<Vec<SegmentId>>) {
        self.state.lock().limits.retain(|other| !Arc::ptr_eq(other, segments));
    }

    /// The segments, in order, to which automatic GC is limited.
    pub(super) fn candidates(&self) -> Option<Arc<Vec<SegmentId>>> {
        self.state.lock().limits.first().cloned()
    }

    /// Records the victims of a new job, whose buckets are reserved.
    pub(super) fn note_picked(&self, victims: impl Iterator<Item = SegmentId>) {
        Arc::make_mut(&mut self.state.lock().picked).extend(victims);
    }

    pub(super) fn picked(&self) -> Arc<BTreeSet<SegmentId>> {
        self.state.lock().picked.clone()
    }

    /// Reserves buckets for one manual job. Drops the segments of `picked` whose bucket already has a job.
    pub(super) fn reserve_manual(&self, picked: &mut Vec<SegmentUse>) -> Result<()> {
        let mut gc = self.state.lock();
        if picked.is_empty() {
            // A running manual GC may already have taken the candidates.
            let running = gc.manual > 0;
            return Err(if running { self.reject() } else { Error::NothingToCollect });
        }
        picked.retain(|s| !gc.buckets.contains(&s.bucket));
        if picked.is_empty() {
            return Err(self.reject());
        }
        gc.buckets.extend(picked.iter().map(|s| s.bucket));
        gc.manual += 1;
        Ok(())
    }

    fn reject(&self) -> Error {
        self.counters.rejected();
        Error::GcRejected
    }

    /// Reserves a bucket for each automatic job. Drops those whose bucket already has a job.
    pub(super) fn reserve_automatic(&self, jobs: &mut BTreeMap<u16, Vec<SegmentUse>>) {
        let mut gc = self.state.lock();
        jobs.retain(|bucket, _| !gc.buckets.contains(bucket));
        gc.buckets.extend(jobs.keys());
        gc.automatic += jobs.len();
    }

    /// Queues the jobs that have victims and returns their number. Ends the others.
    pub(super) fn enqueue(&self, jobs: Vec<SegmentBatch>, live_bytes: u64) -> usize {
        debug_assert!(
            jobs.iter().all(|job| job.is_automatic && !job.is_started),
            "expected new automatic jobs"
        );
        let (jobs, empty): (Vec<SegmentBatch>, Vec<SegmentBatch>) =
            jobs.into_iter().partition(|job| !job.victims.is_empty());
        let count = jobs.len();
        let mut gc = self.state.lock();
        for job in &empty {
            self.end_locked(&mut gc, job);
        }
        if let Some(last) = jobs.last() {
            gc.barrier = last.barrier;
            self.unmoved_bytes.fetch_add(live_bytes, Ordering::Relaxed);
        }
        gc.queue.extend(jobs);
        count
    }

    pub(super) fn queue_len(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Whether automatic jobs wait or run.
    pub(super) fn has_automatic(&self) -> bool {
        self.state.lock().automatic > 0
    }

    /// Takes the first runnable job, given a limit of `allowed` concurrent jobs.
    pub(super) fn take_job(&self, allowed: usize) -> Option<SegmentBatch> {
        if allowed == 0 {
            return None;
        }
        let mut gc = self.state.lock();
        let may_start = gc.started < allowed;
        let at = gc.queue.iter().position(|job| job.is_started || may_start)?;
        let mut job = gc.queue.remove(at);
        if !job.is_started {
            job.is_started = true;
            gc.started += 1;
        }
        debug_assert!(gc.started <= gc.automatic, "more jobs are started than exist");
        Some(job)
    }

    pub(super) fn requeue_front(&self, job: SegmentBatch) {
        self.state.lock().queue.insert(0, job);
    }

    pub(super) fn requeue_back(&self, job: SegmentBatch) {
        self.state.lock().queue.push(job);
    }

    /// Releases the buckets of a job.
    pub(super) fn end(&self, job: &SegmentBatch) {
        self.end_locked(&mut self.state.lock(), job);
    }

    fn end_locked(&self, gc: &mut GcState, job: &SegmentBatch) {
        gc.end(job);
        if gc.automatic == 0 {
            self.unmoved_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Takes the automatic jobs that are between two steps and hold a bucket of `segments`. The caller must
    /// end them.
    pub(super) fn take_queued(&self, segments: &[SegmentUse]) -> Vec<SegmentBatch> {
        let is_wanted = |job: &mut SegmentBatch| segments.iter().any(|s| job.buckets.contains(&s.bucket));
        self.state.lock().queue.extract_if(.., is_wanted).collect()
    }

    /// Ends the automatic jobs that are between two steps, which frees their buckets.
    pub(crate) fn abandon_queued(&self) {
        let mut gc = self.state.lock();
        for job in core::mem::take(&mut gc.queue).iter() {
            self.end_locked(&mut gc, job);
        }
    }

    /// Drops the victims of the automatic `job`, except the one of the sweep that has the fewest `live`
    /// bytes. The next pass can pick the others again.
    pub(super) fn narrow_sweep(&self, job: &mut SegmentBatch, live: &BTreeMap<SegmentId, u64>) {
        debug_assert!(job.is_automatic, "only an automatic sweep may be narrowed");
        let live_bytes = |id: &SegmentId| live.get(id).copied().unwrap_or(0);
        let mut gc = self.state.lock();
        let queued = gc.queue.iter().flat_map(|other| &other.victims);
        let cheapest = job.victims.iter().chain(queued).map(|v| v.id).min_by_key(live_bytes);

        job.victims.retain(|v| Some(v.id) == cheapest);
        Arc::make_mut(&mut gc.picked).retain(|id| Some(*id) == cheapest || !job.buckets.contains(&id.0));
        self.unmoved_bytes.store(gc.picked.iter().map(live_bytes).sum(), Ordering::Relaxed);
    }

    pub(super) fn set_draining(&self, segments: Vec<SegmentId>) {
        self.state.lock().draining = segments;
    }

    /// The segments that merges move values out of, the victims of jobs first.
    pub(super) fn moving(&self) -> Vec<SegmentId> {
        let gc = self.state.lock();
        gc.picked.iter().chain(&gc.draining).filter(|id| !gc.refused.contains_key(id)).copied().collect()
    }

    #[inline]
    pub(in crate::engine) fn unmoved_bytes(&self) -> u64 {
        self.unmoved_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn note_moved(&self, bytes: u64) {
        let lower = |left: u64| Some(left.saturating_sub(bytes));
        let _ = self.unmoved_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, lower);
    }

    /// The in-flight writers that the automatic jobs wait for; `None` without such jobs.
    pub(in crate::engine) fn sweep_barrier(&self) -> Option<u64> {
        let gc = self.state.lock();
        (gc.automatic > 0).then_some(gc.barrier)
    }

    pub(super) fn next_sample_number(&self) -> u64 {
        let mut gc = self.state.lock();
        gc.samples = gc.samples.wrapping_add(1);
        gc.samples
    }

    pub(super) fn note_sample(&self, id: SegmentId, sampled: Sampled) {
        self.counters.sampled(sampled.records, sampled.to - sampled.from);
        self.state.lock().last_sample = Some((id, sampled));
    }

    /// Excludes a segment from further GC.
    pub(super) fn refuse(&self, refusal: Refusal) {
        self.state.lock().refused.entry((refusal.bucket, refusal.segment)).or_insert(refusal);
    }

    pub(super) fn is_refused(&self, id: SegmentId) -> bool {
        self.state.lock().refused.contains_key(&id)
    }

    pub(in crate::engine) fn refused_ids(&self) -> Vec<SegmentId> {
        self.state.lock().refused.keys().copied().collect()
    }

    pub(super) fn refusals(&self) -> Vec<Refusal> {
        self.state.lock().refused.values().cloned().collect()
    }

    /// Drops excluded segments from the job, whichever job excluded them.
    pub(super) fn drop_refused(&self, job: &mut SegmentBatch) {
        let gc = self.state.lock();
        let before = job.victims.len();
        job.victims.retain(|v| !gc.refused.contains_key(&v.id));
        job.report.refused += (before - job.victims.len()) as u64;
    }

    /// The statistics of jobs and samples. The other fields are left at their defaults.
    pub(super) fn stats(&self) -> GcStats {
        let gc = self.state.lock();
        GcStats {
            gc_active: (gc.started + gc.manual) as u64,
            gc_scheduled: gc.automatic.saturating_sub(gc.started) as u64,
            last_sample: gc.last_sample,
            ..self.counters.values()
        }
    }
}
