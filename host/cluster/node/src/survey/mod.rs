//! The state of a cluster at this moment, collected from the nodes themselves. It is the source of `nokv
//! cluster status`, the health endpoints, the web page and the cluster metrics.
//!
//! ```text
//! poll       finds the nodes and asks them, in one or more rounds
//! facts      their answers
//! assemble   turns the answers into a Survey (pure)
//! verdict    fault tolerance, which nodes may be stopped, readiness (pure)
//! outage     why keys cannot be written (pure)
//! conditions what is wrong, how severe it is, and what to do (pure)
//! caveats    limits that are not faults (pure)
//! text       the phrases that those three share
//! busy_keys  the most requested keys (pure)
//! ```
//! 1. A node is up only if it has answered during the survey. No leader and no majority is needed.
//! 2. A replica has *caught up* if it follows the leader, its store exchanges heartbeats with those of the
//!    other such replicas, and it has applied all that the leader had committed when the survey first saw it.
//!    Later rounds give a replica about a second for that, so the test depends neither on the write rate nor
//!    on the size of entries.

use nokv_client::{ClusterError, Sickness as DiskHealth, StoreInfo, StoreState};
use nokv_proto::v1::{Diagnostics, Region};

mod assemble;
mod busy_keys;
mod caveats;
mod conditions;
mod facts;
mod outage;
mod poll;
pub mod text;
mod verdict;

pub use conditions::restore_condition;
pub use poll::Surveyor;

/// The stores and regions of a cluster.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The cluster id; 0 if no node that belongs to a cluster has answered.
    pub cluster: u64,
    /// The cluster version, if it is known.
    pub cluster_version: Option<u32>,
    /// All stores by id, including removed ones.
    pub stores: Vec<StoreView>,
    /// The known regions in key order. They do not overlap, but there may be gaps.
    pub regions: Vec<RegionView>,
    /// The replication factor; 0 if it is unknown.
    pub replicas: u64,
    /// Whether the scheduler has answered. If not, stopped backups are unknown.
    pub has_overview: bool,
    /// For each `backup --follow` that has stopped: the age of its last stored change, in milliseconds.
    pub stopped_followers_ms: Vec<u64>,
    /// The age of the newest change that a `backup --follow` has stored.
    #[doc(hidden)]
    pub backup_age_ms: Option<u64>,
    /// If no node has answered: the most telling error.
    pub error: Option<ClusterError>,
}

/// One store.
#[derive(Debug, Clone, Default)]
pub struct StoreView {
    /// Its id, address and properties.
    pub info: StoreInfo,
    /// Whether it is in service, draining or given up.
    pub state: StoreState,
    /// Why it has not answered; `None` if it is up.
    pub why_down: Option<String>,
    /// Whether it has been asked to stop, although it still answers.
    pub is_stopping: bool,
    /// The stores that are up, but whose heartbeats do not reach this one.
    pub unheard: Vec<u64>,
    /// The stores that this one has heard from since it started.
    pub met: Vec<u64>,
    /// Milliseconds since any other store last heard from it, if known.
    pub silent_ms: Option<u64>,
    /// The health of its disk; `Well` while it is down.
    pub sick: DiskHealth,
    /// Whether its reads hang or fail.
    pub is_unreadable: bool,
    /// Its free disk space, if it is up and has measured it.
    pub free_bytes: Option<u64>,
    /// The free disk space below which it counts as full; 0 if that is unknown.
    pub reserve_bytes: u64,
    /// Its wall clock minus that of the majority; 0 if less than a second.
    pub clock_skew_ms: i64,
    /// If not 0, it is short of disk space, and has shortened the GC lifetime to this many milliseconds.
    pub shortened_history_ms: u64,
    /// Totals over the regions that have a replica on it.
    pub totals: Totals,
    /// Its latencies, events and busiest keys; `None` if it is down.
    pub recent: Option<Diagnostics>,
}

/// What one store holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Replicas, as the regions list them.
    pub replicas: u64,
    /// Regions that it leads.
    pub leads: u64,
    /// The size of its replicas.
    pub bytes: u64,
    /// Voters that have not caught up with a leader, although the store is up.
    pub voters_behind: u64,
    /// Learners that have not caught up with a leader, although the store is up.
    pub learners_behind: u64,
    /// The highest [`ReplicaView::lag`].
    pub lag: u64,
    /// Commands that its replicas serve per second.
    pub commands_per_second: u64,
}

/// One region.
#[derive(Debug, Clone, Default)]
pub struct RegionView {
    /// The newest descriptor that any node has.
    pub region: Region,
    /// The store of the leader, if a majority of the voters follows it.
    pub leader: Option<u64>,
    /// The replicas: the leader first, then by store id.
    pub replicas: Vec<ReplicaView>,
    /// The approximate size of one replica.
    pub bytes: u64,
    /// The leader's commit index, if there is a leader.
    pub committed: Option<u64>,
    /// The size at which the region is split anyway, if it exceeds the split size because its keys are used
    /// together.
    pub kept_whole_up_to: Option<u64>,
    /// The rate of contended units that keep crossing its start key.
    pub crossings_per_minute: u64,
    /// Whether its start key comes from an automatic split, so that the scheduler may merge it away.
    pub has_automatic_start: bool,
}

/// One replica of a region.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReplicaView {
    /// The id of its store.
    pub store: u64,
    /// Whether it votes in the current configuration, and in the outgoing one of a joint configuration.
    pub votes: [bool; 2],
    /// Whether its store has answered.
    pub is_up: bool,
    /// Whether it follows the leader and has stored the committed log, so that it can acknowledge new
    /// entries.
    pub has_log: bool,
    /// Whether it has caught up with its leader, as the module documentation defines it.
    pub is_caught_up: bool,
    /// The committed entries that it has yet to apply; 0 if it has caught up, or if that is unknown.
    pub lag: u64,
    /// Whether its leader has to send it a snapshot, or is doing so.
    pub needs_snapshot: bool,
    /// The approximate size of the log that its leader has yet to send, after any snapshot; 0 if unknown.
    pub missing_log_bytes: u64,
    /// Commands that it serves per second.
    pub commands_per_second: u64,
}
