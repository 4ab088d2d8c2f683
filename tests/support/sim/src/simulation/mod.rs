//! Randomised simulation runs: client workloads under fault injection, followed by consistency checks.
//!
//! | property | how it is checked |
//! |---|---|
//! | each key is linearizable | histories of reads and writes of unique values |
//! | gets are ordered against snapshots | the commit timestamps of the writes that a get has missed |
//! | a restore or a master excludes other clients | commit timestamps; the load that each read and feed shows |
//! | strict snapshot isolation | the dependency graph of list appends; the total of all accounts |
//! | no acknowledged write is lost or applied twice | a final read of all data; a counter of transfers |
//! | leases are exclusive and keys expire on time | client observations, against true time |
//! | a change feed delivers every change in order | against the acknowledged writes |
//! | the gRPC API keeps its contract | see `api_clients` |
//! | replicas are equal at the same applied index | their rows, during and after fault injection |
//! | no lock, transaction status, row, replica or snapshot file leaks | the disks, once the cluster is idle |
//! | liveness | requests succeed within a deadline after the last fault, and under lasting faults |
//! | no internal invariant is violated | no store panics or exits with an error |

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_client::{ClusterOptions, ReadFrom};

use self::client::{Appender, Client, key};
use self::injector::FaultInjector;
use self::recorder::Recorder;
use crate::Rng;
use crate::clients::Clients;
use crate::faults::Faults;
use crate::replicas;
use crate::world::{World, WorldOptions};

pub(crate) mod api;
mod checker;
mod client;
mod cold_start;
mod copies;
mod failure;
mod injector;
mod liveness;
mod loads;
mod plan;
mod recorder;
mod stats;
mod workload;

pub use self::failure::Failure;
pub use self::plan::{Part, Plan};
pub use self::stats::Stats;
pub use self::workload::{Workload, WorkloadContext};

/// A cluster without faults must answer a request within this many simulated milliseconds.
const PROGRESS_MS: u64 = 15_000;
/// The simulator repairs all injected faults when no operation has succeeded for this many simulated
/// milliseconds. Message loss and delay continue, so a run fails only after the longer `STALL_MS_MAX` without
/// progress.
const REPAIR_AFTER_MS: u64 = 3_500;
const STALL_MS_MAX: u64 = 60_000;

/// A failed check: its symptom and details.
type Violation = (&'static str, String);

/// The result of a successful simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Counts of the operations, faults and cluster events in the run.
    pub tally: Stats,
    /// A hash of the execution. See [`World::fingerprint`].
    pub print: u64,
}

/// What a run adds to its plan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extra {
    None,
    Copies,
    LastingFaults,
    Loads,
    WriteLimit,
}

fn options() -> ClusterOptions {
    ClusterOptions { deadline_ms: 5_000, try_ms: 1_000, ..ClusterOptions::default() }
}

