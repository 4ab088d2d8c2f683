//! The conditions of a cluster: those that a survey shows, and those that its nodes report.

use std::collections::BTreeSet;

use nokv_client::Sickness as DiskHealth;
use nokv_db::internal::conditions::{Condition, Severity};
use nokv_db::internal::units::{plural, whole_seconds};
use nokv_net::expiry;
use nokv_net::internal::shared_ca_condition;
use nokv_raftstore::internal::{disk_condition, heartbeat_condition};

use super::outage::UNKNOWN_REGIONS;
use super::text::{named, size, stores};
use super::{RegionView, StoreView, Survey};

const CLOCK: &str = "clock";
/// The names of the conditions that the survey derives itself, from fields that earlier releases send too. A
/// node's own reports of them are skipped.
const DERIVED: [&str; 5] = ["certificate", "disk", "disk_space", "heartbeats", "shared_ca"];
pub(super) const START_NODES: &str = "start the nodes that are down, and check the network between them";
pub(super) const FREE_SPACE: &str = "delete data, add a node or enlarge the disks";

fn degraded(name: &str, cause: impl Into<String>, action: &str) -> Condition {
    Condition::new(name, Severity::Degraded, cause, action)
}

/// The conditions of a store's process.
fn reported_by(store: &StoreView) -> Vec<Condition> {
    let Some(recent) = &store.recent else { return Vec::new() };
    let mut all = Vec::new();
    for mut one in recent.certificates.iter().filter_map(|one| expiry::condition(&one.role, one.seconds_left))
    {
        let effect = if one.severity == Severity::Warning { "" } else { " refuses connections" };
        one.cause = format!("{}{effect}: {}", named(store), one.cause);
        all.push(one);
    }
    for one in recent.conditions.iter().filter(|one| !DERIVED.contains(&one.name.as_str())) {
        let cause = format!("{}: {}", named(store), one.cause.replace(char::is_control, " "));
        all.push(Condition::new(&one.name, Severity::from_name(&one.severity), cause, &one.action));
    }
    // The failure of one process only degrades its cluster.
    all.iter_mut().for_each(|one| one.severity = one.severity.min(Severity::Degraded));
    all
}

/// Returns the condition for an unfinished restore, where the cluster holds only a part of a backup. A survey
/// does not show this: the caller reads the restore marker.
pub fn restore_condition() -> Condition {
    let action = "if it has stopped, run nokv cluster restore again, or with --abandon";
    Condition::new("restore", Severity::Unready, "a restore is not finished", action)
}

