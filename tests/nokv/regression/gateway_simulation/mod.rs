//! Runs the production Redis gateway and backup code in the cluster simulator, under fault injection. See
//! `tests/README.md`.

mod any_command;
mod backups;
mod caches;
mod command_costs;
mod commands;
mod costs;
mod counts;
mod databases;
mod departures;
mod expiry_lag;
mod flush_atomicity;
mod flushed;
mod flushes;
mod forwarding;
mod found;
mod functions;
mod gateway;
mod gateway_status;
mod groups;
mod history;
mod hot_keys;
mod idle;
mod lab;
mod latency;
mod leases;
mod lifetime;
mod lists;
mod mass_expiry;
mod outage;
mod peers;
#[cfg(feature = "planted")]
mod planted;
mod process;
mod queue_cost;
mod queues;
mod recovery;
mod rounds;
mod scenarios;
mod status;
mod stop;
mod time;
mod units;
mod workload;

use std::fmt::Debug;

use nokv_client::{Client, Cluster, ClusterOptions};
use nokv_sim::simulation::{Failure, Part, Plan, Report, Stats};
use nokv_sim::{Clients, Rng, SimNet, World, WorldOptions};
use nokv_testkit::sampled;
use parking_lot::Mutex;

use self::commands::KINDS;
use self::process::{IMMORTAL, Process};

/// An error is a symptom, and what was seen.
type Verdict<T = ()> = Result<T, (&'static str, String)>;

fn ensure(holds: bool, symptom: &'static str, seen: impl Debug) -> Verdict {
    if holds { Ok(()) } else { Err((symptom, format!("{seen:?}"))) }
}

/// A new simulated cluster without faults.
struct HealthyCluster {
    cluster: Cluster<SimNet>,
    addresses: Vec<String>,
}

impl HealthyCluster {
    fn run<F>(options: WorldOptions, work: impl FnOnce(Self) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut clients = Clients::new(World::new(options));
        let addresses = clients.world.stores().into_iter().map(|store| store.address).collect();
        let calm = Self { cluster: clients.client(ClusterOptions::default()), addresses };
        clients.wait(60_000, work(calm)).expect("an end within a minute")
    }

    async fn process<T: Send + 'static>(
        &self,
        main: impl FnOnce(Client<Process>) -> T + Send + 'static,
    ) -> T {
        Process::run(self.cluster.net(), &self.addresses, IMMORTAL, main).await.expect("it is immortal")
    }
}

/// A simulation run with the kinds of commands that its seed draws.
fn run(plan: &Plan) -> Result<Report, Failure> {
    let (mut rng, mut kinds) = (Rng::new(plan.seed.rotate_left(32)), Vec::new());
    while kinds.is_empty() {
        kinds.extend(KINDS.iter().filter(|_| rng.chance(650)));
    }
    workload::run(plan, &kinds)
}

/// Runs the simulation runs of all seeds, prints those that fail and the statistics of the others, and leaves
/// a test of the first failure.
fn simulate_all(seeds: impl Iterator<Item = u64> + Send, operations: u64) -> Stats {
    let (seeds, stats, failed) = (Mutex::new(seeds), Mutex::new(Stats::default()), Mutex::new(Vec::new()));
    let work = || {
        for seed in std::iter::from_fn(|| seeds.lock().next()) {
            match run(&Plan::from_seed(seed, operations)) {
                Ok(report) => stats.lock().merge(&report.tally),
                Err(failure) => {
                    println!("{failure}");
                    failed.lock().push(failure);
                }
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    println!("{}", stats.lock());
    if let Some(first) = failed.into_inner().into_iter().next() {
        let (shrunk, path) = (
            first.shrunk(run),
            concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/nokv/regression/gateway_simulation/found.rs"),
        );
        panic!("{shrunk}\nits test, in {path}: {:?}", shrunk.append_test(path));
    }
    stats.into_inner()
}

#[test]
fn a_simulation_passes_and_its_seed_repeats_it() {
    use Part::{Delay, Doubling, Kill, LeaderMoves, LostCalls, Merges, Partition, PowerCut};
    let parts = vec![Merges, LeaderMoves, Kill, PowerCut, Partition, Doubling, Delay, LostCalls];
    let run = |seed| {
        let plan = Plan { seed, operations: sampled(40, 300), parts: parts.clone() };
        workload::run(&plan, &KINDS).unwrap_or_else(|failure| panic!("{failure}"))
    };
    let report = run(1);
    println!("{}", report.tally);
    assert_eq!(report, run(1));
    // One seed does not reach every case.
    if sampled(false, true) {
        assert_coverage(&report, &run(2));
    }
}

fn assert_coverage(report: &Report, other: &Report) {
    for what in [
        "Redis: commands at leaders",
        "Redis: other commands",
        "Redis: splits among its rows",
        "Redis: elements delivered to blocking commands",
        "Redis: databases swapped",
        "Redis: flushes",
        "Redis: checks of the stored data",
        "Redis: increments from a cache",
        "Redis units: Multi",
        "Redis units: Eval",
        "Redis units: EvalSha",
        "Redis units: Fcall",
        "backups: compared with a scan",
        "backups: incremental",
        "fault: gateways that died",
    ] {
        assert!(report.tally.get(what) + other.tally.get(what) > 0, "{what}");
    }
    for kind in KINDS {
        assert!(report.tally.get(&format!("Redis operations: {kind:?}")) > 0, "{kind:?}");
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn simulated_crowds_share_commits_between_unrelated_clients() {
    let shares = |seed| {
        let plan = Plan { seed, operations: 100, parts: Vec::new() };
        let report =
            workload::run(&plan, &[commands::Kind::Crowds]).unwrap_or_else(|failure| panic!("{failure}"));
        report.tally.get("Redis: commits of unrelated clients") > 0
    };
    assert!((1..=5).any(shares));
}

#[test]
#[ignore = "long: .ci/campaigns gateways"]
fn many_simulations() {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let number = |text: &str| text.parse::<u64>().expect("NOKV_SEEDS=FIRST[-LAST] NOKV_OPERATIONS=COUNT");
    let seeds = variable("NOKV_SEEDS", "1-500");
    let (first, last) = seeds.split_once('-').unwrap_or((&seeds, &seeds));
    let stats = simulate_all(number(first)..=number(last), number(&variable("NOKV_OPERATIONS", "300")));
    assert!(stats.get("all: simulation runs") > 0, "no seed is in {seeds}");
}
