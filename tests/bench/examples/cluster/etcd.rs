//! etcd with its defaults but for the quota, through its gRPC interface. All requests go to the leader, which
//! spares it a hop. The counter is compare and swap.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use nokv_client::Bytes;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::Result;
use crate::nodes::{NODES, Process, addresses, metrics};
use crate::system::{BackgroundTotals, Counter, Running, System, patiently};

/// The fields of `etcdserverpb` that are used here. A request for a range is a `Put` without a value.
#[derive(Message)]
struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Message)]
struct Pair {
    #[prost(int64, tag = "4")]
    version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Message)]
struct Range {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<Pair>,
}

/// Is the version of the key equal to this one?
#[derive(Message)]
struct Compare {
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "4")]
    version: Option<i64>,
}

#[derive(Message)]
struct Operation {
    #[prost(message, optional, tag = "1")]
    range: Option<Put>,
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Message)]
struct Txn {
    #[prost(message, optional, tag = "1")]
    compare: Option<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
    #[prost(message, optional, tag = "3")]
    failure: Option<Operation>,
}

#[derive(Message)]
struct Outcome {
    #[prost(message, optional, tag = "1")]
    range: Option<Range>,
}

#[derive(Message)]
struct TxnAnswer {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, optional, tag = "3")]
    outcome: Option<Outcome>,
}

/// A member keeps a write for seconds that it passed to a dead leader: the client does not wait for that.
const FAILOVER_TRY: Duration = Duration::from_millis(100);

pub struct Etcd {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    /// The member that is asked.
    at: Cell<usize>,
}

pub async fn start(program: &Path, dir: &Path) -> Result<Running<Etcd>> {
    let [clients, peers] = addresses()?;
    let members: Vec<_> = peers.iter().enumerate().map(|(at, peer)| format!("{at}=http://{peer}")).collect();
    let (mut nodes, mut channels) = (Vec::new(), Vec::new());
    for at in 0..NODES {
        let (client, peer, members) = (&clients[at], &peers[at], members.join(","));
        let words = format!(
            "--name {at} --data-dir {at} --initial-cluster {members} --logger zap --log-level error \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --listen-client-urls http://{client} --advertise-client-urls http://{client} --quota-backend-bytes 8589934592"
        );
        nodes.push(Process::start(program, &words, &[], dir, &format!("{at}.log"))?);
        channels.push(Endpoint::from_shared(format!("http://{client}"))?.connect_lazy());
    }
    let etcd = Etcd { addresses: clients, channels, at: Cell::new(0) };
    patiently(async || etcd.leader(b"").await).await?;
    Ok(Running { system: etcd.into(), nodes, _gateway: None })
}

async fn call<A: Message + Default + 'static>(
    channel: &Channel,
    path: &'static str,
    request: impl Message + 'static,
) -> Result<A> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let answer =
        grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(path), ProstCodec::default());
    Ok(answer.await?.into_inner())
}

impl Etcd {
    async fn put_at(&self, at: usize, key: &Bytes, value: &Bytes) -> Result<()> {
        call(&self.channels[at], "/etcdserverpb.KV/Put", Put { key: key.clone(), value: value.clone() }).await
    }
}

impl System for Etcd {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        let first = self.at.get();
        if self.put_at(first, &key, &value).await.is_ok() {
            return Ok(());
        }
        let next = (first + 1) % NODES;
        patiently(async || tokio::time::timeout(FAILOVER_TRY, self.put_at(next, &key, &value)).await?)
            .await?;
        self.at.set(next);
        Ok(())
    }

    async fn put_all(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<()> {
        let put = |(key, value)| Operation { range: None, put: Some(Put { key, value }) };
        let txn = Txn { compare: None, success: pairs.into_iter().map(put).collect(), failure: None };
        call(&self.channels[self.at.get()], "/etcdserverpb.KV/Txn", txn).await
    }

    async fn get(&self, key: Bytes) -> Result<Option<usize>> {
        let request = Put { key, value: Bytes::new() };
        let range: Range = call(&self.channels[self.at.get()], "/etcdserverpb.KV/Range", request).await?;
        Ok(range.pairs.first().map(|pair| pair.value.len()))
    }

    async fn counter(&self) -> Result<impl Counter + 'static> {
        Ok(Swapper { channel: self.channels[self.at.get()].clone(), version: 0 })
    }

    async fn timestamp(&self) -> Option<Result<u64>> {
        None
    }

    async fn leader(&self, _: &[u8]) -> Result<usize> {
        let leads = self.addresses.chunks(1).map(|one| Ok(metrics(one, ["etcd_server_is_leader"])?[0]));
        let leads = leads.collect::<Result<Vec<f64>>>()?;
        self.at.set(leads.iter().position(|leads| *leads > 0.0).ok_or("nobody leads")?);
        Ok(self.at.get())
    }

    fn syncs(&self) -> Result<f64> {
        Ok(metrics(&self.addresses, ["etcd_disk_wal_fsync_duration_seconds_count"])?[0])
    }

    async fn regions(&self) -> Result<usize> {
        Ok(1)
    }

    async fn unsettled(&self) -> Result<Option<String>> {
        let [pending] = metrics(&self.addresses, ["etcd_server_proposals_pending"])?;
        Ok((pending > 0.0).then(|| format!("{pending} proposals are pending")))
    }

    fn flushes(&self) -> Result<Vec<f64>> {
        Ok(Vec::new())
    }

    async fn is_collected(&self, _: u64) -> Result<bool> {
        Ok(false)
    }

    fn background_totals(&self) -> Result<Option<BackgroundTotals>> {
        Ok(None)
    }
}

/// The counter's value is its version: the number of its writes.
struct Swapper {
    channel: Channel,
    /// As last seen.
    version: i64,
}

impl Counter for Swapper {
    async fn increment(&mut self) -> Result<u64> {
        let key = || Bytes::from_static(b"counter");
        loop {
            let put = Put { key: key(), value: (self.version + 1).to_string().into() };
            let txn = Txn {
                compare: Some(Compare { key: key(), version: Some(self.version) }),
                success: vec![Operation { range: None, put: Some(put) }],
                failure: Some(Operation { range: Some(Put { key: key(), value: Bytes::new() }), put: None }),
            };
            let answer: TxnAnswer = call(&self.channel, "/etcdserverpb.KV/Txn", txn).await?;
            if answer.succeeded {
                self.version += 1;
                return Ok(self.version.try_into()?);
            }
            let pairs = answer.outcome.and_then(|outcome| outcome.range).unwrap_or_default().pairs;
            self.version = pairs.first().ok_or("the counter has vanished")?.version;
        }
    }
}
