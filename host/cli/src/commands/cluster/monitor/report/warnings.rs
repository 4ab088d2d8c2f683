//! What needs an operator soon, although clients notice nothing yet. A warning does not make the cluster unhealthy.

use nokv_client::Sickness;
use nokv_net::expiry;
use nokv_net::internal::SHARED_CA_WARNING;
use nokv_node::internal::survey::StoreView;

use super::{Report, named, size};
use crate::output::units::whole_seconds;

/// Describes the store's certificates that already stop clients if `is_outage` is set, and otherwise the others that
/// need renewal.
pub(super) fn certificates(store: &StoreView, is_outage: bool) -> Vec<String> {
    let all = store.recent.iter().flat_map(|recent| &recent.certificates);
    all.filter(|one| expiry::stops_clients(&one.role, one.seconds_left) == is_outage)
        .filter_map(|one| expiry::warning(&one.role, one.seconds_left))
        .collect()
}

impl Report {
    pub(crate) fn warnings(&self) -> Vec<String> {
        let (mut warnings, mut sharing) = (Vec::new(), Vec::new());
        for store in self.members() {
            if store.recent.as_ref().is_some_and(|recent| recent.shares_ca) {
                sharing.push(store.id().to_string());
            }
            warnings
                .extend(certificates(store, false).iter().map(|what| format!("{}: {what}", named(store))));
            if let Some(free) =
                store.free_bytes.filter(|_| store.is_low_on_space() && store.sick < Sickness::Full)
            {
                let (free, reserve) = (size(free), size(store.reserve_bytes));
                warnings.push(format!(
                    "{} is low on disk space: {free} free, and full below {reserve}",
                    named(store)
                ));
            }
        }
        if !sharing.is_empty() {
            let stores = if sharing.len() == 1 { "node" } else { "nodes" };
            warnings.push(format!("{stores} {}: {SHARED_CA_WARNING}", sharing.join(", ")));
        }
        warnings.extend(self.backup_warnings());
        warnings
    }

    /// The warnings that concern the whole cluster, and no single store.
    fn backup_warnings(&self) -> Vec<String> {
        let describe = |ms: &u64| {
            format!(
                "a backup --follow has stopped: its last stored change is {} old",
                whole_seconds(ms / 1000)
            )
        };
        self.0.stopped_followers_ms.iter().map(describe).collect()
    }

    /// Replaces the `known` warnings about backups, unless the scheduler has not answered.
    pub(crate) fn update_backup_warnings(&self, known: &mut Vec<String>) {
        if self.0.has_overview {
            *known = self.backup_warnings();
        }
    }
}
