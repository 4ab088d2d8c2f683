//! Chooses the victims of the next sweep, within the limits of the disk.

use alloc::vec::Vec;

use crate::engine::Engine;
use crate::engine::space::{Plan, Room};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::{SegmentUse, SweepLimits, flush_first, linked_segments};

/// A segment that a checkpoint keeps is still collected if only this fraction is live. Otherwise a series of
/// overlapping checkpoints would keep its garbage for ever.
const LINKED_LIVE_SHARE: u64 = 4;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns the victims of the next sweep, and tells compactions which other segments to drain.
    pub(super) fn pick_sweep(&self) -> Result<Vec<SegmentUse>> {
        let (mut segments, kept_bytes) = self.sweepable_segments()?;
        debug_assert!(segments.iter().all(|s| s.live <= s.bytes), "an overcounted segment is a candidate");
        let log_bytes = kept_bytes + segments.iter().map(|s| s.bytes).sum::<u64>();
        self.space.note_live_values(kept_bytes + segments.iter().map(|s| s.live).sum::<u64>());
        self.space.note_needed_for_gc(0);

        let plan = self.measure_space();
        let is_roomy = plan.room >= Room::Roomy;
        let is_last_resort = self.lacks_spare_space();
        let limits = SweepLimits {
            discard_ratio: self.options.gc.discard_ratio,
            segment_bytes: if is_last_resort { 0 } else { self.gc_segment_bytes() },
            garbage_bytes_max: plan.garbage_bytes_max,
            moved_bytes_max: plan.sweep_bytes_max,
            kept_bytes,
            is_last_resort,
        };

        let view = self.view();
        let tables = Vec::from_iter(view.tables.tables().map(|t| t.meta()).filter(|t| t.props.pointers > 0));
        let table_bytes: u64 = tables.iter().map(|table| table.file_bytes).sum();
        let mut picked = limits.pick(&segments, &tables);
        if picked.is_empty() && plan.room < Room::Ample {
            let unlimited = SweepLimits { moved_bytes_max: u64::MAX, ..limits }.pick(&segments, &tables);
            picked.extend(self.pick_large_victim(&plan, unlimited, &segments));
        }
        drop(view);

        let hidden_bytes = self.values_hidden_by_memtable(log_bytes);
        if flush_first(hidden_bytes, log_bytes + table_bytes, limits.discard_ratio, limits.segment_bytes) {
            // Keep the growth counter, so that another check follows the flush.
            match self.rotate_memtable() {
                Ok(()) | Err(Error::Busy(_)) => self.signals.work_ready(),
                Err(error) => return Err(error),
            }
        } else {
            // The next check comes after a fraction of this.
            let watched_bytes = if is_roomy { log_bytes } else { log_bytes.min(plan.garbage_bytes_max) };
            self.gc.growth.reset(watched_bytes, self.gc_segment_bytes());
        }

        segments.retain(|s| is_roomy && limits.is_worth_draining(s));
        // A head would keep receiving values while it is drained.
        for head in segments.iter().filter(|s| s.head) {
            self.vlog.seal_head(head.bucket, head.segment);
        }
        self.gc.set_draining(segments.iter().map(SegmentUse::id).collect());

        // Wholly dead segments must not wait for the table rewrites of another bucket's job.
        if !is_roomy && picked.iter().any(|s| s.live == 0) {
            picked.retain(|s| s.live == 0);
        }
        Ok(picked)
    }

    /// The segments whose collection would free their space, and the size of those that must stay for now.
    fn sweepable_segments(&self) -> Result<(Vec<SegmentUse>, u64)> {
        let linked = match self.measure_space().room {
            Room::Ample => Vec::new(),
            _ => linked_segments(self.fs(), self.dir())?,
        };
        // A flush may begin or end while the segments are listed.
        let before = self.gc.candidates();
        let mut segments = self.collectable_segments();
        let installed = before.or_else(|| self.gc.candidates());
        let must_stay = |s: &mut SegmentUse| {
            let is_new = installed.as_ref().is_some_and(|ids| ids.binary_search(&s.id()).is_err());
            // A new segment may look dead only because its tables are not installed yet. Deleting a
            // hard-linked one frees nothing, while the copies of its live values take space.
            is_new || (linked.binary_search(&s.id()).is_ok() && s.live > s.bytes / LINKED_LIVE_SHARE)
        };
        let kept_bytes = segments.extract_if(.., must_stay).map(|s| s.bytes).sum();
        Ok((segments, kept_bytes))
    }

    /// A segment that is too large for an ordinary sweep: one of the `wanted` victims, or else one that is to
    /// be split.
    fn pick_large_victim(
        &self,
        plan: &Plan,
        mut wanted: Vec<SegmentUse>,
        segments: &[SegmentUse],
    ) -> Option<SegmentUse> {
        let fits = |s: &&SegmentUse| s.live <= plan.victim_bytes_max;
        wanted.retain(|s| s.live > plan.sweep_bytes_max);
        if let Some(victim) = wanted.iter().find(fits) {
            return Some(*victim);
        }
        let needed = wanted.iter().map(|s| plan.free_bytes_for_victim(s.live)).min();
        // If that much is free, the sweep only waits for readers.
        self.space.note_needed_for_gc(needed.filter(|needed| *needed > plan.free_bytes).unwrap_or(0));
        // A newer segment is oversized only by a single value, which cannot be split.
        let oversized =
            segments.iter().filter(|s| s.live > plan.split_bytes && self.vlog.predates_open(s.id()));
        oversized.filter(fits).max_by_key(|s| s.live).copied()
    }

    /// Takes the cheapest of `segments`, at least one, whose live values fit in half of the free space.
    pub(in crate::engine) fn take_fitting_victims(&self, segments: &mut Vec<SegmentUse>) -> Vec<SegmentUse> {
        let live_bytes = segments.iter().map(|s| s.live).sum();
        self.probe_for_sweep(live_bytes);
        let room = self.measure_space().free_bytes / 2;
        if live_bytes <= room {
            return core::mem::take(segments);
        }

        segments.sort_by_key(|s| s.live);
        let count = count_within(segments, room).max(1);
        segments.drain(..count).collect()
    }

    /// The segment size that GC plans with. On a small disk it is half of the free space, so that GC starts
    /// in time.
    pub(super) fn gc_segment_bytes(&self) -> u64 {
        self.options.value_log_segment_bytes.min(self.space_share().saturating_mul(4))
    }

    /// Estimates how many of `log_bytes` the active memtable shadows: the size of its own separated values
    /// plus an average value per delete, or everything if it has a range delete. Inline values are ignored,
    /// since they rarely overwrite large ones.
    fn values_hidden_by_memtable(&self, log_bytes: u64) -> u64 {
        let view = self.view.load();
        if view.active.has_range_deletes() {
            return log_bytes;
        }
        let mut bytes = 0u64;
        let mut pointers = 0u64;
        for table in view.tables.tables() {
            bytes = bytes.saturating_add(table.value_bytes());
            pointers = pointers.saturating_add(table.meta().props.pointers);
        }
        let usual = bytes.checked_div(pointers).unwrap_or(0);
        let referenced: u64 = view.active.live().values().sum();
        referenced.saturating_add(view.active.deletes().saturating_mul(usual))
    }
}

/// How many of the first `segments` have at most `live_bytes` together.
pub(super) fn count_within(segments: &[SegmentUse], live_bytes: u64) -> usize {
    let mut sum = 0;
    for (count, segment) in segments.iter().enumerate() {
        sum += segment.live;
        if sum > live_bytes {
            return count;
        }
    }
    segments.len()
}
