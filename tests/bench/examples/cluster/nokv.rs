//! NoKV with its defaults, through its Rust client. The counter is `INCR` at a Redis server.

use std::path::Path;

use nokv_client::space::Space;
use nokv_client::{Bytes, Cluster, ClusterOptions, StoreInfo, Wire, put};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::Result;
use crate::nodes::{NODES, Process, addresses, metrics};
use crate::system::{Counter, Running, System, patiently};

pub struct Nokv {
    cluster: Cluster<Wire>,
    space: Space,
    stores: Vec<String>,
    metrics: Vec<String>,
    redis: String,
}

/// Starts a cluster whose regions begin at `cuts`.
pub async fn start(program: &Path, dir: &Path, cuts: &[Bytes]) -> Result<Running<Nokv>> {
    let [stores, metrics, others] = addresses()?;
    let mut nodes = Vec::new();
    for at in 0..NODES {
        let peers = (0..NODES).filter(|other| *other != at);
        let peers: String = peers.map(|other| format!(" --peer {}={}", other + 1, stores[other])).collect();
        let (id, address, metrics) = (at + 1, &stores[at], &metrics[at]);
        let words =
            format!("serve --store-id {id} --workdir {id} --addr {address} --metrics-addr {metrics}{peers}");
        nodes.push(Process::start(program, &words, dir, &format!("{id}.log"))?);
    }
    let cluster =
        Cluster::new(Wire::new(tokio::runtime::Handle::current()), &stores, ClusterOptions::default());
    let mut founders = Vec::new();
    for (id, address) in (1..).zip(&stores) {
        patiently(async || Ok(cluster.status(address).await?)).await?;
        founders.push(StoreInfo { id, address: address.clone(), ..StoreInfo::default() });
    }
    let space = Space::of_family(Default::default())?;
    cluster
        .init(founders, cuts.iter().map(|cut| space.key(cut)).collect::<nokv_client::Result<_>>()?)
        .await?;
    let redis = others[0].clone();
    let words = format!("redis --pd-addr {} --addr {redis}", stores.join(","));
    let _gateway = Some(Process::start(program, &words, dir, "redis.log")?);
    Ok(Running { system: Nokv { cluster, space, stores, metrics, redis }.into(), nodes, _gateway })
}

impl System for Nokv {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.cluster.write(vec![put(self.space.key(&key)?, value)]).await?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> Result<Option<usize>> {
        Ok(self.cluster.get(self.space.key(&key)?).await?.map(|found| found.value.len()))
    }

    async fn counter(&self) -> Result<impl Counter + 'static> {
        let stream = patiently(async || Ok(TcpStream::connect(&self.redis).await?)).await?;
        stream.set_nodelay(true)?;
        Ok(BufReader::new(stream))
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
        self.metrics.iter().map(|address| metrics(address, &["nokv_syncs_total"])).sum()
    }

    async fn regions(&self) -> Result<usize> {
        // Without the control region.
        Ok(self.cluster.status(&self.stores[0]).await?.regions.len().saturating_sub(1))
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
