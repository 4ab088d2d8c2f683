//! Bootstraps the cluster that a topology describes, without `nokv cluster init`.
//!
//! Runs on a node with a new directory. One topology never produces two clusters:
//!
//! 1. Exactly one store bootstraps: the one with the lowest id among the peers of the first region.
//! 2. It bootstraps only after PD and every listed store have confirmed their ids and reported that they are
//!    empty.
//! 3. If any of them already belongs to a cluster, it does not bootstrap. It joins that cluster, or is
//!    rejected as a member that has lost its disk.
//! 4. Afterwards it transfers leadership to the stores that the topology names. This is best effort: after an
//!    error or a crash, other stores may lead.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nokv_client::{Client, Cluster, ClusterError, Net, Wire, space};
use nokv_db::{CfId, RegionMeta};
use nokv_proto::Bytes;
use nokv_proto::v1::StoreInfo;

/// Interval between polls of the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between warnings about nodes that do not respond.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long the initial leader transfers are retried.
const LEADERS_WITHIN_MS: u64 = 60_000;

/// Returns the id of the store that bootstraps a cluster with these regions.
pub(crate) fn bootstrap_store(regions: &[RegionMeta]) -> Option<u64> {
    let first = regions.iter().filter(|region| region.start_key.is_empty());
    first.flat_map(|region| &region.peers).map(|peer| peer.store_id).min()
}

/// The state of the bootstrapping store while it waits for the other nodes.
pub(crate) struct Bootstrapper {
    client: Client,
    /// All stores of the new cluster, this one first.
    stores: Vec<StoreInfo>,
    regions: Vec<RegionMeta>,
    /// The start key of each region with a preferred leader, and that leader's store id.
    leaders: Vec<(Vec<u8>, u64)>,
    is_done: bool,
    polled_at: Instant,
    warned_at: Instant,
}

impl Bootstrapper {
    pub(crate) fn new(
        client: Client,
        stores: Vec<StoreInfo>,
        regions: Vec<RegionMeta>,
        leaders: Vec<(Vec<u8>, u64)>,
    ) -> Self {
        Self {
            client,
            stores,
            regions,
            leaders,
            is_done: false,
            polled_at: Instant::now(),
            warned_at: Instant::now(),
        }
    }

    /// Bootstraps the cluster if all nodes respond. Leader transfers then run in the background until `self`
    /// is dropped.
    pub(crate) fn step(&mut self) -> Result<(), ClusterError> {
        if self.is_done || self.polled_at.elapsed() < POLL_INTERVAL {
            return Ok(());
        }
        self.polled_at = Instant::now();
        match self.form() {
            Ok(()) => {
                self.is_done = true;
                Ok(())
            }
            Err(error @ (ClusterError::Invalid(_) | ClusterError::TooLarge(_))) => Err(error),
            Err(error) => {
                if self.warned_at.elapsed() >= REPORT_INTERVAL {
                    self.warned_at = Instant::now();
                    tracing::warn!(%error, "waiting for all nodes to respond before bootstrapping the cluster");
                }
                Ok(())
            }
        }
    }

    fn form(&self) -> Result<(), ClusterError> {
        let cluster = self.client.cluster();
        let mut stores = Vec::new();
        for StoreInfo { id, address, .. } in &self.stores {
            let status = self.client.wait(cluster.status(address))?;
            if !status.empty {
                return Ok(());
            }
            let found = status.store.unwrap_or_default();
            if found.id != *id {
                return Err(ClusterError::Invalid(format!("{address} is node {}, not node {id}", found.id)));
            }
            stores.push(StoreInfo { address: address.clone(), ..found });
        }

        // Split at every region boundary, so gaps and overlaps in the topology become regions of their own.
        let boundaries = self.regions.iter().flat_map(|region| [&region.start_key, &region.end_key]);
        let split_keys =
            boundaries.filter(|key| !key.is_empty()).map(|key| space::cluster_key(CfId::DEFAULT, key));
        let split_keys = split_keys.collect::<Result<BTreeSet<Bytes>, _>>()?;
        // Round an even count up, so that no region gets fewer replicas than the topology lists.
        let replicas = self.regions.iter().map(|region| region.peers.len()).max().unwrap_or(1) | 1;
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
        self.client.wait(cluster.init_with(stores, split_keys.into_iter().collect(), replicas))?;

        for (key, store) in &self.leaders {
            cluster.net().spawn(Box::pin(transfer_leader(
                cluster.clone(),
                space::cluster_key(CfId::DEFAULT, key)?,
                *store,
            )));
        }
        Ok(())
    }
}

/// Makes `store` the leader of the region that starts at `key`.
async fn transfer_leader(cluster: Cluster<Wire>, key: Bytes, store: u64) {
    let until_ms = cluster.net().now_ms() + LEADERS_WITHIN_MS;
    let attempt = || async {
        let mut regions = cluster.overview().await?.regions.into_iter().filter_map(|found| found.region);
        let region = regions.find(|region| region.start == key).ok_or(ClusterError::NoLeader(0))?;
        cluster.move_leader(region.id, store).await
    };
    while let Err(error) = attempt().await {
        if matches!(error, ClusterError::Invalid(_)) || cluster.net().now_ms() > until_ms {
            return tracing::warn!(store, %error, "cannot transfer a region to the leader named in the topology");
        }
        cluster.net().sleep(POLL_INTERVAL.as_millis() as u64).await;
    }
}
