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
use super::send::{Miss, protocol};
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};
use crate::options::TIMES_MAX;
use crate::patience::Patience;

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
pub(super) struct Times(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: Vec<Waiter>,
    /// Somebody asks for those who wait.
    asking: bool,
    /// The highest timestamp that this client was given.
    last: u64,
    /// The clock offset that came with it.
    clock_offset_ms: i64,
    /// Why there is none, since the last one came.
    trouble: Option<ClusterError>,
}

struct Waiter {
    count: u32,
    above: u64,
    give: oneshot::Sender<Result<u64>>,
}

/// What a request brought.
enum Asked {
    Range(TimeRange),
    /// Nobody can have a timestamp above this one yet.
    Limit(u64),
}

impl<N: Net> Cluster<N> {
    /// The first of `count` timestamps in a row that lie above `above`, and above all that were handed out before.
    pub(super) async fn time(&self, count: u32, above: u64, patience: &Patience) -> Result<u64> {
        if !(1..=TIMES_MAX).contains(&count) {
            return Err(ClusterError::Invalid(format!("{count} timestamps at once, of 1 to {TIMES_MAX}")));
        }
        let (give, given) = oneshot::channel();
        let is_first = {
            let mut state = self.inner.times.0.lock();
            state.waiting.push(Waiter { count, above, give });
            !mem::replace(&mut state.asking, true)
        };
        if is_first {
            let cluster = self.clone();
            self.inner.net.spawn(Box::pin(async move { cluster.ask_for_all().await }));
        }
        match within(&self.inner.net, patience.left_ms(&self.inner.net), given).await {
            Some(Ok(given)) => given,
            Some(Err(oneshot::Canceled)) => Err(ClusterError::Closed),
            None => {
                let trouble = self.inner.times.0.lock().trouble.clone();
                Err(ClusterError::NoTime(Box::new(trouble.unwrap_or(ClusterError::NoLeader(1)))))
            }
        }
    }

    /// How cluster time relates to wall time, as of the last timestamp that this client was given. Expiries in [`Value`](crate::Value)
    /// and [`Mutation`](crate::Mutation) are in cluster time.
    pub fn clock_offset(&self) -> ClockOffset {
        ClockOffset(self.inner.times.0.lock().clock_offset_ms)
    }

    /// Makes sure that every timestamp from now on is above `passed`, before anyone is told of it.
    pub(super) async fn pass(&self, passed: u64, patience: &Patience) -> Result<()> {
        if passed <= self.inner.times.0.lock().last {
            return Ok(());
        }
        self.time(1, passed, patience).await.map(|_| ())
    }

    /// Asks until nobody waits.
    async fn ask_for_all(&self) {
        let times = &self.inner.times;
        let mut pace = Patience::new(&self.inner.net, u64::MAX);
        loop {
            let batch = times.take_waiting();
            if batch.is_empty() {
                return;
            }
            match self.ask_for(&batch).await {
                Ok(Asked::Range(range)) => {
                    times.hand_out(batch, range);
                    pace = Patience::new(&self.inner.net, u64::MAX);
                }
                Ok(Asked::Limit(limit)) => times.refuse_above(batch, limit),
                Err(error @ ClusterError::Denied { .. }) => {
                    batch.into_iter().for_each(|waiter| drop(waiter.give.send(Err(error.clone()))));
                }
                Err(error) => {
                    times.put_back(batch, error.clone());
                    let _ = pace.pause(&self.inner.net, 0, error).await;
                }
            }
        }
    }

    /// Tries for the time of one try. After that, those who came meanwhile count, too.
    async fn ask_for(&self, batch: &[Waiter]) -> Result<Asked> {
        let net = &self.inner.net;
        let count = batch.iter().map(|waiter| waiter.count).sum();
        let last = self.inner.times.0.lock().last;
        let above = batch.iter().map(|waiter| waiter.above).max().unwrap_or(0);
        let mut patience = Patience::new(net, self.inner.options.try_ms);
        loop {
            let route = self.locate(&CONTROL, &mut patience).await?;
            let command = Command::Time(Time { count, above });
            match self.try_at(&route, command, 0, &patience).await {
                Ok(Answer::TimeRange(range)) if is_above(&range, above.max(last)) => {
                    return Ok(Asked::Range(range));
                }
                Ok(_) => return Err(protocol(&route.address, "no new timestamps when asked for some")),
                Err(Miss::Again(again)) => match again.time_limit {
                    Some(limit) if limit < above => return Ok(Asked::Limit(limit)),
                    _ => again.wait(net, &mut patience).await?,
                },
                Err(Miss::Refused(refused)) => return Err(refused.into_error()),
                Err(Miss::Never(error)) => return Err(error),
            }
        }
    }
}

/// Is it a range, and new?
fn is_above(range: &TimeRange, last: u64) -> bool {
    range.count > 0 && range.first > last && range.first.checked_add(u64::from(range.count)).is_some()
}

impl Times {
    /// Those whom the next request serves. If there are none, who comes next has to ask.
    fn take_waiting(&self) -> Vec<Waiter> {
        let mut state = self.0.lock();
        state.waiting.retain(|waiter| !waiter.give.is_canceled());
        let mut count = 0;
        let fits = state.waiting.iter().take_while(|waiter| {
            count += waiter.count;
            count <= TIMES_MAX
        });
        let fits = fits.count();
        let batch: Vec<Waiter> = state.waiting.drain(..fits).collect();
        state.asking = !batch.is_empty();
        batch
    }

    fn hand_out(&self, batch: Vec<Waiter>, range: TimeRange) {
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
            let _ = waiter.give.send(Ok(next));
            next = after;
        }
        state.trouble = None;
        state.waiting.splice(..0, unserved);
    }

    /// One caller that asks for too much must not hold up the others.
    fn refuse_above(&self, batch: Vec<Waiter>, limit: u64) {
        let (refused, others): (Vec<_>, Vec<_>) = batch.into_iter().partition(|waiter| waiter.above > limit);
        for waiter in refused {
            let _ = waiter.give.send(Err(protocol("a store", "a timestamp far above the cluster's time")));
        }
        self.0.lock().waiting.splice(..0, others);
    }

    fn put_back(&self, batch: Vec<Waiter>, trouble: ClusterError) {
        let mut state = self.0.lock();
        state.waiting.splice(..0, batch);
        state.trouble = Some(trouble);
    }
}
