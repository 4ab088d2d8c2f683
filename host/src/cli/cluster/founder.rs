//! Forms the cluster that a topology describes, without an operator's `init`.
//!
//! Who may call it: a node with a new directory. One topology never gives two clusters:
//!
//! 1. One store is the founder: the lowest one of the region with the first key.
//! 2. It forms the cluster only when PD and every listed store answer, under their numbers, that they are empty.
//! 3. If one of them belongs to a cluster, the founder forms none. It joins that one, or is refused for having lost its disk.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nokv_client::space;
use nokv_proto::Bytes;

use crate::cluster::{Client, ClusterError, StoreInfo};
use crate::{CfId, RegionMeta};

/// Between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Between two lines of the log that say who is missing.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// The store that forms the cluster of these regions.
pub(super) fn of(regions: &[RegionMeta]) -> Option<u64> {
    let first = regions.iter().filter(|region| region.start_key.is_empty());
    first.flat_map(|region| &region.peers).map(|peer| peer.store_id).min()
}

/// A founder that waits for the others.
pub(super) struct Founder {
    client: Client,
    /// The founder first.
    stores: Vec<StoreInfo>,
    regions: Vec<RegionMeta>,
    asked: Instant,
    told: Instant,
}

impl Founder {
    pub(super) fn new(client: Client, stores: Vec<StoreInfo>, regions: Vec<RegionMeta>) -> Self {
        Self { client, stores, regions, asked: Instant::now(), told: Instant::now() }
    }

    /// Forms the cluster if all are there. True: nothing is left to do.
    pub(super) fn step(&mut self) -> Result<bool, ClusterError> {
        if self.asked.elapsed() < ASK_EVERY {
            return Ok(false);
        }
        self.asked = Instant::now();
        match self.form() {
            Ok(()) => Ok(true),
            Err(error @ (ClusterError::Invalid(_) | ClusterError::TooLarge(_))) => Err(error),
            Err(error) => {
                if self.told.elapsed() >= TELL_EVERY {
                    self.told = Instant::now();
                    tracing::warn!(%error, "the cluster is formed when all its nodes answer");
                }
                Ok(false)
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
        let borders = self.regions.iter().flat_map(|region| [&region.start_key, &region.end_key]);
        let cuts = borders.filter(|key| !key.is_empty()).map(|key| space::cluster_key(CfId::DEFAULT, key));
        let cuts = cuts.collect::<Result<BTreeSet<Bytes>, _>>()?;
        // An even number is rounded up: no region has fewer copies than it asked for.
        let replicas = self.regions.iter().map(|region| region.peers.len()).max().unwrap_or(1) | 1;
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
        self.client.wait(cluster.init_with(stores, cuts.into_iter().collect(), replicas))
    }
}
