//! Kills nodes under write load, and checks that no acknowledged write is lost.
//!
//! `NOKV_KILLS=50 cargo test --release -p nokv --features cluster --test cluster -- --nocapture kills` runs
//! longer, and prints how long writes were stalled.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv::CoreApi;
use nokv::cluster::Client;

use crate::fixture::{Redis, Supervisor, until};

const WRITERS: u64 = 8;
/// Keys of each writer.
const KEYS: u64 = 64;
const KILLS: u64 = 4;

/// What a writer knows of one of its keys: the last value that was acknowledged, and the last one that was
/// tried.
type Known = BTreeMap<String, (u64, u64)>;

/// Writes until the end; gives what it knows, and the time that each write took.
fn write(client: &Client, writer: u64, end: &AtomicBool) -> (Known, Vec<Duration>) {
    let (mut known, mut times) = (Known::new(), Vec::new());
    let mut value = 0;
    while !end.load(Ordering::Relaxed) {
        value += 1;
        let key = format!("writer-{writer}/{:02}", value % KEYS);
        let state = known.entry(key.clone()).or_default();
        state.1 = value;
        let since = Instant::now();
        client.set(key.as_bytes(), value.to_string().as_bytes()).expect("a majority is there all the time");
        times.push(since.elapsed());
        state.0 = value;
    }
    (known, times)
}

fn check(client: &Client, known: &Known) {
    for (key, (acknowledged, tried)) in known {
        let found = client.get(key.as_bytes()).expect("a read").map(|entry| entry.value.to_vec());
        let value = String::from_utf8(found.unwrap_or_default()).expect("digits");
        let value: u64 = value.parse().unwrap_or(0);
        assert!(
            (*acknowledged..=*tried).contains(&value),
            "{key} is {value}: {acknowledged} was acknowledged"
        );
    }
}

/// The node that leads a region, as the nodes say.
fn leader_of(cluster: &Supervisor, client: &Client, region: u64) -> Option<usize> {
    let leads =
        |addr: &str| client.wait(client.cluster().status(addr)).is_ok_and(|s| s.led.contains(&region));
    cluster.nodes().iter().position(|(addr, _)| leads(addr))
}

#[test]
fn nothing_acknowledged_is_lost_when_nodes_are_killed() {
    let kills = std::env::var("NOKV_KILLS").map_or(KILLS, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    let client = cluster.client();
    // A Redis server that cannot open its keys ends the whole command.
    Redis::new(cluster.redis()).ask("PING");
    let end = AtomicBool::new(false);
    let all = Mutex::new((Known::new(), Vec::new()));
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (client, end, all) = (&client, &end, &all);
            scope.spawn(move || {
                let (known, times) = write(client, writer, end);
                let mut all = all.lock().expect("no writer fails");
                all.0.extend(known);
                all.1.extend(times);
            });
        }
        for kill in 0..kills {
            std::thread::sleep(Duration::from_millis(300 + kill * 97 % 400));
            // The leader of the control region, that of the data, and anyone.
            let node = match kill % 3 {
                0 => leader_of(&cluster, &client, 1),
                1 => leader_of(&cluster, &client, 2),
                _ => None,
            };
            cluster.kill(node.unwrap_or((kill % 3) as usize));
            let answers = |(addr, _): &(String, u64)| client.wait(client.cluster().status(addr)).is_ok();
            until("all nodes answer", || cluster.nodes().iter().all(answers).then_some(()));
        }
        std::thread::sleep(Duration::from_millis(300));
        end.store(true, Ordering::Relaxed);
    });
    let (known, mut times) = all.into_inner().expect("no writer failed");
    check(&client, &known);
    cluster.kill_all();
    let cluster = Supervisor::start(dir.path());
    check(&cluster.client(), &known);
    times.sort_unstable();
    let at = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
    println!(
        "{kills} kills, {} writes: median {:.1?}, 99 % {:.1?}, longest {:.1?}",
        times.len(),
        at(0.5),
        at(0.99),
        at(1.0)
    );
}
