//! Brings the fence up to date if its rows have changed without it.
//!
//! A restore or a gateway can die between the commit of its row and the announcement, and the previous release
//! announces no reading. The task acts as a cluster client with the store's own permissions.

use std::sync::Arc;

use nokv_client::{Cluster, Net, Wire};
use tokio::sync::Notify;

/// The shortest interval between two checks. Every refused request asks for one.
const INTERVAL_MS: u64 = 1000;

/// Checks the fence whenever `doubts` is notified.
pub(super) async fn run(cluster: Cluster<Wire>, doubts: Arc<Notify>) {
    loop {
        doubts.notified().await;
        // The cause of the doubt remains after a failure, and so brings another notification.
        if let Err(error) = cluster.announce(0).await {
            tracing::debug!(%error, "cannot check whether a restore or a full sync has ended");
        }
        cluster.net().sleep(INTERVAL_MS).await;
    }
}
