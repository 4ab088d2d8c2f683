//! Compaction and value-log GC on the calling thread, for programs that exit before background work gets to
//! run.
//!
//! Each run of such a program adds a table, a value-log segment for each bucket, and manifest edits. This
//! module bounds their number and their garbage, within a budget of bytes. Every step is an ordinary
//! compaction, collection or manifest rewrite, with the crash behaviour of those.

use alloc::vec::Vec;

use crate::compact::{AtClose, is_wasteful, neighbours_to_merge, stored_bytes};
use crate::engine::Engine;
use crate::engine::compaction::Claim;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::{SegmentUse, pick_automatic};

/// A compaction cannot be divided, and one into the last level reads about eleven tables. So the first step
/// may exceed the budget up to this many times, or a large database would never get one.
const FIRST_STEP_FACTOR: u64 = 4;
const FIRST_STEP_BYTES_MAX: u64 = 1 << 30;
/// A step's syncs cost about as much as rewriting this many bytes.
const STEP_BYTES: u64 = 1 << 20;
/// The number of small segments that a value-log bucket may keep.
const SMALL_SEGMENTS_MAX: usize = 4;
/// The size of the manifest's history whose replay, at every open, takes about as long as a rewrite.
const MANIFEST_HISTORY_BYTES: u64 = 8 << 10;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The bytes of batches and values written since the database was opened.
    pub fn written_bytes(&self) -> u64 {
        let counters = self.counters.values();
        counters.written_bytes.saturating_add(counters.value_log_bytes)
    }

    /// Whether several runs in a row have written large values and ended without a flush. Each run starts new
    /// segments, so the recovered memtables then reference several small ones of a bucket.
    pub fn follows_unclosed_runs(&self) -> bool {
        let view = self.view();
        let mut segments = self.vlog.segments();
        segments.retain(|s| {
            s.size < self.space.plan().segment_bytes / 4
                && view.memtables().any(|memtable| memtable.names_segment(s.bucket, s.segment))
        });
        self.options.value_log_max_entries == 0
            && segments.chunk_by(|a, b| a.bucket == b.bucket).any(|small| small.len() > 1)
    }

    /// Flushes, and then rewrites up to about `budget` bytes to reclaim space and merge small files. The
    /// value log is left alone if automatic GC is off. No write and no background work may be running.
    ///
    /// # Errors
    /// The error of a step, after which the database is read-only. A transient error, such as a full disk,
    /// only leaves the remaining work to a later call.
    pub fn maintain(&self, budget: u64) -> Result<()> {
        let _full_speed = self.full_speed();
        self.health.set_stopping(false);
        let run = || {
            self.flush_all()?;
            if self.options.manifest_rewrite_bytes != 0 {
                self.install.lock().manifest.shrink(MANIFEST_HISTORY_BYTES)?;
            }
            let left = self.maintain_tables(budget)?;
            if self.gc.is_automatic { self.maintain_values(left) } else { Ok(()) }
        };
        match run() {
            Err(error) if !is_transient(&error) && error != Error::GcRejected => {
                self.health.poison(&error);
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Compacts tables within `budget` bytes, and returns what is left of the budget.
    fn maintain_tables(&self, mut budget: u64) -> Result<u64> {
        let first_new = self.directory.next_table_id();
        if self.install.lock().busy.running() > 0 {
            return Ok(budget);
        }
        self.remove_dead_tables()?;
        self.remove_retired()?;

        let mut first_step = Some(budget.saturating_mul(FIRST_STEP_FACTOR).min(FIRST_STEP_BYTES_MAX));
        while budget > 0 {
            let view = self.view();
            let pressure = self.pressure(&view);
            let picker = AtClose {
                version: &view.tables,
                pressure,
                options: &self.pick_options(),
                table_bytes: self.table_bytes(),
                found: &self.garbage_at_close(&view.tables, pressure.now_ms)?,
                first_new,
                budget: first_step.unwrap_or(budget),
            };

            let Some(choice) = picker.pick() else { break };
            // Only one step may exceed the budget. Tiny steps do not use up that allowance.
            if first_step.is_some() && picker.cost(&choice) >= STEP_BYTES {
                first_step = None;
            }
            budget = budget.saturating_sub(picker.cost(&choice).max(STEP_BYTES));

            let Some(token) = self.install.lock().busy.claim(&view.tables, &choice) else { break };
            drop(view);
            self.compact_now(Claim::new(choice, token), &|| false)?;
        }
        Ok(budget)
    }

    fn maintain_values(&self, mut budget: u64) -> Result<()> {
        let read_bytes = || self.counters.values().compaction_read_bytes;
        loop {
            // Moving values also rewrites the tables that reference them, which get the rest of the budget.
            let segments = self.collectable_segments();
            let room = self.measure_space().free_bytes / 2;
            let mut victims = self.dead_segments(&segments, room.min(budget / 2));
            if victims.is_empty() {
                victims = self.small_segments(segments, room.min(budget));
            }
            if victims.is_empty() {
                return Ok(());
            }
            self.vlog.seal_heads();
            let end = read_bytes().saturating_add(budget.saturating_sub(live_bytes(&victims)));
            self.collect_now(victims, &|| read_bytes() > end, &|| Err(Error::Busy("a write is in flight")))?;
            budget = end.saturating_sub(read_bytes()).saturating_sub(STEP_BYTES);
            if budget == 0 {
                return Ok(());
            }
        }
    }

    /// The segments to collect for their garbage, with at most `budget` live bytes.
    fn dead_segments(&self, segments: &[SegmentUse], mut budget: u64) -> Vec<SegmentUse> {
        let dead = segments.iter().map(SegmentUse::dead).fold(0, u64::saturating_add);
        if !is_wasteful(dead, self.view().tables.tables().map(stored_bytes).fold(dead, u64::saturating_add)) {
            budget = 0;
        }
        let mut victims = pick_automatic(segments, self.options.gc.discard_ratio, 0);
        victims.retain(|victim| budget.checked_sub(victim.live).map(|left| budget = left).is_some());
        victims
    }

    /// The segments to merge for their number. They and the tables that reference them have at most `budget`
    /// bytes.
    fn small_segments(&self, mut segments: Vec<SegmentUse>, budget: u64) -> Vec<SegmentUse> {
        let view = self.view();
        let options = &self.options;
        let mut victims = Vec::new();
        let cost = |segments: &[SegmentUse]| {
            let has = |bucket, segment| segments.iter().any(|s| (s.bucket, s.segment) == (bucket, segment));
            (view.tables.tables().map(|table| table.meta()))
                .filter(|meta| meta.props.live.iter().any(|live| has(live.bucket, live.segment)))
                .fold(live_bytes(segments), |sum, meta| sum.saturating_add(meta.file_bytes))
        };

        // With a limit on entries, a small segment may be full.
        segments
            .retain(|s| s.live < self.space.plan().segment_bytes / 4 && options.value_log_max_entries == 0);

        for small in segments
            .chunk_by_mut(|a, b| a.bucket == b.bucket)
            .filter(|small| small.len() > SMALL_SEGMENTS_MAX)
        {
            small.sort_by_cached_key(|segment| cost(&[*segment]));
            let costs: Vec<u64> = small.chunks(1).map(cost).collect();
            // The sum of the costs counts shared tables many times, so try without a limit first.
            let merged = [u64::MAX, budget].into_iter().find_map(|limit| {
                let more = small.get(neighbours_to_merge(&costs, limit)?)?;
                Some([&victims, more].concat()).filter(|all| cost(all) <= budget)
            });
            victims = merged.unwrap_or(victims);
        }

        victims
    }
}

fn live_bytes(segments: &[SegmentUse]) -> u64 {
    segments.iter().map(|segment| segment.live).fold(0, u64::saturating_add)
}
