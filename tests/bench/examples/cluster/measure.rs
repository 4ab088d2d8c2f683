//! The measurements of one round on one cluster. All clients are tasks of one thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_bench::histogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::data::{BATCH_KEYS, batch, key, mix, read, values};
use crate::nodes::{NODES, Process};
use crate::settle::settle;
use crate::stages::Stages;
use crate::system::{Counter, Running, System, patiently};
use crate::threads::{self, Thread};
use crate::{Args, Measurement, Result, compaction};

/// Batches in flight during the initial load.
const LOADERS: usize = 32;
/// Reads run for so long before they are measured, to fill the caches.
const WARM_UP: Duration = Duration::from_secs(1);
/// Requests in flight where clients do not wait for one answer before the next request.
const PIPELINED: usize = 1024;
/// After a restart, a node has so long to catch up.
const RECOVERY: Duration = Duration::from_secs(2);

/// `sustained` lasts until each node has completed this many flushes. It reads their statistics after each
/// slice.
const SUSTAINED_FLUSHES: f64 = 3.0;
const SUSTAINED_SLICE: Duration = Duration::from_secs(2);
const SUSTAINED_MAX: Duration = Duration::from_secs(600);

/// Rows of the table.
pub type Figures = Vec<(String, f64)>;

pub const WRITE_CPU: &str = "  processor time of all nodes for one, us";
pub const WRITE_FOREGROUND_CPU: &str = "    without flushes and compactions, us";
pub const WRITE_P99: &str = "  p99 of one, ms";
pub const SUSTAINED_RATE: &str = "sustained writes a second";
pub const SUSTAINED_P99: &str = "  p99 over the whole run, ms";
pub const READ_CPU: &str = "  processor time of all nodes for a read, us";

pub fn writes_row(clients: usize) -> String {
    format!("writes a second, {clients} clients")
}

pub fn reads_row(clients: usize) -> String {
    format!("linearizable reads a second, {clients} clients")
}

#[derive(Clone, Copy)]
enum Until {
    Time(Duration),
    Count(u64),
}

struct Load {
    times: Histogram,
    seconds: f64,
    /// Of all nodes.
    cpu_seconds: f64,
    client_cpu_seconds: f64,
    /// Of each node, with their CPU time during the load.
    threads: Vec<Vec<Thread>>,
}

impl Load {
    fn rate(&self) -> f64 {
        self.times.count() as f64 / self.seconds
    }

    fn micros_each(&self, seconds: f64) -> f64 {
        seconds * 1e6 / self.times.count() as f64
    }

    fn background_seconds(&self) -> f64 {
        let background = self.threads.iter().flatten().filter(|thread| thread.stage.is_background());
        background.map(|thread| thread.cpu_seconds).sum()
    }

    fn millis(&self, share: f64) -> f64 {
        self.times.quantile_ns(share) as f64 / 1e6
    }
}

