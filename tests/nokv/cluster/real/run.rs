//! A run is a series of rounds on one cluster. Each round has load under faults, a liveness check and a
//! consistency check.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nokv::cluster::{Client, ClusterOptions, ReadFrom};
use nokv_sim::Rng;
use parking_lot::Mutex;

use super::ballast::Ballast;
use super::clients::{Grpc, Redis, Rust, SLOTS, Session};
use super::faults::{self, Fault, KINDS, Kind};
use super::hosts::{self, GATEWAYS, Hosts, STORES};
use super::operator::Operator;
use super::record::{Record, Stats};
use super::sandbox::Sandbox;
use super::{in_seconds, replicas, setting, sleep_ms, until};

/// So soon after a round's faults, every store answers, every client has written, and every region has taken
/// a write.
const PROGRESS: Duration = Duration::from_secs(30);
/// The keys of a round live through so many more. Then they are read and judged again, and deleted.
const ROUNDS_KEPT: usize = 5;

pub struct Run {
    pub hosts: Hosts,
    seed: u64,
    /// Draws the faults, and seeds everything else.
    rng: Rng,
    sessions: Vec<Box<dyn Session>>,
    /// Reads and deletes all keys of a round: only a Redis client sees them all.
    auditor: Redis,
    quitter: Grpc,
    observer: Client,
    ballast: Ballast,
    operator: Operator,
    records: VecDeque<Record>,
    stats: Arc<Mutex<Stats>>,
    /// Whether each fault took effect.
    effects: BTreeMap<Kind, Vec<bool>>,
    /// The time to progress after each round.
    recoveries: Vec<Duration>,
}

/// Works once a beat while `running` lives. All clients share the beat, so that even few operations overlap.
fn paced(running: Weak<Instant>, beat_ms: u64, mut work: impl FnMut()) {
    while let Some(start) = running.upgrade().map(|start| *start) {
        work();
        sleep_ms(beat_ms - start.elapsed().as_millis() as u64 % beat_ms);
    }
}

impl Run {
    pub fn start(sandbox: Sandbox, spared: &'static [u64]) -> Self {
        let seed = setting("NOKV_SEED", 1);
        Self {
            hosts: Hosts::new(sandbox, spared),
            seed,
            rng: Rng::new(seed),
            sessions: vec![
                Box::new(Rust::new(ReadFrom::Leader)),
                Box::new(Rust::new(ReadFrom::Any)),
                Box::new(Redis::new(*GATEWAYS.start())),
                Box::new(Redis::new(*GATEWAYS.end())),
                Box::new(Grpc::new(1)),
                Box::new(Grpc::new(4)),
            ],
            auditor: Redis::new(*GATEWAYS.start()),
            quitter: Grpc::new(2),
            observer: hosts::client(ClusterOptions::default()),
            ballast: Ballast::new(),
            operator: Operator::new(),
            records: VecDeque::new(),
            stats: Arc::default(),
            effects: BTreeMap::new(),
            recoveries: Vec::new(),
        }
    }

    pub fn round(&mut self) {
        let round = self.recoveries.len() as u64 + 1;
        let record = Record::new(round, self.hosts.sandbox.clone(), self.stats.clone());
        let faults = faults::draw(&mut self.rng, round, self.hosts.spared);
        // Some faults outlast the history, the gateways' deadline and the connections' keep-alive.
        let length_ms = if self.rng.chance(50) { 13_000 } else { 2500 + self.rng.below(2000) };
        println!("round {round}, {length_ms} ms: {faults:?}");
        // No client meets this lock: the stores have to find it.
        let key = format!("{}/abandoned/{round}", round % SLOTS);
        until(in_seconds(60), "a lock", || self.quitter.abandon_lock(&key).map_err(|why| format!("{why:?}")));
        let healed = self.load(&record, &faults, Duration::from_millis(length_ms));
        record.check();
        self.await_progress(&record, healed);
        self.audit(&record);
        self.records.push_back(record);
        if self.records.len() > ROUNDS_KEPT {
            self.retire_oldest();
        }
    }

