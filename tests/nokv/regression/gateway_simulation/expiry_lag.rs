//! Expiry keeps up with its writers, and a region that falls behind delays no other.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use nokv_client::Net;
use nokv_sim::{Disk, WorldOptions};

use super::lab::{Lab, Shared};
use super::outage::take_majority;
use super::workload::key;

/// The keys of the `expired` events that a subscriber has received.
pub(super) struct Events(Arc<Mutex<Vec<String>>>);

impl Events {
    pub(super) fn subscribe(lab: &mut Lab) -> Self {
        let subscriber = lab.connect();
        lab.ask(&subscriber, "CONFIG SET notify-keyspace-events Ex").expect("a reply");
        lab.ask(&subscriber, "SUBSCRIBE __keyevent@0__:expired").expect("a reply");
        let keys = Arc::new(Mutex::new(Vec::new()));
        let received = keys.clone();
        lab.clients.spawn(async move {
            let mut subscriber = subscriber.lock().await;
            while let Ok(event) = subscriber.reply().await {
                received.lock().unwrap().push(event.parts()[2].word().to_owned());
            }
        });
        lab.clients.run(1000);
        Self(keys)
    }

    pub(super) fn count(&self, prefix: &str) -> usize {
        let keys = self.0.lock().unwrap();
        assert_eq!(BTreeSet::from_iter(keys.iter()).len(), keys.len(), "a key has two events");
        keys.iter().filter(|key| key.starts_with(prefix)).count()
    }
}

fn lag_ms(lab: &mut Lab, redis: &Shared) -> u64 {
    let info = lab.ask(redis, "INFO memory").expect("a reply");
    let mut fields = info.word().split_whitespace();
    fields.find_map(|field| field.strip_prefix("nokv_expiry_lag_ms:")?.parse().ok()).expect("the lag")
}

fn allow_attached(lab: &mut Lab) {
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
}

/// Seven stores, of which the returned two hold the majority of region `b` and of no other.
fn lab_with_weak_region() -> (Lab, Shared, Vec<u64>) {
    let mut lab = Lab::with_regions(7);
    allow_attached(&mut lab);
    take_majority(&mut lab, "b");
    let weak = Vec::from_iter((1..=7).filter(|store| lab.clients.world.store(*store).is_none()));
    lab.clients.run(5000);
    (1..=7).for_each(|store| lab.clients.world.set_utilization(store, 10));
    weak.iter().for_each(|store| lab.clients.world.start(*store));
    lab.clients.run(5000);
    let (_, redis) = lab.gateway();
    (lab, redis, weak)
}

#[test]
fn a_lost_region_delays_only_its_own_keys_and_shows_in_the_lag() {
    // Few keys are left to transactions, and many to the leaders.
    for strings in [10, 700] {
        let (mut lab, redis, weak) = lab_with_weak_region();
        let events = Events::subscribe(&mut lab);
        for (prefix, seconds) in [("b", 15), ("a", 16), ("c", 16)] {
            lab.for_each(&redis, &format!("SET {prefix}# 1 EX {seconds}"), 0..strings);
            lab.for_each(&redis, &format!("HSET {prefix}:large # $"), 0..300);
            lab.number(&redis, &format!("EXPIRE {prefix}:large {seconds}"));
        }
        let all = strings as usize + 1;
        weak.iter().for_each(|store| lab.clients.world.kill(*store));
        lab.clients.run(20_000);
        assert_eq!(["a", "b", "c"].map(|prefix| events.count(prefix)), [all, 0, all]);

        // By then, a scan has started over.
        lab.clients.run(60_000);
        lab.for_each(&redis, "SET d# 1 PX 100", 0..5);
        lab.clients.run(700);
        assert_eq!(events.count("d"), 5);
        assert!(lag_ms(&mut lab, &redis) > 60_000);

        weak.iter().for_each(|store| lab.clients.world.start(*store));
        lab.clients.run(15_000);
        assert_eq!(lab.number(&redis, "DBSIZE"), 1);
        assert_eq!(events.count("b"), all);
        assert_eq!(lag_ms(&mut lab, &redis), 0);
    }
}

