//! The time, as far as commands need it.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::store::backend::Backend;

/// The time, looked at once before what runs together, and once after each command.
#[derive(Debug)]
pub struct Clock {
    /// When it was looked at first, and the time of the system then.
    since: Instant,
    unix_ms: u64,
    /// From then to the last look.
    passed: Duration,
    /// The time of a store that has a clock. It counts instead, and only the store moves it.
    of_store: Option<u64>,
}

impl Clock {
    /// Now.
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

    /// A transaction has begun at this time.
    pub(super) fn follow(&mut self, unix_ms: u64) {
        self.of_store = self.of_store.and(Some(unix_ms));
    }

    /// Before the expiry of any key.
    pub fn before_all() -> Self {
        Self { since: Instant::now(), unix_ms: 0, passed: Duration::ZERO, of_store: None }
    }

    /// The same by a clock that is so much ahead.
    pub const fn ahead_by(mut self, ms: i64) -> Self {
        self.unix_ms = self.unix_ms.saturating_add_signed(ms);
        self
    }

    /// The last look.
    pub fn last(&self) -> Instant {
        self.since + self.passed
    }

    /// Looks again; gives the time since the last look.
    pub fn step(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.passed, self.since.elapsed());
        self.passed.saturating_sub(before)
    }

    /// The last look, in Unix milliseconds.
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
