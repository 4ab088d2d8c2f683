//! How long an operation goes on, and how it waits between tries.
//!
//! 1. A wait that would pass the deadline does not begin: the operation ends with what stood in its way last.
//! 2. Waits grow, and differ from client to client, so that those who failed together do not come back together.

use crate::error::ClusterError;
use crate::net::Net;
use crate::options::{BACKOFF_MS_MAX, BACKOFF_MS_MIN, DENIALS_MAX, REDIRECTS_MAX};

/// The time that an operation has left.
#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    deadline_ms: u64,
    retries: u32,
    redirects: u32,
    /// A try may take so many times as long as usual.
    timeout_factor: u64,
    denials: u32,
}

impl Backoff {
    /// For an operation that begins now and may take so long.
    pub(crate) fn new<N: Net>(net: &N, ms: u64) -> Self {
        Self {
            deadline_ms: net.now_ms().saturating_add(ms),
            retries: 0,
            redirects: 0,
            timeout_factor: 1,
            denials: 0,
        }
    }

    pub(crate) fn left_ms<N: Net>(&self, net: &N) -> u64 {
        self.deadline_ms.saturating_sub(net.now_ms())
    }

    /// How long the next try may take.
    pub(crate) fn try_ms<N: Net>(&self, net: &N, usual_ms: u64) -> u64 {
        self.left_ms(net).min(usual_ms.saturating_mul(self.timeout_factor)).max(1)
    }

    /// Gives one try all the time.
    pub(crate) const fn for_single_attempt(self) -> Self {
        Self { timeout_factor: u64::MAX, ..self }
    }

    /// Gives further tries twice the time.
    pub(crate) const fn double_timeout(&mut self) {
        self.timeout_factor = self.timeout_factor.saturating_mul(2);
    }

    /// How often it has waited.
    pub(crate) const fn retries(&self) -> usize {
        self.retries as usize
    }

    /// Waits, `at_least` so many milliseconds, or gives up with `cause`.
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
            return Err(cause);
        }
        self.retries = self.retries.saturating_add(1);
        net.sleep(ms).await;
        Ok(())
    }

    /// Goes on at once, because the answer said where to. Who is sent around in circles waits.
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
