//! NoKV with its defaults but for splits, through its Rust client. The counter is `INCR` at a Redis server.

use std::path::Path;

use nokv_client::space::Space;
use nokv_client::{Bytes, Cluster, ClusterError, ClusterOptions, StoreInfo, Wire, put};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::Result;
use crate::nodes::{NODES, Process, addresses, metrics};
use crate::system::{BackgroundTotals, Counter, Running, System, patiently};

/// These flags keep the number of regions. Regions that the cluster did not split itself are never merged.
const NO_SPLITS: [(&str, &str); 2] = [("--split-load", "0"), ("--split-bytes", "1024GiB")];
/// A bootstrap accepts only a limited number of cuts.
const INITIAL_REGIONS_MAX: usize = 100;

pub struct Nokv {
    cluster: Cluster<Wire>,
    space: Space,
    stores: Vec<String>,
    metrics: Vec<String>,
    redis: String,
}

pub struct Setup<'a> {
    /// The keys at which regions begin.
    pub cuts: &'a [Bytes],
    /// More flags for each node.
    pub flags: &'a str,
    /// More environment variables for each process.
    pub env: &'a [(&'a str, &'a Path)],
    pub has_gateway: bool,
}

pub async fn start(program: &Path, dir: &Path, setup: Setup<'_>) -> Result<Running<Nokv>> {
    let Setup { cuts, flags, env, has_gateway } = setup;
    let no_splits = NO_SPLITS.iter().filter(|(flag, _)| !flags.contains(flag));
    let flags = no_splits.fold(flags.to_owned(), |all, (flag, value)| format!("{all} {flag} {value}"));
    let [stores, metrics, others] = addresses()?;
    let mut nodes = Vec::new();
    for at in 0..NODES {
        let peers = (0..NODES).filter(|other| *other != at);
        let peers: String = peers.map(|other| format!(" --peer {}={}", other + 1, stores[other])).collect();
        let (id, address, metrics) = (at + 1, &stores[at], &metrics[at]);
        let words = format!(
            "serve --store-id {id} --workdir {id} --addr {address} --metrics-addr {metrics}{peers} {flags}"
        );
        nodes.push(Process::start(program, &words, env, dir, &format!("{id}.log"))?);
    }
    let cluster =
        Cluster::new(Wire::new(tokio::runtime::Handle::current()), &stores, ClusterOptions::default());
    let mut founders = Vec::new();
    for (id, address) in (1..).zip(&stores) {
        patiently(async || Ok(cluster.status(address).await?)).await?;
        founders.push(StoreInfo { id, address: address.clone(), ..StoreInfo::default() });
    }
    let space = Space::of_family(Default::default())?;
    let cuts: Vec<_> = cuts.iter().map(|cut| space.key(cut)).collect::<nokv_client::Result<_>>()?;
    create_regions(&cluster, founders, &cuts).await?;
    let redis = others[0].clone();
    let words = format!("redis --pd-addr {} --addr {redis}", stores.join(","));
    let gateway = || Process::start(program, &words, env, dir, "redis.log");
    let _gateway = has_gateway.then(gateway).transpose()?;
    Ok(Running { system: Nokv { cluster, space, stores, metrics, redis }.into(), nodes, _gateway })
}

