//! The timestamp oracle (TSO) client. It batches all waiting callers into one in-flight request.
//!
//! An operation may request a timestamp only after it has begun.
//!
//! 1. A request serves only callers that arrived before it was sent. An older timestamp could miss a write
//!    acknowledged in between.
//! 2. Timestamps are never cached: those of callers that stopped waiting are discarded.
//! 3. Timestamps strictly increase. A response that would go backwards is rejected.

use std::mem;
use std::sync::atomic::Ordering;

use futures_channel::oneshot;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Time, TimeRange};
use parking_lot::Mutex;

use super::Cluster;
use super::routing::locate::CONTROL;
use super::routing::send::{AttemptError, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::{BoxedTask, Net, within};
use crate::options::TSO_BATCH_MAX;

/// The offset from cluster time to the wall-clock time of most nodes (wall time minus cluster time), in
/// milliseconds.
///
/// Cluster time is the physical part of a timestamp. It measures elapsed time, and does not jump when wall
/// clocks are adjusted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// Converts Unix time to cluster time, in milliseconds. 0 (no expiry) maps to 0, and no other value does.
    pub fn to_cluster(self, unix_ms: u64) -> u64 {
        Self(self.0.saturating_neg()).to_wall(unix_ms)
    }

    /// Converts cluster time to Unix time, in milliseconds. 0 (no expiry) maps to 0, and no other value does.
    pub fn to_wall(self, cluster_ms: u64) -> u64 {
        if cluster_ms == 0 { 0 } else { cluster_ms.saturating_add_signed(self.0).max(1) }
    }
}

#[derive(Default)]
pub(super) struct TsoClient(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: Vec<Waiter>,
    /// True while the background task that sends batched TSO requests is running.
    in_flight: bool,
    /// The highest timestamp that this client has received.
    last: u64,
    /// The time of [`Net::now_ms`] at which it arrived.
    arrival_ms: u64,
    /// Wall time minus cluster time (the physical part of timestamps) in milliseconds, from the latest TSO
    /// response.
    clock_offset_ms: i64,
    /// The latest TSO error since the last successful TSO request. It is returned to callers that time out.
    last_error: Option<ClusterError>,
}

/// A caller that waits for `count` timestamps greater than `above`.
struct Waiter {
    count: u32,
    above: u64,
    sender: oneshot::Sender<Result<u64>>,
}

/// The result of one TSO request.
enum TsoReply {
    Range(TimeRange),
    /// The TSO refused to issue timestamps above the requested lower bound, because that bound is too far in
    /// the future. Holds the highest bound that the TSO accepts.
    Limit(u64),
}

impl<N: Net> Cluster<N> {
    /// Allocates `count` consecutive timestamps greater than `above` and than all earlier ones, and returns
    /// the first.
    pub(super) async fn get_timestamps(&self, count: u32, above: u64, backoff: &Backoff) -> Result<u64> {
        if !(1..=TSO_BATCH_MAX).contains(&count) {
            return Err(ClusterError::Invalid(format!(
                "cannot allocate {count} timestamps: the count must be 1 to {TSO_BATCH_MAX}"
            )));
        }
        self.ask_tso(count, above, backoff).await
    }

    /// Joins the next TSO request. With a `count` of 0, it only waits until all future timestamps exceed
    /// `above`.
    async fn ask_tso(&self, count: u32, above: u64, backoff: &Backoff) -> Result<u64> {
        let answer = match backoff.left_ms(&self.inner.net) {
            0 => None,
            left_ms => within(&self.inner.net, left_ms, self.join_tso_request(count, above)).await,
        };
        match answer {
            Some(Ok(result)) => result,
            Some(Err(oneshot::Canceled)) => Err(ClusterError::Closed),
            None => {
                let last_error = self.inner.tso.0.lock().last_error.clone();
                // Without an error of its own, the TSO may only have had too little time.
                Err(match last_error {
                    Some(error) => ClusterError::NoTime(Box::new(error)),
                    None => backoff.final_error(&self.inner.net, self.timestamp_timeout()),
                })
            }
        }
    }

