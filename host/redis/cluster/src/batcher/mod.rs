//! Sends clients' batches of units to region leaders. Batches queued for the same region are combined into
//! one coprocessor request, and the requests of all regions leave in [rounds](lane). One task drives all of
//! them.
//!
//! 1. Reads have their own lane: they never wait for a lock, and their replies are not stored.
//! 2. A client has at most one batch in flight, so `maxclients` bounds the queues.
//! 3. A write batch that encounters a lock waits outside its queue. The server then sends it again.
//! 4. Every batch has its own deadline, also while it is queued.
//! 5. A batch is queued when it is sent, and leaves whether or not any future is polled.
//! 6. The task runs on the connection thread, so a request changes no thread in the gateway, and the batches of
//!    one turn of that thread share a round.
//! 7. If a client leaves before its write commits, the whole request fails as a conflict. The server sends
//!    the others again.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::stream::{FuturesUnordered, StreamExt};
use nokv_client::{BoxedTask, Bytes, Cluster, ClusterError, Net, NextStep};
use nokv_db::core::formats::redis::SPACES;
use nokv_db::{Error, Result};
use nokv_proto::Message;
use nokv_proto::v1::{Lock, RedisProgram, RedisReport, RedisReports};
use nokv_redis::internal::gateway::{BATCH_UNITS_MAX, Cancellation, Target};
use nokv_redis::internal::{Later, UnitBatch, UnitReport};
use nokv_redis::planted::{self, Bug};
use nokv_redis_data::unit::{Code, Unit};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::lane::{Lane, PACE_MS, Program};
use crate::callers::Watched;
use crate::expiry_index::ExpiryIndex;
use crate::layout::Layout;
use crate::units;

mod lane;

pub(crate) const PROGRAM_BYTES_MAX: usize = 512 << 10;
/// The maximum number of rounds in flight. A second round of writes works while the first one waits for the
/// disks.
const READ_ROUNDS_MAX: usize = 1;
const WRITE_ROUNDS_MAX: usize = 2;
/// Forwarding is disabled for this long after a store declines a whole request, as one without an evaluator
/// does.
const PAUSE_MS: u64 = 1000;
/// How often queued batches are checked against their deadlines.
const REAP_MS: u64 = 100;

/// A client's batch.
struct Waiter {
    key: Bytes,
    version: u64,
    deadline_ms: u64,
    needs_time: bool,
    client: Option<Cancellation>,
    /// The batch as a part of a `RedisProgram`, the number of its units, and the timestamps that it needs.
    encoded: Vec<u8>,
    commands: usize,
    numbers: u32,
    code: Vec<Code>,
    sender: oneshot::Sender<Result<RedisReport>>,
}

impl Waiter {
    /// Sends the result to the client. The Redis server may have stopped, so a closed channel is ignored.
    fn answer(self, result: Result<RedisReport>) {
        drop(self.sender.send(result));
    }
}

struct State {
    /// The reads, and the writes.
    lanes: [Lane; 2],
    /// Whether the batcher's task is running. It ends at a check of the deadlines that finds no batch.
    is_running: bool,
    waker: Option<Waker>,
    /// The task has a timer for the age of rounds.
    is_pacing: bool,
}

impl State {
    const fn new() -> Self {
        let lanes = [
            Lane::new(READ_ROUNDS_MAX, lane::READS_IN_FLIGHT_MAX),
            Lane::new(WRITE_ROUNDS_MAX, lane::WRITES_IN_FLIGHT_MAX),
        ];
        Self { lanes, is_running: false, waker: None, is_pacing: false }
    }

    const fn lane(&mut self, writes: bool) -> &mut Lane {
        let [read_lane, write_lane] = &mut self.lanes;
        if writes { write_lane } else { read_lane }
    }

    /// Returns the task's waker, unless its timer will bring it to the new batches in time.
    fn take_waker(&mut self) -> Option<Waker> {
        let wakes = !self.is_pacing || self.lanes.iter().any(Lane::is_due);
        self.waker.take_if(|_| wakes)
    }
}

/// Combines clients' batches into coprocessor requests, and sends them to region leaders. See the module.
pub(crate) struct Batcher<N: Net> {
    cluster: Cluster<N>,
    layout: Arc<Layout>,
    expiry_index: ExpiryIndex<N>,
    state: Mutex<State>,
    paused_until_ms: AtomicU64,
    pub(crate) watched: Watched,
}

/// The batcher's task. If its runtime drops it early, the queues are emptied, so that a later server can use
/// the gateway.
struct Running<N: Net>(Option<Arc<Batcher<N>>>);

impl<N: Net> Running<N> {
    async fn drive(mut self) {
        if let Some(batcher) = &self.0 {
            batcher.drive().await;
        }
        self.0 = None;
    }
}