fn client_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Each client repeats its operation, which is told how many were begun before it.
async fn load<S>(
    running: &Running<S>,
    until: Until,
    clients: Vec<impl AsyncFnMut(u64) -> Result<()> + 'static>,
) -> Result<Load> {
    let (threads, before) = (running.threads()?, running.cpu_seconds()?);
    let (client_before, since) = (client_cpu_seconds(), Instant::now());
    let (begun, times) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Histogram::default())));
    let mut tasks = JoinSet::<Result<()>>::new();
    for mut operation in clients {
        let (begun, times) = (begun.clone(), times.clone());
        tasks.spawn_local(async move {
            let mut last = Instant::now();
            while match until {
                Until::Time(time) => last < since + time,
                Until::Count(count) => begun.get() < count,
            } {
                operation(begun.replace(begun.get() + 1)).await?;
                let began = std::mem::replace(&mut last, Instant::now());
                times.borrow_mut().add((last - began).as_nanos() as u64);
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(Load {
        times: times.take(),
        seconds: since.elapsed().as_secs_f64(),
        client_cpu_seconds: client_cpu_seconds() - client_before,
        cpu_seconds: running.cpu_seconds()? - before,
        threads: threads.iter().zip(running.threads()?).map(|(old, new)| threads::since(old, new)).collect(),
    })
}

struct Round<'a, S> {
    running: Running<S>,
    args: &'a Args,
    figures: Figures,
    stages: Vec<Stages>,
    /// Keys written so far.
    writes: u64,
    /// Nothing was written since the cluster last settled.
    is_settled: bool,
    /// Reads have filled the caches since the last write.
    is_warm: bool,
}

/// Runs the selected measurements. Only the `last` round fills the cluster up and kills its leaders.
pub async fn round<S: System>(
    running: Running<S>,
    args: &Args,
    last: bool,
) -> Result<(Figures, Vec<Stages>)> {
    let (figures, stages) = (Vec::new(), Vec::new());
    let mut round = Round { running, args, figures, stages, writes: 0, is_settled: false, is_warm: false };
    patiently(async || round.running.system.get(key(0)).await).await?;
    if args.measures(Measurement::Memory) {
        round.settle().await?;
        round.memory("empty");
    }
    round.fill().await?;
    if args.measures(Measurement::Latency) {
        round.latency().await?;
    }
    if args.measures(Measurement::Writes) {
        round.writes().await?;
    }
    if args.measures(Measurement::Pipelined) {
        round.pipelined().await?;
    }
    if args.measures(Measurement::Reads) {
        round.reads().await?;
    }
    if args.measures(Measurement::Compaction) {
        round.reads_under_compaction().await?;
    }
    if args.measures(Measurement::Sustained) {
        round.sustained().await?;
    }
    if args.measures(Measurement::Increments) {
        round.increments().await?;
    }
    if args.measures(Measurement::Timestamps) {
        round.timestamps().await?;
    }
    let regions = round.running.system.regions().await?;
    round.note("regions", regions as f64);
    if last && args.writes > 0 && args.measures(Measurement::Memory) {
        round.write(PIPELINED, Until::Count(args.writes.saturating_sub(round.writes))).await?;
        round.memory(&format!("after at least {} writes of {} keys", args.writes, args.keys));
    }
    if last && args.kills > 0 && args.measures(Measurement::Kills) {
        round.kills().await?;
    }
    Ok((round.figures, round.stages))
}

impl<S: System> Round<'_, S> {
    fn note(&mut self, what: impl Into<String>, figure: f64) {
        self.figures.push((what.into(), figure));
    }

    fn time(&self) -> Until {
        Until::Time(Duration::from_secs(self.args.seconds))
    }

    fn memory(&mut self, when: &str) {
        let all: Vec<_> = self.running.nodes.iter().map(Process::memory).collect();
        let anonymous = all.iter().filter_map(|memory| memory.anonymous).max();
        let resident = all.iter().filter_map(|memory| memory.resident).max();
        for (kind, bytes) in [("memory", anonymous), ("memory with mapped files", resident)] {
            if let Some(bytes) = bytes {
                self.note(format!("largest node, {when}: {kind}, MiB"), bytes as f64 / f64::from(1 << 20));
            }
        }
    }

    async fn settle(&mut self) -> Result<()> {
        if !self.is_settled {
            let since = Instant::now();
            settle(&self.running).await?;
            eprintln!("  settled after {:.1?}", since.elapsed());
            self.is_settled = true;
        }
        Ok(())
    }

    fn count_writes(&mut self, keys: u64) {
        (self.writes, self.is_settled, self.is_warm) = (self.writes + keys, false, false);
    }

    async fn note_stages(&mut self, what: &'static str, load: Load) -> Result<()> {
        if load.threads.iter().flatten().any(|thread| thread.stage != threads::Stage::Other) {
            let regions = self.running.system.regions().await?;
            self.stages.push(Stages { what, nodes: load.threads, operations: load.times.count(), regions });
        }
        Ok(())
    }

    /// Writes every key once.
    async fn fill(&mut self) -> Result<()> {
        let (values, keys) = (values(), self.args.keys);
        let client = |_| {
            let (system, values) = (self.running.system.clone(), values.clone());
            async move |n| system.put_all(batch(n, keys, &values)).await
        };
        let batches = Until::Count(keys.div_ceil(BATCH_KEYS));
        let load = load(&self.running, batches, (0..LOADERS).map(client).collect()).await?;
        eprintln!("  loaded {keys} keys in {:.1}s", load.seconds);
        self.count_writes(keys);
        Ok(())
    }

    /// Writes random keys, one in each request.
    async fn write(&mut self, clients: usize, until: Until) -> Result<Load> {
        let (values, before, keys) = (values(), self.writes, self.args.keys);
        let client = |_| {
            let (system, values) = (self.running.system.clone(), values.clone());
            async move |n| system.put(key(mix(before + n) % keys), values(before + n)).await
        };
        let load = load(&self.running, until, (0..clients).map(client).collect()).await?;
        self.count_writes(load.times.count());
        Ok(load)
    }

    async fn latency(&mut self) -> Result<()> {
        self.settle().await?;
        let one = self.write(1, self.time()).await?;
        self.note("p50 of a write, 1 client, ms", one.millis(0.5));
        Ok(())
    }

    async fn writes(&mut self) -> Result<()> {
        self.settle().await?;
        let syncs = self.running.system.syncs()?;
        let many = self.write(self.args.clients, self.time()).await?;
        let syncs = (self.running.system.syncs()? - syncs) / NODES as f64;
        self.note(writes_row(self.args.clients), many.rate());
        self.note(WRITE_CPU, many.micros_each(many.cpu_seconds));
        if self.running.system.background_totals()?.is_some() {
            self.note(WRITE_FOREGROUND_CPU, many.micros_each(many.cpu_seconds - many.background_seconds()));
        }
        self.note("  processor time of the client for one, us", many.micros_each(many.client_cpu_seconds));
        self.note("  syncs of a node for one", syncs / many.times.count() as f64);
        self.note(WRITE_P99, many.millis(0.99));
        self.note_stages("writes", many).await
    }

    /// Writes for `--sustained-seconds`, and on until each node has flushed often enough and GC has passed
    /// the start.
    async fn sustained(&mut self) -> Result<()> {
        self.settle().await?;
        let system = self.running.system.clone();
        let (start, before) = (system.timestamp().await.transpose()?, system.flushes()?);
        let (mut times, since) = (Histogram::default(), Instant::now());
        let flushes = loop {
            times.merge(&self.write(self.args.clients, Until::Time(SUSTAINED_SLICE)).await?.times);
            if since.elapsed().as_secs() < self.args.sustained_seconds {
                continue;
            }
            let now = system.flushes()?;
            let fewest = now.iter().zip(&before).map(|(now, before)| now - before).reduce(f64::min);
            let is_collected = match start {
                Some(start) => system.is_collected(start).await?,
                None => true,
            };
            if is_collected && fewest.is_none_or(|fewest| fewest >= SUSTAINED_FLUSHES) {
                break fewest;
            }
            if since.elapsed() > SUSTAINED_MAX {
                return Err(format!("too few flushes, or no GC, within {SUSTAINED_MAX:?}").into());
            }
        };
        let seconds = since.elapsed().as_secs_f64();
        self.note(SUSTAINED_RATE, times.count() as f64 / seconds);
        self.note(SUSTAINED_P99, times.quantile_ns(0.99) as f64 / 1e6);
        self.note("  length of the run, s", seconds);
        if let Some(flushes) = flushes {
            self.note("  flushes of the node with the fewest", flushes);
        }
        Ok(())
    }

    async fn pipelined(&mut self) -> Result<()> {
        self.settle().await?;
        let pipelined = self.write(PIPELINED, self.time()).await?;
        self.note(format!("writes a second, {PIPELINED} in flight"), pipelined.rate());
        Ok(())
    }

    /// Reads random keys. Loads with different values of `seed` read different sequences.
    async fn read(&self, until: Until, seed: u64) -> Result<Load> {
        let &Args { clients, keys, .. } = self.args;
        let client = |_| {
            let system = self.running.system.clone();
            async move |n| read(system.clone(), mix(mix(seed) ^ n) % keys).await
        };
        load(&self.running, until, (0..clients).map(client).collect()).await
    }

    async fn warm_up(&mut self) -> Result<()> {
        self.settle().await?;
        if !std::mem::replace(&mut self.is_warm, true) {
            self.read(Until::Time(WARM_UP), 0).await?;
        }
        Ok(())
    }

    async fn reads(&mut self) -> Result<()> {
        self.warm_up().await?;
        let reads = self.read(self.time(), 1).await?;
        self.note(reads_row(self.args.clients), reads.rate());
        self.note(READ_CPU, reads.micros_each(reads.cpu_seconds));
        self.note(
            "  processor time of the client for a read, us",
            reads.micros_each(reads.client_cpu_seconds),
        );
        self.note("  p99 of a read, ms", reads.millis(0.99));
        self.note_stages("reads", reads).await
    }

    async fn reads_under_compaction(&mut self) -> Result<()> {
        if self.running.system.background_totals()?.is_none() {
            return Ok(());
        }
        self.warm_up().await?;
        let (rows, written) = compaction::measure(&self.running, self.args, self.writes).await?;
        self.figures.extend(rows);
        self.count_writes(written);
        Ok(())
    }

    async fn increments(&mut self) -> Result<()> {
        self.settle().await?;
        let (highest, mut clients) = (Rc::new(Cell::new(0)), Vec::new());
        for _ in 0..self.args.clients {
            let (mut counter, highest) = (self.running.system.counter().await?, highest.clone());
            clients.push(async move |_| {
                counter.increment().await.map(|sum| highest.set(sum.max(highest.get())))
            });
        }
        let increments = load(&self.running, self.time(), clients).await?;
        if highest.get() != increments.times.count() {
            return Err(format!("{} increments gave {}", increments.times.count(), highest.get()).into());
        }
        self.count_writes(0);
        self.note(
            format!("increments of one key a second, {} clients", self.args.clients),
            increments.rate(),
        );
        Ok(())
    }

    async fn timestamps(&mut self) -> Result<()> {
        if self.running.system.timestamp().await.is_none() {
            return Ok(());
        }
        self.settle().await?;
        let client = |_| {
            let system = self.running.system.clone();
            async move |_| system.timestamp().await.transpose().map(drop)
        };
        let timestamps = load(&self.running, self.time(), (0..PIPELINED).map(client).collect()).await?;
        self.note(format!("timestamps a second, {PIPELINED} callers of one each"), timestamps.rate());
        Ok(())
    }

    async fn kills(&mut self) -> Result<()> {
        self.settle().await?;
        let (system, value, mut pauses) = (self.running.system.clone(), values()(0), Vec::new());
        for _ in 0..self.args.kills {
            system.put(key(0), value.clone()).await?;
            let leader = patiently(async || system.leader(&key(0)).await).await?;
            let since = Instant::now();
            self.running.nodes[leader].kill();
            system.put(key(0), value.clone()).await?;
            pauses.push(since.elapsed());
            self.running.nodes[leader].restart()?;
            patiently(async || system.leader(&key(0)).await).await?;
            sleep(RECOVERY).await;
        }
        pauses.sort_unstable();
        self.note("leader killed, until the next write: median, s", pauses[pauses.len() / 2].as_secs_f64());
        self.note(format!("  longest of {}, s", pauses.len()), pauses[pauses.len() - 1].as_secs_f64());
        Ok(())
    }
}