    fn join_tso_request(&self, count: u32, above: u64) -> oneshot::Receiver<Result<u64>> {
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut state = self.inner.tso.0.lock();
            state.waiting.push(Waiter { count, above, sender });
            !mem::replace(&mut state.in_flight, true)
        };
        if is_first {
            self.inner.net.spawn(self.tso_job());
        }
        receiver
    }

    /// Calls `poll`, and then sends one TSO request for all the timestamps that `poll` has asked for, unless
    /// a request is in flight.
    #[doc(hidden)]
    pub fn sharing_timestamps<T>(&self, poll: impl FnOnce() -> T) -> T {
        let is_first = !mem::replace(&mut self.inner.tso.0.lock().in_flight, true);
        let result = poll();
        if is_first && self.inner.tso.keep_if_wanted() {
            self.inner.net.spawn(self.tso_job());
        }
        result
    }

    fn tso_job(&self) -> BoxedTask {
        let cluster = self.detached();
        Box::pin(async move { cluster.run_tso_batches().await })
    }

    /// Returns the offset between wall time and cluster time, as of the latest timestamp that this client
    /// received. Expiry times in [`Value`](crate::Value) and [`Mutation`](crate::Mutation) are in cluster
    /// time.
    pub fn clock_offset(&self) -> ClockOffset {
        ClockOffset(self.inner.tso.0.lock().clock_offset_ms)
    }

    /// Returns the highest timestamp that this client has received.
    pub(super) fn last_timestamp(&self) -> u64 {
        self.inner.tso.0.lock().last
    }

    pub(super) fn last_timestamp_and_arrival(&self) -> (u64, u64) {
        let state = self.inner.tso.0.lock();
        (state.last, state.arrival_ms)
    }

    /// Records timestamps that came with a command's result. Returns false unless they are above `last`.
    pub(super) fn accept_timestamps(&self, range: &TimeRange, last: u64) -> bool {
        let is_valid = is_above(range, last);
        if is_valid {
            self.note_versions(range);
            let mut state = self.inner.tso.0.lock();
            if range.first > state.last {
                state.arrival_ms = self.inner.net.now_ms();
                state.last = range.first + u64::from(range.count) - 1;
                state.clock_offset_ms = range.clock_offset_ms;
            }
        }
        is_valid
    }

    fn note_versions(&self, range: &TimeRange) {
        self.inner.fence_version.fetch_max(range.fence_version, Ordering::AcqRel);
        self.inner.shared_version.fetch_max(range.shared_version, Ordering::AcqRel);
    }

    /// Ensures that all future timestamps are greater than `passed`. Must be called before a commit at that
    /// timestamp is exposed, because a leader can choose a commit timestamp that the TSO has not issued yet.
    pub(super) async fn advance_tso(&self, passed: u64, backoff: &Backoff) -> Result<()> {
        if passed <= self.last_timestamp() {
            return Ok(());
        }
        self.ask_tso(0, passed, backoff).await.map(|_| ())
    }

    /// Sends batched TSO requests until no caller is waiting.
    async fn run_tso_batches(&self) {
        let tso = &self.inner.tso;
        let mut backoff = Backoff::new(&self.inner.net, u64::MAX);

        loop {
            let batch = tso.take_waiting();
            if batch.is_empty() {
                return;
            }

            match self.request_batch(&batch).await {
                Ok(TsoReply::Range(range)) => {
                    // ORDER: a caller that has its timestamp must find the version that came with it.
                    self.note_versions(&range);
                    tso.distribute(batch, range, self.inner.net.now_ms());
                    backoff = Backoff::new(&self.inner.net, u64::MAX);
                }
                Ok(TsoReply::Limit(limit)) => tso.refuse_above(batch, limit),
                Err(error @ ClusterError::Denied { .. }) => {
                    for waiter in batch {
                        drop(waiter.sender.send(Err(error.clone())));
                    }
                }
                Err(error) => {
                    tso.requeue(batch, error.clone());
                    let _ = backoff.wait(&self.inner.net, 0, error).await;
                }
            }
        }
    }

    /// Requests timestamps from the TSO for a batch of waiting callers. Retries for at most `try_ms`
    /// milliseconds, so that the batch can then be rebuilt to include new callers.
    async fn request_batch(&self, batch: &[Waiter]) -> Result<TsoReply> {
        let net = &self.inner.net;
        let count = batch.iter().map(|waiter| waiter.count).sum();
        let last = self.inner.tso.0.lock().last;
        let above = batch.iter().map(|waiter| waiter.above).max().unwrap_or(0);
        let mut backoff = Backoff::new(net, self.inner.options.try_ms);

        loop {
            let route = self.locate(&CONTROL, &mut backoff).await?;
            let command = Command::Time(Time { count, above });
            match self.try_command(&route, command, 0, &backoff).await {
                Ok(Answer::TimeRange(range))
                    if is_above(&range, above.max(last))
                        || (count == 0 && range.count == 0 && range.first > above) =>
                {
                    return Ok(TsoReply::Range(range));
                }
                Ok(_) => return Err(protocol(&route.address, "expected timestamps above all earlier ones")),
                Err(AttemptError::Retry(retry)) => match retry.time_limit {
                    Some(limit) if limit < above => return Ok(TsoReply::Limit(limit)),
                    _ => retry.wait(net, &mut backoff).await?,
                },
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                Err(AttemptError::Fatal(error)) => return Err(error),
            }
        }
    }
}