impl Survey {
    /// What the lagging voters or learners of a store have yet to receive, as the end of a sentence.
    pub(super) fn progress_of(&self, store: &StoreView, votes: bool) -> String {
        let mut snapshots = 0_u64;
        let mut snapshot_bytes = 0_u64;
        let mut log_bytes = 0_u64;
        for view in &self.regions {
            let own = view.replica_on(store.id());
            if let Some(replica) =
                own.filter(|replica| replica.is_voter() == votes && view.is_behind(replica))
            {
                snapshots += u64::from(replica.needs_snapshot);
                snapshot_bytes += if replica.needs_snapshot { view.bytes } else { 0 };
                log_bytes += replica.missing_log_bytes;
            }
        }
        let parts = [
            (snapshots > 0).then(|| format!("{} of {}", plural(snapshots, "snapshot"), size(snapshot_bytes))),
            (log_bytes > 0).then(|| format!("{} of log", size(log_bytes))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { String::new() } else { format!("; it needs {}", parts.join(" and ")) }
    }

    fn conditions_of(&self, store: &StoreView) -> Vec<Condition> {
        let node = named(store);
        if let Some(why) = &store.why_down {
            // Stores that have never met it know only how long they have been running without it.
            let is_exact = self.stores.iter().any(|other| other.met.contains(&store.id()));
            let bound = if is_exact { "" } else { "at least " };
            let heard = store
                .silent_ms
                .map(|ms| format!(", and was last heard of {bound}{} ago", whole_seconds(ms / 1000)));
            let cause = format!("{node} does not answer{}: {why}", heard.unwrap_or_default());
            return vec![degraded("node_down", cause, START_NODES)];
        }

        let mut all = Vec::from_iter(disk_condition(&node, store.sick, store.is_unreadable));
        all.extend(reported_by(store));
        if store.is_stopping {
            all.push(degraded(
                "node_stopping",
                format!("{node} is shutting down"),
                "stop no other node until it is back",
            ));
        }

        let unheard = self.ids(|other| store.unheard.contains(&other.id()));
        if !unheard.is_empty() {
            all.push(heartbeat_condition(&node, &stores(&unheard)));
        }

        // A replica that counts as behind only because of a failed link is covered by the heartbeat
        // condition.
        let lags = self
            .regions
            .iter()
            .any(|view| view.replicas.iter().any(|own| own.store == store.id() && view.lags(own)));
        let lacks_link =
            !unheard.is_empty() || self.stores.iter().any(|other| other.unheard.contains(&store.id()));
        if store.totals.voters_behind > 0 && (lags || !lacks_link) {
            let lag = match store.totals.lag {
                0 => String::new(),
                lag => format!(", with a lag of up to {lag} in the Raft log"),
            };
            let regions = plural(store.totals.voters_behind, "region");
            let cause =
                format!("{node} has not caught up in {regions}{lag}{}", self.progress_of(store, true));
            all.push(degraded(
                "node_behind",
                cause,
                "wait; if the lag stays, check the node's disk and network",
            ));
        }

        if let Some(free) = store.free_bytes
            && store.is_low_on_space()
            && store.sick < DiskHealth::Full
        {
            let free = size(free);
            let reserve = size(store.reserve_bytes);
            let cause = format!("{node} is low on disk space: {free} free, and full below {reserve}");
            all.push(Condition::new("disk_space", Severity::Warning, cause, FREE_SPACE));
        }

        if store.clock_skew_ms != 0 {
            let way = if store.clock_skew_ms > 0 { "ahead of" } else { "behind" };
            let skew = whole_seconds(store.clock_skew_ms.unsigned_abs() / 1000);
            let cause = format!("the clock of {node} is {skew} {way} the others");
            all.push(Condition::new(CLOCK, Severity::Warning, cause, "synchronize the clock"));
        }
        all
    }

    fn conditions_of_regions(&self) -> Vec<Condition> {
        let count =
            |is_counted: fn(&RegionView) -> bool| self.regions.iter().filter(|view| is_counted(view)).count();
        let counts = [
            (count(|view| !view.is_reachable()), "no_majority", "without a majority", START_NODES),
            (
                count(|view| view.is_reachable() && view.leader.is_none()),
                "no_leader",
                "without a leader",
                START_NODES,
            ),
            (
                self.under_replicated_regions(),
                "under_replicated",
                "with too few replicas",
                "wait, or add a node; to stay with fewer nodes, lower nokv cluster set replicas",
            ),
        ];

        let counted =
            counts.into_iter().filter(|(count, ..)| *count > 0).map(|(count, name, what, action)| {
                degraded(name, format!("{} {what}", plural(count as u64, "region")), action)
            });
        let full = self.full_text().map(|cause| degraded("disks_full", cause, FREE_SPACE));
        let unknown =
            (!self.gaps().is_empty()).then(|| degraded("unknown_regions", UNKNOWN_REGIONS, START_NODES));
        counted.chain(full).chain(unknown).chain(self.zone_warning()).collect()
    }

    /// Warns of regions with a majority of their voters in one zone. There is no warning with fewer than
    /// three zones, because some zone must then have a majority.
    fn zone_warning(&self) -> Option<Condition> {
        let zones = BTreeSet::from_iter(
            self.members()
                .filter(|store| !store.info.no_data)
                .map(|store| &store.info.zone)
                .filter(|zone| !zone.is_empty()),
        );
        let is_in = |store, zone| self.store(store).is_some_and(|store| &store.info.zone == zone);
        let is_exposed = |view: &&RegionView| {
            view.voters() >= 3
                && zones.iter().any(|zone| view.has_majority(|replica| is_in(replica.store, *zone)))
        };
        let count = self.regions.iter().filter(is_exposed).count() as u64;
        (count > 0 && zones.len() >= 3).then(|| {
            let cause = format!("{} with a majority in one zone", plural(count, "region"));
            Condition::new(
                "one_zone",
                Severity::Warning,
                cause,
                "wait for the moves, or add nodes in the other zones",
            )
            .measured()
        })
    }

    /// All conditions: problems, then warnings, then wrong clocks. None is more severe than
    /// [`Severity::Degraded`].
    pub fn conditions(&self) -> Vec<Condition> {
        let mut all = Vec::new();
        for store in self.members() {
            all.extend(self.conditions_of(store).into_iter().map(|one| one.about(store.id()).measured()));
        }
        all.extend(self.conditions_of_regions());
        let sharing = self.ids(|store| store.recent.as_ref().is_some_and(|recent| recent.shares_ca));
        all.extend((!sharing.is_empty()).then(|| shared_ca_condition(&format!("{}: ", stores(&sharing)))));
        all.extend(self.backup_warnings());
        all.sort_by_key(|one| (one.severity == Severity::Warning, one.name == CLOCK));
        all
    }

    /// The conditions that a client such as a gateway reports. It tracks backups with
    /// [`Self::update_backup_warnings`].
    pub fn conditions_for_client(&self) -> Vec<Condition> {
        // The outage names the cause. The advice for missing nodes would mislead.
        if self.foreign_answer().is_some() {
            return Vec::new();
        }

        // A survey for a probe ends before the replicas have had their time to catch up.
        self.conditions()
            .into_iter()
            .filter(|one| !["node_behind", "backup"].contains(&one.name.as_str()))
            .map(|mut one| {
                if one.name == "node_down" {
                    one.action.insert_str(0, "check this process's network; if that works, ");
                }
                one
            })
            .collect()
    }

    fn causes(&self, is_listed: impl Fn(&Condition) -> bool) -> Vec<String> {
        self.conditions().into_iter().filter(is_listed).map(|condition| condition.cause).collect()
    }

    /// Describes each condition that is more severe than a warning. The list is empty if the cluster is
    /// healthy.
    pub fn problems(&self) -> Vec<String> {
        self.causes(|one| one.severity != Severity::Warning)
    }

    /// What needs an operator soon, although clients notice nothing yet.
    pub fn warnings(&self) -> Vec<String> {
        self.causes(|one| one.severity == Severity::Warning && one.name != CLOCK)
    }

    /// Describes each node whose wall clock differs from that of the majority.
    pub fn wrong_clocks(&self) -> Vec<String> {
        self.causes(|one| one.name == CLOCK)
    }

    fn backup_warnings(&self) -> Vec<Condition> {
        let describe = |ms: &u64| {
            let cause = format!(
                "a backup --follow has stopped: its last stored change is {} old",
                whole_seconds(ms / 1000)
            );
            Condition::new("backup", Severity::Warning, cause, "start it again").measured()
        };
        self.stopped_followers_ms.iter().map(describe).collect()
    }

    /// Replaces the `known` warnings about backups, unless the scheduler has not answered.
    pub fn update_backup_warnings(&self, known: &mut Vec<Condition>) {
        if self.has_overview {
            *known = self.backup_warnings();
        }
    }
}

#[cfg(test)]
mod tests;
