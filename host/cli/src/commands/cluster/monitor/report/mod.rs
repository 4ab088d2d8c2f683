//! Describes the health of a cluster, from a [`Survey`]: as the text and JSON of `nokv cluster status`, and for the web
//! page. [`lists`] has the tables of stores and regions, and [`activity`] those of latencies and keys.

use std::collections::BTreeSet;
use std::io::{self, Write};

use nokv_client::{Sickness, StoreState};
use nokv_node::internal::survey::{RegionView, StoreView, Survey};
use serde_json::{Value as Json, json};

use crate::output::plural;
use crate::output::units::{Unit, amount, whole_seconds};

pub(crate) mod activity;
mod conditions;
mod lists;
mod version;

/// A survey, and the ways to show it.
#[derive(Debug, Default)]
pub(crate) struct Report(pub(crate) Survey);

/// The state of a store in one word. A store that is draining or given up keeps that state while it is down.
pub(crate) const fn state(store: &StoreView) -> &'static str {
    match store.state {
        StoreState::Good if store.is_up() => "good",
        StoreState::Good => "down",
        StoreState::Leaving => "leaving",
        StoreState::Gone => "gone",
    }
}

/// Returns why a store is degraded and should not lead regions, as a keyword.
const fn disk_problem(store: &StoreView) -> Option<&'static str> {
    Some(match store.sick {
        Sickness::Well => return None,
        Sickness::Slow => "slow",
        Sickness::Stalled => "stalled",
        Sickness::Full => "full",
        Sickness::Exhausted => "exhausted",
    })
}

fn size(bytes: u64) -> String {
    amount(bytes as f64, Unit::Bytes, 0)
}

fn list(ids: impl IntoIterator<Item = u64>) -> String {
    ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}

/// `node 2`, `nodes 1, 2`.
fn stores(ids: &[u64]) -> String {
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, list(ids.iter().copied()))
}

fn named(store: &StoreView) -> String {
    format!("node {} at {}", store.id(), store.info.address)
}

/// Describes how keys that are used together affect a region.
fn affinity_notes(view: &RegionView) -> Vec<String> {
    let (id, rate, mut notes) = (view.region.id, view.crossings_per_minute, Vec::new());
    if let Some(limit) = view.kept_whole_up_to {
        let (bytes, limit) = (size(view.bytes), size(limit));
        notes.push(format!("region {id} ({bytes}) is not split below {limit}: its keys are used together"));
    }
    if rate > 0 {
        let remedy = if view.has_automatic_start {
            "the regions are merged if their size allows".to_owned()
        } else {
            format!("this manual split stays until `nokv cluster merge {id}`")
        };
        notes.push(format!("{rate} contended commands a minute cross the start of region {id}: {remedy}"));
    }
    notes
}

impl Report {
    /// The stores that have not left the cluster.
    fn members(&self) -> impl Iterator<Item = &StoreView> {
        self.0.stores.iter().filter(|store| !store.is_retired())
    }

    fn ids(&self, is_listed: impl Fn(&StoreView) -> bool) -> Vec<u64> {
        self.members().filter(|store| is_listed(store)).map(StoreView::id).collect()
    }

    /// The members that do not answer.
    pub(crate) fn down(&self) -> Vec<u64> {
        self.ids(|store| !store.is_up())
    }

    /// `node 2 is down`, `nodes 1, 2 are down`.
    pub(crate) fn down_text(&self) -> Option<String> {
        match &self.down()[..] {
            [] => None,
            [one] => Some(format!("node {one} is down")),
            many => Some(format!("nodes {} are down", list(many.iter().copied()))),
        }
    }

    fn full_text(&self) -> Option<String> {
        let count = self.0.full_regions() as u64;
        (count > 0).then(|| format!("full disks refuse new data in {}", plural(count, "region")))
    }

    /// Returns why some or all keys cannot be written.
    pub(crate) fn why_unavailable(&self) -> Option<String> {
        if !self.0.stores.iter().any(StoreView::is_up) {
            return Some("no node answers".to_owned());
        }
        if self.0.cluster == 0 {
            return Some("there is no cluster yet".to_owned());
        }
        let down = self.down_text().map_or_else(String::new, |down| format!(": {down}"));
        if !self.0.has_majority() {
            return Some(format!("the control region has no majority{down}"));
        }
        let Some(view) = self.0.regions.iter().find(|view| !view.is_available()) else {
            let unheard =
                (!self.0.gaps().is_empty()).then(|| format!("some regions were not heard of yet{down}"));
            return unheard.or_else(|| self.full_text());
        };
        Some(match view.leader {
            None if view.is_reachable() => format!("{} has no leader", view.name()),
            None => format!("{} has no majority{down}", view.name()),
            Some(_) => format!("{} waits for a replica to catch up{down}", view.name()),
        })
    }

