//! A cluster works around failed links, slow links and hanging reads.

use nokv_sim::simulation::{Part, Plan};
use nokv_testkit::sampled;

use super::*;

/// 50 Mbit/s.
const BYTES_PER_MS: u64 = 6250;
const LARGE_BYTES: usize = 5_000_000;

fn idle_cluster(count: u64, options: WorldOptions) -> Clients {
    let mut clients = regions(count, options);
    (1..=3).for_each(|store| clients.world.set_utilization(store, 10));
    clients.run(5000);
    clients
}

fn sole_leader(world: &World) -> u64 {
    let leaders: Vec<u64> = (1..=3).filter(|store| led(world, *store) > 0).collect();
    assert_eq!(leaders.len(), 1, "{leaders:?}");
    leaders[0]
}

fn terms(world: &World) -> u64 {
    world.running().flat_map(|store| store.groups()).filter_map(|group| group.leader_term()).sum()
}

fn write_large(clients: &mut Clients) {
    with(clients, async |cluster| cluster.write(vec![put(key(0), vec![1; LARGE_BYTES])]).await)
        .expect("written");
}

#[test]
fn a_flapping_link_moves_the_leaders_to_the_third_store_once() {
    // Without a utilization, the scheduler wants the leaders spread.
    let mut clients = regions(6, WorldOptions::default());
    let mut seen = BTreeSet::new();
    for _ in 0..4 {
        clients.world.cut(1, 2);
        clients.run(8000);
        assert_eq!(sole_leader(&clients.world), 3);
        clients.world.heal();
        clients.run(20_000);
        seen.insert(terms(&clients.world));
    }
    assert_eq!(seen.len(), 1, "{seen:?}");
}

#[test]
fn restarting_a_follower_moves_no_leader() {
    let mut clients = idle_cluster(2, WorldOptions::default());
    let (follower, before) = (sole_leader(&clients.world) % 3 + 1, terms(&clients.world));
    for down_ms in [100, 2300, 2900, 7000] {
        clients.world.power_cut(follower);
        clients.run(down_ms);
        clients.world.start(follower);
        clients.run(6000);
    }
    assert_eq!(terms(&clients.world), before);
}

#[test]
fn restarting_the_leader_leaves_control_and_data_on_one_store() {
    let mut clients = idle_cluster(1, WorldOptions::default());
    for stop in [World::kill, World::terminate, World::power_cut].repeat(3) {
        let leader = sole_leader(&clients.world);
        stop(&mut clients.world, leader);
        clients.run(2000);
        clients.world.start(leader);
        clients.run(6000);
    }
    sole_leader(&clients.world);
}

#[test]
fn a_large_write_on_slow_links_is_sent_once_and_deposes_no_leader() {
    let mut clients = idle_cluster(1, WorldOptions { mem_table_bytes: 64 << 20, ..WorldOptions::default() });
    let (follower, before) = (sole_leader(&clients.world) % 3 + 1, terms(&clients.world));
    clients.world.retain_logs(32 << 20);
    clients.world.limit_bandwidth(Some(BYTES_PER_MS));
    clients.world.delay_messages(80);
    write_large(&mut clients);
    clients.run(1000);
    assert_eq!(clients.world.data_bytes_to(follower) / LARGE_BYTES, 1);
    // The leader has to probe a follower that returns.
    clients.world.kill(follower);
    write_large(&mut clients);
    clients.world.start(follower);
    until(&mut clients, 10, is_whole);
    assert_eq!(clients.world.data_bytes_to(follower) / LARGE_BYTES, 2);
    assert_eq!(terms(&clients.world), before);
}

#[test]
fn a_leader_whose_reads_hang_hands_its_regions_over() {
    let mut clients = idle_cluster(2, WorldOptions::default());
    let leader = sole_leader(&clients.world);
    clients.world.hang_reads(leader, true);
    let scan = async |cluster: Cluster<SimNet>| {
        cluster.scan(0, &Span { start: key(0), ..Span::default() }, 1).await.map(drop)
    };
    assert!(with(&mut clients, scan).is_err());
    clients.run(60_000);
    assert_ne!(sole_leader(&clients.world), leader);
    assert_eq!(with(&mut clients, scan), Ok(()));
}

#[test]
fn ready_gateways_serve_every_key_under_lasting_faults() {
    for seed in 1..=sampled(1, 8) {
        let plan = Plan { seed, operations: 20, parts: vec![Part::Keys] };
        plan.run_with_lasting_faults().unwrap_or_else(|failure| panic!("{failure}"));
    }
}
