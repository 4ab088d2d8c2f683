//! Engine statistics: counters and sizes.
//!
//! Callable from any thread. Never waits for background work: if the `install` lock is held, scores ignore
//! running compactions.

use alloc::vec::Vec;

use nokv_formats::walfs::Position;
use nokv_formats::{CfId, Seq};

use crate::compact::{BusySet, LevelHeat, Scores, scores};
use crate::engine::reads::sizes;
use crate::engine::{CompactionStats, Engine};
use crate::error::Result;
use crate::index::MemIndex;
use crate::table::{CacheStats, Lookups};
use crate::vfs::Vfs;

mod bytes;
pub(super) mod compaction;
mod counters;
mod histogram;
mod pins;
mod shards;
pub mod statistic;

pub use bytes::{LevelStats, SegmentStats};
pub(crate) use counters::FlushTimes;
pub use counters::{CounterValues, Counters, FamilyCounts, FlushStages, SAMPLED_ONE_IN, StageValues};
pub use histogram::Latency;
pub(crate) use pins::PinList;
pub use pins::{Pin, PinOwner, PinStats};

/// How long operations take.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Latencies {
    /// Point reads, sampled one in [`SAMPLED_ONE_IN`].
    pub get: Latency,
    /// Commits, timed by the host and sampled one in [`SAMPLED_ONE_IN`].
    pub set: Latency,
    /// Iterator steps, timed by the host and sampled one in [`SAMPLED_ONE_IN`].
    pub scan_step: Latency,
    /// Syncs of log and value log; all.
    pub sync: Latency,
    /// All flushes, excluding queue time.
    pub flush: Latency,
}

/// WAL statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Where the next record goes.
    pub end: Position,
    /// Segments in files.
    pub segments: u64,
    /// Bytes of headers and records; of whole files when read-only.
    pub bytes: u64,
}

