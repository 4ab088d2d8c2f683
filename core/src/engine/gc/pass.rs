//! Automatic value-log GC. A pass chooses the victims of all buckets together, and creates one job for each
//! bucket. It starts only after the previous one has ended.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::vlog::SEGMENT_HEADER_BYTES;

use super::segments::live_bytes;
use super::step::CollectStep;
use super::verify::{Verifier, table_counts};
use super::{SegmentBatch, SegmentId, ValueLogStep};
use crate::engine::background::upkeep::Upkeep;
use crate::engine::state::is_transient;
use crate::engine::{Engine, Work};
use crate::error::Result;
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::{GcLoad, GcPlan, SegmentUse};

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

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The flush and compaction backlog.
    pub fn gc_load(&self) -> GcLoad {
        self.gc_load_of(&self.scores())
    }

    pub(super) fn gc_load_of(&self, scores: &crate::compact::Scores) -> GcLoad {
        GcLoad { score: scores.max(), backlog: self.view.load().sealed.len() + scores.due() }
    }

    /// Decides how many GC jobs may run. Compactions come first, unless they may be waiting for the space
    /// that GC frees.
    fn gc_plan(&self) -> GcPlan {
        let is_urgent =
            self.lacks_spare_space() || self.space.lacks_room_for_merges() || self.space.slowdown() > 0.0;
        GcPlan::new(
            &self.options.gc,
            if is_urgent { GcLoad { score: 0, backlog: 0 } } else { self.gc_load() },
        )
    }

    /// Picks victim segments and queues jobs for them. Seals the memtable if it may shadow many values, so
    /// that the next pass counts that garbage. [`Engine::next_work`] does this when it is due, so a host need
    /// not.
    ///
    /// # Errors
    /// [`crate::Error::ReadOnly`], [`crate::Error::Closed`], or an error from rotating the memtable.
    #[inline(never)]
    pub fn gc_tick(&self) -> Result<GcTick> {
        self.health.check_writable()?;
        if self.health.is_stopping() {
            return Ok(GcTick::Nothing);
        }
        if self.gc.has_automatic() {
            return Ok(GcTick::Running);
        }

        self.gc.clear_pick_request();
        let mut picked = self.pick_sweep()?;
        // A probe can find less free space, and giving up the reserve file adds some. Both change what fits.
        if self.probe_for_sweep(picked.iter().map(|s| s.live).sum()) {
            picked = self.pick_sweep()?;
        }
        if picked.is_empty() && self.yield_reserve_to_gc() {
            picked = self.pick_sweep()?;
        }
        if picked.is_empty() {
            return Ok(GcTick::Nothing);
        }

        match self.gc_plan() {
            GcPlan::Skip => {
                self.gc.counters.skipped();
                self.signals.value_log(&ValueLogStep::Skipped);
                return Ok(GcTick::Skipped);
            }
            GcPlan::Run { reduced: true, .. } => self.gc.counters.throttled(),
            GcPlan::Run { .. } => {}
        }

        let mut jobs = BTreeMap::<u16, Vec<SegmentUse>>::new();
        for s in &picked {
            jobs.entry(s.bucket).or_default().push(*s);
        }
        self.gc.reserve_automatic(&mut jobs);
        let live_bytes = jobs.values().flatten().map(|s| s.live).sum();
        let jobs: Vec<SegmentBatch> = jobs.values().map(|segments| self.gc_job(segments, true)).collect();
        let count = self.gc.enqueue(jobs, live_bytes);
        // Writers must leave the space that the sweep needs.
        self.measure_space();

        if count == 0 {
            return Ok(GcTick::Nothing);
        }
        // More segments may qualify once this pass has ended.
        self.gc.request_pick();
        self.signals.work_ready();
        Ok(GcTick::Started(count))
    }

    /// The next step of an automatic collection, claimed for the caller; `None` when there is none now,
    /// because none is due, writers or flushes must come first, or the load is too high.
    #[inline(never)]
    pub fn next_collection(&self) -> Option<Work<I>> {
        let waiting = self.gc.queue_len();
        if waiting == 0 || self.health.is_stopping() || self.health.check_writable().is_err() {
            return None;
        }
        let allowed = self.gc_plan().parallelism();
        for _ in 0..waiting {
            let mut job = self.gc.take_job(allowed)?;
            match self.gc_next_action(&mut job) {
                Ok(Some(action)) => {
                    return Some(Work::Collect(Upkeep::collect(CollectStep::new(job, action))));
                }
                Ok(None) => self.gc.requeue_back(job),
                Err(error) => {
                    self.gc.end(&job);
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
        self.gc.has_automatic()
    }

    /// Whether the engine is to call [`Engine::gc_tick`] now.
    pub(in crate::engine) fn is_victim_pick_due(&self) -> bool {
        let is_requested =
            || self.gc.is_pick_requested() && !self.health.is_stopping() && !self.has_collections();
        self.gc.is_automatic && (self.is_collection_due() || is_requested())
    }

    /// Enables growth tracking for [`Engine::is_collection_due`]. The open does so, unless automatic GC is
    /// off.
    pub fn watch_value_log(&self) {
        self.gc.growth.enable(self.gc_segment_bytes());
    }

    /// Whether the value log has grown enough to call [`Engine::gc_tick`] early. False while a pass runs,
    /// while a flush is pending (it will reveal more garbage), and if the database is read-only or closing.
    pub fn is_collection_due(&self) -> bool {
        self.gc.growth.exceeds_threshold()
            && self.health.check_writable().is_ok()
            && !self.health.is_stopping()
            && self.view.load().sealed.is_empty()
            && !self.has_collections()
    }

    /// Live bytes of each segment, as tables and memtables say.
    pub fn value_log_live(&self) -> BTreeMap<SegmentId, u64> {
        live_bytes(&self.view())
    }

    /// GC candidates with their live bytes. Omits retired segments, excluded segments and empty heads.
    pub(in crate::engine) fn collectable_segments(&self) -> Vec<SegmentUse> {
        let mut uses = self.segment_uses();
        uses.retain(|s| {
            let overcounted = s.live > s.bytes;
            if overcounted {
                Verifier::new(self).refuse_overcounted(s);
            }
            !overcounted
        });
        uses
    }

    /// Like [`Engine::collectable_segments`], but keeps segments whose live bytes exceed their size. Has no
    /// side effects.
    pub(super) fn segment_uses(&self) -> Vec<SegmentUse> {
        // Read the view first, so that the segment list covers everything it references.
        let view = self.view();
        let live = live_bytes(&view);
        let mut segments = self.value_segments().list();
        let refused: Vec<SegmentId> = self.gc.refused_ids();

        segments.retain(|s| {
            let is_empty_head = s.head && s.size <= SEGMENT_HEADER_BYTES;
            !refused.contains(&s.id()) && !is_empty_head
        });

        segments
            .iter()
            .map(|s| SegmentUse {
                bucket: s.bucket,
                segment: s.segment,
                bytes: s.size.saturating_sub(SEGMENT_HEADER_BYTES),
                live: live.get(&(s.bucket, s.segment)).copied().unwrap_or(0),
                head: s.head,
            })
            .map(|s| {
                // A sum above the size is no contradiction if it comes from shared records.
                let is_shared = s.live > s.bytes
                    && table_counts(&view, (s.bucket, s.segment)).all(|live| live <= s.bytes);
                if is_shared { SegmentUse { live: s.bytes, ..s } } else { s }
            })
            .collect()
    }
}
