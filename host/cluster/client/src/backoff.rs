//! An operation's deadline and its exponential retry backoff.
//!
//! 1. If a backoff would pass the deadline, the operation fails immediately with its last error.
//! 2. Backoff has random jitter, so that clients that failed together do not retry together.
//! 3. A timeout of a last attempt that had little time left does not replace the error of the attempt before
//!    it.

use crate::error::{ClusterError, NextStep};
use crate::net::Net;
use crate::options::{BACKOFF_MS_MAX, BACKOFF_MS_MIN, DENIALS_MAX, REDIRECTS_MAX};

/// An attempt that has less time than this may time out although all stores are healthy.
const SHORT_ATTEMPT_MS: u64 = 500;

/// The deadline and retry state of one operation.
#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    deadline_ms: u64,
    retries: u32,
    redirects: u32,
    /// Multiplier for the timeout of a single attempt.
    timeout_factor: u64,
    /// The number of attempts for which access was denied.
    denials: u32,
    /// The cause of the last retry, if that began less than [`SHORT_ATTEMPT_MS`] before the deadline.
    late_cause: Option<Box<ClusterError>>,
}

impl Backoff {
    /// Starts an operation whose deadline is `ms` milliseconds from now.
    pub(crate) fn new<N: Net>(net: &N, ms: u64) -> Self {
        Self {
            deadline_ms: net.now_ms().saturating_add(ms),
            retries: 0,
            redirects: 0,
            timeout_factor: 1,
            denials: 0,
            late_cause: None,
        }
    }

    /// Shortens the deadline to the time `deadline_ms` of [`Net::now_ms`], if that is earlier.
    pub(crate) fn until(self, deadline_ms: u64) -> Self {
        Self { deadline_ms: self.deadline_ms.min(deadline_ms), ..self }
    }

    pub(crate) fn left_ms<N: Net>(&self, net: &N) -> u64 {
        self.deadline_ms.saturating_sub(net.now_ms())
    }

    /// Returns the timeout of the next attempt, in milliseconds.
    pub(crate) fn try_ms<N: Net>(&self, net: &N, usual_ms: u64) -> u64 {
        self.left_ms(net).min(usual_ms.saturating_mul(self.timeout_factor)).max(1)
    }

    /// Lets a single attempt use all the time until the deadline.
    pub(crate) fn for_single_attempt(self) -> Self {
        Self { timeout_factor: u64::MAX, ..self }
    }

    /// Doubles the timeout of later attempts.
    pub(crate) const fn double_timeout(&mut self) {
        self.timeout_factor = self.timeout_factor.saturating_mul(2);
    }

    /// Returns the number of backoffs so far.
    pub(crate) const fn retries(&self) -> usize {
        self.retries as usize
    }

    /// Returns the error to give up with: `error`, unless that is only a short attempt running into the
    /// deadline.
    pub(crate) fn final_error<N: Net>(&self, net: &N, error: ClusterError) -> ClusterError {
        let may_be_timeout = matches!(
            error,
            ClusterError::Unreachable { .. } | ClusterError::Busy(_) | ClusterError::NoTime(_)
        );
        match &self.late_cause {
            Some(earlier) if may_be_timeout && self.left_ms(net) == 0 => (**earlier).clone(),
            _ => error,
        }
    }

    /// Sleeps for `at_least` milliseconds plus the next backoff. Returns `cause` instead if the sleep would
    /// pass the deadline or access was denied too often.
    pub(crate) async fn wait<N: Net>(
        &mut self,
        net: &N,
        at_least: u64,
        cause: ClusterError,
    ) -> Result<(), ClusterError> {
        let longest = BACKOFF_MS_MIN.saturating_mul(1 << self.retries.min(16)).min(BACKOFF_MS_MAX);
        let ms = at_least.saturating_add(longest / 2 + net.random() % (longest / 2 + 1));
        self.denials += u32::from(matches!(cause, ClusterError::Denied { .. }));
        if ms >= self.left_ms(net) || self.denials >= DENIALS_MAX {
            return Err(self.final_error(net, cause));
        }
        // Never keep a conflict as the late cause. Callers take it as proof that nothing was written, but it
        // proves nothing about the next attempt.
        let is_lasting = cause.next_step() != NextStep::BeginAgain;
        self.retries = self.retries.saturating_add(1);
        net.sleep(ms).await;
        self.late_cause = (is_lasting && self.left_ms(net) < SHORT_ATTEMPT_MS).then(|| Box::new(cause));
        Ok(())
    }

    /// Allows an immediate retry after a redirect. Backs off after [`REDIRECTS_MAX`] redirects, so that a
    /// redirect loop does not spin.
    pub(crate) async fn redirect<N: Net>(
        &mut self,
        net: &N,
        cause: ClusterError,
    ) -> Result<(), ClusterError> {
        if self.redirects < REDIRECTS_MAX {
            self.redirects += 1;
            return Ok(());
        }
        self.wait(net, 0, cause).await
    }
}