impl Plan {
    /// Runs the simulation with the built-in workloads.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run(&self) -> Result<Report, Failure> {
        self.execute(None)
    }

    /// Like [`Plan::run`], on stores with a low `write_hot_key_limit`.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_with_write_limit(&self) -> Result<Report, Failure> {
        self.execute_with(None, Extra::WriteLimit)
    }

    fn execute(&self, workload: Option<&dyn Workload>) -> Result<Report, Failure> {
        self.execute_with(workload, Extra::None)
    }

    fn execute_with(&self, workload: Option<&dyn Workload>, extra: Extra) -> Result<Report, Failure> {
        let mut rng = Rng::new(self.seed);
        let mut world = self.world(&mut rng);
        world.evaluator = workload.map(Workload::evaluator).or(world.evaluator);

        let plan = Arc::new(self.clone());
        let stores = world.stores;
        let mut simulation = Simulation {
            plan,
            stores,
            clients: Clients::new(World::new(world)),
            recorder: Recorder::default(),
            rng,
        };
        if self.seed % 4 >= 2 {
            simulation.clients.send_from((1..=stores).collect());
        }
        if self.seed >= Self::TINY_LOG_CACHE_SEEDS {
            simulation.clients.world.retain_logs(if self.seed.is_multiple_of(2) { 0 } else { 1 << 10 });
        }

        let result = catch_unwind(AssertUnwindSafe(|| simulation.run(workload, extra)));
        let text =
            |panic: Box<dyn std::any::Any + Send>| panic.downcast().map(|text| *text).unwrap_or_default();
        result.unwrap_or_else(|panic| Err(("a panic", text(panic)))).map_err(|(symptom, observed)| {
            let last: Vec<&str> = simulation.clients.world.history().collect();
            let last = last[last.len().saturating_sub(40)..].join("\n  ");
            let details = format!("{observed}\n  {last}{}", replicas::describe(&simulation.clients.world));
            Failure { plan: self.clone(), symptom, details }
        })
    }

    fn world(&self, rng: &mut Rng) -> WorldOptions {
        let (stores, replicas) = [(3, 0), (3, 0), (5, 0), (4, 3), (5, 3)][rng.below(5) as usize];
        // The order of the draws is fixed: recorded seeds depend on it.
        let mut cuts = Vec::new();
        for cut in [key('a', 4), key('k', 5), key('l', 5)] {
            if rng.chance(500) {
                cuts.push(Vec::from(cut));
            }
        }

        let seed = rng.next();
        let mut old_disks = Vec::new();
        for store in 1..=stores {
            if rng.chance(250) && self.has(Part::OldVersions) {
                old_disks.push(store);
            }
        }

        WorldOptions {
            cuts,
            seed,
            stores,
            replicas,
            history_ms: if self.has(Part::ShortHistory) { 3_000 } else { 900_000 },
            old_disks,
            old_version: 1 + rng.below(2) as u32,
            turn_ms: [1, 1, 2, 5][rng.below(4) as usize],
            split_bytes: if self.has(Part::SmallRegions) { 128 << 10 } else { u64::MAX },
            split_load: if self.has(Part::SmallRegions) { 50 } else { 0 },
            zones: if self.has(Part::Zones) {
                (0..stores).map(|_| rng.below(3).to_string()).collect()
            } else {
                Vec::new()
            },
            mem_table_bytes: 256 << 10,
            evaluator: Some(Arc::new(Appender)),
            ..WorldOptions::default()
        }
    }

    fn faults(&self, rng: &mut Rng) -> Faults {
        let mut rate = |part, most| (1 + rng.below(most)) * u64::from(self.has(part));
        Faults {
            lost: rate(Part::Loss, 40),
            doubled: rate(Part::Doubling, 40),
            late: rate(Part::Delay, 60),
            calls_lost: rate(Part::LostCalls, 10),
            slow_sync: rate(Part::SlowSyncs, 10),
            ..Faults::SOME
        }
    }
}

struct Simulation {
    plan: Arc<Plan>,
    stores: u64,
    clients: Clients,
    recorder: Recorder,
    rng: Rng,
}

impl Simulation {
    fn run(&mut self, workload: Option<&dyn Workload>, extra: Extra) -> Result<Report, Violation> {
        let opened = self.within_deadline(Client::open_accounts)?;
        if extra == Extra::WriteLimit {
            let world = &mut self.clients.world;
            world.limit_hot_writes(2 + self.rng.below(8) as u32);
            for id in 1..=self.stores {
                world.kill(id);
            }
            for id in 1..=self.stores {
                world.start(id);
            }
        }

        let plan = self.plan.clone();
        let mut injector =
            FaultInjector::new(&plan, self.recorder.clone(), Rng::new(self.rng.next()), self.stores);
        injector.copy_disks(&mut self.clients);
        let copies = (extra == Extra::Copies).then(|| {
            copies::Copies::new(&mut self.clients, Rng::new(self.rng.next()), self.stores, &self.recorder)
        });

        match workload {
            Some(workload) => self.start_workload(workload),
            None => self.start_clients(opened),
        }
        if extra == Extra::Loads {
            self.start_loads();
        }

        self.clients.world.set_faults(self.plan.faults(&mut self.rng));
        self.inject_faults(injector, copies)?;

        self.clients.world.remove_copies();
        self.recorder.observed().is_over = true;
        self.clients.world.set_faults(Faults::NONE);
        self.finish_loads()?;
        self.check_final_state(workload.is_some())?;
        if extra == Extra::LastingFaults {
            self.check_liveness()?;
            self.check_final_state(false)?;
        }

        let observed = self.recorder.observed();
        let world = &self.clients.world;
        let mut tally = observed.stats.clone();
        tally.add("all: simulation runs", 1);
        tally.add("all: operations", observed.answered);
        tally.add("all: simulated seconds", world.time() / 1000);
        tally.add("clients: changes from feeds", observed.feed_changes.len() as u64);
        if extra == Extra::WriteLimit {
            let refusals = world.running().map(|store| store.db().hot_report().hot_key_limited);
            tally.add("cluster: attempts refused since the last start", refusals.sum());
        }
        tally.add_world(world.counts());
        Ok(Report { tally, print: world.fingerprint() })
    }

