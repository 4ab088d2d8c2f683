//! A flush takes effect once and everywhere, or not at all, whatever happens beside it.

use nokv::cluster::backup::Survivors;
use nokv_client::{Net, put};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Prewrite, Request};
use nokv_sim::WorldOptions;
use nokv_vfs_mem::MemFs;

use super::gateway::Reply;
use super::lab::{Lab, Shared};
use super::process::Process;
use super::workload::key;

const NAMES: [&str; 4] = ["a1", "b1", "c1", "d1"];

fn fill(lab: &mut Lab, redis: &Shared) {
    lab.ask(redis, "MSET a1 1 b1 1 c1 1 d1 1").expect("a write");
    lab.clients.run(200);
}

/// Flushes database 0 in a process that dies after so many requests. Returns whether it has lived to the end.
fn flush_and_die(lab: &mut Lab, requests: u64) -> bool {
    let addresses: Vec<_> = lab.clients.world.stores().into_iter().map(|store| store.address).collect();
    let net = lab.cluster.net().clone();
    let flush = |client: nokv_client::Client<Process>| {
        client.wait(async {
            let mut txn = client.cluster().begin().await.expect("a transaction");
            txn.flush_spaces(1);
            txn.put(key("c2"), "after".into());
            txn.commit().await.expect("a commit");
            client.cluster().net().sleep(200).await;
            Ok(())
        })
    };
    lab.wait(async move { Process::run(&net, &addresses, requests, flush).await }).is_some()
}

/// Sends a command to the leader of the region of `name`.
fn send_to_leader(lab: &mut Lab, name: &str, command: &Command) -> Vec<Answer> {
    let (cluster, row) = (lab.cluster.clone(), key(name));
    lab.wait(async move { cluster.get(row).await }).expect("a read");
    let region = lab.cluster.known_region(&key(name)).expect("a route");
    let request = Request {
        cluster: lab.cluster.id(),
        region: region.id,
        region_version: region.version,
        command: Some(command.clone()),
        timeout_ms: 1000,
        ..Request::default()
    };
    let stores = lab.clients.world.stores();
    let answer = |store: nokv_proto::v1::StoreInfo| {
        let (net, request) = (lab.cluster.net().clone(), request.clone());
        lab.wait(async move { net.call(&store.address, request).await }).expect("a response").answer
    };
    stores.into_iter().filter_map(answer).filter(|answer| !matches!(answer, Answer::Refusal(_))).collect()
}

fn timestamp(lab: &mut Lab) -> u64 {
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.timestamps(2).await }).expect("a timestamp")
}

fn tombstones(lab: &Lab) -> usize {
    let groups = lab.clients.world.running().flat_map(|store| store.groups());
    groups.map(|group| group.state().tombstones.len()).max().unwrap_or(0)
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_flush_whose_client_dies_at_any_request_deletes_all_keys_or_none() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    let mut outcomes = std::collections::BTreeSet::new();
    for requests in 1.. {
        lab.ask(&redis, "FLUSHDB").expect("a flush");
        fill(&mut lab, &redis);
        let has_lived = flush_and_die(&mut lab, requests);
        lab.clients.run(100);
        let disks = [1, 2].map(|store| (lab.clients.world.copy_disk(store), "db"));
        let survivors = Survivors::open_on(&disks, (MemFs::new(), "")).expect("the survivors open");
        let recovered = NAMES.map(|name| u64::from(survivors.get(&key(name)).expect("a read").is_some()));
        let found = NAMES.map(|name| lab.number(&redis, &format!("EXISTS {name}")));
        let is_flushed = lab.number(&redis, "EXISTS c2") == 1;
        assert_eq!([found, recovered], [[u64::from(!is_flushed); 4]; 2], "after {requests} requests");
        // The locks expire, and nothing takes effect later.
        lab.clients.run(7_000);
        assert_eq!(lab.number(&redis, "INCR d1"), if is_flushed { 1 } else { 2 });
        assert_eq!(lab.number(&redis, "DBSIZE"), if is_flushed { 2 } else { 4 });
        outcomes.insert((is_flushed, has_lived));
        if has_lived {
            break;
        }
    }
    assert_eq!(Vec::from_iter(outcomes), [(false, false), (true, false), (true, true)]);
    lab.clients.world.unfinished().expect("equal replicas");
}

