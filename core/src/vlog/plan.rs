//! Value-log GC policy: when to run, and with what concurrency. Pure. `sweep` chooses the segments.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::discard::SegmentUse;
use super::sweep::SweepLimits;

/// The whole log's target garbage ratio, as a fraction of the discard ratio.
const GOAL_OF_RATIO: f64 = 0.4;
/// A memtable is flushed for GC only if it may shadow at least `1 / FLUSH_SHARE` of the segment size.
const FLUSH_SHARE: u64 = 16;
/// Approximate limit on the live bytes that one job relocates, in segments.
const MOVE_SEGMENTS: u64 = 2;

/// Value-log GC options.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GcOptions {
    /// Garbage ratio, between 0 and 1, at which automatic GC collects a segment.
    pub discard_ratio: f64,
    /// Jobs at once, each in a bucket of its own; at least 1.
    pub parallelism: usize,
    /// Compaction score, in thousandths, at which GC concurrency is halved.
    pub reduce_score: u64,
    /// Compaction score, in thousandths, at which GC pauses.
    pub skip_score: u64,
    /// Number of pending flushes and compactions at which GC concurrency is halved.
    pub reduce_backlog: usize,
    /// Number of pending flushes and compactions at which GC pauses.
    pub skip_backlog: usize,
    /// Share of a segment's bytes that is verified before it is collected, between 0 and 1.
    pub sample_size_ratio: f64,
    /// Caps the sample at this fraction (0 to 1) of a segment's maximum entry count. Ignored if that is
    /// unlimited.
    pub sample_count_ratio: f64,
    /// Sample from the first record instead of from a varying offset.
    pub sample_from_head: bool,
}

impl Default for GcOptions {
    fn default() -> Self {
        Self {
            discard_ratio: 0.5,
            parallelism: 1,
            reduce_score: 2000,
            skip_score: 4000,
            reduce_backlog: 4,
            skip_backlog: 8,
            sample_size_ratio: 0.01,
            sample_count_ratio: 0.01,
            sample_from_head: false,
        }
    }
}

/// The background load that GC competes with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcLoad {
    /// The highest compaction score, in thousandths.
    pub score: u64,
    /// Waiting flushes and due compactions.
    pub backlog: usize,
}

/// The GC concurrency allowed under the current load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcPlan {
    /// GC must not run: flushes and compactions need the disk.
    Skip,
    /// GC may run.
    Run {
        /// Number of concurrent jobs; at least 1.
        parallelism: usize,
        /// Whether the load has reduced it below what the options allow.
        reduced: bool,
    },
}

impl GcPlan {
    /// The plan for this load.
    pub fn new(options: &GcOptions, load: GcLoad) -> Self {
        if load.score >= options.skip_score || load.backlog >= options.skip_backlog {
            return Self::Skip;
        }
        let all = options.parallelism.max(1);
        if load.score >= options.reduce_score || load.backlog >= options.reduce_backlog {
            return Self::Run { parallelism: (all / 2).max(1), reduced: true };
        }
        Self::Run { parallelism: all, reduced: false }
    }

    /// Jobs at once; 0 for none.
    pub const fn parallelism(&self) -> usize {
        match self {
            Self::Skip => 0,
            Self::Run { parallelism, .. } => *parallelism,
        }
    }
}

/// The whole log's target garbage ratio, in thousandths.
pub fn goal_of(discard_ratio: f64) -> u64 {
    (discard_ratio.clamp(0.0, 1.0) * GOAL_OF_RATIO * 1000.0) as u64
}

/// Picks victims without regard to tables or free space, highest garbage ratio first. A head qualifies from a
/// sixteenth of `segment_bytes`; the caller must seal it.
pub fn pick_automatic(stats: &[SegmentUse], discard_ratio: f64, segment_bytes: u64) -> Vec<SegmentUse> {
    SweepLimits::new(discard_ratio, segment_bytes).pick(stats, &[])
}

/// Groups `picked` into one job per bucket, keeping the order. Each job gets at least one segment and up to
/// about two segments' worth of live bytes. The engine sets no such limit: it bounds each step instead.
pub fn jobs_of(picked: &[SegmentUse], segment_bytes: u64) -> BTreeMap<u16, Vec<SegmentUse>> {
    let mut jobs: BTreeMap<u16, Vec<SegmentUse>> = BTreeMap::new();
    for s in picked {
        let job = jobs.entry(s.bucket).or_default();
        let moves: u64 = job.iter().map(|s| s.live).sum();
        if job.is_empty() || moves.saturating_add(s.live) <= segment_bytes.saturating_mul(MOVE_SEGMENTS) {
            job.push(*s);
        }
    }
    jobs
}

