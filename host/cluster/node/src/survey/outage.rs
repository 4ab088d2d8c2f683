//! Why a cluster cannot take writes to some or all keys.

use nokv_client::ClusterError;
use nokv_db::internal::conditions::{Condition, Severity};
use nokv_db::internal::units::plural;

use super::conditions::{FREE_SPACE, START_NODES};
use super::text::stores;
use super::{StoreView, Survey};

pub(super) const UNKNOWN_REGIONS: &str = "some regions were not heard of yet";
const INIT: &str = "run nokv cluster init; if the cluster exists already, check this node's --join";

impl Survey {
    /// Names the nodes that are down, as in `node 2 is down` or `nodes 1, 2 are down`.
    pub fn down_text(&self) -> Option<String> {
        match &self.down()[..] {
            [] => None,
            [one] => Some(format!("node {one} is down")),
            many => Some(format!("{} are down", stores(many))),
        }
    }

    pub(super) fn full_text(&self) -> Option<String> {
        let count = self.full_regions() as u64;
        (count > 0).then(|| format!("full disks refuse new data in {}", plural(count, "region")))
    }

    /// Returns why some or all keys cannot be written.
    pub fn why_unavailable(&self) -> Option<String> {
        if !self.stores.iter().any(StoreView::is_up) {
            return Some("no node answers".to_owned());
        }
        if self.cluster == 0 {
            return Some("there is no cluster yet".to_owned());
        }
        let down = self.down_text().map_or_else(String::new, |down| format!(": {down}"));
        if !self.has_majority() {
            return Some(format!("the control region has no majority{down}"));
        }
        let Some(view) = self.regions.iter().find(|view| !view.is_available()) else {
            let unheard = (!self.gaps().is_empty()).then(|| format!("{UNKNOWN_REGIONS}{down}"));
            return unheard.or_else(|| self.full_text());
        };
        Some(match view.leader {
            None if view.is_reachable() => format!("{} has no leader", view.name()),
            None => format!("{} has no majority{down}", view.name()),
            Some(_) => format!("{} waits for a replica to catch up{down}", view.name()),
        })
    }

    /// Returns the answer of a node that is not in this cluster, if no member has answered. Such an answer
    /// shows that the network works.
    pub(super) fn foreign_answer(&self) -> Option<&ClusterError> {
        let error = self.error.as_ref()?;
        let is_foreign = matches!(error, ClusterError::NoCluster(_) | ClusterError::OtherCluster { .. });
        (is_foreign && !self.stores.iter().any(StoreView::is_up)).then_some(error)
    }

    /// Returns the condition that says why a client of the cluster cannot write some or all keys. It fails
    /// readiness only if the control region has no majority: one lost region or an election must not take all
    /// gateways out of service at once.
    pub fn outage(&self) -> Option<Condition> {
        if let Some(error) = self.foreign_answer() {
            let cause = format!("no node answers for this cluster: {error}");
            let action = "if the cluster was wiped or replaced, restart this process once the new one is \
                          initialized; otherwise start the nodes with their own directories";
            return Some(Condition::new("outage", Severity::Unavailable, cause, action));
        }
        let severity = if self.has_majority() { Severity::Unhealthy } else { Severity::Unavailable };
        let cause = self.why_unavailable()?;
        let action = if self.lacks_init() {
            INIT
        } else if self.lacks_a_majority() {
            START_NODES
        } else if self.full_text().as_ref() == Some(&cause) {
            FREE_SPACE
        } else {
            "run nokv cluster status"
        };
        Some(Condition::new("outage", severity, cause, action))
    }

    /// Whether nodes answer, but belong to no cluster.
    fn lacks_init(&self) -> bool {
        self.cluster == 0 && self.stores.iter().any(StoreView::is_up)
    }

    fn lacks_a_majority(&self) -> bool {
        !self.has_majority() || self.regions.iter().any(|view| !view.is_reachable())
    }

    /// Names the conditions that only repeat the cause of the [outage](Self::outage), or follow from it. The
    /// outage names the nodes that are down.
    pub fn implied_by_outage(&self) -> &'static [&'static str] {
        const WITHOUT_CONTROL: [&str; 8] = [
            "membership",
            "gateway",
            "cut_off",
            "node_down",
            "no_majority",
            "no_leader",
            "unknown_regions",
            "under_replicated",
        ];
        match self.why_unavailable() {
            None => &[],
            Some(_) if self.lacks_init() || !self.has_majority() => &WITHOUT_CONTROL,
            Some(_) if self.lacks_a_majority() => &["no_majority"],
            cause if cause == self.full_text() => &["disks_full"],
            Some(_) => &["no_leader", "unknown_regions"],
        }
    }
}
