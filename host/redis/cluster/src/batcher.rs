//! Sends clients' batches of units to region leaders. Batches queued for the same region are combined into one
//! coprocessor request, and so share one timestamp and one Raft round trip.
//!
//! 1. Reads have their own queue per region: they never wait for a lock, and their replies are not stored.
//! 2. A client has at most one batch in flight, so `maxclients` bounds the queues.
//! 3. A write batch that encounters a lock waits outside its queue. The server then sends it again.
//! 4. Every batch has its own deadline, also while it is queued. A region that is down delays only its own queues.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_client::{Bytes, Cluster, ClusterError, Net, NextStep};
use nokv_db::core::formats::redis::SPACES;
use nokv_db::{Error, Result};
use nokv_proto::Message;
use nokv_proto::v1::{Lock, RedisBatch, RedisProgram, RedisReport, RedisReports};
use nokv_redis::cluster::Later;
use nokv_redis::planted::{self, Bug};
use nokv_redis_data::router::{Target, UnitBatch, UnitReport};
use nokv_redis_data::unit::Code;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::expiry_index::ExpiryIndex;
use crate::layout::Layout;
use crate::units;

/// The maximum number of units in one coprocessor request. `PROGRAM_BYTES_MAX` limits its size.
pub(crate) const COMMANDS_MAX: usize = 1024;
pub(crate) const PROGRAM_BYTES_MAX: usize = 512 << 10;
/// The maximum number of timestamps of one request, for new collections.
const NUMBERS_MAX: u32 = 32 << 10;
/// The framing overhead of one batch or script in a coprocessor request.
const FRAME_BYTES: usize = 64;
/// The protobuf tag of `RedisProgram.batches`: field 1, length-delimited.
const BATCHES_TAG: u8 = 1 << 3 | 2;
/// Concurrent requests per queue: one can fetch its timestamp while the other is being replicated.
const IN_FLIGHT_MAX: usize = 2;
/// Forwarding is disabled for this long after a store declines a whole request, as stores of earlier releases do.
const PAUSE_MS: u64 = 1000;
/// How often queued batches are checked against their deadlines.
const REAP_MS: u64 = 100;

/// Identifies a queue: the region id, and whether its batches may write.
type QueueId = (u64, bool);

struct Waiter {
    key: Bytes,
    version: u64,
    deadline_ms: u64,
    batch: RedisBatch,
    code: Vec<Code>,
    /// The batch's database and its key space.
    db: (u8, u8),
    sender: oneshot::Sender<Result<UnitReport>>,
}

impl Waiter {
    fn numbers(&self) -> u32 {
        self.batch.caller.as_ref().map_or(0, |caller| caller.numbers)
    }

    /// The Redis server may have stopped, so nobody may be listening.
    fn answer(self, result: Result<UnitReport>) {
        drop(self.sender.send(result));
    }
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiter>,
    running: usize,
}

#[derive(Default)]
struct Queues {
    by_id: BTreeMap<QueueId, Queue>,
    is_reaping: bool,
}

/// See the module.
pub(crate) struct Batcher<N: Net> {
    cluster: Cluster<N>,
    layout: Arc<Layout>,
    expiry_index: ExpiryIndex<N>,
    queues: Mutex<Queues>,
    paused_until_ms: AtomicU64,
}

fn malformed() -> Error {
    Error::OutcomeUnknown("the leader's reply is malformed".to_owned())
}

