//! The cached clock used by commands.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::store::backend::Backend;

/// A clock sampled once before a batch of requests and once after each command.
#[derive(Debug)]
pub struct Clock {
    /// The monotonic and Unix times of the first sample.
    since: Instant,
    unix_ms: u64,
    /// Time between the first and the latest sample.
    passed: Duration,
    /// The store's time, if it has a clock. It overrides the system time, and only the store advances it.
    of_store: Option<u64>,
}

impl Clock {
    /// Starts a clock at the system time.
    pub fn now() -> Self {
        Self { since: Instant::now(), unix_ms: now_ms(), passed: Duration::ZERO, of_store: None }
    }

    /// Now, by the store's clock if it has one.
    pub(super) fn of(backend: &dyn Backend) -> Self {
        Self { of_store: backend.unix_ms(), ..Self::now() }
    }

    /// A clock whose Unix time does not advance.
    #[cfg(test)]
    pub(crate) fn stopped_at(unix_ms: u64) -> Self {
        Self { of_store: Some(unix_ms), ..Self::now() }
    }

    /// Adopts a transaction's start time, if the store has a clock.
    pub(super) fn follow(&mut self, unix_ms: u64) {
        self.of_store = self.of_store.and(Some(unix_ms));
    }

    /// Starts a clock at the Unix epoch, so that no key is expired.
    pub(crate) fn before_all() -> Self {
        Self { since: Instant::now(), unix_ms: 0, passed: Duration::ZERO, of_store: None }
    }

    /// The first sample.
    pub(super) const fn started(&self) -> Instant {
        self.since
    }

    /// The latest sample.
    pub fn last(&self) -> Instant {
        self.since + self.passed
    }

    /// Takes a new sample and returns the time since the previous one.
    pub fn step(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.passed, self.since.elapsed());
        self.passed.saturating_sub(before)
    }

    /// The latest sample, in Unix milliseconds.
    pub const fn unix_ms(&self) -> u64 {
        match self.of_store {
            Some(unix_ms) => unix_ms,
            None => self.unix_ms + self.passed.as_secs() * 1000 + self.passed.subsec_millis() as u64,
        }
    }
}

/// The time, in Unix milliseconds.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
}
