//! The liveness check: faults stay for ever, while a majority of each region is healthy and connected.
//!
//! Each running machine has a gateway, which shares its links. After [`BOUND_MS`]:
//!
//! 1. At least one gateway is ready. All are, if the faults are at one machine and include at most one link.
//! 2. Every ready gateway writes, reads and scans all keys, and writes bulk data.
//! 3. That bulk data deposes no leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::try_join_all;
use nokv_client::{Cluster, ClusterOptions, Net, put};
use nokv_proto::v1::{Listen, Member};

use super::client::{Client, key};
use super::{Extra, Failure, Part, Plan, Report, Simulation, Violation};
use crate::{Disk, SimNet};

/// The time that the cluster has to work around the faults.
const BOUND_MS: u64 = 30_000;
/// As in the Redis server, a gateway is not ready if the bus has been silent for this long.
const CUT_OFF_MS: u64 = 6000;
/// The bulk data: as many values as take a limited link 0.8 s, like 5 MB at 50 Mbit/s.
const BULK_VALUES: u64 = 12;
const BULK_VALUE_BYTES: u64 = 8000;
const BYTES_PER_MS: u64 = BULK_VALUES * BULK_VALUE_BYTES / 800;

impl Plan {
    /// Like [`Plan::run`], and then checks liveness under faults that are never repaired.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_with_lasting_faults(&self) -> Result<Report, Failure> {
        let mut plan = self.clone();
        // A drained store takes no leaders.
        plan.parts.retain(|part| *part != Part::Drains);
        plan.execute_with(None, Extra::LastingFaults)
    }
}

/// Takes part in the message bus as a gateway does, and keeps the time until which it is ready. Ends with the
/// last other owner of that time.
async fn listen(id: u64, cluster: Cluster<SimNet>, ready_until_ms: Arc<AtomicU64>) {
    let mut position = Listen { member: Some(Member { id, ..Member::default() }), ..Listen::default() };
    while Arc::strong_count(&ready_until_ms) > 1 {
        let Ok(heard) = cluster.listen(position.clone()).await else { continue };
        let reach = cluster.compare_reach(&heard.members);
        let until_ms = if reach.is_behind { 0 } else { cluster.net().now_ms() + CUT_OFF_MS };
        ready_until_ms.store(until_ms, Ordering::Relaxed);
        let member = Some(Member { id, leaders: reach.leaders, ..Member::default() });
        position =
            Listen { member, board: heard.board, next: heard.next, members_version: heard.members_version };
    }
}

async fn serve_all(mut client: Client) -> nokv_client::Result<()> {
    for part in [Part::Keys, Part::Keys, Part::Transfers, Part::Lists] {
        client.operation(part).await?;
    }
    client.read_keys().await?;
    client.scan_all().await
}

async fn write_bulk(client: Client) -> nokv_client::Result<()> {
    let write = |at| client.cluster.write(vec![put(key('z', at), vec![7; BULK_VALUE_BYTES as usize])]);
    try_join_all((0..BULK_VALUES).map(write)).await.map(drop)
}

impl Simulation {
    pub(super) fn check_liveness(&mut self) -> Result<(), Violation> {
        let (running, must_all_serve) = self.inject_lasting_faults();
        let end_ms = self.clients.world.time() + BOUND_MS;
        let gateways: Vec<_> = running.into_iter().map(|id| self.start_gateway(id, end_ms)).collect();
        self.clients.run(BOUND_MS);

        let now_ms = self.clients.world.time();
        let (ready, unready): (Vec<_>, Vec<_>) =
            gateways.iter().partition(|(_, until_ms)| now_ms < until_ms.load(Ordering::Relaxed));
        if ready.is_empty() || must_all_serve && !unready.is_empty() {
            let ids: Vec<u64> = unready.iter().map(|(client, _)| client.id).collect();
            return Err(("gateways are not ready", format!("{ids:?}")));
        }

        unready.iter().for_each(|_| self.recorder.count("liveness: unready gateways"));
        for (client, _) in &ready {
            self.expect_service(client.id, serve_all(client.clone()))?;
            self.recorder.count("liveness: ready gateways");
        }

        let client = &ready[0].0;
        let before = self.clients.world.lost_quorums();
        self.expect_service(client.id, write_bulk(client.clone()))?;
        if must_all_serve && self.clients.world.lost_quorums() > before {
            return Err(("bulk data deposes a leader", String::new()));
        }

        self.repair_lasting_faults();
        Ok(())
    }

