//! Prints what a [`Survey`] says about a cluster: as the text and JSON of `nokv cluster status`, and for the
//! web page. [`lists`] has the tables of stores and regions, and [`activity`] those of latencies and keys.

use std::io::{self, Write};

use nokv_client::{Sickness as DiskHealth, StoreState};
use nokv_node::internal::survey::text::{size, stores};
use nokv_node::internal::survey::{RegionView, StoreView, Survey};
use nokv_proto::features::NEWEST_VERSION;
use serde_json::{Value as Json, json};

use crate::output::plural;

pub(crate) mod activity;
mod lists;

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
        DiskHealth::Well => return None,
        DiskHealth::Slow => "slow",
        DiskHealth::Stalled => "stalled",
        DiskHealth::Full => "full",
        DiskHealth::Exhausted => "exhausted",
    })
}

impl Report {
    /// The smallest number of voters in any region.
    fn voters_min(&self) -> Option<usize> {
        self.0.regions.iter().map(RegionView::voters).min()
    }

    /// The total size of all regions in bytes, counting one replica of each.
    fn bytes(&self) -> u64 {
        self.0.regions.iter().map(|view| view.bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn status_json(&self) -> Json {
        let problems = self.0.problems();
        let in_service = self.0.members().filter(|store| store.state == StoreState::Good);
        json!({
            "well": problems.is_empty(),
            "troubles": problems,
            "available": self.0.accepts_data(),
            "tolerated_failures": self.0.tolerated_failures(),
            "may_stop": self.0.may_stop(),
            "down": self.0.down(),
            "behind": self.0.ids(|store| store.totals.voters_behind > 0),
            "notes": self.0.caveats(),
            "warnings": self.0.warnings(),
            "wrong_clocks": self.0.wrong_clocks(),
            "conditions": nokv_metrics::internal::conditions_json(&self.0.conditions()),
            "stores": self.0.members().count(),
            "regions": self.0.regions.len(),
            "replicas": self.0.replicas,
            "voters": self.voters_min(),
            "bytes": self.bytes(),
            "free_bytes_min": in_service.filter_map(|store| store.free_bytes).min(),
            "sick": self.0.ids(|store| disk_problem(store).is_some()),
            "no_data": self.0.ids(|store| store.info.no_data),
            "cluster_version": self.0.cluster_version,
            "cluster_version_held_back_by": self.0.version_held_back_by(),
        })
    }

    /// Says how many nodes may fail, and which may be stopped.
    fn tolerance(&self) -> String {
        if !self.0.is_available() {
            let keys =
                if self.0.control().is_some_and(RegionView::is_available) { "some keys" } else { "all keys" };
            return format!(
                "writes to {keys} wait; answers come from {}",
                stores(&self.0.ids(StoreView::is_up))
            );
        }
        let may_stop = match &self.0.may_stop()[..] {
            [] => "no node may be stopped now".to_owned(),
            [one] => format!("only node {one} may be stopped now"),
            many => format!("any one of {} may be stopped now", stores(many)),
        };
        format!("{} may fail; {may_stop}", plural(self.0.tolerated_failures() as u64, "more node"))
    }

    /// The line of `nokv cluster status`; `None` if the version is unknown.
    fn version_text(&self) -> Option<String> {
        let version = self.0.cluster_version?;
        let ids = self.0.version_held_back_by();
        if ids.is_empty() {
            return Some(format!("cluster version {version}"));
        }
        let are_down = self.0.stores.iter().all(|store| !ids.contains(&store.id()) || !store.is_up());
        let cause = if are_down { "down, but not removed" } else { "an older release, or --cluster-version" };
        Some(format!(
            "cluster version {version} of {NEWEST_VERSION}, held back by {} ({cause})",
            stores(&ids)
        ))
    }

    pub(crate) fn status(&self, out: &mut dyn Write) -> io::Result<()> {
        // Report the actual voter count, which is below the target if there are too few stores.
        let replicas = self.voters_min().unwrap_or(0) as u64;
        let down = match self.0.down().len() {
            0 => String::new(),
            count => format!(" ({count} down)"),
        };
        writeln!(
            out,
            "{}{down}, {} with {} each, {}",
            plural(self.0.members().count() as u64, "node"),
            plural(self.0.regions.len() as u64, "region"),
            plural(replicas, "replica"),
            size(self.bytes())
        )?;
        writeln!(out, "{}", self.tolerance())?;
        self.0.caveats().iter().try_for_each(|caveat| writeln!(out, "{caveat}"))?;
        self.version_text().iter().try_for_each(|version| writeln!(out, "{version}"))?;
        let conditions = self.0.conditions();
        if conditions.is_empty() {
            return writeln!(out, "all is well");
        }
        conditions.iter().try_for_each(|condition| writeln!(out, "{}", condition.cause))
    }
}

#[cfg(test)]
mod tests;