impl<N: Net> Drop for Running<N> {
    fn drop(&mut self) {
        if let Some(batcher) = &self.0 {
            *batcher.state.lock() = State::new();
        }
    }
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
            state: Mutex::new(State::new()),
            paused_until_ms: AtomicU64::new(0),
            watched: Watched::new(),
        })
    }

    /// Returns false while forwarding is disabled because a store recently declined a request.
    pub(crate) fn is_enabled(&self) -> bool {
        let until_ms = self.paused_until_ms.load(Ordering::Relaxed);
        until_ms == 0 || until_ms <= self.cluster.net().now_ms()
    }

    /// Returns whether a write is queued or in flight.
    pub(crate) fn has_writes(&self) -> bool {
        !self.state.lock().lane(true).is_idle()
    }

    /// Queues a batch and returns a future for its result. `key` is the cluster key by which the request is
    /// routed.
    pub(crate) fn send<U: Borrow<Unit>>(
        self: &Arc<Self>,
        target: Target<'_>,
        key: Bytes,
        mut batch: UnitBatch<U>,
    ) -> Later<Result<UnitReport>> {
        let (sender, receiver) = oneshot::channel();
        let db = (batch.caller.db, batch.caller.spaces[usize::from(batch.caller.db) % SPACES]);
        let Target { region, version, deadline_ms, needs_time, client, .. } = target;
        let writes = batch.writes;
        let commands = batch.units.len();
        let numbers = u32::try_from(batch.numbers()).unwrap_or(u32::MAX);
        let code = std::mem::take(&mut batch.caller.code);
        let encoded = units::write_batch(batch, numbers);

        let waiter = Waiter {
            key,
            version,
            deadline_ms,
            needs_time,
            client,
            encoded,
            commands,
            numbers,
            code,
            sender,
        };

        let mut state = self.state.lock();
        state.lane(writes).push(region, waiter);
        let starts = !std::mem::replace(&mut state.is_running, true);
        let waker = state.take_waker();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
        if starts {
            let running = Running(Some(self.clone()));
            self.cluster.net().spawn_here(Box::pin(running.drive()));
        }

        Box::pin(async move {
            units::read_report(receiver.await.unwrap_or(Err(Error::Closed))?, db).ok_or_else(malformed)
        })
    }

    fn timer(&self, ms: u64) -> BoxedTask {
        let cluster = self.cluster.clone();
        Box::pin(async move { cluster.net().sleep(ms).await })
    }

    /// Sends the rounds and runs their requests. Its two timers outlive many rounds, because a new timer can
    /// cost a system call.
    async fn drive(&self) {
        let mut requests = pin!(FuturesUnordered::new());
        let mut reap = self.timer(REAP_MS);
        let mut pace = None::<BoxedTask>;
        let is_over =
            |timer: &mut BoxedTask, context: &mut Context<'_>| Pin::as_mut(timer).poll(context).is_ready();
        poll_fn(|context| {
            loop {
                self.cluster.sharing_timestamps(|| {
                    while let Poll::Ready(Some(())) = requests.poll_next_unpin(context) {}
                });

                if is_over(&mut reap, context) {
                    if !self.reap() {
                        return Poll::Ready(());
                    }
                    reap = self.timer(REAP_MS);
                    continue;
                }

                // An expired timer is dropped here, and set again below only if a lane is still held back.
                if let Some(timer) = &mut pace
                    && is_over(timer, context)
                {
                    pace = None;
                }
                let now_ms = self.cluster.net().now_ms();
                let mut state = self.state.lock();
                let rounds = state.lanes.each_mut().map(|lane| lane.next_round(now_ms));
                let starts_pacing = pace.is_none() && state.lanes.iter().any(Lane::is_held_back);
                state.is_pacing = pace.is_some() || starts_pacing;
                state.waker = Some(context.waker().clone());
                drop(state);

                if starts_pacing {
                    pace = Some(self.timer(PACE_MS));
                } else if rounds.iter().all(Vec::is_empty) {
                    return Poll::Pending;
                }

                for (round, writes) in rounds.into_iter().zip([false, true]) {
                    for program in round {
                        requests.push(self.request(program, writes));
                    }
                }
            }
        })
        .await;
    }

    /// Fails the batches whose deadline has passed while they were queued. Returns false if the task is to
    /// end.
    fn reap(&self) -> bool {
        let now_ms = self.cluster.net().now_ms();
        let mut state = self.state.lock();
        for (region, waiter) in state.lanes.iter_mut().flat_map(|lane| lane.take_late(now_ms)) {
            waiter.answer(Err(self.cluster.queue_timeout(region).into()));
        }
        state.is_running = !state.lanes.iter().all(Lane::is_idle);
        state.is_running
    }

    async fn request(&self, Program { region, round, commands, waiters, code }: Program, writes: bool) {
        let mut again = Vec::new();
        match self.run(&waiters, &code, writes).await {
            Ok(Some(reports)) => self.deliver(writes, waiters, reports),
            Ok(None) => {
                for waiter in waiters {
                    waiter.answer(Err(malformed()));
                }
            }
            Err(error) => again = self.fail(waiters, &error),
        }
        self.state.lock().lane(writes).end(region, round, commands, again);
    }

    /// Fails the batches of a request. A request gives up at the earliest deadline of its batches. If it
    /// timed out without effect, returns the batches that have time left, to be queued again.
    fn fail(&self, waiters: Vec<Waiter>, error: &ClusterError) -> Vec<Waiter> {
        let late_ms = self.cluster.net().now_ms() + REAP_MS;
        let has_timed_out = error.next_step() == NextStep::TryAgain
            && waiters.iter().any(|waiter| waiter.deadline_ms <= late_ms);
        let (again, failed): (Vec<_>, Vec<_>) =
            waiters.into_iter().partition(|waiter| has_timed_out && waiter.deadline_ms > late_ms);
        for waiter in failed {
            waiter.answer(Err(error.clone().into()));
        }
        again
    }

    /// Hands each batch its report. A write batch that met a lock before its first reply waits for the lock
    /// first.
    fn deliver(&self, writes: bool, waiters: Vec<Waiter>, mut reports: Vec<RedisReport>) {
        if planted::is(Bug::ReportsAreMisdelivered) {
            reports.reverse();
        }

        let mut locked = BTreeMap::<Bytes, Vec<Waiter>>::new();
        for (waiter, mut report) in waiters.into_iter().zip(reports) {
            // A locked read falls back to a transaction, which reads past the lock. A write has to wait in
            // any case.
            let waits = writes && !report.lock.is_empty();
            report.declined &= !waits;
            if waits && report.replies.is_empty() {
                locked.entry(report.lock).or_default().push(waiter);
            } else {
                waiter.answer(Ok(report));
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

                // The wait ended at the earliest deadline. Batches that have time left get an empty report,
                // and are sent again.
                let late_ms = cluster.net().now_ms() + REAP_MS;
                for waiter in waiters {
                    let result = if waiter.deadline_ms > late_ms { Ok(()) } else { gone.clone() };
                    waiter.answer(result.map(|()| RedisReport::default()));
                }
            }));
        }
    }

    /// Sends one request. `None` if the reply is malformed.
    async fn run(
        &self,
        waiters: &[Waiter],
        code: &[Code],
        writes: bool,
    ) -> std::result::Result<Option<Vec<RedisReport>>, ClusterError> {
        let code = code.iter().map(units::write_code).collect();
        let header = RedisProgram { batches: Vec::new(), code, attaches: self.layout.colocates() };
        let len = header.encoded_len() + waiters.iter().map(|waiter| waiter.encoded.len()).sum::<usize>();
        let mut program = Vec::with_capacity(len);
        header.encode_raw(&mut program);
        // The waiters keep their batches, because a request may have to be built again.
        for waiter in waiters {
            program.extend_from_slice(&waiter.encoded);
        }

        let deadline_ms = waiters.iter().map(|waiter| waiter.deadline_ms).min().unwrap_or(0);
        let cluster = if planted::is(Bug::LeadersIgnoreSharedVersion) {
            self.cluster.clone()
        } else {
            self.cluster.under(waiters[0].version).until(deadline_ms)
        };
        let cluster =
            self.watched.guard(cluster, waiters.iter().filter_map(|waiter| waiter.client.clone()).collect());
        let key = waiters[0].key.clone();
        let numbers = waiters.iter().map(|waiter| waiter.numbers).sum();
        let program = Bytes::from(program);

        let needs_time = writes || waiters.iter().any(|waiter| waiter.needs_time);
        let mut reply = None;
        if !needs_time {
            reply = cluster.read_coprocessor(key.clone(), program.clone()).await?;
        }
        // An untimed read that meets a hash with field expiries gets an empty reply.
        if needs_time || reply.as_ref().is_some_and(Bytes::is_empty) {
            reply = cluster.run_coprocessor(key, program, writes, numbers).await?;
        }

        // The store has declined the whole request, as one without an evaluator does, so stop forwarding for a while.
        let Some(reply) = reply else {
            self.paused_until_ms.store(cluster.net().now_ms() + PAUSE_MS, Ordering::Relaxed);
            return Ok(Some(vec![RedisReport { declined: true, ..RedisReport::default() }; waiters.len()]));
        };

        let mut decoded =
            RedisReports { reports: Vec::with_capacity(waiters.len()), index_entries: Vec::new() };
        if decoded.merge(reply).is_err() || decoded.reports.len() != waiters.len() {
            return Ok(None);
        }

        for entry in &decoded.index_entries {
            self.expiry_index.want(&entry.key, entry.exists);
        }
        Ok(Some(decoded.reports))
    }
}