    /// What the lagging voters or learners of a store have yet to receive, as the end of a sentence.
    fn progress_of(&self, store: &StoreView, votes: bool) -> String {
        let (mut snapshots, mut snapshot_bytes, mut log_bytes) = (0_u64, 0_u64, 0_u64);
        for view in &self.0.regions {
            let own = view.replicas.iter().find(|replica| replica.store == store.id());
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

    /// The smallest number of voters in any region.
    fn voters_min(&self) -> Option<usize> {
        self.0.regions.iter().map(RegionView::voters).min()
    }

    /// What else limits the cluster's fault tolerance, or this report. None of it makes the cluster unhealthy.
    fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();
        let of_lone_voters = |votes: bool| -> BTreeSet<u64> {
            let replicas =
                self.0.regions.iter().filter(|view| view.voters() == 1).flat_map(|view| &view.replicas);
            replicas.filter(|replica| replica.is_voter() == votes).map(|replica| replica.store).collect()
        };
        let learners = of_lone_voters(false);
        if !learners.is_empty() {
            caveats.push(format!(
                "the cluster depends on node {}: the learners on node {} get a vote when three nodes can hold a region",
                list(of_lone_voters(true)),
                list(learners),
            ));
        }
        let pairs = self.0.regions.iter().filter(|view| view.voters() == 2).count();
        if pairs > 0 {
            caveats.push(format!("{} with two voters: both must run", plural(pairs as u64, "region")));
        }
        for store in self.members().filter(|store| store.totals.learners_behind > 0) {
            let regions = plural(store.totals.learners_behind, "region");
            caveats.push(format!(
                "{} is copying {regions} as a learner{}",
                named(store),
                self.progress_of(store, false)
            ));
        }
        caveats.extend(self.0.regions.iter().flat_map(affinity_notes));
        let old = self.ids(|store| store.is_old);
        if !old.is_empty() {
            caveats
                .push(format!("an older release runs on {}: load and lag are unknown there", stores(&old)));
        }
        caveats.extend(self.members().filter(|store| store.shortened_history_ms != 0).map(|store| {
            let history = whole_seconds(store.shortened_history_ms / 1000);
            format!(
                "the GC lifetime is shortened to {history}, because {} is short of disk space",
                named(store)
            )
        }));
        caveats
    }

    /// The total size of all regions in bytes, counting one replica of each.
    fn bytes(&self) -> u64 {
        self.0.regions.iter().map(|view| view.bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn status_json(&self) -> Json {
        let problems = self.problems();
        let in_service = self.members().filter(|store| store.state == StoreState::Good);
        json!({
            "well": problems.is_empty(),
            "troubles": problems,
            "available": self.0.accepts_data(),
            "tolerated_failures": self.0.tolerated_failures(),
            "may_stop": self.0.may_stop(),
            "down": self.down(),
            "behind": self.ids(|store| store.totals.voters_behind > 0),
            "notes": self.caveats(),
            "warnings": self.warnings(),
            "wrong_clocks": self.wrong_clocks(),
            "conditions": nokv_metrics::internal::conditions_json(&self.conditions()),
            "stores": self.members().count(),
            "regions": self.0.regions.len(),
            "replicas": self.0.replicas,
            "voters": self.voters_min(),
            "bytes": self.bytes(),
            "free_bytes_min": in_service.filter_map(|store| store.free_bytes).min(),
            "sick": self.ids(|store| disk_problem(store).is_some()),
            "no_data": self.ids(|store| store.info.no_data),
            "cluster_version": self.0.cluster_version,
            "cluster_version_held_back_by": self.version_held_back_by(),
        })
    }

    /// Says how many nodes may fail, and which may be stopped.
    fn tolerance(&self) -> String {
        if !self.0.is_available() {
            let keys =
                if self.0.control().is_some_and(RegionView::is_available) { "some keys" } else { "all keys" };
            return format!(
                "writes to {keys} wait; answers come from {}",
                stores(&self.ids(StoreView::is_up))
            );
        }
        let may_stop = match &self.0.may_stop()[..] {
            [] => "no node may be stopped now".to_owned(),
            [one] => format!("only node {one} may be stopped now"),
            many => format!("any one of {} may be stopped now", stores(many)),
        };
        format!("{} may fail; {may_stop}", plural(self.0.tolerated_failures() as u64, "more node"))
    }

    pub(crate) fn status(&self, out: &mut dyn Write) -> io::Result<()> {
        // Report the actual voter count, which is below the target if there are too few stores.
        let replicas = self.voters_min().unwrap_or(0) as u64;
        let down = match self.down().len() {
            0 => String::new(),
            count => format!(" ({count} down)"),
        };
        writeln!(
            out,
            "{}{down}, {} with {} each, {}",
            plural(self.members().count() as u64, "node"),
            plural(self.0.regions.len() as u64, "region"),
            plural(replicas, "replica"),
            size(self.bytes())
        )?;
        writeln!(out, "{}", self.tolerance())?;
        self.caveats().iter().try_for_each(|caveat| writeln!(out, "{caveat}"))?;
        self.version_text().iter().try_for_each(|version| writeln!(out, "{version}"))?;
        let conditions = self.conditions();
        if conditions.is_empty() {
            return writeln!(out, "all is well");
        }
        conditions.iter().try_for_each(|condition| writeln!(out, "{}", condition.cause))
    }
}

#[cfg(test)]
mod tests;