/// Bootstraps the cluster with every n-th cut, and splits those regions concurrently at the other cuts.
async fn create_regions(cluster: &Cluster<Wire>, founders: Vec<StoreInfo>, cuts: &[Bytes]) -> Result<()> {
    let step = (cuts.len() + 1).div_ceil(INITIAL_REGIONS_MAX);
    cluster.init(founders, cuts.iter().skip(step - 1).step_by(step).cloned().collect()).await?;
    let mut tasks = JoinSet::<Result<()>>::new();
    for chunk in cuts.chunks(step) {
        let (cluster, inner) = (cluster.clone(), chunk[..chunk.len().min(step - 1)].to_vec());
        tasks.spawn_local(async move {
            // From the right, because the scheduler leaves the left half of a split unbalanced for some
            // seconds.
            for cut in inner.into_iter().rev() {
                patiently(async || Ok(cluster.split_at(cut.clone()).await?)).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

impl Nokv {
    pub async fn connect_redis(&self) -> Result<BufReader<TcpStream>> {
        let stream = patiently(async || Ok(TcpStream::connect(&self.redis).await?)).await?;
        stream.set_nodelay(true)?;
        Ok(BufReader::new(stream))
    }
}

impl System for Nokv {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.cluster.write(vec![put(self.space.key(&key)?, value)]).await?;
        Ok(())
    }

    async fn put_all(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<()> {
        let puts = pairs.into_iter().map(|(key, value)| Ok(put(self.space.key(&key)?, value)));
        self.cluster.write(puts.collect::<Result<_>>()?).await?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> Result<Option<usize>> {
        Ok(self.cluster.get(self.space.key(&key)?).await?.map(|found| found.value.len()))
    }

    async fn counter(&self) -> Result<impl Counter + 'static> {
        self.connect_redis().await
    }

    async fn timestamp(&self) -> Option<Result<u64>> {
        Some(self.cluster.timestamps(1).await.map_err(Into::into))
    }

    async fn leader(&self, key: &[u8]) -> Result<usize> {
        let key = self.space.key(key)?;
        for (node, address) in self.stores.iter().enumerate() {
            let status = self.cluster.status(address).await?;
            let mut led = status.regions.iter().filter(|region| status.led.contains(&region.id));
            if led.any(|region| region.start <= key && (region.end.is_empty() || key < region.end)) {
                return Ok(node);
            }
        }
        Err("nobody leads".into())
    }

    fn syncs(&self) -> Result<f64> {
        Ok(metrics(&self.metrics, ["nokv_syncs_total"])?[0])
    }

    async fn regions(&self) -> Result<usize> {
        // Without the control region.
        Ok(self.cluster.status(&self.stores[0]).await?.regions.len().saturating_sub(1))
    }

    async fn unsettled(&self) -> Result<Option<String>> {
        let (mut led, mut regions) = (Vec::new(), 0);
        for address in &self.stores {
            let status = self.cluster.status(address).await?;
            led.push(status.led.len());
            regions = regions.max(status.regions.len());
        }
        let even = regions / NODES..=regions.div_ceil(NODES);
        // The control region's leader need not be with the others.
        let is_placed =
            led.iter().any(|count| count + 1 >= regions) || led.iter().all(|count| even.contains(count));
        if led.iter().sum::<usize>() != regions || !is_placed {
            return Ok(Some(format!("the nodes lead {led:?} of {regions} regions")));
        }
        let names = ["nokv_flush_pending_memtables", "nokv_compaction_backlog"];
        let [flushes, compactions] = metrics(&self.metrics, names)?;
        Ok((flushes + compactions > 0.0)
            .then(|| format!("{flushes} flushes and {compactions} compactions are due")))
    }

    fn flushes(&self) -> Result<Vec<f64>> {
        self.metrics.chunks(1).map(|node| Ok(metrics(node, ["nokv_flushes_total"])?[0])).collect()
    }

    async fn is_collected(&self, timestamp: u64) -> Result<bool> {
        match self.cluster.get_many_at(timestamp, &[self.space.key(&crate::data::key(0))?]).await {
            Ok(_) => Ok(false),
            Err(ClusterError::RolledBack | ClusterError::HistoryGone(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    fn background_totals(&self) -> Result<Option<BackgroundTotals>> {
        let names = ["nokv_flushes_total", "nokv_compaction_written_bytes_total"];
        let [flushes, compacted_bytes] = metrics(&self.metrics, names)?;
        Ok(Some(BackgroundTotals { flushes, compacted_bytes }))
    }
}

impl Counter for BufReader<TcpStream> {
    async fn increment(&mut self) -> Result<u64> {
        self.write_all(b"*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n").await?;
        let mut line = String::new();
        self.read_line(&mut line).await?;
        Ok(line.trim_end().strip_prefix(':').ok_or_else(|| format!("INCR: {line}"))?.parse()?)
    }
}
