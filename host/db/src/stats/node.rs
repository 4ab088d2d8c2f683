//! The statistics of a cluster node's Raft groups, regions and traffic.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Count, Moment};
#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use super::declare::statistics;

statistics! {
    /// How far the Raft groups that store records in the WAL lag behind its end.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RaftStatsSnapshot {
        /// Raft groups with records or a retention pointer in the WAL.
        group_count: i64 = Count.gauge("nokv_raft_groups"),
        /// Raft groups that retain WAL segments more than `raft_lag_warn_segments` behind the active one.
        lagging_groups: i64 = Count.gauge("nokv_raft_lagging_groups"),
        /// Oldest WAL segment that any Raft group needs; 0 without groups.
        min_log_segment: u32 = Count.gauge("nokv_raft_min_log_segment"),
        /// Newest WAL segment in which the retained log of a Raft group starts; 0 without groups.
        max_log_segment: u32 = Count.gauge("nokv_raft_max_log_segment"),
        /// Distance from the active WAL segment to the oldest one that a Raft group needs.
        max_lag_segments: i64 = Count.gauge("nokv_raft_max_lag_segments"),
        /// Distance in WAL segments above which a Raft group counts as lagging (option
        /// `raft_lag_warn_segments`).
        lag_warn_threshold: i64 = Count.gauge("nokv_raft_lag_warn_threshold_segments"),
        /// Whether any group lags by more than `lag_warn_threshold` segments.
        lag_warning: bool = Count.gauge("nokv_raft_lag_warning"),
    }

    /// Regions by state. A cluster node counts its replicas once a second, including that of the control
    /// region.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct RegionStatsSnapshot {
        /// Region replicas on this node, including the control region.
        total: i64 = Count.gauge("nokv_regions"),
        /// Region replicas on this node that are waiting for their data.
        new: i64 = Count.gauge("nokv_regions_new"),
        /// Running region replicas on this node.
        running: i64 = Count.gauge("nokv_regions_running"),
        /// Region replicas on this node that are being removed.
        removing: i64 = Count.gauge("nokv_regions_removing"),
        /// Tombstones of region replicas that were removed from this node.
        tombstone: i64 = Count.gauge("nokv_regions_tombstone"),
        /// Region replicas on this node in any other state.
        other: i64 = Count.gauge("nokv_regions_other"),
    }

    /// Raft traffic from this node to other stores. A message is one batch of Raft traffic for one store.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize, Deserialize), serde(default))]
    pub struct TransportSnapshot {
        /// Connection attempts to other nodes.
        dials_total as "DialsTotal": u64 = Count.counter("nokv_transport_dials_total"),
        /// Failed connection attempts to other nodes.
        dial_failures as "DialFailures": u64 = Count.counter("nokv_transport_dial_failures_total"),
        /// Raft message batches submitted for sending to other nodes.
        send_attempts as "SendAttempts": u64 = Count.counter("nokv_transport_sends_total"),
        /// Raft message batches accepted by a connection to another node. This does not imply delivery.
        send_successes as "SendSuccesses": u64 = Count.counter("nokv_transport_send_successes_total"),
        /// Raft message batches dropped because of a full queue or a missing connection; Raft retransmits.
        send_failures as "SendFailures": u64 = Count.counter("nokv_transport_send_failures_total"),
        /// Connection attempts to other nodes that followed a failure.
        retries as "Retries": u64 = Count.counter("nokv_transport_retries_total"),
        /// Raft message batches dropped because there was no connection.
        retry_exhausted as "RetryExhausted": u64 = Count.counter("nokv_transport_retries_exhausted_total"),
        /// Nodes that are unreachable from this node, including decommissioned ones.
        blocked_peers as "BlockedPeers": u64 = Count.gauge("nokv_transport_blocked_peers"),
        /// When the Raft transport last failed.
        ///
        /// In seconds since the Unix epoch; 0 if never.
        last_failure_unix as "LastFailureUnix": i64 =
            Moment.gauge("nokv_transport_last_failure_timestamp_seconds"),
        /// Whether any store is currently unreachable.
        watchdog_active as "WatchdogActive": bool = Count.gauge("nokv_transport_watchdog_active"),
        /// Highest current number of consecutive transport failures to one node.
        watchdog_consecutive_fails as "WatchdogConsecutiveFails": u64 =
            Count.gauge("nokv_transport_watchdog_consecutive_failures"),
        /// Consecutive transport failures after which a node counts as unreachable, until the next success.
        watchdog_threshold as "WatchdogThreshold": u64 = Count.gauge("nokv_transport_watchdog_threshold"),
        /// A warning message that names the unreachable stores.
        watchdog_reason as "WatchdogReason": String,
    }
}