    fn client(&mut self, id: u64, options: ClusterOptions) -> Client {
        let cluster = self.clients.client(options);
        let rng = Rng::new(self.rng.next());
        Client { id, cluster, plan: self.plan.clone(), recorder: self.recorder.clone(), rng }
    }

    /// Runs `work` on a new client, and fails unless it succeeds within `PROGRESS_MS`.
    fn within_deadline<T: Send + 'static, F>(
        &mut self,
        work: impl FnOnce(Client) -> F,
    ) -> Result<T, Violation>
    where
        F: Future<Output = nokv_client::Result<T>> + Send + 'static,
    {
        let work = work(self.client(0, ClusterOptions { deadline_ms: PROGRESS_MS, ..options() }));
        let result = self.clients.wait(PROGRESS_MS, work);
        self.check()?;
        let result =
            result.ok_or_else(|| "no answer".to_owned()).and_then(|done| done.map_err(|e| e.to_string()));
        result.map_err(|why| ("no progress without faults", why))
    }

    fn start_clients(&mut self, opened: u64) {
        let pause_ms = [2, 20, 100, 200][self.rng.below(4) as usize];
        // The workers of one client process share its region cache and batch their timestamp requests.
        let (processes, workers) = [(12, 1), (6, 3), (4, 6), (3, 12), (2, 16)][self.rng.below(5) as usize];
        for process in 0..processes {
            let follows = self.rng.chance(600) && self.plan.has(Part::FollowerReads);
            let read_from = if follows { ReadFrom::Any } else { ReadFrom::Leader };
            let client = self.client(0, ClusterOptions { read_from, ..options() });
            for id in process * workers..(process + 1) * workers {
                self.clients
                    .spawn(Client { id, rng: Rng::new(self.rng.next()), ..client.clone() }.work(pause_ms));
            }
        }

        for _ in 0..=self.rng.below(3) {
            let operator = self.client(0, options());
            self.clients.spawn(operator.operate(self.stores));
        }

        let follower = self.client(0, options());
        let reader = self.client(0, options());
        if self.plan.has(Part::Feed) {
            self.clients.spawn(follower.follow(opened));
        }
        if self.plan.has(Part::Backups) {
            self.clients.spawn(reader.back_up());
        }
    }

    fn answered(&self) -> u64 {
        self.recorder.observed().answered
    }

    /// Injects and repairs faults until the planned number of operations has succeeded.
    fn inject_faults(
        &mut self,
        mut injector: FaultInjector<'_>,
        mut copies: Option<copies::Copies>,
    ) -> Result<(), Violation> {
        let mut progress_ms = self.clients.world.time();
        while let before = self.answered()
            && before < self.plan.operations
        {
            let phase = self.wait_for_next_fault();
            self.check()?;
            if self.rng.chance(200) {
                self.compare()?;
            }

            let has_progress = self.answered() > before;
            let world = &mut self.clients.world;
            progress_ms = if has_progress { world.time() } else { progress_ms };
            if let Some(copies) = &mut copies {
                copies.step(world, &self.recorder);
            }

            match world.time() - progress_ms {
                ..REPAIR_AFTER_MS => injector.step(world, phase),
                REPAIR_AFTER_MS..STALL_MS_MAX => injector.repair_all(world),
                ms => return Err(("the cluster stands still", format!("for {ms} ms"))),
            }
        }

        injector.repair_all(&mut self.clients.world);
        Ok(())
    }

    /// Runs the simulation for a random time or number of operations before the next fault. With
    /// [`Part::Aim`], may return early with the phase (such as a split) that a store has just entered, and
    /// that store's id.
    fn wait_for_next_fault(&mut self) -> Option<(&'static str, u64)> {
        let end = self.clients.world.time() + 50 + self.rng.below(2_000);
        let enough = self.answered() + 10 + self.rng.below(250);
        self.clients.world.take_phase();
        while self.clients.world.time() < end && self.answered() < enough {
            self.clients.step(end);
            if let Some(phase) = self.clients.world.take_phase()
                && self.plan.has(Part::Aim)
                && self.rng.chance(500)
            {
                self.clients.run(self.rng.below(4));
                return Some(phase);
            }
        }
        None
    }
}