#[test]
fn a_flush_waits_for_the_lock_of_a_dead_client_and_resets_a_counter_once() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    fill(&mut lab, &redis);
    let start = timestamp(&mut lab);
    let prewrite = Prewrite { start, primary: key("z"), mutations: vec![put(key("z"), "v")], ttl_ms: 1_500 };
    assert_eq!(send_to_leader(&mut lab, "z", &Command::Prewrite(prewrite)).len(), 1);
    let mut flushed = lab.start(&lab.connect(), &["FLUSHDB"]);
    let mut counts = Vec::new();
    let answer = loop {
        counts.push(lab.number(&redis, "INCR a1"));
        if let Ok((answers, _)) = flushed.try_recv() {
            break answers;
        }
    };
    counts.push(lab.number(&redis, "INCR a1"));
    assert!(answer[0].is_ok());
    assert_eq!(counts.iter().filter(|count| **count == 1).count(), 1, "{counts:?}");
    assert_eq!(lab.number(&redis, "DBSIZE"), 1);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_flush_makes_a_command_start_over_that_is_writing_a_collection_in_pieces() {
    const MEMBERS: u64 = 12_000;
    let mut lab = Lab::with_regions(3);
    let ((slow, builder), (_, flusher)) = (lab.gateway(), lab.gateway());
    lab.for_each(&builder, "SADD a $", 0..MEMBERS);
    lab.ask(&flusher, "SELECT 1").expect("a reply");
    let has_record = |lab: &mut Lab| {
        let (cluster, span) =
            (lab.cluster.clone(), nokv_client::space::front::SYSTEM.span(b"building", &[], None));
        !lab.wait(async move { cluster.scan(0, &span, 0).await }).expect("a scan").pairs.is_empty()
    };
    slow.set_time_lag(100);
    let copied = lab.start(&builder, &["COPY a d DB 1"]);
    while !has_record(&mut lab) {}
    lab.ask(&flusher, "FLUSHDB").expect("a flush");
    slow.set_time_lag(0);
    assert!(lab.wait(copied).expect("an answer").0[0].is_ok());
    assert_eq!(lab.number(&flusher, "SCARD d"), MEMBERS);
    assert_eq!(lab.ask(&flusher, "SMEMBERS d").expect("members").parts().len() as u64, MEMBERS);
}

#[test]
fn frequent_flushes_add_few_tombstones_and_keep_old_snapshots() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    let mut snapshots = Vec::new();
    for round in 0..40 {
        let (kept, set) = (format!("SET b{round} 1"), format!("MSET a{round} 1 d1 {round}"));
        lab.pipeline(&redis, &[&set, "RPUSH c 1 2 3", "SET gone 1", "DEL gone"]);
        snapshots.push(timestamp(&mut lab));
        let replies = lab.pipeline(&redis, &["MULTI", "FLUSHALL", &kept, "SET c 1", "EXEC", "KEYS *"]).0;
        let expected = [format!("b{round}"), "c".to_owned()].map(Reply::Word);
        assert_eq!(replies[5], Ok(Reply::Many(expected.into())));
        assert_eq!(lab.number(&redis, "DBSIZE"), 2);
        lab.ask(&redis, "DEL c").expect("a reply");
    }
    // Each flush would add two. A new leader adds a pair before it knows the rows.
    assert!((8..=12).contains(&tombstones(&lab)), "{} tombstones", tombstones(&lab));
    for (round, at) in snapshots.into_iter().enumerate() {
        let cluster = lab.cluster.clone();
        let read = lab.wait(async move { cluster.get_many_at(at, &[key("d1")]).await }).expect("a read");
        assert_eq!(read[0].as_ref().expect("a value").value, round.to_string());
    }
    lab.clients.run(1_000);
    lab.clients.world.unfinished().expect("equal replicas");
}

#[test]
fn concurrent_flushdb_of_the_same_and_of_other_databases_all_succeed() {
    let mut lab = Lab::with_regions(3);
    let mut clients = Vec::new();
    for _ in 0..2 {
        lab.gateway();
        clients.extend((0..12).map(|_| lab.connect()));
    }
    let started = clients.iter().enumerate().map(|(number, redis)| {
        let rounds = [format!("SET a{number} 1"), "FLUSHDB".to_owned(), format!("EXISTS a{number}")];
        let select = [format!("SELECT {}", number % 16)].into_iter();
        lab.start(redis, &select.chain(rounds.into_iter().cycle().take(15)).collect::<Vec<_>>())
    });
    for answers in started.collect::<Vec<_>>() {
        let answers = lab.wait(answers).expect("answers").0;
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        assert!(answers[3..].iter().step_by(3).flatten().all(|exists| exists.number() == 0), "{answers:?}");
    }
}

#[test]
fn recovery_from_disks_names_a_region_that_lacks_a_flush() {
    let cuts = vec![key("c").into()];
    let mut lab = Lab::with(WorldOptions { cuts, stores: 2, replicas: 1, ..WorldOptions::default() });
    let (_, redis) = lab.gateway();
    let cluster = lab.cluster.clone();
    lab.wait(async move {
        let regions = cluster.overview().await.expect("an overview").regions;
        for (region, store) in regions.into_iter().filter_map(|of| of.region).skip(1).zip([1, 2]) {
            if region.peers[0].store != store {
                cluster.move_replica(region.id, region.peers[0].store, store).await.expect("a move");
            }
        }
    });
    fill(&mut lab, &redis);
    let before = lab.clients.world.copy_disk(2);
    lab.ask(&redis, "FLUSHDB").expect("a flush");
    lab.clients.run(200);
    for (second, is_cut) in [(before, true), (lab.clients.world.copy_disk(2), false)] {
        let disks = [(lab.clients.world.copy_disk(1), "db"), (second, "db")];
        let survivors = Survivors::open_on(&disks, (MemFs::new(), "")).expect("the survivors open");
        let backups = nokv::cluster::backup::Backups::on(MemFs::new(), "backups");
        let losses = backups.recover(&survivors, &mut |_| {}).expect("a backup").losses;
        assert_eq!(losses.unchecked.iter().any(|range| range.start == key("c")), is_cut);
    }
}
