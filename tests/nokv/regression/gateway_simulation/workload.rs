//! The Redis and backup workload of a simulation run: its tasks, and the order in which they stop.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{join, join_all, join4};
use nokv::cluster::redis::Commands;
use nokv_client::{BoxedTask, Bytes, Cluster, Net, delete};
use nokv_raftstore::group::coprocessor::Evaluator;
use nokv_sim::SimNet;
use nokv_sim::simulation::{Failure, Plan, Report, Workload, WorkloadContext};
use parking_lot::Mutex;
use tokio::sync::mpsc::unbounded_channel;

use super::backups::{Archive, rows};
use super::commands::Kind;
use super::gateway::{Answer, Connection, Failed, Port, serve};
use super::history::History;
use super::process::{IMMORTAL, Process, options};
use super::{Verdict, any_command, ensure, flushed};

/// Keys of each kind are spread over so many prefixes, so that any split falls among them.
pub const GROUPS: u64 = 6;
/// The most requests that each gateway sends before it dies.
const LIVES: [u64; 3] = [1_000, 15_000, 4_000];
const REGIONS_MAX: usize = 8;

pub fn name(kind: &str, number: u64) -> String {
    format!("r{}:{kind}:{number}", number % GROUPS)
}

/// The cluster's key for one of database 0.
pub fn key(name: &str) -> Bytes {
    format!("\x01{name}").into()
}

/// Runs a simulation run with gateways and backups.
pub fn run(plan: &Plan, kinds: &[Kind]) -> Result<Report, Failure> {
    // For commands such as `SPOP`. All gateways and leaders run on this thread.
    nokv::redis::types::random::seed(plan.seed);
    let workload = RedisWorkload { archive: Arc::new(Archive::new()), kinds: kinds.to_vec() };
    let report = plan.run_with(&workload)?;
    workload.archive.check(plan.seed).map_err(|(symptom, details)| Failure {
        plan: plan.clone(),
        symptom,
        details,
    })?;
    Ok(report)
}

struct RedisWorkload {
    archive: Arc<Archive>,
    kinds: Vec<Kind>,
}

impl Workload for RedisWorkload {
    fn evaluator(&self) -> Arc<dyn Evaluator> {
        Arc::new(Commands)
    }

    fn work(&self, context: WorkloadContext) -> BoxedTask {
        let cluster = Cluster::new(context.net.clone(), &context.addresses, options());
        let (history, ports) = (Mutex::default(), Mutex::new(Some(BTreeMap::new())));
        Box::pin(
            Arc::new(WorkloadState { context, cluster, archive: self.archive.clone(), history, ports })
                .play(self.kinds.clone()),
        )
    }
}

/// What the guests share.
pub struct WorkloadState {
    pub context: WorkloadContext,
    pub cluster: Cluster<SimNet>,
    pub archive: Arc<Archive>,
    pub history: Mutex<History>,
    /// Of each gateway; `None` once they are to stop.
    ports: Mutex<Option<BTreeMap<u64, Port>>>,
}

impl WorkloadState {
    pub fn below(&self, bound: u64) -> u64 {
        self.context.net.random() % bound
    }

    /// Pauses for less than `ms`. False when fault injection has ended.
    pub async fn rest(&self, ms: u64) -> bool {
        self.context.net.sleep(self.below(ms)).await;
        !self.context.is_over()
    }

    /// The name of a key that is about to be used.
    pub fn name(&self, kind: &str, number: u64) -> String {
        self.history.lock().names.insert(name(kind, number));
        name(kind, number)
    }

    pub fn connect(&self) -> Answer<Connection> {
        self.connect_to(self.context.net.random())
    }

    /// Equal numbers lead to the same gateway.
    pub fn connect_to(&self, number: u64) -> Answer<Connection> {
        let ports = self.ports.lock();
        ports
            .as_ref()
            .and_then(|ports| Connection::to(&ports[&(number % ports.len() as u64)]))
            .ok_or(Failed::Refused)
    }

    pub fn report(&self, verdict: Verdict) {
        verdict.unwrap_or_else(|(symptom, details)| self.context.fail(symptom, details));
    }

    async fn play(self: Arc<Self>, kinds: Vec<Kind>) {
        let gateways = join_all((0..2 + self.below(2)).map(|number| self.keep_gateway(number)));
        join(gateways, self.use_cluster(&kinds)).await;
        self.report(self.history.lock().check());
        self.check_stored_data().await;
        while self.remove_locks().await.is_err() {
            self.rest(500).await;
        }
    }

