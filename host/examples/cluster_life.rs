//! The life of a cluster of real processes: it is loaded, grows, loses a node for good, and shrinks.
//!
//! ```text
//! cluster_life NOKV DIR GIB VALUE_BYTES SPLIT_MIB [more arguments of nokv serve]
//! cluster_life target/release/nokv life 10 4096 256
//! ```
//! `DIR` must not exist. Reads and writes are checked all the while, and all remaining data at the end. Each
//! phase prints a line:
//! - `moved`: the sizes of the regions that got a replica on another store, as the cluster estimates them;
//! - `pause`: the longest checked read or write, retries included.
#![allow(missing_docs, clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use nokv_client::{Bytes, Client, ClusterOptions, Mutation, NextStep, OverviewAnswer, Span, delete, put};
use nokv_proto::v1::{Region, RegionOverview};

const BATCH_BYTES: usize = 1 << 20;
const LOADERS: u64 = 4;
/// Keys that the checker writes, spread among the data.
const COUNTERS: u64 = 64;
/// A phase is over when its goal has held for so long without a change of any region.
const SETTLED: Duration = Duration::from_secs(10);
/// The run fails after so long without an answer, or without a change that it waits for.
const STUCK: Duration = Duration::from_secs(600);

// The states of a batch, in their order. At first it is 0: being written, or not yet.
const WRITTEN: u8 = 1;
const DELETING: u8 = 2;
const DELETED: u8 = 3;

/// SplitMix64.
const fn mix(n: u64) -> u64 {
    nokv_core::splitmix::nth(0, n)
}

fn key(n: u64) -> Bytes {
    format!("\x01key-{n:012}").into()
}

/// Every tenth key stays, so every region keeps some.
const fn stays(n: u64) -> bool {
    n.is_multiple_of(10)
}

fn bytes_of(region: &RegionOverview) -> u64 {
    region.report.as_ref().map_or(0, |report| report.bytes)
}

fn regions(shape: &OverviewAnswer) -> impl Iterator<Item = &Region> {
    shape.regions.iter().filter_map(|region| region.region.as_ref())
}

fn replicas_on(shape: &OverviewAnswer, store: u64) -> usize {
    regions(shape).filter(|region| region.peers.iter().any(|peer| peer.store == store)).count()
}

fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| std::os::unix::fs::MetadataExt::blocks(&file) * 512),
    }
}

/// What a phase counts.
#[derive(Default)]
struct Figures {
    moved_bytes: u64,
    checks: u64,
    pause: Duration,
}

struct Life {
    program: String,
    dir: PathBuf,
    arguments: Vec<String>,
    addresses: Vec<String>,
    nodes: Mutex<Vec<Child>>,
    client: Client,
    value_bytes: usize,
    split_bytes: u64,
    batch_keys: u64,
    batches: Vec<AtomicU8>,
    figures: Mutex<Figures>,
    is_over: AtomicBool,
}

fn connect(addresses: &[String]) -> Client {
    let options =
        ClusterOptions { deadline_ms: STUCK.as_millis() as u64, try_ms: 10_000, ..Default::default() };
    Client::new(addresses, options).expect("a client")
}

impl Life {
    fn keys(&self) -> u64 {
        self.batches.len() as u64 * self.batch_keys
    }

    fn value(&self, n: u64) -> Vec<u8> {
        let mut value = vec![0; self.value_bytes];
        for (word, at) in value.chunks_mut(8).zip(n << 24..) {
            word.copy_from_slice(&mix(at).to_le_bytes()[..word.len()]);
        }
        value
    }

    fn start_node(&self, id: usize) {
        let log = File::create(self.dir.join(format!("node-{id}.log"))).expect("a log");
        let mut command = Command::new(&self.program);
        command.args(["serve", "--end-with-stdin", "--history", "10s", "--addr", &self.addresses[id - 1]]);
        command.args([format!("--store-id={id}"), format!("--split-bytes={}", self.split_bytes)]);
        command.arg("--workdir").arg(self.dir.join(format!("node-{id}"))).args(&self.arguments);
        if id <= 3 {
            let others = (1..=3).filter(|other| *other != id);
            command.args(others.map(|other| format!("--peer={other}={}", self.addresses[other - 1])));
        } else {
            command.args(["--join", &self.addresses[..3].join(",")]);
        }
        command.stdin(Stdio::piped()).stdout(log.try_clone().expect("the log")).stderr(log);
        self.nodes.lock().unwrap().push(command.spawn().expect("nokv starts"));
    }

    /// An overview without gaps: a new leader of the control region has yet to hear of the others.
    fn shape(&self) -> OverviewAnswer {
        let begun = Instant::now();
        loop {
            let shape = self.client.wait(self.client.cluster().overview()).expect("an overview");
            let starts: BTreeSet<&[u8]> = regions(&shape).map(|region| &region.start[..]).collect();
            let goes_on = |region: &Region| region.end.is_empty() || starts.contains(&region.end[..]);
            if starts.contains(&[0][..]) && regions(&shape).all(goes_on) {
                return shape;
            }
            assert!(begun.elapsed() < STUCK, "regions are missing: {shape:?}");
            sleep(Duration::from_millis(100));
        }
    }

