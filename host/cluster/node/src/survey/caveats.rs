//! What an operator should know about a cluster, although nothing is wrong with it.

use std::collections::BTreeSet;

use nokv_db::internal::units::{plural, whole_seconds};

use super::text::{list, named, size};
use super::{RegionView, Survey};

/// Describes how keys that are used together affect a region.
fn affinity_notes(view: &RegionView) -> Vec<String> {
    let id = view.region.id;
    let rate = view.crossings_per_minute;
    let mut notes = Vec::new();
    if let Some(limit) = view.kept_whole_up_to {
        let bytes = size(view.bytes);
        let limit = size(limit);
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

impl Survey {
    /// Describes further limits of the cluster's fault tolerance, or of this survey. None of them makes the
    /// cluster unhealthy.
    pub fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();

        let of_lone_voters = |votes: bool| -> BTreeSet<u64> {
            let replicas =
                self.regions.iter().filter(|view| view.voters() == 1).flat_map(|view| &view.replicas);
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

        let pairs = self.regions.iter().filter(|view| view.voters() == 2).count();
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

        caveats.extend(self.regions.iter().flat_map(affinity_notes));

        caveats.extend(self.members().filter(|store| store.shortened_history_ms != 0).map(|store| {
            let history = whole_seconds(store.shortened_history_ms / 1000);
            format!(
                "the GC lifetime is shortened to {history}, because {} is short of disk space",
                named(store)
            )
        }));

        caveats
    }
}