    fn start_gateway(&mut self, id: u64, end_ms: u64) -> (Client, Arc<AtomicU64>) {
        let cluster = self.clients.client_beside(id, ClusterOptions::default());
        let client = Client { cluster: cluster.clone(), ..self.client(id, ClusterOptions::default()) };
        let mut user = client.clone();
        let ready_until_ms = Arc::<AtomicU64>::default();
        self.clients.spawn(listen(id, cluster.clone(), ready_until_ms.clone()));
        // A disk shows its fault only under load. Errors are expected here, and the histories record the
        // outcomes.
        self.clients.spawn(async move {
            while cluster.net().now_ms() < end_ms {
                let _ = futures_util::future::join(user.clone().scan_all(), user.write_key()).await;
                cluster.net().sleep(500).await;
            }
        });
        (client, ready_until_ms)
    }

    fn expect_service(
        &mut self,
        gateway: u64,
        work: impl Future<Output = nokv_client::Result<()>> + Send + 'static,
    ) -> Result<(), Violation> {
        let result = self.clients.wait(BOUND_MS, work);
        self.check()?;
        match result {
            Some(Ok(())) => Ok(()),
            failure => Err(("a ready gateway does not serve", format!("gateway {gateway}: {failure:?}"))),
        }
    }

    /// Picks stores that every region can do without.
    fn minority(&mut self) -> Vec<u64> {
        let mut minority = Vec::new();
        for _ in 0..=self.rng.below(2) {
            let candidate = 1 + self.rng.below(self.stores);
            let can_spare = self.clients.world.running().flat_map(|store| store.groups()).all(|group| {
                let voters = &group.raft().members().voters;
                let peers = group.region().peers.iter().filter(|peer| voters.contains(&peer.id));
                2 * peers.filter(|peer| peer.store == candidate || minority.contains(&peer.store)).count()
                    < voters.len()
            });
            if can_spare && !minority.contains(&candidate) {
                minority.push(candidate);
            }
        }
        minority
    }

    /// Returns the machines that still run, and whether all their gateways must serve.
    fn inject_lasting_faults(&mut self) -> (Vec<u64>, bool) {
        let minority = self.minority();
        let mut running = Vec::from_iter(1..=self.stores);
        let world = &mut self.clients.world;
        let rng = &mut self.rng;
        let mut links = 0;

        world.limit_bandwidth(rng.chance(400).then_some(BYTES_PER_MS));
        world.delay_messages(if rng.chance(250) { 40 } else { 0 });
        if rng.chance(500) {
            for id in &running {
                world.set_utilization(*id, 10);
            }
        }

        for &store in &minority {
            for _ in 0..=rng.below(2) {
                let other = (store + rng.below(self.stores - 1)) % self.stores + 1;
                let fault = rng.below(12);
                match fault {
                    0..=2 => {
                        for (a, b) in [(store, other), (other, store)] {
                            world.cut(a, b);
                        }
                    }
                    3 => world.cut(store, other),
                    4 => world.cut(other, store),
                    5 => world.refuse(other, store),
                    6..=7 => world.hang_reads(store, true),
                    8 => world.set_disk(store, Disk::Slow(20 + rng.below(5000))),
                    9 => world.set_disk(store, Disk::Stalled),
                    10 => world.kill(store),
                    _ => world.pause(store),
                }
                links += u64::from(fault <= 5);
                running.retain(|id| *id != store || fault < 10);
            }
        }

        let must_all_serve = links == 0 || links == 1 && minority.len() == 1;
        (running, must_all_serve)
    }

    fn repair_lasting_faults(&mut self) {
        let world = &mut self.clients.world;
        world.heal();
        world.limit_bandwidth(None);
        world.delay_messages(0);
        for store in 1..=self.stores {
            world.hang_reads(store, false);
            world.set_disk(store, Disk::Well);
            world.resume(store);
            world.start(store);
        }
    }
}