/// Whether to flush a memtable that may shadow `memtable_bytes` before counting garbage. Its overwrites, of
/// its own values or of those in tables, are not accounted for before the flush.
pub fn flush_first(memtable_bytes: u64, log_bytes: u64, discard_ratio: f64, segment_bytes: u64) -> bool {
    let share = u128::from(memtable_bytes) * 2000;
    memtable_bytes >= segment_bytes / FLUSH_SHARE
        && share > u128::from(log_bytes) * u128::from(goal_of(discard_ratio))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rising_load_halves_gc_parallelism_and_then_stops_gc() {
        let options = GcOptions { parallelism: 4, ..GcOptions::default() };
        let run = |parallelism, reduced| GcPlan::Run { parallelism, reduced };
        let table = [
            (0, 0, run(4, false)),
            (1999, 3, run(4, false)),
            (2000, 0, run(2, true)),
            (3999, 0, run(2, true)),
            (0, 4, run(2, true)),
            (0, 7, run(2, true)),
            (4000, 0, GcPlan::Skip),
            (0, 8, GcPlan::Skip),
            (u64::MAX, usize::MAX, GcPlan::Skip),
        ];
        for (score, backlog, expected) in table {
            assert_eq!(GcPlan::new(&options, GcLoad { score, backlog }), expected, "{score} {backlog}");
        }
        let one = GcOptions { parallelism: 0, ..options };
        assert_eq!(GcPlan::new(&one, GcLoad { score: 2000, backlog: 0 }), run(1, true), "never below one");
        assert_eq!((run(3, true).parallelism(), GcPlan::Skip.parallelism()), (3, 0));
    }

    const fn segment(bucket: u16, segment: u32, bytes: u64, live: u64) -> SegmentUse {
        SegmentUse { bucket, segment, bytes, live, head: false }
    }

    fn numbers(picked: &[SegmentUse]) -> Vec<u32> {
        picked.iter().map(|s| s.segment).collect()
    }

    #[test]
    fn above_the_garbage_goal_the_deadest_segments_are_picked_even_below_the_ratio() {
        // 1: 60 % dead, 2: 40 %, 3: 30 %, 4: 10 %. Whole: 35 %; without 1: 24 %; without 2 as well: 16 %.
        let stats =
            [segment(0, 1, 100, 40), segment(0, 2, 100, 60), segment(0, 3, 100, 70), segment(0, 4, 100, 90)];
        assert_eq!(numbers(&pick_automatic(&stats, 0.5, 100)), [1, 2]);
        // A higher ratio has a higher goal (0.36): the whole log is below it.
        assert_eq!(numbers(&pick_automatic(&stats, 0.9, 100)), [0u32; 0]);
        // All that has the ratio goes, also below the goal.
        let calm = [segment(0, 1, 100, 40), segment(0, 2, 10_000, 10_000)];
        assert_eq!(numbers(&pick_automatic(&calm, 0.5, 100)), [1]);
    }

    #[test]
    fn picking_brings_garbage_below_the_goal_and_skips_fully_live_segments() {
        for live in 0..=100u64 {
            let stats: Vec<_> = (0..50).map(|n| segment(0, n, 100, (live + u64::from(n)).min(100))).collect();
            let picked = pick_automatic(&stats, 0.5, 100);
            assert!(picked.iter().all(|s| s.dead() > 0));
            let rest = stats.iter().filter(|s| !picked.contains(s));
            let dead: u64 = rest.map(SegmentUse::dead).sum();
            let moved: u64 = stats.iter().map(|s| s.live).sum();
            assert!(dead * 1000 <= 200 * (moved + dead), "{live}: {dead} of {moved}");
        }
    }

    #[test]
    fn a_small_head_is_left_alone_unless_it_is_wholly_dead() {
        let head = |bytes| SegmentUse { head: true, ..segment(0, 1, bytes, 1) };
        assert_eq!(numbers(&pick_automatic(&[head(99)], 0.5, 1600)), [0u32; 0]);
        assert_eq!(numbers(&pick_automatic(&[head(100)], 0.5, 1600)), [1]);
        assert_eq!(numbers(&pick_automatic(&[SegmentUse { live: 0, ..head(99) }], 0.5, 1600)), [1]);
    }

    #[test]
    fn a_job_is_of_one_bucket_and_moves_a_bounded_amount() {
        let picked = [
            segment(0, 1, 100, 90),
            segment(1, 1, 100, 500),
            segment(0, 2, 100, 90),
            segment(0, 3, 100, 90),
            segment(0, 4, 100, 20),
        ];
        let jobs = jobs_of(&picked, 100);
        assert_eq!(numbers(&jobs[&0]), [1, 2, 4]);
        assert_eq!(numbers(&jobs[&1]), [1], "at least one");
    }

    #[test]
    fn memtables_are_flushed_when_they_may_hide_enough() {
        assert!(flush_first(101, 1000, 0.5, 1600));
        assert!(!flush_first(100, 1000, 0.5, 1600), "a tenth is not above half the goal");
        assert!(!flush_first(99, 100, 0.5, 1600), "too little in bytes");
        assert!(!flush_first(0, 0, 0.5, 0));
    }
}