#[test]
fn a_key_that_gets_the_same_deadline_again_at_another_gateway_has_its_event() {
    let mut lab = Lab::with_regions(3);
    allow_attached(&mut lab);
    let (slow, first) = lab.gateway();
    let (_, second) = lab.gateway();
    let events = Events::subscribe(&mut lab);
    let deadline = lab.ask(&first, "TIME").expect("the time").parts()[0].number() + 20;
    lab.for_each(&first, &format!("SET a# 1 EXAT {deadline}"), 0..10);
    lab.clients.run(1000);

    // The first gateway learns of its removals, and deletes their entries, after the new ones are written.
    slow.set_lag(1500);
    let removals = lab.start(&first, &Vec::from_iter((0..10).map(|n| format!("DEL a{n:06}"))));
    lab.clients.run(500);
    lab.for_each(&second, &format!("SET a# 2 EXAT {deadline}"), 0..10);
    lab.wait(removals).expect("answers");
    slow.set_lag(0);
    let left = lab.number(&second, "DBSIZE") - 1;
    assert!(left > 0);

    lab.clients.run(25_000);
    assert_eq!(events.count("a") as u64, left);
}

#[test]
fn a_lost_index_shows_in_the_lag_until_it_returns() {
    let mut lab = Lab::with_regions(7);
    allow_attached(&mut lab);
    let (_, redis) = lab.gateway();
    lab.for_each(&redis, "SET a# 1 EX 1000", 0..10);
    take_majority(&mut lab, "d");
    lab.clients.run(80_000);
    assert!(lag_ms(&mut lab, &redis) > 15_000);
    lab.restart_all();
    assert_eq!(lag_ms(&mut lab, &redis), 0);
}

#[test]
fn the_keys_of_other_regions_are_deleted_while_the_index_is_lost() {
    let mut lab = Lab::with_regions(7);
    allow_attached(&mut lab);
    let (_, redis) = lab.gateway();
    let events = Events::subscribe(&mut lab);
    let start = lab.ask(&redis, "TIME").expect("the time").parts()[0].number();
    lab.for_each(&redis, &format!("SET a# 1 EXAT {}", start + 200), 0..300);
    lab.for_each(&redis, "SET b# 1 EX 1000", 0..10);
    let began_ms = lab.clients.world.time();
    take_majority(&mut lab, "d");

    // The entries of these keys stay in the gateway's queue.
    lab.clients.run(5000);
    lab.for_each(&redis, "SET c# 1 EX 2", 0..10);
    lab.clients.run(7000);
    assert_eq!(["a", "b", "c"].map(|prefix| events.count(prefix)), [0, 0, 10]);

    lab.clients.run(began_ms + 205_000 - lab.clients.world.time());
    assert_eq!(["a", "b", "c"].map(|prefix| events.count(prefix)), [300, 0, 10]);
    lab.restart_all();
    assert_eq!(lab.number(&redis, "DBSIZE"), 11);
}

/// Sets ten keys at a gateway that dies before it can write their index entries.
fn set_and_die(lab: &mut Lab, seconds: u64) {
    let (doomed, redis) = lab.gateway();
    lab.clients.run(2000);
    doomed.delay_index_writes();
    lab.for_each(&redis, &format!("SET a# 1 EX {seconds}"), 0..10);
    doomed.kill();
}

#[test]
fn the_keys_of_a_killed_gateway_have_their_events_within_five_seconds() {
    for seconds in [1, 30] {
        let mut lab = Lab::with_regions(3);
        allow_attached(&mut lab);
        lab.gateway();
        let events = Events::subscribe(&mut lab);
        set_and_die(&mut lab, seconds);
        lab.clients.run(5000.max(1000 * seconds + 500));
        assert_eq!(events.count("a"), 10, "{seconds}");
    }
}

