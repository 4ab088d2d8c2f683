//! A rate limiter for background I/O. Each request reserves time in proportion to its bytes, and sleeps until
//! that time ends.

use std::time::{Duration, Instant};

use crate::sync::{Condvar, Mutex, now};

#[derive(Debug, Default)]
struct State {
    /// The instant until which the rate limiter's I/O bandwidth is reserved; `None` before the first request.
    paid_at: Option<Instant>,
    waits: u64,
    is_stopped: bool,
}

impl State {
    /// Extends the rate limiter's bandwidth reservation by the duration `cost`, and returns the instant at
    /// which it ends.
    fn reserve(&mut self, now: Instant, cost: Duration) -> Instant {
        let from = self.paid_at.map_or(now, |at| at.max(now));
        let until = from.checked_add(cost).unwrap_or(from);
        self.paid_at = Some(until);
        until
    }
}

/// Limits the long-term throughput to `bytes_per_second`; 0 means unlimited.
#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    bytes_per_second: u64,
    state: Mutex<State>,
    stopped: Condvar,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, ..Self::default() }
    }

    /// Returns how long it takes to transfer `bytes` at the rate limit.
    fn cost(&self, bytes: u64) -> Duration {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second.max(1));
        Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
    }

    /// Blocks until `bytes` are within the rate limit, or until [`RateLimit::stop`] is called.
    pub(crate) fn take(&self, bytes: u64) {
        if self.bytes_per_second == 0 {
            return;
        }
        let cost = self.cost(bytes);
        let mut state = self.state.lock();
        state.waits += 1;
        let until = state.reserve(now(), cost);
        while !state.is_stopped && !self.stopped.wait_until(&mut state, until).timed_out() {}
    }

    /// The number of requests that went through the limiter while a limit was set.
    pub(crate) fn waits(&self) -> u64 {
        self.state.lock().waits
    }

    /// Wakes all waiters and disables the limit. Called when the database closes.
    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.stopped.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn reservations_queue_up_and_idle_time_earns_no_credit() {
        let limit = RateLimit::new(1 << 20);
        assert_eq!(limit.cost(1 << 19), 500 * MS);
        let now = Instant::now();
        let mut state = State::default();
        assert_eq!(state.reserve(now, 10 * MS), now + 10 * MS);
        assert_eq!(state.reserve(now, 10 * MS), now + 20 * MS);
        assert_eq!(state.reserve(now + 100 * MS, 10 * MS), now + 110 * MS);
    }

    #[test]
    fn without_a_limit_nobody_waits() {
        RateLimit::new(0).take(u64::MAX);
    }

    #[test]
    fn stopping_the_limiter_wakes_its_waiters() {
        // At 1 byte per second, the 8 GiB request below would block for centuries unless `stop` wakes it.
        let limit = RateLimit::new(1);
        std::thread::scope(|scope| {
            let taker = scope.spawn(|| limit.take(1 << 33));
            limit.stop();
            taker.join().unwrap();
        });
        limit.take(1 << 33);
    }
}
