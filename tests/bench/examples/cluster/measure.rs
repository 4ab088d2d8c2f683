//! The measurements of one round on one cluster. All clients are tasks of one thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_bench::histogram::Histogram;
use nokv_client::Bytes;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::nodes::{NODES, Process};
use crate::system::{Counter, Running, System, patiently};
use crate::{Args, Result};

const VALUE_BYTES: usize = 1024;
/// Requests in flight where clients do not wait for one answer before the next request.
const PIPELINED: usize = 1024;
/// After a restart or a load, the nodes have so long to catch up.
const RECOVERY: Duration = Duration::from_secs(2);

/// Rows of the table.
pub type Figures = Vec<(String, f64)>;

pub fn key(number: u64) -> Bytes {
    format!("key-{number:010}").into()
}

/// SplitMix64.
fn mix(from: u64) -> u64 {
    let z = from.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Random bytes, and other ones for each write of a block: nobody gains by compression.
fn values() -> impl Fn(u64) -> Bytes + Clone {
    let pool: Bytes = (0..1 << 18).flat_map(|n| mix(n).to_le_bytes()).collect();
    move |n| {
        let at = mix(!n) as usize % (pool.len() - VALUE_BYTES);
        pool.slice(at..at + VALUE_BYTES)
    }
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
}

impl Load {
    fn rate(&self) -> f64 {
        self.times.count() as f64 / self.seconds
    }

    fn cpu_micros(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.times.count() as f64
    }

    fn millis(&self, share: f64) -> f64 {
        self.times.quantile_ns(share) as f64 / 1e6
    }
}

/// Each client repeats its operation, which is told how many were begun before it.
async fn load(
    nodes: &[Process],
    until: Until,
    clients: Vec<impl AsyncFnMut(u64) -> Result<()> + 'static>,
) -> Result<Load> {
    let cpu_seconds = || nodes.iter().map(Process::cpu_seconds).sum::<Result<f64>>();
    let (before, since) = (cpu_seconds()?, Instant::now());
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
        cpu_seconds: cpu_seconds()? - before,
    })
}

struct Round<'a, S> {
    running: Running<S>,
    args: &'a Args,
    figures: Figures,
    /// So far.
    writes: u64,
}

/// Runs everything. Only the `last` round fills the cluster up and kills its leaders.
pub async fn round<S: System>(running: Running<S>, args: &Args, last: bool) -> Result<Figures> {
    let mut round = Round { running, args, figures: Vec::new(), writes: 0 };
    patiently(async || round.running.system.get(key(0)).await).await?;
    sleep(RECOVERY).await;
    round.memory("empty");
    round.write(PIPELINED, Until::Count(args.keys), |n| n).await?;
    round.writes().await?;
    round.reads().await?;
    round.increments().await?;
    round.timestamps().await?;
    let regions = round.running.system.regions().await?;
    round.note("regions", regions as f64);
    if last && args.writes > 0 {
        let keys = args.keys;
        round
            .write(PIPELINED, Until::Count(args.writes.saturating_sub(round.writes)), move |n| mix(n) % keys)
            .await?;
        round.memory(&format!("after at least {} writes of {keys} keys", args.writes));
    }
    if last && args.kills > 0 {
        round.kills().await?;
    }
    Ok(round.figures)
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

    /// Writes the keys that `pick` names.
    async fn write(
        &mut self,
        clients: usize,
        until: Until,
        pick: impl Fn(u64) -> u64 + Copy + 'static,
    ) -> Result<Load> {
        let (values, before) = (values(), self.writes);
        let client = |_| {
            let (system, values) = (self.running.system.clone(), values.clone());
            async move |n| system.put(key(pick(before + n)), values(before + n)).await
        };
        let load = load(&self.running.nodes, until, (0..clients).map(client).collect()).await?;
        self.writes += load.times.count();
        Ok(load)
    }

    async fn writes(&mut self) -> Result<()> {
        let &Args { clients, keys, .. } = self.args;
        let any = move |n| mix(n) % keys;
        // One client has the nodes to itself, without the compactions of the load before.
        sleep(RECOVERY).await;
        let one = self.write(1, self.time(), any).await?;
        self.note("p50 of a write, 1 client, ms", one.millis(0.5));
        let syncs = self.running.system.syncs()?;
        let many = self.write(clients, self.time(), any).await?;
        let syncs = (self.running.system.syncs()? - syncs) / NODES as f64;
        self.note(format!("writes a second, {clients} clients"), many.rate());
        self.note("  processor time of all nodes for one, us", many.cpu_micros());
        self.note("  syncs of a node for one", syncs / many.times.count() as f64);
        self.note("  p99 of one, ms", many.millis(0.99));
        let pipelined = self.write(PIPELINED, self.time(), any).await?;
        self.note(format!("writes a second, {PIPELINED} in flight"), pipelined.rate());
        Ok(())
    }

    async fn reads(&mut self) -> Result<()> {
        let &Args { clients, keys, .. } = self.args;
        let client = |_| {
            let system = self.running.system.clone();
            async move |n| match system.get(key(mix(n) % keys)).await? {
                Some(VALUE_BYTES) => Ok(()),
                other => Err(format!("a read found {other:?} bytes").into()),
            }
        };
        let reads = load(&self.running.nodes, self.time(), (0..clients).map(client).collect()).await?;
        self.note(format!("linearizable reads a second, {clients} clients"), reads.rate());
        self.note("  processor time of all nodes for a read, us", reads.cpu_micros());
        Ok(())
    }

    async fn increments(&mut self) -> Result<()> {
        let (highest, mut clients) = (Rc::new(Cell::new(0)), Vec::new());
        for _ in 0..self.args.clients {
            let (mut counter, highest) = (self.running.system.counter().await?, highest.clone());
            clients.push(async move |_| {
                counter.increment().await.map(|sum| highest.set(sum.max(highest.get())))
            });
        }
        let increments = load(&self.running.nodes, self.time(), clients).await?;
        if highest.get() != increments.times.count() {
            return Err(format!("{} increments gave {}", increments.times.count(), highest.get()).into());
        }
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
        let client = |_| {
            let system = self.running.system.clone();
            async move |_| system.timestamp().await.transpose().map(drop)
        };
        let timestamps = load(&self.running.nodes, self.time(), (0..PIPELINED).map(client).collect()).await?;
        self.note(format!("timestamps a second, {PIPELINED} callers of one each"), timestamps.rate());
        Ok(())
    }

    async fn kills(&mut self) -> Result<()> {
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