impl<N: Net> Batcher<N> {
    pub(crate) fn new(cluster: Cluster<N>, layout: Arc<Layout>, expiry_index: ExpiryIndex<N>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            layout,
            expiry_index,
            queues: Mutex::default(),
            paused_until_ms: AtomicU64::new(0),
        })
    }

    /// Returns false while forwarding is disabled because a store recently declined a request.
    pub(crate) fn is_enabled(&self) -> bool {
        let until_ms = self.paused_until_ms.load(Ordering::Relaxed);
        until_ms == 0 || until_ms <= self.cluster.net().now_ms()
    }

    /// Queues a batch and returns a future for its result. `key` is the cluster key by which the request is routed.
    pub(crate) fn send(
        self: &Arc<Self>,
        target: &Target,
        key: Bytes,
        batch: UnitBatch,
    ) -> Later<Result<UnitReport>> {
        let (sender, receiver) = oneshot::channel();
        let (id, code) = ((target.region, batch.writes), batch.caller.code.clone());
        let db = (batch.caller.db, batch.caller.spaces[usize::from(batch.caller.db) % SPACES]);
        let Target { version, deadline_ms, .. } = *target;
        let waiter = Waiter { key, version, deadline_ms, batch: units::write_batch(batch), code, db, sender };
        let queues = &mut *self.queues.lock();
        let queue = queues.by_id.entry(id).or_default();
        queue.waiting.push_back(waiter);
        if queue.running < IN_FLIGHT_MAX {
            queue.running += 1;
            self.cluster.net().spawn(Box::pin(self.clone().drain(id)));
        } else if !std::mem::replace(&mut queues.is_reaping, true) {
            self.cluster.net().spawn(Box::pin(self.clone().reap()));
        }
        Box::pin(async { receiver.await.unwrap_or(Err(Error::Closed)) })
    }

    /// Fails the batches whose deadline passes while they are queued. Ends when all queues are gone.
    async fn reap(self: Arc<Self>) {
        loop {
            self.cluster.net().sleep(REAP_MS).await;
            let (now_ms, queues) = (self.cluster.net().now_ms(), &mut *self.queues.lock());
            for ((region, _), queue) in &mut queues.by_id {
                let (late, waiting): (VecDeque<_>, _) =
                    queue.waiting.drain(..).partition(|waiter| waiter.deadline_ms <= now_ms);
                queue.waiting = waiting;
                late.into_iter()
                    .for_each(|waiter| waiter.answer(Err(ClusterError::NoLeader(*region).into())));
            }
            if queues.by_id.is_empty() {
                queues.is_reaping = false;
                return;
            }
        }
    }

    async fn drain(self: Arc<Self>, id: QueueId) {
        while let Some((waiters, code)) = self.next_program(id) {
            match self.run(&waiters, &code, id.1).await {
                Ok(Some(reports)) => self.deliver(id.1, waiters, reports),
                Ok(None) => waiters.into_iter().for_each(|waiter| waiter.answer(Err(malformed()))),
                Err(error) => self.fail(id, waiters, &error),
            }
        }
    }

    /// A request gives up at the earliest deadline of its batches. If it had no effect, the others are queued again.
    fn fail(&self, id: QueueId, waiters: Vec<Waiter>, error: &ClusterError) {
        let now_ms = self.cluster.net().now_ms();
        let has_timed_out = error.next_step() == NextStep::TryAgain
            && waiters.iter().any(|waiter| waiter.deadline_ms <= now_ms + REAP_MS);
        for waiter in waiters.into_iter().rev() {
            if has_timed_out && waiter.deadline_ms > now_ms + REAP_MS {
                self.queues.lock().by_id.entry(id).or_default().waiting.push_front(waiter);
            } else {
                waiter.answer(Err(error.clone().into()));
            }
        }
    }

    fn deliver(&self, writes: bool, waiters: Vec<Waiter>, mut reports: Vec<RedisReport>) {
        if planted::is(Bug::ReportsAreMisdelivered) {
            reports.reverse();
        }
        let mut locked = BTreeMap::<Bytes, Vec<Waiter>>::new();
        for (waiter, mut report) in waiters.into_iter().zip(reports) {
            // A locked read falls back to a transaction, which reads past the lock. A write has to wait in any case.
            let waits = writes && !report.lock.is_empty();
            report.declined &= !waits;
            if waits && report.replies.is_empty() {
                locked.entry(report.lock).or_default().push(waiter);
            } else {
                let report = units::read_report(report, waiter.db).ok_or_else(malformed);
                waiter.answer(report);
            }
        }
        for (lock, waiters) in locked {
            let cluster =
                self.cluster.until(waiters.iter().map(|waiter| waiter.deadline_ms).min().unwrap_or(0));
            self.cluster.net().spawn(Box::pin(async move {
                let gone = match Lock::decode(lock) {
                    Ok(lock) => cluster.wait_for_lock(lock).await.map_err(Error::from),
                    Err(_) => Err(malformed()),
                };
                let late_ms = cluster.net().now_ms() + REAP_MS;
                for waiter in waiters {
                    let result = if waiter.deadline_ms > late_ms { Ok(()) } else { gone.clone() };
                    waiter.answer(result.map(|()| UnitReport::default()));
                }
            }));
        }
    }

    /// Dequeues the batches of the next request, at least one, with their code. `None` tells the sending task to exit.
    fn next_program(&self, id: QueueId) -> Option<(Vec<Waiter>, Vec<Code>)> {
        let queues = &mut self.queues.lock().by_id;
        let queue = queues.get_mut(&id)?;
        let Some(version) = queue.waiting.front().map(|waiter| waiter.version) else {
            queue.running -= 1;
            if queue.running == 0 {
                queues.remove(&id);
            }
            return None;
        };
        let (mut waiters, mut code) = (Vec::new(), Vec::<Code>::new());
        let (mut commands, mut bytes, mut numbers) = (0, 0, 0_u32);
        while let Some(waiter) = queue.waiting.front() {
            let is_new = |new: &&Code| !code.iter().any(|known| Arc::ptr_eq(&known.text, &new.text));
            let new: Vec<Code> = waiter.code.iter().filter(is_new).cloned().collect();
            commands += waiter.batch.commands.len();
            bytes += FRAME_BYTES
                + waiter.batch.encoded_len()
                + new.iter().map(|code| FRAME_BYTES + code.text.len()).sum::<usize>();
            numbers = numbers.saturating_add(waiter.numbers());
            let fits = commands <= COMMANDS_MAX && bytes <= PROGRAM_BYTES_MAX && numbers <= NUMBERS_MAX;
            if !waiters.is_empty() && (!fits || waiter.version != version) {
                break;
            }
            code.extend(new);
            waiters.extend(queue.waiting.pop_front());
        }
        Some((waiters, code))
    }

    /// Sends one request. `None` if the reply is malformed.
    async fn run(
        &self,
        waiters: &[Waiter],
        code: &[Code],
        writes: bool,
    ) -> std::result::Result<Option<Vec<RedisReport>>, ClusterError> {
        let code = code.iter().map(units::write_code).collect();
        let mut program =
            RedisProgram { batches: Vec::new(), code, attaches: self.layout.colocates() }.encode_to_vec();
        // The waiters keep their batches, because a request may have to be built again.
        for waiter in waiters {
            program.push(BATCHES_TAG);
            program.extend(waiter.batch.encode_length_delimited_to_vec());
        }
        let deadline_ms = waiters.iter().map(|waiter| waiter.deadline_ms).min().unwrap_or(0);
        let cluster = self.cluster.under(waiters[0].version).until(deadline_ms);
        let cluster =
            if planted::is(Bug::LeadersIgnoreSharedVersion) { self.cluster.clone() } else { cluster };
        let numbers = waiters.iter().map(Waiter::numbers).sum();
        let Some(reply) =
            cluster.run_coprocessor(waiters[0].key.clone(), program.into(), writes, numbers).await?
        else {
            self.paused_until_ms.store(cluster.net().now_ms() + PAUSE_MS, Ordering::Relaxed);
            return Ok(Some(vec![RedisReport { declined: true, ..RedisReport::default() }; waiters.len()]));
        };
        let decoded =
            RedisReports::decode(reply).ok().filter(|decoded| decoded.reports.len() == waiters.len());
        Ok(decoded.map(|RedisReports { reports, hints }| {
            hints.iter().for_each(|hint| self.expiry_index.want(&hint.key, hint.exists));
            reports
        }))
    }
}