/// A snapshot of engine statistics. Counters reset on open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Events since the open.
    pub counters: CounterValues,
    /// Operations by family, ascending.
    pub families: Vec<(CfId, FamilyCounts)>,
    /// The stages of flushes.
    pub flush: FlushStages,
    /// Is a flush running?
    pub flush_active: bool,
    /// Compactions, moves included.
    pub compaction: StageValues,
    /// How long operations take.
    pub latencies: Latencies,
    /// The highest visible seq.
    pub published: Seq,
    /// Every logged write up to here is durable.
    pub durable: Seq,
    /// Every write up to here is in tables.
    pub flushed: Seq,
    /// Sealed memtables that wait for their flush, or are in it.
    pub sealed_memtables: u64,
    /// Memory of all memtables, in bytes; those that only readers hold included.
    pub memtable_bytes: u64,
    /// Entries in memtables.
    pub memtable_entries: u64,
    /// WAL statistics.
    pub log: LogStats,
    /// The levels.
    pub levels: Vec<LevelStats>,
    /// Estimated live bytes in tables and the value log.
    pub live_bytes: u64,
    /// The value log's segments.
    pub segments: Vec<SegmentStats>,
    /// Collected segments whose files wait for readers.
    pub retired_segments: u64,
    /// The block cache.
    pub cache: CacheStats,
    /// Open table files.
    pub open_files: u64,
    /// Memory of indexes and range deletes of open tables, in bytes.
    pub table_memory_bytes: u64,
    /// Memory of filters, in bytes.
    pub filter_memory_bytes: u64,
    /// Look-ups in filters and indexes.
    pub lookups: Lookups,
    /// Open snapshots.
    pub snapshots: u64,
    /// Tables that left the tree and that readers still hold.
    pub retired_tables: u64,
    /// Their bytes.
    pub retired_table_bytes: u64,
    /// Open iterators and snapshots, oldest first.
    pub pins: Vec<PinStats>,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns current statistics.
    pub fn stats(&self) -> EngineStats {
        let c = &self.counters;
        EngineStats {
            counters: c.values(),
            families: c.families(),
            flush: c.flush_stages(),
            flush_active: self.schedule.flushing.is_set(),
            compaction: c.compaction_stage(),
            latencies: Latencies {
                get: c.get.values(),
                set: c.set.values(),
                scan_step: c.scan_step.values(),
                sync: c.sync.values(),
                flush: c.flush_whole.values(),
            },
            ..self.usage_stats()
        }
    }

    /// Roughly how many file bytes the keys of `cf` in `lower..upper` take, value log included, memtables
    /// not.
    pub fn approximate_size(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> u64 {
        sizes::approximate_size(&self.view().tables, cf, lower, upper)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// As [`Engine::stats`], without the counters and latencies, which take longest to add up.
    pub fn usage_stats(&self) -> EngineStats {
        let view = self.view();
        let retired = self.retired.stats();
        EngineStats {
            published: self.published(),
            durable: self.durable_seq(),
            flushed: self.flushed_seq(),
            sealed_memtables: view.sealed.len() as u64,
            memtable_bytes: view.memtables().map(|m| m.memory_bytes() as u64).sum::<u64>()
                + retired.memtable_bytes,
            memtable_entries: view.memtables().map(|m| m.index().len() as u64).sum(),
            log: self.wal.stats(&self.directory, self.open_report.log_end),
            levels: bytes::level_stats(&view, &self.retired, self.now_ms()),
            live_bytes: bytes::live_estimate(&view.tables, self.now_ms()),
            segments: bytes::segment_stats(
                &view,
                &self.value_log_live(),
                &self.vlog,
                &self.retired,
                self.now_ms(),
            ),
            retired_segments: retired.segments,
            cache: self.directory.caches().cache().stats(),
            open_files: self.directory.caches().files().len() as u64,
            table_memory_bytes: self.directory.caches().pinned_bytes() as u64,
            filter_memory_bytes: self.directory.caches().filters().stats().bytes as u64,
            lookups: self.directory.caches().lookups(),
            snapshots: self.snapshots.count() as u64,
            retired_tables: retired.tables,
            retired_table_bytes: retired.table_bytes,
            pins: self.pins(),
            ..EngineStats::default()
        }
    }

    /// Scores and debt of the tree, without waiting for a manifest edit that is being made durable.
    pub fn scores_now(&self) -> Scores {
        let heat = self.heat.read_most();
        let view = self.view.load();
        let heat = LevelHeat::of(&view.tables, &heat);
        let scores = match self.install.try_lock() {
            Some(install) => scores(&view.tables, &install.busy, &self.pick_options()),
            None => scores(&view.tables, &BusySet::default(), &self.pick_options()),
        };
        scores.heated(&heat)
    }

    /// Records a commit latency; see [`Engine::times_next_write`].
    pub fn note_write_time(&self, ns: u64) {
        self.counters.set.record(ns);
    }

    /// Is the next commit of this thread one that the host is to measure?
    #[inline]
    pub fn times_next_write(&self) -> bool {
        self.counters.times_next_write()
    }

    /// Records the latency of an iterator step.
    pub fn note_scan_step_time(&self, ns: u64) {
        self.counters.scan_step.record(ns);
    }

    /// The monotonic clock, in nanoseconds.
    #[inline]
    pub fn monotonic_ns(&self) -> u64 {
        self.clock.monotonic_ns()
    }

    /// Look-ups in the filters and indexes of tables since the open.
    pub fn lookups(&self) -> crate::table::Lookups {
        self.directory.caches().lookups()
    }

    /// Table files that are open now.
    pub fn open_table_files(&self) -> usize {
        self.directory.caches().files().len()
    }

    /// The filters in memory.
    pub fn filter_stats(&self) -> crate::table::FilterStats {
        self.directory.caches().filters().stats()
    }

    /// Compactions at this moment. `alert_density` (0 to 1; 0 = never) is the share of value-log bytes among
    /// a level's bytes above which a weight is suggested.
    pub fn compaction_stats(&self, alert_density: f64) -> CompactionStats {
        // Without waiting for a manifest edit that is being made durable.
        let scores = self.scores_now();
        let running = self.install.try_lock().map_or(0, |install| install.busy.running() as u64);
        self.compaction_counters.stats(&scores, running, self.options.pick.value_weight, alert_density)
    }

    /// A key strictly between `lower` and `upper` that halves [`Engine::approximate_size`]. It need not be a
    /// stored key. `None` if the range spans at most one block.
    ///
    /// # Errors
    /// Fails if a table index cannot be read.
    pub fn middle_key(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
        sizes::middle_key(&self.view().tables, cf, lower, upper)
    }
}
