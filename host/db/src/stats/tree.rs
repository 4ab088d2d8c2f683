//! The statistics of the LSM tree: its levels, compactions and disk space.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::Unit::{Bytes, Count, Identifier, Millis, Share};
use nokv_core::engine::statistic::{Export, Statistic};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// Statistics of the LSM tree.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct LsmStatsSnapshot {
        /// Every level, starting at level 0.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        levels: Vec<LsmLevelStats>,
        /// Value-log bytes referenced by all SSTables.
        value_bytes_total: i64 = Bytes.gauge("nokv_lsm_value_bytes"),
        /// Highest value density of any level or ingest set, as a fraction.
        value_density_max: f64 = Share.gauge("nokv_lsm_value_density_max_ratio"),
        /// Whether `value_density_max` exceeds `compaction_value_alert_threshold`. Always false if
        /// that option is 0.
        value_density_alert: bool = Count.gauge("nokv_lsm_value_density_alert"),
        /// Read and write counts of every existing column family, by name.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        column_families: BTreeMap<String, ColumnFamilySnapshot> = Statistic::GROUP.by("family"),
    }

    /// Statistics of one level, with sizes in bytes. A level consists of a sorted run and an *ingest set* of
    /// overlapping SSTables that are not yet merged into the run.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct LsmLevelStats {
        /// The level number, starting at 0.
        level: i64 = Identifier.exported(Export::Label),
        /// SSTables in the level, excluding its ingest set.
        table_count as "tables": i64 = Count.gauge("nokv_level_tables").essential(),
        /// Size of the SSTables in the level, excluding its ingest set.
        size_bytes: i64 = Bytes.gauge("nokv_level_table_bytes"),
        /// Value-log bytes referenced by the SSTables of the level, excluding its ingest set.
        value_bytes: i64 = Bytes.gauge("nokv_level_value_bytes").heading("values"),
        /// Estimated size of the tombstones and expired entries in the level and its ingest set.
        stale_bytes: i64 = Bytes.gauge("nokv_level_stale_bytes"),
        /// SSTables in the ingest set of the level.
        ingest_tables: i64 = Count.gauge("nokv_level_ingest_tables").heading("ingest"),
        /// Size of the SSTables in the ingest set of the level.
        ingest_size_bytes: i64 = Bytes.gauge("nokv_level_ingest_table_bytes").heading("ing.size"),
        /// Value-log bytes referenced by the ingest set of the level.
        ingest_value_bytes: i64 = Bytes.gauge("nokv_level_ingest_value_bytes").heading("ing.values"),
        /// Value density of the level: referenced value-log bytes divided by the sum of those and the SSTable
        /// bytes.
        value_density: f64 = Share.gauge("nokv_level_value_density_ratio").heading("density"),
        /// Value density of the level's ingest set: referenced value-log bytes divided by the sum of those
        /// and the SSTable bytes.
        ingest_value_density: f64 =
            Share.gauge("nokv_level_ingest_value_density_ratio").heading("ing.density"),
        /// Compactions that drained the ingest set of the level.
        ingest_runs: i64 = Count.counter("nokv_level_ingest_runs_total").heading("drains"),
        /// Time spent draining the ingest set of the level.
        ingest_ms: f64 = Millis.counter("nokv_level_ingest_seconds_total").heading("drain time"),
        /// SSTables drained from the ingest set of the level.
        ingest_tables_compacted: i64 =
            Count.counter("nokv_level_ingest_tables_compacted_total").heading("drained"),
        /// Compactions that merged SSTables within the ingest set of the level.
        merge_runs as "ingest_merge_runs": i64 =
            Count.counter("nokv_level_ingest_merge_runs_total").heading("merges"),
        /// Time spent merging SSTables within the ingest set of the level.
        merge_ms as "ingest_merge_ms": f64 =
            Millis.counter("nokv_level_ingest_merge_seconds_total").heading("merge time"),
        /// SSTables merged within the ingest set of the level.
        merge_tables as "ingest_merge_tables": i64 =
            Count.counter("nokv_level_ingest_merge_tables_total").heading("merged"),
    }

    /// A breakdown of one level's SSTable bytes. Live, dead and expired bytes add up to the size of the level
    /// including its ingest set.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct LevelBytes {
        /// The level number, starting at 0.
        level: u64 = Identifier.exported(Export::Label),
        /// Entries in the level and its ingest set.
        entries: u64 = Count.gauge("nokv_level_entries"),
        /// Size of the unexpired values and value pointers in the level; newer levels may shadow some of
        /// them.
        live_bytes: u64 = Bytes.gauge("nokv_level_live_bytes"),
        /// Size of the tombstones in the level, estimated from their share of the entries.
        dead_bytes: u64 = Bytes.gauge("nokv_level_dead_bytes"),
        /// Estimated size of the expired entries in the level.
        ///
        /// If an SSTable has any expiry time, the estimate assumes that all its entries have one, spread
        /// evenly between the earliest and the latest.
        expired_bytes: u64 = Bytes.gauge("nokv_level_expired_bytes"),
        /// Size of the obsolete SSTables of the level that readers still pin; not part of the level's size.
        pinned_bytes: u64 = Bytes.gauge("nokv_level_pinned_bytes"),
    }

    /// Read and write counts of one column family.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct ColumnFamilySnapshot {
        /// Write operations per column family.
        writes: u64 = Count.counter("nokv_family_writes_total"),
        /// Point reads per column family.
        reads: u64 = Count.counter("nokv_family_reads_total"),
    }

    /// Compaction statistics for all levels. A level's *ingest set* holds overlapping SSTables that were
    /// moved to the level but are not yet merged into its sorted run.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct CompactionStatsSnapshot {
        /// Levels and ingest sets with a compaction score of at least 1.
        backlog: i64 = Count.gauge("nokv_compaction_backlog"),
        /// Highest compaction score; at 1 or more a compaction is due. It excludes the inputs of running
        /// compactions, except while the manifest is being updated.
        max_score: f64 = Count.gauge("nokv_compaction_max_score"),
        /// Duration of the last compaction.
        last_duration_ms: f64 = Millis.gauge("nokv_compaction_last_duration_seconds"),
        /// Duration of the longest compaction.
        max_duration_ms: f64 = Millis.gauge("nokv_compaction_max_duration_seconds"),
        /// Successful compactions, including trivial moves.
        runs: u64 = Count.counter("nokv_compaction_runs_total"),
        /// Compactions that drained an ingest set (overlapping SSTables parked at a level) into its level.
        ingest_runs: i64 = Count.counter("nokv_compaction_ingest_runs_total"),
        /// Compactions that merged SSTables within an ingest set that could not be drained.
        merge_runs as "ingest_merge_runs": i64 = Count.counter("nokv_compaction_ingest_merge_runs_total"),
        /// Time spent draining ingest sets.
        ingest_ms: f64 = Millis.counter("nokv_compaction_ingest_seconds_total"),
        /// Time spent merging SSTables within ingest sets.
        merge_ms as "ingest_merge_ms": f64 = Millis.counter("nokv_compaction_ingest_merge_seconds_total"),
        /// SSTables drained from ingest sets.
        ingest_tables: i64 = Count.counter("nokv_compaction_ingest_tables_total"),
        /// SSTables merged within ingest sets.
        merge_tables as "ingest_merge_tables": i64 =
            Count.counter("nokv_compaction_ingest_merge_tables_total"),
        /// Weight of value-log bytes in compaction scores (option `compaction_value_weight`).
        value_weight: f64 = Count.gauge("nokv_compaction_value_weight"),
        /// Value weight that would compact the level with the highest value density sooner, ignoring the last
        /// level and the inputs of running compactions. Absent, or 0, while no density exceeds
        /// `compaction_value_alert_threshold`.
        #[serde(skip_serializing_if = "is_zero")]
        value_weight_suggested: f64 = Count.gauge("nokv_compaction_value_weight_suggested"),
    }

    /// Disk usage and amplification.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct SpaceSnapshot {
        /// Size of all SSTable files.
        table_bytes: u64 = Bytes.gauge("nokv_table_bytes"),
        /// Size of all value-log files.
        value_log_bytes: u64 = Bytes.gauge("nokv_value_log_bytes"),
        /// Value-log bytes that SSTables or memtables reference, including expired values.
        value_log_live_bytes: u64 = Bytes.gauge("nokv_value_log_live_bytes"),
        /// Size of the headers and records in all WAL segments; of the whole files if the database is
        /// read-only.
        wal_bytes: u64 = Bytes.gauge("nokv_wal_bytes"),
        /// Estimated size of SSTables and value log without overwritten, deleted and expired data.
        ///
        /// It counts the SSTables that overlap no deeper one, and the values that they point to.
        live_bytes: u64 = Bytes.gauge("nokv_live_bytes"),
        /// Bytes written to the WAL, value log and SSTables per byte of user writes, excluding values moved
        /// by value-log GC.
        write_amplification: f64 = Count.gauge("nokv_write_amplification_ratio"),
        /// Size of the SSTable and value-log files per byte of live data; 0 without data.
        space_amplification: f64 = Count.gauge("nokv_space_amplification_ratio"),
    }
}

#[cfg(feature = "serde")]
fn is_zero(number: &f64) -> bool {
    *number == 0.0
}
