//! Repeats the steps of a writer while the cluster is unavailable and the lease has not passed on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::Error;
use parking_lot::Mutex;

use super::rows::{self, Lease, POLL_MS};
use crate::fail::{Answer, Fail};
use crate::rdb::file::{Outcome, Trouble};
use crate::server::gateway::router::Router;

/// Returns whether a step may succeed when it is repeated.
pub(super) fn is_transient(fail: &Fail) -> bool {
    match fail {
        Fail::Store(error) => {
            matches!(error, Error::Unavailable(_) | Error::OutcomeUnknown(_) | Error::Conflict)
        }
        Fail::Said(_) => fail.is_try_again(),
    }
}

/// The retry policy of a writer, with its latest failure and its cancellation flag.
pub(super) struct Retry {
    /// Waits before the next attempt. Returns false if there must be none.
    wait: Box<dyn Fn(bool) -> bool + Send + Sync>,
    /// The latest failure since the last progress.
    cause: Mutex<Option<String>>,
    is_cancelled: AtomicBool,
}

impl Retry {
    /// Creates a policy that calls `wait` before each retry. Its argument says whether the failure is the
    /// first one since the last progress.
    pub(super) fn new(wait: impl Fn(bool) -> bool + Send + Sync + 'static) -> Self {
        Self { wait: Box::new(wait), cause: Mutex::default(), is_cancelled: AtomicBool::new(false) }
    }

    /// Repeats steps until another writer has the lease, or nothing has succeeded for `limit_ms`.
    pub(super) fn while_held(router: Arc<dyn Router>, lease: Lease, limit_ms: u64) -> Self {
        let since_ms = Mutex::new(0);
        Self::new(move |is_first| {
            if is_first {
                *since_ms.lock() = router.now_ms();
            }
            let loader = router.loader(None);
            let clock = router.clone();
            loader.wait(Box::pin(async move { clock.sleep(POLL_MS).await }));
            let is_lost = rows::read_current(loader).is_ok_and(|rows| rows.lease.as_ref() != Some(&lease));
            !is_lost && router.now_ms().saturating_sub(*since_ms.lock()) < limit_ms
        })
    }

    /// Runs `step` until it succeeds or fails for good. It must be safe to repeat after an unknown outcome.
    /// Blocks.
    pub(super) fn run<T>(&self, mut step: impl FnMut() -> Answer<T>) -> Answer<T> {
        loop {
            self.check()?;
            let fail = match step() {
                Err(fail) if is_transient(&fail) => fail,
                result => {
                    self.note_progress();
                    return result;
                }
            };
            self.check()?;
            let is_first = self.cause.lock().replace(fail.line().into_owned()).is_none();
            if is_first {
                tracing::warn!(error = %fail.line(), "incoming data is waiting for the cluster");
            }
            if !(self.wait)(is_first) {
                return Err(fail);
            }
        }
    }

    /// Retries a step that reads a dump, like [`Retry::run`]. An error in the dump itself is not retried.
    pub(super) fn run_on_dump(&self, mut step: impl FnMut() -> Outcome<()>) -> Outcome<()> {
        self.run(|| match step() {
            Err(Trouble::Taker(fail)) => Err(fail),
            outcome => Ok(outcome),
        })?
    }

    /// Records that the cluster has completed a step, or a part of one.
    pub(super) fn note_progress(&self) {
        *self.cause.lock() = None;
    }

    /// Why the current step is waiting, if it is.
    pub(super) fn cause(&self) -> Option<String> {
        self.cause.lock().clone()
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Fails after [`Retry::cancel`].
    pub(super) fn check(&self) -> Answer<()> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(Error::Closed.into()) } else { Ok(()) }
    }
}
