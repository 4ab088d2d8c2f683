//! Automatic value-log GC. Each pass creates at most one job per bucket.
//!
//! A pass starts only after all jobs of the previous one have ended. Otherwise freshly relocated values, which no
//! table references yet, would look like garbage.

use alloc::vec::Vec;

use super::step::CollectStep;
use super::{GcState, Job, ValueLogStep};
use crate::engine::state::is_transient;
use crate::engine::{Engine, Work};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::{GcLoad, GcPlan, flush_first, jobs_of, pick_automatic};

/// What [`Engine::gc_tick`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcTick {
    /// Nothing is worth collecting.
    Nothing,
    /// The previous pass is still running.
    Running,
    /// Something is worth collecting, but flushes and compactions come first.
    Skipped,
    /// This many jobs were queued for [`Engine::next_collection`].
    Started(usize),
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The flush and compaction backlog.
    pub fn gc_load(&self) -> GcLoad {
        self.gc_load_of(&self.scores())
    }

    pub(super) fn gc_load_of(&self, scores: &crate::compact::Scores) -> GcLoad {
        GcLoad { score: scores.max(), backlog: self.view.load().sealed.len() + scores.due() }
    }

    /// Picks victim segments and queues jobs for them. Seals the memtable if it may shadow many values, so that the
    /// next pass counts that garbage.
    ///
    /// # Errors
    /// [`Error::ReadOnly`], [`Error::Closed`], or an error from rotating the memtable.
    pub fn gc_tick(&self) -> Result<GcTick> {
        self.health.check_writable()?;
        if self.health.is_stopping() {
            return Ok(GcTick::Nothing);
        }
        if self.gc.lock().automatic > 0 {
            return Ok(GcTick::Running);
        }
        let options = &self.options.gc;
        let segment_bytes = self.options.value_log_segment_bytes;
        // When space is low, head segments of any size are candidates.
        let worth_bytes = if self.is_short_of_space() { 0 } else { segment_bytes };
        let stats = self.collectable_segments();
        let log_bytes: u64 = stats.iter().map(|s| s.bytes).sum();
        if flush_first(
            self.values_hidden_by_memtable(log_bytes),
            log_bytes,
            options.discard_ratio,
            worth_bytes,
        ) {
            // Keep the growth counter, so that another check follows the flush.
            match self.rotate_memtable() {
                Ok(()) | Err(Error::Busy(_)) => self.signals.work_ready(),
                Err(error) => return Err(error),
            }
        } else {
            self.growth.looked(log_bytes, segment_bytes);
        }
        let mut picked = pick_automatic(&stats, options.discard_ratio, worth_bytes);
        if self.is_short_of_space() {
            // Live values are copied before any space is freed.
            let free = self.directory.free_bytes();
            picked.retain(|s| s.live <= free / 2);
        }
        if picked.is_empty() {
            return Ok(GcTick::Nothing);
        }
        match GcPlan::new(options, self.gc_load()) {
            GcPlan::Skip => {
                self.gc_counters.skipped();
                self.signals.value_log(&ValueLogStep::Skipped);
                return Ok(GcTick::Skipped);
            }
            GcPlan::Run { reduced: true, .. } => self.gc_counters.throttled(),
            GcPlan::Run { .. } => {}
        }
        let mut jobs = jobs_of(&picked, segment_bytes);
        {
            let mut gc = self.gc.lock();
            jobs.retain(|bucket, _| !gc.buckets.contains(bucket));
            gc.buckets.extend(jobs.keys());
            gc.automatic += jobs.len();
        }
        let jobs: Vec<Job> = jobs.values().map(|segments| self.gc_job(segments, true)).collect();
        let (jobs, over): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(|job| !job.victims.is_empty());
        let count = jobs.len();
        let mut gc = self.gc.lock();
        over.iter().for_each(|job| gc.end(job));
        gc.queue.extend(jobs);
        drop(gc);
        Ok(if count == 0 { GcTick::Nothing } else { GcTick::Started(count) })
    }

    /// Estimates how many of `log_bytes` the active memtable shadows: the size of its own separated values plus an
    /// average value per delete, or everything if it has a range delete. Inline values are ignored, since they
    /// rarely overwrite large ones.
    fn values_hidden_by_memtable(&self, log_bytes: u64) -> u64 {
        let view = self.view.load();
        if view.active.has_range_deletes() {
            return log_bytes;
        }
        let (mut bytes, mut pointers) = (0u64, 0u64);
        for table in view.tables.tables() {
            bytes = bytes.saturating_add(table.value_bytes());
            pointers = pointers.saturating_add(table.meta().props.pointers);
        }
        let usual = bytes.checked_div(pointers).unwrap_or(0);
        let named: u64 = view.active.live().values().sum();
        named.saturating_add(view.active.deletes().saturating_mul(usual))
    }

    /// The next step of an automatic collection, claimed for the caller; `None` when there is none now, because
    /// none is due, writers or flushes must come first, or the load is too high.
    pub fn next_collection(&self) -> Option<Work<I>> {
        let waiting = self.gc.lock().queue.len();
        if waiting == 0 || self.health.is_stopping() || self.health.check_writable().is_err() {
            return None;
        }
        let allowed = GcPlan::new(&self.options.gc, self.gc_load()).parallelism();
        for _ in 0..waiting {
            let mut job = take_job(&mut self.gc.lock(), allowed)?;
            match self.gc_next_action(&mut job) {
                Ok(Some(action)) => return Some(Work::Collect(CollectStep::new(job, action))),
                Ok(None) => self.gc.lock().queue.push(job),
                Err(error) => {
                    self.gc.lock().end(&job);
                    if !is_transient(&error) {
                        self.health.poison(&error);
                    }
                }
            }
        }
        None
    }

    /// Do automatic jobs wait or run?
    pub fn has_collections(&self) -> bool {
        self.gc.lock().automatic > 0
    }
}

/// Takes the first runnable job, given a limit of `allowed` concurrent jobs.
fn take_job(gc: &mut GcState, allowed: usize) -> Option<Job> {
    if allowed == 0 {
        return None;
    }
    let may_start = gc.started < allowed;
    let at = gc.queue.iter().position(|job| job.is_started || may_start)?;
    let mut job = gc.queue.remove(at);
    if !job.is_started {
        job.is_started = true;
        gc.started += 1;
    }
    Some(job)
}
