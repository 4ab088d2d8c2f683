//! Compaction and value-log GC on the calling thread, for programs that exit before background work gets to run.
//!
//! Each run of such a program adds a table, a value-log segment for each bucket, and manifest edits. This module bounds
//! their number and their garbage, within a budget of bytes. Every step is an ordinary compaction, collection or
//! manifest rewrite, with the crash behaviour of those.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::{KeyRef, TableId};

use crate::compact::{AtClose, is_wasteful, neighbours_to_merge, stored_bytes};
use crate::cursor::Cursor;
use crate::engine::background::is_transient;
use crate::engine::compaction::Claim;
use crate::engine::{Engine, SegmentId};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{Arc, Ordering};
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;
use crate::vlog::{SegmentUse, pick_automatic};

/// A step's syncs cost about as much as rewriting this many bytes.
const STEP_BYTES: u64 = 1 << 20;
/// The number of small segments that a value-log bucket may keep.
const SMALL_SEGMENTS_MAX: usize = 4;
/// The number of a table's range deletes from which the bytes that all of them cover are estimated.
const RANGES_SAMPLED: usize = 16;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The bytes of batches and values written since the database was opened.
    #[doc(hidden)]
    pub fn written_bytes(&self) -> u64 {
        let counters = self.counters.values();
        counters.written_bytes.saturating_add(counters.value_log_bytes)
    }

    /// Flushes, and then rewrites up to about `budget` bytes to reclaim space and merge small files. The value log is
    /// left alone unless `collects_values`. No write and no background work may be running.
    ///
    /// # Errors
    /// The error of a step, after which the database is read-only. A transient error, such as a full disk, only leaves
    /// the remaining work to a later call.
    #[doc(hidden)]
    pub fn maintain(&self, budget: u64, collects_values: bool) -> Result<()> {
        self.stopping.store(false, Ordering::Release);
        let run = || {
            self.flush_all()?;
            let left = self.maintain_tables(budget)?;
            if collects_values {
                self.maintain_values(left)?;
            }
            if self.options.manifest_rewrite_bytes == 0 {
                Ok(())
            } else {
                self.install.lock().manifest.shrink()
            }
        };
        match run() {
            Err(error) if !is_transient(&error) && error != Error::GcRejected => {
                self.poison(&error);
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Returns what is left of the budget.
    fn maintain_tables(&self, mut budget: u64) -> Result<u64> {
        let first_new = TableId(self.next_table.load(Ordering::Acquire));
        while budget > 0 && self.install.lock().busy.running() == 0 {
            let view = self.view();
            let picker = AtClose {
                version: &view.tables,
                pressure: self.pressure(&view),
                options: &self.options.pick,
                table_bytes: self.options.table_bytes,
                bulk_deleted: &view
                    .tables
                    .sources()
                    .map(|s| self.bulk_deleted(s.table))
                    .collect::<Result<Vec<_>>>()?,
                first_new,
                budget,
            };
            let Some(choice) = picker.pick() else { break };
            budget = budget.saturating_sub(picker.cost(&choice).max(STEP_BYTES));
            let Some(token) = self.install.lock().busy.claim(&view.tables, &choice) else { break };
            drop(view);
            self.compact_now(Claim { choice, token }, &|| false)?;
        }
        Ok(budget)
    }

    /// Estimates the bytes of dropped column families in `table`, and of older tables below its range deletes.
    fn bulk_deleted(&self, table: &Arc<Table<V>>) -> Result<u64> {
        let bytes_in = |table: &Arc<Table<V>>, start: KeyRef<'_>, end: Option<&[u8]>| {
            stored_bytes(table) as f64 * table.share_of(start, end)
        };
        let props = &table.meta().props;
        let families = self.families();
        let dropped =
            families.dropped().range(props.smallest.cf..).take_while(|(cf, _)| **cf <= props.largest.cf);
        let mut bytes = 0.0;
        for (cf, _) in dropped {
            let mut cursor = table.cursor(CursorOptions::COMPACTION);
            cursor.seek(KeyRef::new(*cf, &[]))?;
            if cursor.valid() && cursor.key().cf == *cf {
                // A few blocks may reference most of the values. One compaction removes the family, so guess high.
                bytes += bytes_in(table, KeyRef::new(*cf, &[]), None) + table.value_bytes() as f64;
            }
        }
        if props.range_deletes > 0 {
            let (ranges, view) = (table.range_set()?, self.view());
            let stride = (props.range_deletes as usize).div_ceil(RANGES_SAMPLED).max(1);
            for range in ranges.fragments().iter().step_by(stride) {
                let is_older = |other: &&Arc<Table<V>>| other.meta().props.seq_min < props.seq_min;
                for older in view.tables.tables().filter(is_older) {
                    bytes += stride as f64
                        * bytes_in(older, KeyRef::new(range.cf, &range.start), Some(&range.end));
                }
            }
        }
        Ok(bytes as u64)
    }

    fn maintain_values(&self, mut budget: u64) -> Result<()> {
        let read_bytes = || self.counters.values().compaction_read_bytes;
        loop {
            let victims = self.pick_segments(&mut budget);
            if victims.is_empty() {
                return Ok(());
            }
            self.vlog.seal_heads();
            // Moving values also rewrites the tables that reference them.
            let end = read_bytes().saturating_add(budget);
            self.collect_now(victims, &|| read_bytes() > end, &|| Err(Error::Busy("a write is in flight")))?;
            budget = end.saturating_sub(read_bytes()).saturating_sub(STEP_BYTES);
            if budget == 0 {
                return Ok(());
            }
        }
    }

    /// Picks dead segments, or else small ones, and deducts their live bytes from the budget.
    fn pick_segments(&self, budget: &mut u64) -> Vec<SegmentUse> {
        let (mut segments, view) = (self.collectable_segments(), self.view());
        let dead = segments.iter().map(SegmentUse::dead).fold(0, u64::saturating_add);
        let total = view.tables.tables().map(stored_bytes).fold(dead, u64::saturating_add);
        let mut affordable = |mut victims: Vec<SegmentUse>| {
            victims.retain(|victim| budget.checked_sub(victim.live).map(|left| *budget = left).is_some());
            victims
        };
        let mut victims = match is_wasteful(dead, total) {
            true => affordable(pick_automatic(&segments, self.options.gc.discard_ratio, 0)),
            false => segments.iter().filter(|segment| segment.live == 0).copied().collect(),
        };
        // With a limit on entries, a small segment may be full.
        if !victims.is_empty() || self.options.value_log_max_entries != 0 {
            return victims;
        }
        let mut table_bytes = BTreeMap::<SegmentId, u64>::new();
        for meta in view.tables.tables().map(|table| table.meta()) {
            for live in &meta.props.live {
                *table_bytes.entry((live.bucket, live.segment)).or_default() += meta.file_bytes;
            }
        }
        let cost = |s: &SegmentUse| s.live + table_bytes.get(&(s.bucket, s.segment)).unwrap_or(&0);
        let limit = self.options.value_log_segment_bytes / 2;
        segments.retain(|segment| cost(segment) < limit / 2);
        segments.sort_by_key(|segment| (segment.bucket, cost(segment)));
        for small in
            segments.chunk_by(|a, b| a.bucket == b.bucket).filter(|small| small.len() > SMALL_SEGMENTS_MAX)
        {
            let costs: Vec<u64> = small.iter().map(cost).collect();
            let merged = neighbours_to_merge(&costs, limit.min(*budget)).and_then(|range| small.get(range));
            for segment in merged.unwrap_or_default() {
                *budget -= segment.live;
                victims.push(*segment);
            }
        }
        victims
    }
}
