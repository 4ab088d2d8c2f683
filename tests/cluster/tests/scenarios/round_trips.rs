//! The latency of each kind of operation in network round trips, with 5 ms one way between all nodes and the
//! client, and disks that take no time. Run with `--nocapture` to see the table.
//!
//! The simulator adds up to 1 ms to each request, and up to 2 ms to each read of the engine. The fastest of
//! many repetitions therefore shows the round trips, and the 90th percentile shows that the others need no
//! more.

use nokv_client::{BoxedTask, Bytes, Cluster, ClusterOptions, Net, Result, Unreachable, put};
use nokv_proto::v1::{Request, Response};
use nokv_sim::{Clients, SimNet, World, WorldOptions};

const ONE_WAY_MS: u64 = 5;
const ROUND_TRIP_MS: u64 = 2 * ONE_WAY_MS;
const REPETITIONS: u64 = 50;
/// One key in each of the two regions.
const KEYS: [Bytes; 2] = [Bytes::from_static(b"\x01a"), Bytes::from_static(b"\x01z")];

/// Delays responses, which the simulator delivers at once.
#[derive(Clone)]
struct Distant(SimNet);

impl Net for Distant {
    async fn call(&self, address: &str, request: Request) -> std::result::Result<Response, Unreachable> {
        let response = self.0.call(address, request).await;
        self.0.sleep(ONE_WAY_MS).await;
        response
    }

    fn has_one_cluster(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    async fn sleep(&self, ms: u64) {
        self.0.sleep(ms).await;
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn(&self, job: BoxedTask) {
        self.0.spawn(job);
    }
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Timestamp,
    Read,
    Write,
    /// Writes both keys atomically.
    CrossRegionWrite,
    /// Begins, reads both keys at once, writes both and commits.
    CrossRegionTransaction,
}

impl Operation {
    /// Returns the latency in milliseconds.
    async fn run(self, cluster: Cluster<Distant>) -> Result<u64> {
        let ([key, _], start_ms) = (KEYS, cluster.net().now_ms());
        match self {
            Self::Timestamp => cluster.timestamps(1).await.map(drop)?,
            Self::Read => assert!(cluster.get(key).await?.is_some()),
            Self::Write => cluster.write(vec![put(key, "1")]).await.map(drop)?,
            Self::CrossRegionWrite => cluster.write(KEYS.map(|key| put(key, "2")).into()).await.map(drop)?,
            Self::CrossRegionTransaction => {
                let mut txn = cluster.begin().await?;
                assert!(txn.get_many(&KEYS).await?.iter().all(Option::is_some));
                KEYS.into_iter().for_each(|key| txn.put(key, "3".into()));
                txn.commit().await.map(drop)?;
            }
        }
        Ok(cluster.net().now_ms() - start_ms)
    }
}

/// Returns the latencies of `operation`, each on a cluster that has finished the previous one's background
/// work.
fn latencies_ms(clients: &mut Clients, cluster: &Cluster<Distant>, operation: Operation) -> Vec<u64> {
    let repeat = |repetition| {
        // The varying pause starts operations at every phase of the stores' ticks.
        clients.run(10 * ROUND_TRIP_MS + repetition);
        let latency = clients.wait(10_000, operation.run(cluster.clone()));
        latency.expect("the operation ends").expect("the operation succeeds")
    };
    (0..REPETITIONS).map(repeat).collect()
}

/// Measures each operation, and fails if one takes more round trips than its bound.
fn assert_round_trips(is_in_a_follower: bool, bounds: [(Operation, u64); 5]) {
    let options = WorldOptions { cuts: vec![b"\x01m".to_vec()], turn_ms: 0, ..WorldOptions::default() };
    let mut clients = Clients::new(World::new(options));
    clients.world.delay_messages(ONE_WAY_MS - 1);
    if is_in_a_follower {
        // The leaders gather on one store once the stores report their load.
        (1..=3).for_each(|store| clients.world.set_utilization(store, 10));
    }
    // Lets the scheduler place the leaders.
    clients.run(if is_in_a_follower { 40_000 } else { 10_000 });
    let net = Distant(clients.client(ClusterOptions::default()).net().clone());
    let addresses: Vec<String> = clients.world.stores().into_iter().map(|store| store.address).collect();
    let cluster = Cluster::new(net, &addresses, ClusterOptions::default());
    // Fills the client's region cache.
    let first = clients.wait(10_000, Operation::CrossRegionWrite.run(cluster.clone()));
    first.expect("the first write ends").expect("the first write succeeds");

    if is_in_a_follower {
        let follower = clients.world.running().find(|store| store.groups().all(|group| !group.serves()));
        clients.send_from(vec![follower.expect("a store without leaders").id()]);
    }

    let mut too_slow = Vec::new();
    println!("{:24}round trips  fastest ms  p90 ms  slowest ms  first ms", "");
    for (operation, round_trips_max) in bounds {
        let mut all = latencies_ms(&mut clients, &cluster, operation);
        let first = all[0];
        all.sort_unstable();
        let (fastest, p90, slowest) = (all[0], all[all.len() * 9 / 10], all[all.len() - 1]);
        let (name, round_trips) = (format!("{operation:?}"), fastest as f64 / ROUND_TRIP_MS as f64);
        println!("{name:24}{round_trips:>11.1}{fastest:>12}{p90:>8}{slowest:>12}{first:>10}");
        assert!(fastest >= ROUND_TRIP_MS, "{name} did not cross the delayed network");
        let bound_ms = round_trips_max * ROUND_TRIP_MS;
        if fastest >= bound_ms + ONE_WAY_MS || p90 >= bound_ms + ROUND_TRIP_MS {
            too_slow.push(operation);
        }
    }
    assert!(too_slow.is_empty(), "too many round trips: {too_slow:?}");
}

#[test]
fn operations_take_a_bounded_number_of_round_trips() {
    // Each request takes two round trips: one from the client to a leader, and one from there to a majority.
    let bounds = [
        (Operation::Timestamp, 2),
        // Also if the leaders are apart: the data's leader then fetches the timestamp.
        (Operation::Read, 2),
        // A timestamp and the write.
        (Operation::Write, 4),
        // A timestamp, the prewrites, a second timestamp and the commit of the primary key.
        (Operation::CrossRegionWrite, 8),
        // The same, and the reads.
        (Operation::CrossRegionTransaction, 10),
    ];
    assert_round_trips(false, bounds);
}

#[test]
fn timestamps_and_reads_from_inside_a_follower_take_one_round_trip() {
    let bounds = [
        (Operation::Timestamp, 1),
        (Operation::Read, 1),
        (Operation::Write, 3),
        (Operation::CrossRegionWrite, 6),
        (Operation::CrossRegionTransaction, 7),
    ];
    assert_round_trips(true, bounds);
}
