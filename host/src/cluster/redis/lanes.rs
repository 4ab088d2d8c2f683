//! Batches of clients on their way to leaders. Those that wait for the same region share a program, and so one round of Raft.
//!
//! 1. Reads have a lane of their own: they wait for no lock, and their replies are not stored.
//! 2. A client has one batch at most, so `maxclients` bounds the queues.
//! 3. A writing batch that meets a lock waits outside its lane. Then the server sends it again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_client::{BlockingNet, Bytes, Client, Net};
use nokv_db::{Error, Result};
use nokv_proto::Message;
use nokv_proto::v1::{Lock, RedisBatch, RedisProgram, RedisReport, RedisReports};
use nokv_redis::cluster::{Batch, Later, Report};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::hints::Hints;
use super::layout::Layout;
use super::messages;
use super::outage::Outage;

/// Commands and bytes of one program.
pub(super) const COMMANDS_MAX: usize = 1024;
pub(super) const PROGRAM_BYTES_MAX: usize = 512 << 10;
/// What a batch takes in a program beside its own bytes.
const FRAME_BYTES: usize = 8;
/// Programs of a lane that are under way: one gets its timestamp while the other is replicated.
const AT_ONCE: usize = 2;
/// After a store declined a whole program, as those of an earlier release do, none is sent for so long.
const PAUSE_MS: u64 = 1000;

/// A region, and whether the batches may write.
type Name = (u64, bool);
type Give = oneshot::Sender<Result<Report>>;

struct Waiter {
    key: Bytes,
    batch: RedisBatch,
    give: Give,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Waiter>,
    running: usize,
}

/// See the module.
pub(super) struct Lanes<N: Net> {
    client: Client<N>,
    outage: Outage,
    layout: Arc<Layout>,
    hints: Hints<N>,
    lanes: Mutex<BTreeMap<Name, Lane>>,
    paused_until_ms: AtomicU64,
}

impl<N: BlockingNet> Lanes<N> {
    pub(super) fn new(client: Client<N>, outage: Outage, layout: Arc<Layout>, hints: Hints<N>) -> Arc<Self> {
        Arc::new(Self {
            client,
            outage,
            layout,
            hints,
            lanes: Mutex::default(),
            paused_until_ms: AtomicU64::new(0),
        })
    }

    /// Do the stores run programs, for all that is known?
    pub(super) fn are_open(&self) -> bool {
        self.paused_until_ms.load(Ordering::Relaxed) <= self.client.cluster().net().now_ms()
    }

    /// Queues a batch that has the cluster's key `key`.
    pub(super) fn send(self: &Arc<Self>, name: Name, key: Bytes, batch: Batch) -> Later<Result<Report>> {
        let (give, given) = oneshot::channel();
        let batch = messages::write_batch(batch);
        let mut lanes = self.lanes.lock();
        let lane = lanes.entry(name).or_default();
        lane.waiting.push_back(Waiter { key, batch, give });
        if lane.running < AT_ONCE {
            lane.running += 1;
            self.client.cluster().net().spawn(Box::pin(self.clone().drain(name)));
        }
        Box::pin(async { given.await.unwrap_or(Err(Error::Closed)) })
    }

    async fn drain(self: Arc<Self>, name: Name) {
        while let Some(waiters) = self.next_program(name) {
            let key = waiters[0].key.clone();
            let (batches, gives): (Vec<_>, Vec<_>) = waiters.into_iter().map(|w| (w.batch, w.give)).unzip();
            // The server may have ended.
            match self.run(key, name.1, batches).await {
                Ok(reports) => self.deliver(name.1, gives, reports),
                Err(error) => gives.into_iter().for_each(|give| drop(give.send(Err(error.clone())))),
            }
        }
    }

    fn deliver(&self, writes: bool, gives: Vec<Give>, reports: Vec<RedisReport>) {
        let mut locked = BTreeMap::<Bytes, Vec<Give>>::new();
        for (give, mut report) in gives.into_iter().zip(reports) {
            // A reader gets past a lock in a transaction. A writer would wait there, and the whole server with it.
            let waits = writes && !report.lock.is_empty();
            report.declined &= !waits;
            if waits && report.replies.is_empty() {
                locked.entry(report.lock).or_default().push(give);
            } else {
                drop(give.send(Ok(messages::read_report(report))));
            }
        }
        for (lock, gives) in locked {
            let cluster = self.client.cluster().clone();
            self.client.cluster().net().spawn(Box::pin(async move {
                let gone = match Lock::decode(lock) {
                    Ok(lock) => cluster.wait_for_lock(lock).await.map_err(Error::from),
                    Err(_) => Err(Error::Unavailable("the leader's reply is malformed".to_owned())),
                };
                for give in gives {
                    drop(give.send(gone.clone().map(|()| Report::default())));
                }
            }));
        }
    }

    /// The batches of the next program, at least one; `None` ends the task that asks.
    fn next_program(&self, name: Name) -> Option<Vec<Waiter>> {
        let mut lanes = self.lanes.lock();
        let lane = lanes.get_mut(&name)?;
        if lane.waiting.is_empty() {
            lane.running -= 1;
            if lane.running == 0 {
                lanes.remove(&name);
            }
            return None;
        }
        let (mut commands, mut bytes) = (0, 0);
        let fit = lane.waiting.iter().take_while(|waiter| {
            commands += waiter.batch.commands.len();
            bytes += FRAME_BYTES + waiter.batch.encoded_len();
            commands <= COMMANDS_MAX && bytes <= PROGRAM_BYTES_MAX
        });
        let count = fit.count().max(1);
        Some(lane.waiting.drain(..count).collect())
    }

    async fn run(&self, key: Bytes, writes: bool, batches: Vec<RedisBatch>) -> Result<Vec<RedisReport>> {
        self.outage.check()?;
        let (cluster, count) = (self.client.cluster(), batches.len());
        let commands = batches.iter().map(|batch| batch.commands.len() as u32).sum();
        let program = RedisProgram { batches, attaches: self.layout.attaches() }.encode_to_vec().into();
        let ran = cluster.run(key, program, writes, if writes { commands } else { 0 }).await;
        let Some(reply) = ran.inspect_err(|error| self.outage.note(error, cluster))? else {
            self.paused_until_ms.store(cluster.net().now_ms() + PAUSE_MS, Ordering::Relaxed);
            return Ok(vec![RedisReport { declined: true, ..RedisReport::default() }; count]);
        };
        let decoded = RedisReports::decode(reply).ok().filter(|decoded| decoded.reports.len() == count);
        let decoded =
            decoded.ok_or_else(|| Error::OutcomeUnknown("the leader's reply is malformed".to_owned()))?;
        decoded.hints.iter().for_each(|hint| self.hints.want(&hint.key, hint.exists));
        Ok(decoded.reports)
    }
}
