//! A gateway's view of the cluster version and of the stores that hold it back, for `INFO`.

use std::sync::Arc;

use nokv_client::{Cluster, Net};
use nokv_proto::features::{NEWEST_VERSION, held_back_by};
use nokv_proto::v1::StoreOverview;
use nokv_redis::internal::gateway::ClusterVersion;
use parking_lot::Mutex;

/// The interval between two requests for the store list. None is sent at the newest version.
const REFRESH_MS: u64 = 3000;

#[derive(Default)]
struct Known {
    version: u32,
    stores: Vec<StoreOverview>,
    /// The time of the next request for the store list; `u64::MAX` while one is in flight.
    refresh_at_ms: u64,
}

#[derive(Default)]
pub(crate) struct VersionWatch(Arc<Mutex<Known>>);

impl VersionWatch {
    /// Records the version in a response of the message bus, and refreshes the store list in the background.
    pub(crate) fn update<N: Net>(&self, cluster: &Cluster<N>, version: u32) {
        let mut known = self.0.lock();
        known.version = known.version.max(version);
        if known.version >= NEWEST_VERSION || cluster.net().now_ms() < known.refresh_at_ms {
            return;
        }
        known.refresh_at_ms = u64::MAX;
        drop(known);
        let shared = self.0.clone();
        let client = cluster.clone();
        cluster.net().spawn(Box::pin(async move {
            match client.overview().await {
                Ok(overview) => shared.lock().stores = overview.stores,
                Err(error) => {
                    tracing::debug!(%error, "cannot list the nodes that hold the cluster version back")
                }
            }
            shared.lock().refresh_at_ms = client.net().now_ms() + REFRESH_MS;
        }));
    }

    /// Returns the cluster version, or `None` until the bus has reported one.
    pub(crate) fn get(&self) -> Option<ClusterVersion> {
        let known = self.0.lock();
        let stores = known.stores.iter().filter_map(|row| Some((row.store.as_ref()?, row.state())));
        let held_back_by = held_back_by(known.version, stores);
        (known.version != 0).then_some(ClusterVersion {
            current: known.version,
            supported: NEWEST_VERSION,
            held_back_by,
        })
    }
}
