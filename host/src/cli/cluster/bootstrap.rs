//! Forms the cluster that a topology describes, without an operator's `init`.
//!
//! Who may call it: a node with a new directory. One topology never gives two clusters:
//!
//! 1. One store is the founder: the lowest one of the region with the first key.
//! 2. It forms the cluster only when PD and every listed store answer, under their numbers, that they are empty.
//! 3. If one of them belongs to a cluster, the founder forms none. It joins that one, or is refused for having lost its disk.
//! 4. Then it hands regions to the leaders that the topology names. That is a wish: a failure or a crash leaves other leaders.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nokv_client::{Cluster, Net, Wire, space};
use nokv_proto::Bytes;

use crate::cluster::{Client, ClusterError, StoreInfo};
use crate::{CfId, RegionMeta};

/// Between two rounds of questions.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Between two lines of the log that say who is missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long the founder tries to hand regions to their leaders.
const LEADERS_WITHIN_MS: u64 = 60_000;

/// The store that forms the cluster of these regions.
pub(super) fn bootstrap_store(regions: &[RegionMeta]) -> Option<u64> {
    let first = regions.iter().filter(|region| region.start_key.is_empty());
    first.flat_map(|region| &region.peers).map(|peer| peer.store_id).min()
}

/// A founder that waits for the others.
pub(super) struct Bootstrapper {
    client: Client,
    /// The founder first.
    stores: Vec<StoreInfo>,
    regions: Vec<RegionMeta>,
    /// First keys of regions, with their leaders.
    leaders: Vec<(Vec<u8>, u64)>,
    is_done: bool,
    polled_at: Instant,
    warned_at: Instant,
}

impl Bootstrapper {
    pub(super) fn new(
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

    /// Forms the cluster if all are there. Leaders are handed over in the background, for as long as the founder lives.
    pub(super) fn step(&mut self) -> Result<(), ClusterError> {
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
                return Err(ClusterError::Invalid(format!(
                    "{address} is store {}, not store {id}",
                    found.id
                )));
            }
            stores.push(StoreInfo { address: address.clone(), ..found });
        }
        // Every border is a cut, so gaps and overlaps become regions of their own.
        let boundaries = self.regions.iter().flat_map(|region| [&region.start_key, &region.end_key]);
        let split_keys =
            boundaries.filter(|key| !key.is_empty()).map(|key| space::cluster_key(CfId::DEFAULT, key));
        let split_keys = split_keys.collect::<Result<BTreeSet<Bytes>, _>>()?;
        // An even number is rounded up: no region has fewer copies than it asked for.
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