    /// Returns when the last fault was healed.
    fn load(&mut self, record: &Record, faults: &[Fault], length: Duration) -> Instant {
        let Self { hosts, rng, sessions, ballast, operator, effects, .. } = self;
        let beat_ms = setting("NOKV_BEAT_MS", 125).max(1);
        std::thread::scope(|scope| {
            // A panic drops it too, and so ends the threads.
            let running = Arc::new(Instant::now());
            let mut worker = || (Arc::downgrade(&running), Rng::new(rng.next()));
            for session in sessions {
                let (running, mut rng) = worker();
                scope.spawn(move || paced(running, beat_ms, || record.draw(&mut **session, &mut rng)));
            }
            let ((writing, _), (operating, mut choices)) = (worker(), worker());
            scope.spawn(move || paced(writing, beat_ms, || ballast.write()));
            scope.spawn(move || paced(operating, 500, || _ = operator.act(&mut choices)));
            let mut heals = Vec::new();
            for fault in faults {
                // Just after a beat, when operations are under way.
                sleep_ms(200 + rng.below(300));
                sleep_ms(beat_ms - running.elapsed().as_millis() as u64 % beat_ms + rng.below(10));
                hosts.sandbox.note("faults", &format!("{fault:?}"));
                heals.push((fault.kind, fault.make(hosts)));
            }
            std::thread::sleep((length + Duration::from_millis(500)).saturating_sub(running.elapsed()));
            for (kind, heal) in heals {
                effects.entry(kind).or_default().push(heal(hosts));
            }
            hosts.sandbox.note("faults", "healed");
            let healed = Instant::now();
            // Old leaders and late messages meet the load.
            sleep_ms(700);
            healed
        })
    }

    fn await_progress(&mut self, record: &Record, healed: Instant) {
        let (client, end, sessions) = (&self.observer, healed + PROGRESS, self.sessions.len());
        for address in STORES.map(hosts::address) {
            until(end, "a store answers", || {
                self.hosts.assert_alive();
                client.wait(client.cluster().status(&address)).map_err(|error| error.to_string())
            });
        }
        for slot in 0..SLOTS {
            let session = &mut *self.sessions[slot as usize % sessions];
            until(end, &format!("a {} client writes to slot {slot}", session.kind()), || {
                self.hosts.assert_alive();
                record.append(session, slot)
            });
        }
        let took = healed.elapsed();
        self.hosts.sandbox.note("faults", &format!("progress after {took:.1?}"));
        assert!(took <= PROGRESS, "progress took {took:?}");
        self.recoveries.push(took);
    }

    fn audit(&mut self, record: &Record) {
        until(in_seconds(60), "all keys are read", || record.read_all(&mut self.auditor));
        record.check();
    }

    fn retire_oldest(&mut self) {
        let record = self.records.pop_front().expect("a round");
        self.audit(&record);
        let delete = format!("DEL {}", record.names(&self.auditor).join(" "));
        until(in_seconds(60), "a delete", || self.auditor.ask(&delete).map_err(|error| error.to_string()));
    }

    pub fn finish(mut self) {
        for record in std::mem::take(&mut self.records) {
            self.audit(&record);
        }
        self.ballast.check();
        self.hosts.assert_alive();
        let faults = nokv_redis_cluster::rows::faults(&self.observer).expect("a check of the Redis data");
        assert_eq!(faults, [""; 0]);
        let rows = replicas::compare(&mut self.hosts, &self.observer);
        println!("\nThe replicas are equal in {rows} rows, and no lock is left.");
        for host in STORES.chain(GATEWAYS) {
            assert_eq!(self.hosts.said(host, "panicked at"), 0, "a thread of host {host} panicked");
        }
        for (kind, effects) in &self.effects {
            assert!(effects.len() < 5 || effects.contains(&true), "{kind:?} never took effect");
        }
    }
}

/// The table is printed after a failure too, with what the cluster says of itself.
impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for what in ["stores", "regions"] {
                let (Ok(said) | Err(said)) = hosts::operate(&format!("{what} --timeout 5s"));
                println!("{said}");
            }
        }
        println!("\n| seed {}, {} rounds | count | |\n|---|---|---|", self.seed, self.recoveries.len());
        for kind in KINDS {
            let made = self.effects.remove(&kind).unwrap_or_default();
            let effective = made.iter().filter(|took_effect| **took_effect).count();
            println!("| {kind:?} | {effective} | took effect, of {} |", made.len());
        }
        for (what, count) in &self.operator.seen {
            println!("| {what} | {count} | seen |");
        }
        for (kind, [answered, refused, unknown]) in &*self.stats.lock() {
            println!("| {kind} operations | {answered} | answered; {refused} refused, {unknown} unknown |");
        }
        self.recoveries.sort();
        if let Some(longest) = self.recoveries.last() {
            let median = self.recoveries[self.recoveries.len() / 2];
            println!(
                "| time to progress | {longest:.1?} | at most; median {median:.1?}, bound {PROGRESS:?} |"
            );
        }
    }
}
