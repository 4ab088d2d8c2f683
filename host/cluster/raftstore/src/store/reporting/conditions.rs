//! The health conditions that a store detects without asking the other stores.

use std::collections::BTreeSet;

use nokv_db::internal::conditions::{Condition, Severity};
use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::Sickness as DiskHealth;

use super::heartbeat::SILENT_TICKS;
use crate::store::Store;
use crate::store::disk::health::LONG_SYNC_MS;

/// Describes a degraded disk. `node` is the subject of the sentence.
pub fn disk_condition(node: &str, state: DiskHealth, is_unreadable: bool) -> Option<Condition> {
    const REPAIR: &str = "check the disk, or replace the node";
    const FREE: &str = "delete data, add a node or enlarge the disk";
    let (what, action) = match state {
        DiskHealth::Well => return None,
        DiskHealth::Slow => ("syncs much more slowly than the others", REPAIR),
        DiskHealth::Stalled if is_unreadable => ("has disk reads that hang or fail", REPAIR),
        DiskHealth::Stalled => ("has taken no writes for seconds", REPAIR),
        DiskHealth::Full => ("has only the reserve of its disk left", FREE),
        DiskHealth::Exhausted => ("has a full disk and takes no more data", FREE),
    };
    Some(Condition::new("disk", Severity::Degraded, format!("{node} {what}"), action))
}

/// Returns the condition that `node` gets no heartbeats from `others`.
pub fn heartbeat_condition(node: &str, others: &str) -> Condition {
    let action = "start the node that is down, or repair the network between the nodes";
    Condition::new(
        "heartbeats",
        Severity::Degraded,
        format!("{node} gets no heartbeats from {others}"),
        action,
    )
    .about(others)
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let peers = self.groups().flat_map(|group| &group.region().peers).map(|peer| peer.store);
        // Nodes that start together need a moment to meet.
        let silent: BTreeSet<u64> =
            peers.filter(|id| self.ticks > SILENT_TICKS && self.is_silent(*id)).collect();
        let silent = silent.into_iter().map(|id| heartbeat_condition("this node", &format!("node {id}")));
        let slow = self.health.has_long_syncs().then(|| {
            let cause = format!("disk syncs take more than {LONG_SYNC_MS} ms, which slows all commands");
            Condition::new("slow_syncs", Severity::Warning, cause, "check the disk's load and its I/O limits")
        });
        let clocks = self.lacks_wall_clocks().then(|| {
            let cause = "requests wait, because too few clocks agree on how long the cluster was down";
            let action = "start the other nodes, or synchronize the clocks of those that run";
            Condition::new("unknown_downtime", Severity::Unhealthy, cause, action)
        });
        silent
            .chain(disk_condition("this node", self.disk_health(), self.health.is_unreadable).or(slow))
            .chain(clocks)
            .collect()
    }
}
