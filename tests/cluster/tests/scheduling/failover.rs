//! The leaders of a killed store are replaced before an election timeout has passed. A broken link replaces
//! none.

use nokv_testkit::sampled;

use super::*;

const REGIONS: u64 = 30;

/// Writes to each region separately and concurrently. Returns the simulated milliseconds that this took.
fn write_everywhere(clients: &mut Clients, cluster: &Cluster<SimNet>) -> u64 {
    let start = clients.world.time();
    let (sender, results) = std::sync::mpsc::channel();
    for number in 0..REGIONS {
        let (cluster, sender) = (cluster.clone(), sender.clone());
        clients.spawn(async move {
            sender.send(cluster.write(vec![put(key(number), "")]).await).expect("the test waits");
        });
    }
    let mut left = REGIONS;
    while left > 0 {
        clients.run(1);
        left -= results.try_iter().map(|result| result.map(|_| 1).expect("written")).sum::<u64>();
    }
    clients.world.time() - start
}

/// The term of each region's leader, with its store.
fn terms(world: &World) -> BTreeSet<(u64, u64, u64)> {
    let groups = world.running().flat_map(|store| store.groups().map(move |group| (store.id(), group)));
    groups.filter_map(|(store, group)| Some((group.region().id, group.leader_term()?, store))).collect()
}

fn longest_failover(stores: u64, idle_ms: u64, restarts: bool) -> u64 {
    let mut clients = regions(REGIONS, WorldOptions { stores, ..WorldOptions::default() });
    let cluster = clients.client(ClusterOptions::default());
    let failover = |round: u64| {
        write_everywhere(&mut clients, &cluster);
        clients.run(idle_ms + 13 * round);
        // Every other victim leads the control region.
        let control = terms(&clients.world).first().expect("a leader").2;
        let victim = if round.is_multiple_of(2) { control } else { 1 + control % stores };
        clients.world.kill(victim);
        if restarts {
            clients.world.start(victim);
        }
        let ms = write_everywhere(&mut clients, &cluster);
        clients.world.start(victim);
        clients.run(6_000);
        assert_eq!(clients.world.ended(), [""; 0]);
        ms
    };
    let all: Vec<u64> = (0..4).map(failover).collect();
    println!("{stores} stores, idle for {idle_ms} ms: {all:?}");
    all.into_iter().max().expect("four rounds")
}

#[test]
fn writes_resume_within_half_a_second_of_a_kill() {
    let cases = [(3, 0, false), (3, 4_000, false), (3, 4_000, true), (5, 0, false)];
    for (stores, idle_ms, restarts) in cases.into_iter().take(sampled(1, cases.len())) {
        let ms = longest_failover(stores, idle_ms, restarts);
        assert!(
            ms < 500,
            "{ms} ms with {stores} stores after {idle_ms} idle ms; restarted at once: {restarts}"
        );
    }
}

#[test]
fn a_store_that_cannot_reach_a_leader_does_not_depose_it() {
    for is_idle in [false, true] {
        let mut clients = regions(REGIONS, WorldOptions::default());
        let cluster = clients.client(ClusterOptions::default());
        clients.run(10_000);
        if !is_idle {
            write_everywhere(&mut clients, &cluster);
        }
        let before = terms(&clients.world);
        // The control region's leader keeps hearing all stores, so the scheduler moves nothing.
        let control = before.first().expect("a leader").2;
        let target = 1 + control % 3;
        assert!(led(&clients.world, target) > 0);
        clients.world.refuse(6 - control - target, target);
        clients.run(3_000);
        assert_eq!(terms(&clients.world), before);
        // Later, the leaders hand over to the store that both reach.
        clients.run(5_000);
        assert!(terms(&clients.world).iter().all(|leader| leader.2 == control));
    }
}
