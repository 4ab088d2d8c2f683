//! A simulated administrator who issues random splits, merges, leader transfers, replica moves and store
//! drains.

use nokv_client::StoreState;

use super::accounts::ACCOUNTS;
use super::keys::KEYS;
use super::lists::LISTS;
use super::{Client, Part, key};
use crate::simulation::plan::ADMIN_OPERATIONS;

/// The simulated administrator stops splitting regions once the cluster has this many.
const REGIONS_MAX: usize = 7;

impl Client {
    pub async fn operate(mut self, stores: u64) {
        let mut away = None;
        while let Some(operation) = self.plan.pick(ADMIN_OPERATIONS, &mut self.rng)
            && self.rest(1_200).await
        {
            let cluster = &self.cluster;
            let rng = &mut self.rng;
            let Ok(overview) = cluster.overview().await else { continue };
            let Some(region) = rng.pick(&overview.regions).and_then(|region| region.region.as_ref()) else {
                continue;
            };

            let from = rng.pick(&region.peers).map_or(0, |peer| peer.store);
            let to = 1 + rng.below(stores);

            // Ignore the result of the admin operation: whether or not it succeeds, the checks at the end of
            // the simulation require consistent regions and replicas.
            let _ = match operation {
                Part::Splits if overview.regions.len() >= REGIONS_MAX => continue,
                Part::Splits => {
                    let (kind, count) = [('a', ACCOUNTS), ('k', KEYS), ('l', LISTS)][rng.below(3) as usize];
                    cluster.split_at(key(kind, rng.below(count))).await
                }
                Part::Merges => cluster.merge(region.id).await,
                Part::LeaderMoves => cluster.move_leader(region.id, to).await,
                Part::ReplicaMoves => cluster.move_replica(region.id, from, to).await,
                _ => match away.take() {
                    Some(store) => cluster.set_store(store, StoreState::Good).await,
                    None => cluster.set_store(*away.insert(to), StoreState::Leaving).await,
                },
            };
        }
    }
}