    async fn use_cluster(self: &Arc<Self>, kinds: &[Kind]) {
        let pause_ms = [5, 30, 100][self.below(3) as usize];
        let clients = join_all((0..6 + self.below(7)).map(|_| self.use_redis(kinds, pause_ms)));
        // Most runs have several regions from the start. A fault may prevent that.
        for _ in 0..self.below(4) {
            let cut = self.cluster.split_at(key(&format!("r{}", 1 + self.below(GROUPS - 1)))).await;
            self.context.count("Redis: splits between its prefixes", cut.is_ok().into());
        }
        let clients = self.with_consumers(kinds.contains(&Kind::Queues), clients);
        join4(clients, self.split(), self.write_ledger(), self.back_up()).await;
        while self.read_redis().await.is_err() {
            self.rest(500).await;
        }
        *self.ports.lock() = None;
    }

    /// Starts a gateway, and a new one whenever it has died.
    async fn keep_gateway(&self, number: u64) {
        let life = LIVES[number as usize];
        loop {
            let (port, listener) = unbounded_channel();
            if self.ports.lock().as_mut().map(|ports| ports.insert(number, port)).is_none() {
                return;
            }
            let context = self.context.clone();
            let requests = if context.is_over() { IMMORTAL } else { 1 + self.below(life) };
            let gateway = Process::run(&self.context.net, &self.context.addresses, requests, move |client| {
                // Prompt news would hide what only the version of the shared state guarantees.
                client.cluster().net().set_bus_lag(context.net.random() % 2 * 100);
                serve(&client, listener, |counters| {
                    context.count("Redis: commands at leaders", counters.at_leaders);
                    // A command that blocks at a leader counts among all commands only when it ends.
                    context.count(
                        "Redis: other commands",
                        counters.commands.saturating_sub(counters.at_leaders),
                    );
                    context.count("Redis: expired keys removed", counters.keys.expired);
                });
            });
            self.context.count("fault: gateways that died", gateway.await.is_none().into());
            self.rest(300).await;
        }
    }

    /// Cuts at stored rows: between keys, inside lists, among expiry index entries. The simulation run's
    /// operator merges and moves the regions.
    async fn split(&self) {
        let mut pause_ms = 300;
        while self.rest(pause_ms).await {
            if self.cluster.overview().await.is_ok_and(|overview| overview.regions.len() < REGIONS_MAX)
                && let Ok(rows) = rows(&self.cluster, 0).await.map(|mut rows| rows.split_off(&key("r")))
                && let Some(row) = rows.keys().nth(self.below(rows.len().max(1) as u64) as usize)
                && self.cluster.split_at(row.clone()).await.is_ok()
            {
                self.context.count("Redis: splits among its rows", 1);
                pause_ms = 4_000;
            }
        }
    }

    async fn check_stored_data(&self) {
        loop {
            let check = |client| nokv_redis_cluster::rows::faults(&client);
            if let Some(Ok(faults)) =
                Process::run(&self.context.net, &self.context.addresses, IMMORTAL, check).await
            {
                self.context.count("Redis: checks of the stored data", 1);
                return self.report(ensure(
                    faults.is_empty(),
                    "the stored Redis data is inconsistent",
                    faults,
                ));
            }
            self.rest(500).await;
        }
    }

    /// Dead gateways leave locks until the history ends, or somebody meets them. The simulation run's last
    /// scans meet most, but only a writer meets that of a key that was just read.
    async fn remove_locks(&self) -> nokv_client::Result<()> {
        self.context.net.sleep(options().lock_ms).await;
        let keys = |name: &String| {
            let spaces = match name.split(':').nth(1) {
                Some("any") => &any_command::DATABASES[..],
                Some("stamp" | "moved") => &[flushed::DATABASE],
                _ => &[0],
            };
            Vec::from_iter(spaces.iter().map(|space| {
                if *space == 0 { key(name) } else { [&[201, *space as u8], name.as_bytes()].concat().into() }
            }))
        };
        let deletes: Vec<_> = self.history.lock().names.iter().flat_map(keys).map(delete).collect();
        for some in deletes.chunks(100) {
            self.cluster.write(some.to_vec()).await?;
        }
        Ok(())
    }
}
