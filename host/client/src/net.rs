//! The seam between the client and the world: connections, time, chance and background work.
//!
//! Who may call it: the core of the client, which does nothing to the world by any other way. Programs use [`crate::Client`],
//! which brings a real one; a simulator brings its own and runs many clients in one thread.
//!
//! 1. A future that is dropped stops waiting. What it sent may still arrive.
//! 2. Time never goes back, and has no relation to a calendar.

use std::fmt;
use std::future::Future;
use std::pin::{Pin, pin};

use futures_util::future::{Either, select};
use nokv_proto::v1::{Request, Response};

/// Work that goes on by itself.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a client needs of the world.
pub trait Net: Send + Sync + 'static {
    /// Sends a request to the store at `address` (`HOST:PORT`) and waits for its answer, for as long as the future is kept. The
    /// number in [`Request::id`] is the connection's own matter.
    ///
    /// It must not repeat a request and then give an answer: a refusal says nothing of what became of the other copy.
    fn call(
        &self,
        address: &str,
        request: Request,
    ) -> impl Future<Output = Result<Response, Unreachable>> + Send;

    /// Milliseconds since some moment.
    fn now_ms(&self) -> u64;

    /// Waits so many milliseconds.
    fn sleep(&self, ms: u64) -> impl Future<Output = ()> + Send;

    /// Any number.
    fn random(&self) -> u64;

    /// Runs a job to its end, unless the program ends first.
    fn spawn(&self, job: Job);
}

/// A store did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreachable {
    /// The request may have arrived, and may have been carried out.
    pub sent: bool,
    /// What the connection said.
    pub why: String,
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Unreachable {}

/// The result of `work`, unless it takes longer than `ms`.
pub(crate) async fn within<N: Net, T>(net: &N, ms: u64, work: impl Future<Output = T> + Send) -> Option<T> {
    match select(pin!(work), pin!(net.sleep(ms))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