/// Returns whether the timestamp range is non-empty, does not overflow, and starts above the timestamp
/// `last`.
fn is_above(range: &TimeRange, last: u64) -> bool {
    range.count > 0 && range.first > last && range.first.checked_add(u64::from(range.count)).is_some()
}

impl TsoClient {
    /// Returns whether a caller is waiting. If not, clears `in_flight`.
    fn keep_if_wanted(&self) -> bool {
        let mut state = self.0.lock();
        state.in_flight = !state.waiting.is_empty();
        state.in_flight
    }

    /// Dequeues the next batch of callers waiting for timestamps. If there are none, clears `in_flight` so
    /// that the next caller starts a new task to send TSO requests.
    fn take_waiting(&self) -> Vec<Waiter> {
        let mut state = self.0.lock();
        state.waiting.retain(|waiter| !waiter.sender.is_canceled());
        let mut count = 0;
        let fits = state.waiting.iter().take_while(|waiter| {
            count += waiter.count;
            count <= TSO_BATCH_MAX
        });
        let fits = fits.count();
        let batch: Vec<Waiter> = state.waiting.drain(..fits).collect();
        state.in_flight = !batch.is_empty();
        batch
    }

    /// Hands out the timestamps of `range` to the callers in order, and requeues those for which too few are
    /// left.
    fn distribute(&self, batch: Vec<Waiter>, range: TimeRange, now_ms: u64) {
        let mut state = self.0.lock();
        let mut next = range.first;
        let end = range.first + u64::from(range.count);
        if range.count > 0 {
            state.last = state.last.max(end - 1);
            state.arrival_ms = now_ms;
        }
        state.clock_offset_ms = range.clock_offset_ms;
        let mut unserved = Vec::new();
        for waiter in batch {
            let after = next + u64::from(waiter.count);
            if after > end {
                unserved.push(waiter);
                continue;
            }
            // If the caller has stopped waiting, its timestamps are discarded.
            let _ = waiter.sender.send(Ok(next));
            next = after;
        }
        state.last_error = None;
        state.waiting.splice(..0, unserved);
    }

    /// Fails the callers that asked for a timestamp above a bound greater than `limit`, the highest bound
    /// that the TSO accepts. Requeues the others, so that one bad caller does not block the whole batch.
    fn refuse_above(&self, batch: Vec<Waiter>, limit: u64) {
        let (refused, others): (Vec<_>, Vec<_>) = batch.into_iter().partition(|waiter| waiter.above > limit);
        for waiter in refused {
            let _ = waiter.sender.send(Err(protocol("a node", "a timestamp is far ahead of cluster time")));
        }
        self.0.lock().waiting.splice(..0, others);
    }

    fn requeue(&self, batch: Vec<Waiter>, last_error: ClusterError) {
        let mut state = self.0.lock();
        state.waiting.splice(..0, batch);
        state.last_error = Some(last_error);
    }
}
