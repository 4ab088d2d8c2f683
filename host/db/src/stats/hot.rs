//! The statistics of the hot-key trackers.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Count, Moment, Nanos};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::HotKeyStat;
use super::declare::statistics;

statistics! {
    /// The most frequently accessed keys. All fields are omitted unless `hot_ring_enabled` is set.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct HotStatsSnapshot {
        /// The most frequently read keys, hottest first.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        read_keys: Vec<HotKeyStat>,
        /// The configuration and counters of the read tracker.
        #[serde(skip_serializing_if = "Option::is_none")]
        read_ring: Option<RingSnapshot> = Statistic::GROUP.labelled("ring", "read"),
        /// The most frequently written keys, hottest first.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        write_keys: Vec<HotKeyStat>,
        /// The configuration and counters of the write tracker.
        #[serde(skip_serializing_if = "Option::is_none")]
        write_ring: Option<RingSnapshot> = Statistic::GROUP.labelled("ring", "write"),
    }

    /// The hot-key tracker that routes large values to hot value-log buckets. Its fields are omitted when it
    /// is disabled.
    #[derive(Debug, Clone, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct ValueLogHotSnapshot {
        /// The keys whose values are most often written to the value log, hottest first.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        keys: Vec<HotKeyStat>,
        /// The tracker's configuration and counters.
        #[serde(skip_serializing_if = "Option::is_none")]
        ring: Option<RingSnapshot> = Statistic::GROUP.labelled("ring", "value_log"),
    }

    /// The configuration and counters of one hot-key tracker (hot ring). With rotation, the tracker has two
    /// tables and periodically replaces the older one. The configuration and key count then describe the
    /// active table, and the counters from `touches` to `sample_drops` cover both.
    #[derive(Debug, Clone, Copy, Default, PartialEq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RingSnapshot {
        /// Hash buckets of the hot-key tracker; present only with `hot_ring_enabled`.
        buckets: u64 = Count.gauge("nokv_hot_ring_buckets"),
        /// Keys in the hot-key tracker; with rotation, in its active generation.
        nodes: u64 = Count.gauge("nokv_hot_ring_keys"),
        /// Keys per hash bucket of the hot-key tracker.
        load_factor: f64 = Count.gauge("nokv_hot_ring_load_factor_ratio"),
        /// Slots in the sliding window of the hot-key tracker; 0 without a window.
        window_slots: u64 = Count.gauge("nokv_hot_ring_window_slots"),
        /// Duration of one sliding-window slot of the hot-key tracker.
        window_slot_duration: u64 = Nanos.gauge("nokv_hot_ring_window_slot_seconds"),
        /// Interval between decays of the hot-key counts; 0 without decay.
        decay_interval: u64 = Nanos.gauge("nokv_hot_ring_decay_interval_seconds"),
        /// Each decay divides the hot-key counts by 2 to the power of this value.
        decay_shift: u32 = Count.gauge("nokv_hot_ring_decay_shift"),
        /// Maximum number of keys in the hot-key tracker; 0 if unlimited.
        node_cap: u64 = Count.gauge("nokv_hot_ring_key_cap"),
        /// When the hot-key tracker is full, only keys whose hash has none of these bits set can be admitted.
        sample_mask: u64 = Count.gauge("nokv_hot_ring_sample_mask"),
        /// Key accesses seen by the hot-key tracker, including those of untracked keys.
        touches: u64 = Count.counter("nokv_hot_ring_touches_total"),
        /// Keys admitted to the hot-key tracker.
        inserts: u64 = Count.counter("nokv_hot_ring_inserts_total"),
        /// Keys removed from the hot-key tracker by a hotter key or by rotation.
        removes: u64 = Count.counter("nokv_hot_ring_removes_total"),
        /// Key accesses rejected at `write_hot_key_limit`.
        clamps: u64 = Count.counter("nokv_hot_ring_clamps_total"),
        /// Accesses to keys that the hot-key tracker did not admit.
        sample_drops: u64 = Count.counter("nokv_hot_ring_sample_drops_total"),
        /// Decays of the hot-key counts.
        decay_runs: u64 = Count.counter("nokv_hot_ring_decays_total"),
        /// When the hot-key counts last decayed.
        ///
        /// In seconds since the Unix epoch; 0 if never.
        last_decay_unix: i64 = Moment.gauge("nokv_hot_ring_last_decay_timestamp_seconds"),
    }
}
