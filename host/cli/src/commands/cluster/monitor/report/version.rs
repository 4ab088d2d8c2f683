//! The cluster version, and the stores that keep it from rising.

use nokv_proto::features::{NEWEST_VERSION, held_back_by};

use super::{Report, stores};

impl Report {
    pub(super) fn version_held_back_by(&self) -> Vec<u64> {
        let all = self.0.stores.iter().map(|store| (&store.info, store.state));
        self.0.cluster_version.map(|version| held_back_by(version, all)).unwrap_or_default()
    }

    /// The line of `nokv cluster status`; `None` if the version is unknown.
    pub(super) fn version_text(&self) -> Option<String> {
        let (version, ids) = (self.0.cluster_version?, self.version_held_back_by());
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
}