#[test]
fn a_lone_gateway_indexes_the_last_expiries_of_its_predecessor() {
    let mut lab = Lab::with_regions(3);
    allow_attached(&mut lab);
    set_and_die(&mut lab, 30);
    lab.clients.run(20_000);
    lab.gateway();
    let events = Events::subscribe(&mut lab);
    lab.clients.run(10_000);
    assert_eq!(events.count("a"), 10);
}

#[test]
fn a_slow_region_deletes_its_keys_apart_from_the_others() {
    let (mut lab, redis, weak) = lab_with_weak_region();
    let events = Events::subscribe(&mut lab);
    for seconds in 10..40 {
        for prefix in ["a", "b"] {
            lab.for_each(&redis, &format!("SET {prefix}{seconds}:# 1 EX {seconds}"), 0..100);
        }
    }
    weak.iter().for_each(|store| lab.clients.world.set_disk(*store, Disk::Slow(1300)));
    lab.clients.run(25_000);
    for round in 1..=10 {
        lab.ask(&redis, &format!("SET c{round} 1 PX 100")).expect("a write");
        lab.clients.run(700);
        assert_eq!(events.count("c"), round);
    }
    lab.clients.run(30_000);
    // The region counts as late once a transaction has timed out there. If that one commits, it has no events.
    let first = events.count("b10:");
    assert!([0, 100].contains(&first), "{first}");
    assert_eq!([events.count("a"), events.count("b") - first], [3000, 2900]);
    assert_eq!(lab.ask(&redis, "KEYS b1*").expect("a reply").parts().len(), 0);
}

/// Each gateway has a writer for each region, which sends its next `depth` commands as soon as it has the
/// replies.
fn write_without_pause(stores: u64, depth: usize, seconds: u64) {
    let cuts = (1..=stores).map(|region| key(&format!("k{region}")).into()).collect();
    let mut lab = Lab::with(WorldOptions {
        stores,
        replicas: 3,
        cuts,
        mem_table_bytes: 8 << 20,
        ..WorldOptions::default()
    });
    allow_attached(&mut lab);
    (1..=stores).for_each(|store| lab.clients.world.set_disk(store, Disk::Slow(20)));
    let mut writers = Vec::new();
    for gateway in 0..3 {
        lab.gateway();
        writers.extend((0..stores).map(|region| (format!("k{region}:{gateway}"), lab.connect())));
    }
    let events = Events::subscribe(&mut lab);
    let written = Arc::new(AtomicUsize::new(0));
    for (prefix, writer) in writers {
        let net = lab.cluster.net().clone();
        let written = written.clone();
        lab.clients.spawn(async move {
            let end_ms = net.now_ms() + 1000 * seconds;
            while net.now_ms() < end_ms {
                let first = written.fetch_add(depth, Ordering::Relaxed);
                let commands =
                    Vec::from_iter((first..first + depth).map(|n| format!("SET {prefix}:{n} 1 EX 1")));
                assert!(writer.lock().await.pipeline(&commands).await.iter().all(Result::is_ok));
            }
        });
    }

    let written = || written.load(Ordering::Relaxed);
    lab.clients.run(1000);
    let first_rate = written();
    lab.clients.run(1000 * (seconds - 3));
    let before = written();
    lab.clients.run(2000);
    let last_rate = (written() - before) / 2;
    let stored = written() - events.count("");
    println!(
        "{stores} stores: {first_rate} writes a second, at the end {last_rate}, with {stored} keys stored"
    );
    assert!(4 * last_rate >= 3 * first_rate && stored <= 5 * last_rate);
    for _ in 0..60 {
        if events.count("") < written() {
            lab.clients.run(1000);
        }
    }
    assert_eq!(events.count(""), written());
}

#[test]
fn expiry_keeps_up_with_three_gateways_and_each_key_has_one_event() {
    write_without_pause(3, 5, 8);
}

#[test]
#[ignore = "long: .ci/campaigns regions"]
fn expiry_keeps_up_with_deep_pipelines_on_three_and_nine_stores() {
    write_without_pause(3, 100, 12);
    write_without_pause(9, 50, 12);
}