    /// Writes a batch for each group of keys, from several threads.
    fn write_all(&self, (during, after): (u8, u8), mutation: impl Fn(u64) -> Option<Mutation> + Sync) {
        let (next, client) = (AtomicU64::new(0), connect(&self.addresses[..3]));
        let load = || {
            while let batch = next.fetch_add(1, SeqCst)
                && let Some(state) = self.batches.get(batch as usize)
            {
                let keys = batch * self.batch_keys..(batch + 1) * self.batch_keys;
                state.store(during, SeqCst);
                client.wait(client.cluster().write(keys.filter_map(&mutation).collect())).expect("a batch");
                state.store(after, SeqCst);
            }
        };
        scope(|threads| (0..LOADERS).for_each(|_| drop(threads.spawn(load))));
        client.close();
    }

    fn timed<T, F: Future<Output = nokv_client::Result<T>>>(&self, operation: impl Fn() -> F) -> T {
        let begun = Instant::now();
        let result = loop {
            match self.client.wait(operation()) {
                // A pause above the history of 10 s ends a snapshot.
                Err(error) if error.next_step() == NextStep::BeginAgain && begun.elapsed() < STUCK => {}
                result => break result.expect("a checked operation"),
            }
        };
        let mut figures = self.figures.lock().unwrap();
        figures.checks += 1;
        figures.pause = figures.pause.max(begun.elapsed());
        result
    }

    /// Reads loaded keys, and reads and writes counters of its own, until the run is over.
    fn check(&self) {
        let cluster = self.client.cluster();
        let get = |key: Bytes| self.timed(|| cluster.get(key.clone())).map(|found| found.value.to_vec());
        for round in (0u64..).take_while(|_| !self.is_over.load(SeqCst)) {
            let n = mix(round) % self.keys();
            let state = &self.batches[(n / self.batch_keys) as usize];
            let (before, found, after) = (state.load(SeqCst), get(key(n)), state.load(SeqCst));
            match found {
                Some(value) => {
                    assert!(value == self.value(n) && (stays(n) || before < DELETED), "key {n} is wrong")
                }
                None => assert!(before < WRITTEN || (!stays(n) && after >= DELETING), "key {n} is lost"),
            }
            let slot = round % COUNTERS;
            let counter =
                Bytes::from([&key(slot * self.keys() / COUNTERS)[..], &[slot as u8, b'+']].concat());
            let last = round.checked_sub(COUNTERS).map(|last| last.to_le_bytes().to_vec());
            assert_eq!(get(counter.clone()), last, "counter {slot}");
            self.timed(|| cluster.write(vec![put(counter.clone(), round.to_le_bytes().to_vec())]));
            sleep(Duration::from_millis(20));
        }
    }

    /// Counts replicas that appear on a store which had none of their keys, and sees that no node ends.
    fn watch(&self) {
        let (mut before, mut peers) = (self.shape(), BTreeSet::new());
        while !self.is_over.load(SeqCst) {
            sleep(Duration::from_millis(250));
            let now = self.shape();
            for (region, bytes) in regions(&now).zip(now.regions.iter().map(bytes_of)) {
                let old =
                    regions(&before).filter(|old| old.start <= region.start).max_by_key(|old| &old.start);
                let is_new = |store| old.is_some_and(|old| old.peers.iter().all(|peer| peer.store != store));
                let new = region.peers.iter().filter(|peer| peers.insert(peer.id) && is_new(peer.store));
                self.figures.lock().unwrap().moved_bytes += bytes * new.count() as u64;
            }
            before = now;
            for node in self.nodes.lock().unwrap().iter_mut() {
                assert_eq!(node.try_wait().expect("a process"), None, "a node has ended: see the logs");
            }
        }
    }

    /// Waits until `goal` holds, and every region has a leader and three replicas. Gives since when that is
    /// so.
    fn settle(&self, goal: impl Fn(&OverviewAnswer) -> bool) -> Instant {
        let (mut last, mut since) = ((false, Vec::new()), Instant::now());
        loop {
            let shape = self.shape();
            let is_reached = goal(&shape) && regions(&shape).all(|region| region.peers.len() == 3);
            let now = (is_reached, regions(&shape).cloned().collect());
            if now != last {
                (last, since) = (now, Instant::now());
            } else if is_reached && since.elapsed() >= SETTLED && shape.regions.iter().all(|r| r.leader != 0)
            {
                return since;
            }
            assert!(since.elapsed() < STUCK, "nothing changes any more: {shape:?}");
            sleep(Duration::from_millis(500));
        }
    }

