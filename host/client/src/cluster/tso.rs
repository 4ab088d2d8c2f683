//! Timestamps: one request is under way for all who wait.
//!
//! Who may call it: the core, after the operation that needs a timestamp began.
//!
//! 1. A request serves only those who came before it was sent. Who comes later waits for the next one: a timestamp from before
//!    could miss what was acknowledged meanwhile.
//! 2. What a request brings and nobody waits for any more is thrown away.
//! 3. Timestamps only grow. A range that does not is refused, whoever sends it.

use std::mem;

use futures_channel::oneshot;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Time, TimeRange};
use parking_lot::Mutex;

use super::Cluster;
use super::locate::CONTROL;
use super::send::{AttemptError, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};
use crate::options::TSO_BATCH_MAX;

/// The wall time of most nodes minus cluster time, in milliseconds.
///
/// Cluster time is the milliseconds of a timestamp. It measures elapsed time, and stays behind when wall clocks are set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// The cluster time of a Unix time. 0, which as an expiry means never, stays 0; no other time becomes 0.
    pub fn to_cluster(self, unix_ms: u64) -> u64 {
        Self(self.0.saturating_neg()).to_wall(unix_ms)
    }

    /// The Unix time of a cluster time, with the same rule for 0.
    pub fn to_wall(self, cluster_ms: u64) -> u64 {
        if cluster_ms == 0 { 0 } else { cluster_ms.saturating_add_signed(self.0).max(1) }
    }
}

#[derive(Default)]
pub(super) struct TsoClient(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: Vec<Waiter>,
    /// Somebody asks for those who wait.
    in_flight: bool,
    /// The highest timestamp that this client was given.
    last: u64,
    /// The clock offset that came with it.
    clock_offset_ms: i64,
    /// Why there is none, since the last one came.
    last_error: Option<ClusterError>,
}

struct Waiter {
    count: u32,
    above: u64,
    sender: oneshot::Sender<Result<u64>>,
}

/// What a request brought.
enum TsoReply {
    Range(TimeRange),
    /// Nobody can have a timestamp above this one yet.
    Limit(u64),
}

impl<N: Net> Cluster<N> {
    /// The first of `count` timestamps in a row that lie above `above`, and above all that were handed out before.
    pub(super) async fn get_timestamps(&self, count: u32, above: u64, backoff: &Backoff) -> Result<u64> {
        if !(1..=TSO_BATCH_MAX).contains(&count) {
            return Err(ClusterError::Invalid(format!(
                "{count} timestamps at once, of 1 to {TSO_BATCH_MAX}"
            )));
        }
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut state = self.inner.tso.0.lock();
            state.waiting.push(Waiter { count, above, sender });
            !mem::replace(&mut state.in_flight, true)
        };
        if is_first {
            let cluster = self.clone();
            self.inner.net.spawn(Box::pin(async move { cluster.run_tso_batches().await }));
        }
        match within(&self.inner.net, backoff.left_ms(&self.inner.net), receiver).await {
            Some(Ok(result)) => result,
            Some(Err(oneshot::Canceled)) => Err(ClusterError::Closed),
            None => {
                let last_error = self.inner.tso.0.lock().last_error.clone();
                Err(ClusterError::NoTime(Box::new(last_error.unwrap_or(ClusterError::NoLeader(1)))))
            }
        }
    }

    /// How cluster time relates to wall time, as of the last timestamp that this client was given. Expiries in [`Value`](crate::Value)
    /// and [`Mutation`](crate::Mutation) are in cluster time.
    pub fn clock_offset(&self) -> ClockOffset {
        ClockOffset(self.inner.tso.0.lock().clock_offset_ms)
    }

    /// Makes sure that every timestamp from now on is above `passed`, before anyone is told of it.
    pub(super) async fn advance_tso(&self, passed: u64, backoff: &Backoff) -> Result<()> {
        if passed <= self.inner.tso.0.lock().last {
            return Ok(());
        }
        self.get_timestamps(1, passed, backoff).await.map(|_| ())
    }

    /// Asks until nobody waits.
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
                    tso.distribute(batch, range);
                    backoff = Backoff::new(&self.inner.net, u64::MAX);
                }
                Ok(TsoReply::Limit(limit)) => tso.refuse_above(batch, limit),
                Err(error @ ClusterError::Denied { .. }) => {
                    batch.into_iter().for_each(|waiter| drop(waiter.sender.send(Err(error.clone()))));
                }
                Err(error) => {
                    tso.requeue(batch, error.clone());
                    let _ = backoff.wait(&self.inner.net, 0, error).await;
                }
            }
        }
    }

    /// Tries for the time of one try. After that, those who came meanwhile count, too.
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
                Ok(Answer::TimeRange(range)) if is_above(&range, above.max(last)) => {
                    return Ok(TsoReply::Range(range));
                }
                Ok(_) => return Err(protocol(&route.address, "no new timestamps when asked for some")),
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

/// Is it a range, and new?
fn is_above(range: &TimeRange, last: u64) -> bool {
    range.count > 0 && range.first > last && range.first.checked_add(u64::from(range.count)).is_some()
}

impl TsoClient {
    /// Those whom the next request serves. If there are none, who comes next has to ask.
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

    fn distribute(&self, batch: Vec<Waiter>, range: TimeRange) {
        let mut state = self.0.lock();
        let (mut next, end) = (range.first, range.first + u64::from(range.count));
        (state.last, state.clock_offset_ms) = (end - 1, range.clock_offset_ms);
        let mut unserved = Vec::new();
        for waiter in batch {
            let after = next + u64::from(waiter.count);
            if after > end {
                unserved.push(waiter);
                continue;
            }
            // If it is gone, so is its timestamp.
            let _ = waiter.sender.send(Ok(next));
            next = after;
        }
        state.last_error = None;
        state.waiting.splice(..0, unserved);
    }

    /// One caller that asks for too much must not hold up the others.
    fn refuse_above(&self, batch: Vec<Waiter>, limit: u64) {
        let (refused, others): (Vec<_>, Vec<_>) = batch.into_iter().partition(|waiter| waiter.above > limit);
        for waiter in refused {
            let _ = waiter.sender.send(Err(protocol("a store", "a timestamp far above the cluster's time")));
        }
        self.0.lock().waiting.splice(..0, others);
    }

    fn requeue(&self, batch: Vec<Waiter>, last_error: ClusterError) {
        let mut state = self.0.lock();
        state.waiting.splice(..0, batch);
        state.last_error = Some(last_error);
    }
}
