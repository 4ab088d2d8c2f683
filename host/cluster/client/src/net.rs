//! The client's interface to its environment: network, clock, randomness and background tasks.
//!
//! The client core has no other side effects. [`crate::Client`] supplies the real implementation; a simulator
//! supplies its own and runs many clients in one thread.
//!
//! 1. Dropping a future cancels the wait, but a request that was already sent may still be executed.
//! 2. The clock is monotonic and unrelated to wall time.

use std::fmt;
use std::future::Future;
use std::pin::{Pin, pin};

use futures_util::future::{Either, select};
use nokv_proto::v1::{Request, Response};

/// A background task.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The network, clock, random number generator and task spawner that a client runs on.
pub trait Net: Send + Sync + 'static {
    /// Sends a request to the store at `address` (`HOST:PORT`) and waits for the response, with no timeout.
    /// The implementation assigns [`Request::id`].
    ///
    /// An implementation must not retry: a rejection of the second copy would hide that the first may have
    /// been executed.
    fn call(
        &self,
        address: &str,
        request: Request,
    ) -> impl Future<Output = Result<Response, Unreachable>> + Send;

    /// Like [`Net::call`], but returns `None` if no response arrives within `ms` milliseconds.
    #[doc(hidden)]
    fn call_within(
        &self,
        address: &str,
        request: Request,
        ms: u64,
    ) -> impl Future<Output = Option<Result<Response, Unreachable>>> + Send {
        within(self, ms, self.call(address, request))
    }

    /// Returns true if no address can belong to a second cluster, so that the first answer decides the
    /// cluster id.
    #[doc(hidden)]
    fn has_one_cluster(&self) -> bool {
        false
    }

    /// Returns monotonic time in milliseconds, from an arbitrary origin.
    fn now_ms(&self) -> u64;

    /// Sleeps for `ms` milliseconds.
    fn sleep(&self, ms: u64) -> impl Future<Output = ()> + Send;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Runs `job` in the background until it completes or the process exits.
    fn spawn(&self, job: BoxedTask);

    /// Like [`Net::spawn`], but the job and its requests may use the caller's thread, and end with its event
    /// loop. That thread must not block on the job.
    #[doc(hidden)]
    fn spawn_here(&self, job: BoxedTask) {
        self.spawn(job);
    }
}

/// A transport error: no response was received from a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreachable {
    /// True if the request may have reached the store and been executed.
    pub sent: bool,
    /// The connection error.
    pub why: String,
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Unreachable {}

/// Runs `work` with a timeout of `ms` milliseconds. Returns `None` on timeout.
pub(crate) async fn within<N: Net + ?Sized, T>(
    net: &N,
    ms: u64,
    work: impl Future<Output = T> + Send,
) -> Option<T> {
    match select(pin!(work), pin!(net.sleep(ms))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
