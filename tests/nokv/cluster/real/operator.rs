//! Requests splits, merges and replica moves, and counts those that happen, including automatic ones.

use std::collections::BTreeMap;

use nokv::cluster::{Client, ClusterOptions};
use nokv_client::NextStep;
use nokv_proto::v1::Region;
use nokv_raftstore::group::control;
use nokv_sim::Rng;

use super::clients::{SLOTS, cluster_key};
use super::hosts::{self, STORES};

/// A merge first moves replicas, which can take several rounds.
const TRIES_MAX: u32 = 16;

enum Change {
    Lead { region: u64, to: u64 },
    Move { region: u64, from: u64, to: u64 },
    Merge { region: u64 },
    Split { slot: u64 },
}

pub struct Operator {
    /// With the number of its next try.
    unfinished: Option<(Change, u32)>,
    client: Client,
    /// By id, with the store that leads.
    regions: BTreeMap<u64, (Region, u64)>,
    pub seen: BTreeMap<&'static str, usize>,
}

impl Operator {
    pub fn new() -> Self {
        let client = hosts::client(ClusterOptions { deadline_ms: 900, try_ms: 700, ..Default::default() });
        Self { unfinished: None, client, regions: BTreeMap::new(), seen: BTreeMap::new() }
    }

    fn look(&mut self) -> Option<()> {
        let regions = self.client.wait(self.client.cluster().overview()).ok()?.regions.into_iter();
        let mut regions: Vec<_> = regions.filter_map(|one| Some((one.region?, one.leader))).collect();
        regions.sort_by_key(|(region, _)| region.start.clone());
        // A new control leader knows only some regions. Those that it lacks were not merged.
        let is_whole = regions.first()?.0.id == control::REGION
            && regions.windows(2).all(|pair| pair[0].0.end == pair[1].0.start)
            && regions.last()?.0.end.is_empty();
        let by_id = is_whole.then_some(regions)?.into_iter().map(|one| (one.0.id, one));
        let before = std::mem::replace(&mut self.regions, by_id.collect());
        let mut count = |what, count| *self.seen.entry(what).or_default() += count;
        count("merges", before.keys().filter(|id| !self.regions.contains_key(id)).count());
        for (id, (region, leader)) in &self.regions {
            match before.get(id) {
                None => count("splits", usize::from(!before.is_empty())),
                Some((old, led)) => {
                    count(
                        "new replicas",
                        region.peers.iter().filter(|peer| !old.peers.contains(peer)).count(),
                    );
                    count("new leaders", usize::from(leader != led && *leader != 0 && *led != 0));
                }
            }
        }
        Some(())
    }

    fn draw(&self, rng: &mut Rng) -> Option<Change> {
        let (region, _) = self.regions.values().nth(rng.below(self.regions.len() as u64) as usize)?;
        let (members, others): (Vec<u64>, Vec<u64>) =
            STORES.partition(|store| region.peers.iter().any(|peer| peer.store == *store));
        let choice = rng.below(8);
        let mut one_of = |stores: &[u64]| stores.get(rng.below(stores.len() as u64) as usize).copied();
        Some(match choice {
            0 => Change::Lead { region: region.id, to: one_of(&members)? },
            1 => Change::Move { region: region.id, from: one_of(&members)?, to: one_of(&others)? },
            2..6 => Change::Merge { region: region.id },
            _ => Change::Split { slot: 1 + rng.below(SLOTS - 1) },
        })
    }

    /// Asks for a new change, or again for the last one.
    pub fn act(&mut self, rng: &mut Rng) -> Option<()> {
        self.look();
        let (change, tries) = self.unfinished.take().or_else(|| Some((self.draw(rng)?, 1)))?;
        let (client, cluster) = (&self.client, self.client.cluster());
        let answer = match change {
            Change::Lead { region, to } => client.wait(cluster.move_leader(region, to)),
            Change::Move { region, from, to } => client.wait(cluster.move_replica(region, from, to)),
            Change::Merge { region } => client.wait(cluster.merge(region)),
            Change::Split { slot } => client.wait(cluster.split_at(cluster_key(&slot.to_string()))),
        };
        if tries < TRIES_MAX && answer.is_err_and(|error| error.next_step() != NextStep::Change) {
            self.unfinished = Some((change, tries + 1));
        }
        Some(())
    }
}