    /// Runs `work`, which gives the moment at which it was done, and prints a line.
    fn phase(&self, name: &str, work: impl FnOnce() -> Instant) {
        let begun = Instant::now();
        let seconds = work().duration_since(begun).as_secs_f64();
        let (shape, figures) = (self.shape(), std::mem::take(&mut *self.figures.lock().unwrap()));
        println!(
            "{name:<6} {seconds:>7.1} s  {:>3} regions  moved {:>5} MiB  pause {:>5} ms of {:>6} checks  disk {:>5} MiB  replicas {:?}",
            shape.regions.len().saturating_sub(1),
            figures.moved_bytes >> 20,
            figures.pause.as_millis(),
            figures.checks,
            disk_bytes(&self.dir) >> 20,
            [1, 2, 3, 4, 5].map(|store| replicas_on(&shape, store)),
        );
    }

    fn verify(&self) {
        let cluster = self.client.cluster();
        let at = self.client.wait(cluster.timestamps(1)).expect("a timestamp");
        let _hold = cluster.pin_snapshot(at);
        let mut expected = (0..self.keys()).filter(|n| stays(*n));
        let mut rest = Some(Span { start: key(0), ..Span::default() });
        while let Some(span) = rest {
            let page = self.client.wait(cluster.scan(at, &span, 0)).expect("a page");
            for pair in page.pairs.into_iter().filter(|pair| !pair.key.ends_with(b"+")) {
                let n = expected.next().expect("no more keys than were kept");
                assert_eq!(pair.key, key(n));
                assert!(pair.value.is_some_and(|found| found.value == self.value(n)), "key {n} is wrong");
            }
            rest = page.rest;
        }
        assert_eq!(expected.next(), None, "keys are lost from this one on");
    }

    fn live(&self) {
        self.phase("load", || {
            self.write_all((0, WRITTEN), |n| Some(put(key(n), self.value(n))));
            Instant::now()
        });
        let fits = |region| bytes_of(&region) <= self.split_bytes;
        self.phase("split", || self.settle(|s| s.regions.len() > 2 && s.regions.iter().cloned().all(fits)));
        self.phase("spread", || {
            (4..=5).for_each(|id| self.start_node(id));
            // At least half of an even share.
            self.settle(|shape| (4..=5).all(|id| replicas_on(shape, id) * 10 >= shape.regions.len() * 3))
        });
        self.phase("heal", || {
            let mut first = self.nodes.lock().unwrap().remove(0);
            first.kill().and_then(|()| first.wait()).expect("node 1 dies");
            fs::remove_dir_all(self.dir.join("node-1")).expect("its directory goes");
            self.settle(|shape| replicas_on(shape, 1) == 0)
        });
        let before = self.shape().regions.len() - 1;
        self.phase("delete", || {
            self.write_all((DELETING, DELETED), |n| (!stays(n)).then(|| delete(key(n))));
            Instant::now()
        });
        self.phase("merge", || self.settle(|shape| (2..=1 + before * 2 / 3).contains(&shape.regions.len())));
        self.phase("verify", || {
            self.verify();
            Instant::now()
        });
    }
}

fn life_of(args: &[String]) -> Option<Life> {
    let [program, dir, gib, value_bytes, split_mib, arguments @ ..] = args else { return None };
    let value_bytes = value_bytes.parse().ok().filter(|bytes| (1..=BATCH_BYTES).contains(bytes))?;
    let batch_keys = (BATCH_BYTES / value_bytes).min(4096);
    let bytes = gib.parse::<f64>().ok().filter(|gib| *gib > 0.0)? * f64::from(1 << 30);
    let batches = (bytes / (batch_keys * value_bytes) as f64).ceil() as usize;
    let ports = [(); 5].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let addresses = ports.map(|port| port.local_addr().expect("its address").to_string()).to_vec();
    Some(Life {
        program: program.clone(),
        dir: dir.into(),
        arguments: arguments.to_vec(),
        client: connect(&addresses[..3]),
        addresses,
        nodes: Mutex::default(),
        value_bytes,
        split_bytes: split_mib.parse::<u64>().ok()? << 20,
        batch_keys: batch_keys as u64,
        batches: (0..batches).map(|_| AtomicU8::new(0)).collect(),
        figures: Mutex::default(),
        is_over: AtomicBool::new(false),
    })
}

fn main() {
    // A failed check in any thread ends the run, and the nodes end with it.
    std::panic::set_hook(Box::new(|what| {
        eprintln!("{what}");
        std::process::exit(1);
    }));
    let args: Vec<String> = std::env::args().skip(1).collect();
    let life =
        life_of(&args).expect("cluster_life NOKV DIR GIB VALUE_BYTES SPLIT_MIB [arguments of nokv serve]");
    fs::create_dir(&life.dir).expect("a new directory");
    (1..=3).for_each(|id| life.start_node(id));
    let first = life.addresses[..3].join(",");
    let init = Command::new(&life.program).args(["cluster", "init", "--pd-addr", &first]).status();
    assert!(init.expect("nokv starts").success());
    println!("{} keys with values of {} bytes, at {first}", life.keys(), life.value_bytes);
    scope(|threads| {
        threads.spawn(|| life.check());
        threads.spawn(|| life.watch());
        life.live();
        life.is_over.store(true, SeqCst);
    });
    for node in life.nodes.lock().unwrap().iter_mut() {
        // This closes its input first.
        node.wait().expect("a node ends");
    }
}
