//! Repeats requests after transient errors.
//!
//! The crate's own retries are off. Their random backoff can use up all attempts within seconds, they skip
//! some transient errors, and they repeat some permanent ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

use super::cause::Cause;

/// The default of `AWS_MAX_ATTEMPTS`.
pub(super) const ATTEMPTS: usize = 16;
/// No attempt starts later than this after the first failure. An attempt that makes progress can take any
/// time.
const DEADLINE: Duration = Duration::from_secs(180);
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Eight doubling pauses take 25.5 s, and the other seven reach the deadline.
const PAUSE_MAX: Duration = Duration::from_secs(23);
/// A pause of this length is logged, so that the command does not seem to hang.
const PAUSE_LOGGED: Duration = Duration::from_secs(3);

/// The retry policy of one bucket.
#[derive(Clone)]
pub(super) struct Retry {
    attempts: usize,
    /// A request has succeeded.
    was_reached: Arc<AtomicBool>,
}

impl Retry {
    pub(super) fn new(attempts: usize) -> Self {
        Self { attempts, was_reached: Arc::default() }
    }

    /// Runs one attempt.
    pub(super) async fn once<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Cause> {
        let result = request.await;
        let was_reached = self.was_reached.fetch_or(result.is_ok(), Ordering::Relaxed);
        result.map_err(|error| Cause::of(&error, was_reached))
    }

    /// Runs a request until it succeeds, fails permanently, or has no attempt left.
    pub(super) async fn run<T, F>(&self, request: impl Fn() -> F) -> Result<T, Cause>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut backoff = self.backoff();
        loop {
            let pause = match self.once(request()).await {
                Ok(value) => return Ok(value),
                Err(cause) => backoff.after(cause)?,
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Starts the schedule of one request.
    pub(super) fn backoff(&self) -> Backoff {
        let pauses = ExponentialBuilder::new().with_min_delay(PAUSE_MIN).with_max_delay(PAUSE_MAX);
        Backoff { failed_at: None, pauses: pauses.with_max_times(self.attempts.saturating_sub(1)).build() }
    }
}

/// The pauses between the attempts of one request.
pub(super) struct Backoff {
    failed_at: Option<Instant>,
    pauses: ExponentialBackoff,
}

impl Backoff {
    /// Returns the pause before the next attempt, or `cause` if there is none.
    pub(super) fn after(&mut self, cause: Cause) -> Result<Duration, Cause> {
        let elapsed = self.failed_at.get_or_insert_with(Instant::now).elapsed();
        let Some(pause) = self.pause_at(elapsed) else {
            return Err(cause);
        };
        if !cause.is_transient() {
            return Err(cause);
        }
        if pause >= PAUSE_LOGGED {
            tracing::warn!(error = %cause.what, "an S3 request failed; retrying");
        }
        Ok(pause)
    }

    fn pause_at(&mut self, elapsed: Duration) -> Option<Duration> {
        Some(self.pauses.next()?.min(DEADLINE.checked_sub(elapsed)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of attempts and the start of the last, counted from the first failure, if each
    /// retry fails after `duration`.
    fn schedule(attempts: usize, duration: Duration) -> (usize, Duration) {
        let mut backoff = Retry::new(attempts).backoff();
        let mut made = 1;
        let mut start = Duration::ZERO;
        let mut elapsed = Duration::ZERO;
        while let Some(pause) = backoff.pause_at(elapsed) {
            made += 1;
            start = elapsed + pause;
            elapsed = start + duration;
        }
        (made, start)
    }

    #[test]
    fn the_default_attempts_span_three_minutes() {
        assert_eq!(schedule(ATTEMPTS, Duration::ZERO), (ATTEMPTS, DEADLINE));
        assert_eq!(schedule(1, Duration::ZERO), (1, Duration::ZERO));
        assert_eq!(schedule(1000, Duration::from_millis(1)), (ATTEMPTS, DEADLINE));
        assert_eq!(schedule(ATTEMPTS, Duration::from_secs(120)).0, 3);
    }
}
