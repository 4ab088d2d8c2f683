//! The messages between stores follow the number of stores, not the number of regions.

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Request};
use nokv_sim::Faults;

use super::*;

const REGIONS: u64 = 30;

/// Sends a read to each data region that `store` leads, and waits for the values. Returns the simulated
/// milliseconds.
fn read_all(world: &mut World, store: u64) -> u64 {
    let groups = world.store(store).expect("it runs").groups();
    let led = groups.filter(|group| group.serves() && group.region().id != 1).map(|group| group.region());
    let requests: Vec<Request> = led
        .map(|region| Request {
            cluster: 77,
            region: region.id,
            region_version: region.version,
            command: Some(Command::Get(Get { keys: vec![region.start.clone()], ..Get::default() })),
            ..Request::default()
        })
        .collect();
    assert!(requests.len() >= 5);
    let start = world.time();
    let calls: Vec<u64> = requests.into_iter().map(|request| world.call(store, request)).collect();
    for call in calls {
        let answer = world.wait(call, 1_000);
        assert!(matches!(answer, Some(Answer::Values(_))), "{answer:?}");
    }
    world.time() - start
}

/// The Raft messages and the batches that 100 reads in each region of one store cause.
fn traffic_of_reads(options: WorldOptions) -> (u64, u64) {
    let world = &mut regions(REGIONS, options).world;
    read_all(world, 2);
    let (start, messages, batches) = (world.time(), world.counts().messages, world.batches());
    for _ in 0..100 {
        read_all(world, 2);
    }
    let ms = world.time() - start;
    let traffic = (world.counts().messages - messages, world.batches() - batches);
    println!("{traffic:?} in {ms} ms");
    assert_eq!(world.ended(), [""; 0]);
    // Each region's heartbeats: two followers, there and back, every 100 ms.
    let heartbeats = led(world, 2) as u64 * 4 * (ms / 100 + 1);
    (traffic.0.saturating_sub(heartbeats), traffic.1)
}

#[test]
fn reads_of_all_regions_share_one_read_index_message_to_one_store() {
    let (messages, batches) = traffic_of_reads(WorldOptions::default());
    assert_eq!(messages, 0);
    // The reads arrive in two iterations, each with one question and one answer. The rest is periodic.
    assert!(batches < 100 * 4 + 200, "{batches}");
}

#[test]
fn reads_turn_to_another_store_and_survive_lost_messages() {
    let world = &mut regions(REGIONS, WorldOptions::default()).world;
    for silent in [1, 3] {
        read_all(world, 2);
        world.cut(silent, 2);
        assert!(read_all(world, 2) < 70, "the next tick asks all voters");
        assert!((0..5).all(|_| read_all(world, 2) < 15), "the silent store is not relied on");
        world.heal();
    }
    world.set_faults(Faults { lost: 100, doubled: 0, late: 200, late_ms: 30, ..Faults::NONE });
    for _ in 0..100 {
        read_all(world, 2);
    }
}

#[test]
fn appends_replace_heartbeats_and_the_last_commit_still_arrives() {
    const WRITES: u64 = 300;
    let mut clients = regions(1, WorldOptions::default());
    let (start, before) = (clients.world.time(), clients.world.counts().messages);
    let writes = async |cluster: Cluster<SimNet>| {
        for number in 0..WRITES {
            cluster.write(vec![put(key(number), "")]).await?;
        }
        Ok(())
    };
    with(&mut clients, writes).expect("written");
    assert!(clients.world.time() - start > 2_000, "20 heartbeats were due");
    let messages = clients.world.counts().messages - before;
    assert!(messages < 4 * WRITES + 30, "{messages}");
    clients.run(250);
    let groups =
        clients.world.running().flat_map(|store| store.groups()).filter(|group| group.region().id != 1);
    assert_eq!(groups.map(|group| group.applied_position()).collect::<BTreeSet<_>>().len(), 1);
}

#[test]
fn a_small_write_to_ten_times_the_regions_takes_no_more_rounds() {
    let [few, many] = [8, 80].map(|count| {
        let mut clients = regions(count, WorldOptions::default());
        clients.world.delay_messages(20);
        let took_ms = with(&mut clients, async move |cluster| {
            let rows = Vec::from_iter((0..count).map(|number| put(key(number), "")));
            cluster.get_many(&Vec::from_iter((0..count).map(key))).await?;
            let began_ms = cluster.net().now_ms();
            cluster.write(rows).await.map(|_| cluster.net().now_ms() - began_ms)
        });
        took_ms.expect("written")
    });
    // A round of prewrites takes three delays: the request, and the entry there and back.
    assert!(many < few + 60, "{few} and {many} simulated ms");
}
