//! The statistics of caches, memory, latencies and open readers.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::Unit::{Bytes, Count, Identifier, Millis, Nanos, Share};
use nokv_core::engine::statistic::{Export, Statistic};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// Cache hit rates since the database was opened, from 0 to 1; 0 before the first lookup. Compactions
    /// bypass the block cache and are not counted.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct CacheStatsSnapshot {
        /// Block cache hit ratio for level 0 since the database was opened.
        block_l0_hit_rate: f64 = Share.gauge("nokv_cache_block_l0_hit_ratio"),
        /// Block cache hit ratio for level 1 and deeper since the database was opened.
        block_l1_hit_rate: f64 = Share.gauge("nokv_cache_block_l1_hit_ratio"),
        /// Fraction of Bloom filter lookups that found the filter in memory; low if `bloom_cache_bytes` is
        /// too small.
        bloom_hit_rate: f64 = Share.gauge("nokv_cache_bloom_hit_ratio"),
        /// Fraction of SSTable index lookups that found the index in memory; the first read of each SSTable
        /// misses.
        index_hit_rate: f64 = Share.gauge("nokv_cache_index_hit_ratio"),
        /// Iterators that reused the buffers of an earlier iterator.
        iterator_reused: u64 = Count.counter("nokv_cache_iterators_reused_total"),
    }

    /// Block cache usage and open SSTable files. Lookups are counted since the database was opened;
    /// compactions bypass the cache and are not counted.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct CacheDetail {
        /// Blocks in the block cache.
        blocks: u64 = Count.gauge("nokv_block_cache_blocks"),
        /// Size of the blocks in the block cache.
        bytes: u64 = Bytes.gauge("nokv_block_cache_bytes"),
        /// Block cache hits for level 0; compactions bypass the cache.
        l0_hits: u64 = Count.counter("nokv_block_cache_l0_hits_total"),
        /// Block cache misses for level 0.
        l0_misses: u64 = Count.counter("nokv_block_cache_l0_misses_total"),
        /// Block cache hits for level 1 and deeper; compactions bypass the cache.
        l1_hits: u64 = Count.counter("nokv_block_cache_l1_hits_total"),
        /// Block cache misses for level 1 and deeper.
        l1_misses: u64 = Count.counter("nokv_block_cache_l1_misses_total"),
        /// Blocks evicted from the block cache.
        evictions: u64 = Count.counter("nokv_block_cache_evictions_total"),
        /// Open SSTable files.
        open_files: u64 = Count.gauge("nokv_open_table_files"),
    }

    /// Memory usage and configured limits.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct MemorySnapshot {
        /// Memory used by the engine, summed over its components.
        used_bytes: u64 = Bytes.gauge("nokv_memory_bytes"),
        /// Sum of the configured memory limits of the engine's components.
        budget_bytes: u64 = Bytes.gauge("nokv_memory_budget_bytes"),
        /// Usage and limit of each consumer:
        ///
        /// - `memtables`: active and immutable memtables, and flushed ones that readers hold. The limit is
        ///   `mem_table_bytes * (sealed_mem_tables_max + 1)`.
        /// - `block_cache`: cached blocks, limited by `block_cache_bytes`.
        /// - `filters`: Bloom filters of open SSTables, limited by `bloom_cache_bytes`.
        /// - `indexes`: indexes and range tombstones of open SSTables. They share the limit of `block_cache`.
        /// - `open_files`: SSTable file handles at about 1 KiB each, limited by `open_files_max`.
        /// - `iterators`: about one block per source of each open iterator.
        /// - `commit_queue`: batches waiting in the commit queue.
        /// - `hot_rings`: keys in the hot-key trackers.
        consumers: BTreeMap<String, MemoryUse> = Statistic::GROUP.by("consumer"),
    }

    /// The memory usage of one consumer.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct MemoryUse {
        /// Memory used by one engine component.
        used_bytes: u64 = Bytes.gauge("nokv_memory_consumer_bytes"),
        /// Configured memory limit of one engine component; 0 if it has none.
        budget_bytes: u64 = Bytes.gauge("nokv_memory_consumer_budget_bytes"),
    }

    /// The latency distribution of one operation since the database was opened. A percentile is the upper
    /// bound of a histogram bucket: never too low, and at most 12.5% too high.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct LatencySnapshot {
        /// Latency sampling interval: one in this many operations is timed.
        sampled_one_in: u64 = Count.gauge("nokv_operation_latency_sampled_one_in").heading("one in"),
        /// The number of timed operations.
        count: u64 = Count.exported(Export::Count).essential(),
        /// The total duration of the timed operations.
        sum_ns: u64 = Nanos.exported(Export::Sum),
        /// The median latency.
        p50_ns: u64 = Nanos.exported(Export::Quantile("0.5")),
        /// The 90th percentile latency.
        p90_ns: u64 = Nanos.exported(Export::Quantile("0.9")),
        /// The 99th percentile latency.
        p99_ns: u64 = Nanos.exported(Export::Quantile("0.99")),
        /// The 99.9th percentile latency.
        p999_ns: u64 = Nanos.exported(Export::Quantile("0.999")),
        /// Highest sampled latency of the operation. Unlike the quantiles, it is exact.
        max_ns: u64 = Nanos.gauge("nokv_operation_latency_max_seconds"),
    }

    /// Open snapshots and iterators, which keep obsolete files and entries from being deleted.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct PinsSnapshot {
        /// Open snapshots, including those of transactions.
        snapshots: u64 = Count.gauge("nokv_pinned_snapshots"),
        /// Open iterators, including internal ones.
        iterators: u64 = Count.gauge("nokv_pinned_iterators"),
        /// Obsolete SSTables that readers still pin.
        retired_tables: u64 = Count.gauge("nokv_pinned_retired_tables"),
        /// Size of the obsolete SSTables that readers still pin.
        retired_table_bytes: u64 = Bytes.gauge("nokv_pinned_retired_table_bytes"),
        /// Every open snapshot and iterator, oldest first.
        list: Vec<PinSnapshot>,
    }

    /// One open snapshot or iterator.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct PinSnapshot {
        /// The kind of reader: `snapshot`, `iterator` or `internal_iterator`.
        owner: String,
        /// The sequence number of the last write visible to the reader.
        seq: u64 = Identifier.plain(),
        /// How long the snapshot or iterator has been open.
        age_ms: u64 = Millis.plain().essential(),
        /// Bytes that the reader retains. For an iterator: the obsolete SSTables, memtables and value-log
        /// segments that it holds, possibly shared with other readers. For a snapshot: an upper bound on the
        /// overwritten entries kept for it.
        bytes: u64 = Bytes.plain().essential(),
    }
}
