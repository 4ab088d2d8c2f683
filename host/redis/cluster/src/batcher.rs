//! Forwards clients' command batches to region leaders. Batches queued for the same region are combined into one
//! coprocessor request, and so share one Raft round trip.
//!
//! 1. Reads have their own queue per region: they never wait for a lock, and their replies are not stored.
//! 2. A client has at most one batch in flight, so `maxclients` bounds the queues.
//! 3. A write batch that encounters a lock waits outside its queue. The server then sends it again.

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

use crate::expiry_index::ExpiryIndex;
use crate::layout::Layout;
use crate::messages;
use crate::outage::Outage;

/// The maximum number of commands in one coprocessor request. `PROGRAM_BYTES_MAX` limits its size.
pub(crate) const COMMANDS_MAX: usize = 1024;
pub(crate) const PROGRAM_BYTES_MAX: usize = 512 << 10;
/// The framing overhead of one batch in a coprocessor request.
const FRAME_BYTES: usize = 8;
/// Concurrent requests per queue: one can fetch its timestamp while the other is being replicated.
const IN_FLIGHT_MAX: usize = 2;
/// Forwarding is disabled for this long after a store declines a whole request, as stores of earlier releases do.
const PAUSE_MS: u64 = 1000;

/// Identifies a queue: the region id, and whether its batches may write.
type QueueId = (u64, bool);
type ReplySender = oneshot::Sender<Result<Report>>;

struct Waiter {
    key: Bytes,
    batch: RedisBatch,
    sender: ReplySender,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiter>,
    running: usize,
}

/// Queues command batches per region, and sends them to the leaders as coprocessor requests.
pub(crate) struct Batcher<N: Net> {
    client: Client<N>,
    outage: Outage,
    layout: Arc<Layout>,
    expiry_index: ExpiryIndex<N>,
    queues: Mutex<BTreeMap<QueueId, Queue>>,
    paused_until_ms: AtomicU64,
}

impl<N: BlockingNet> Batcher<N> {
    pub(crate) fn new(
        client: Client<N>,
        outage: Outage,
        layout: Arc<Layout>,
        expiry_index: ExpiryIndex<N>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client,
            outage,
            layout,
            expiry_index,
            queues: Mutex::default(),
            paused_until_ms: AtomicU64::new(0),
        })
    }

    /// Returns false while forwarding is disabled because a store recently declined a request.
    pub(crate) fn is_enabled(&self) -> bool {
        self.paused_until_ms.load(Ordering::Relaxed) <= self.client.cluster().net().now_ms()
    }

    /// Queues a batch and returns a future for its result. `key` is the cluster key by which the request is routed.
    pub(crate) fn send(
        self: &Arc<Self>,
        queue_id: QueueId,
        key: Bytes,
        batch: Batch,
    ) -> Later<Result<Report>> {
        let (sender, receiver) = oneshot::channel();
        let batch = messages::write_batch(batch);
        let mut queues = self.queues.lock();
        let queue = queues.entry(queue_id).or_default();
        queue.waiting.push_back(Waiter { key, batch, sender });
        if queue.running < IN_FLIGHT_MAX {
            queue.running += 1;
            self.client.cluster().net().spawn(Box::pin(self.clone().drain(queue_id)));
        }
        Box::pin(async { receiver.await.unwrap_or(Err(Error::Closed)) })
    }

    async fn drain(self: Arc<Self>, queue_id: QueueId) {
        while let Some(waiters) = self.next_program(queue_id) {
            let key = waiters[0].key.clone();
            let (batches, senders): (Vec<_>, Vec<_>) =
                waiters.into_iter().map(|w| (w.batch, w.sender)).unzip();
            // Ignore send errors: the Redis server may have shut down.
            match self.run(key, queue_id.1, batches).await {
                Ok(reports) => self.deliver(queue_id.1, senders, reports),
                Err(error) => senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone())))),
            }
        }
    }

    fn deliver(&self, writes: bool, senders: Vec<ReplySender>, reports: Vec<RedisReport>) {
        let mut locked = BTreeMap::<Bytes, Vec<ReplySender>>::new();
        for (sender, mut report) in senders.into_iter().zip(reports) {
            // A locked read falls back to a transaction, which reads past the lock. A locked write waits here, because
            // waiting in a transaction would block the whole server.
            let waits = writes && !report.lock.is_empty();
            report.declined &= !waits;
            if waits && report.replies.is_empty() {
                locked.entry(report.lock).or_default().push(sender);
            } else {
                drop(sender.send(Ok(messages::read_report(report))));
            }
        }
        for (lock, senders) in locked {
            let cluster = self.client.cluster().clone();
            self.client.cluster().net().spawn(Box::pin(async move {
                let gone = match Lock::decode(lock) {
                    Ok(lock) => cluster.wait_for_lock(lock).await.map_err(Error::from),
                    Err(_) => Err(Error::Unavailable("the leader's reply is malformed".to_owned())),
                };
                for sender in senders {
                    drop(sender.send(gone.clone().map(|()| Report::default())));
                }
            }));
        }
    }

    /// Dequeues the batches for the next request, at least one. `None` tells the sending task to exit.
    fn next_program(&self, queue_id: QueueId) -> Option<Vec<Waiter>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&queue_id)?;
        if queue.waiting.is_empty() {
            queue.running -= 1;
            if queue.running == 0 {
                queues.remove(&queue_id);
            }
            return None;
        }
        let (mut commands, mut bytes) = (0, 0);
        let fit = queue.waiting.iter().take_while(|waiter| {
            commands += waiter.batch.commands.len();
            bytes += FRAME_BYTES + waiter.batch.encoded_len();
            commands <= COMMANDS_MAX && bytes <= PROGRAM_BYTES_MAX
        });
        let count = fit.count().max(1);
        Some(queue.waiting.drain(..count).collect())
    }

    async fn run(&self, key: Bytes, writes: bool, batches: Vec<RedisBatch>) -> Result<Vec<RedisReport>> {
        self.outage.check()?;
        let (cluster, count) = (self.client.cluster(), batches.len());
        let commands = batches.iter().map(|batch| batch.commands.len() as u32).sum();
        let program = RedisProgram { batches, attaches: self.layout.colocates() }.encode_to_vec().into();
        let ran = cluster.run_coprocessor(key, program, writes, if writes { commands } else { 0 }).await;
        let Some(reply) = ran.inspect_err(|error| self.outage.note(error, cluster))? else {
            self.paused_until_ms.store(cluster.net().now_ms() + PAUSE_MS, Ordering::Relaxed);
            return Ok(vec![RedisReport { declined: true, ..RedisReport::default() }; count]);
        };
        let decoded = RedisReports::decode(reply).ok().filter(|decoded| decoded.reports.len() == count);
        let decoded =
            decoded.ok_or_else(|| Error::OutcomeUnknown("the leader's reply is malformed".to_owned()))?;
        decoded.hints.iter().for_each(|hint| self.expiry_index.want(&hint.key, hint.exists));
        Ok(decoded.reports)
    }
}
