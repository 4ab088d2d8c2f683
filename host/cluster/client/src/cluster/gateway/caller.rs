//! Operations on behalf of a caller that can leave, or run out of memory: a client of a Redis gateway.
//! Decision 42 has the argument.
//!
//! 1. No attempt to commit is sent once the caller has left. If an earlier one may be on its way, the write
//!    is rolled back.
//! 2. Each attempt expires [`ATTEMPT_MS`] after the newest timestamp that this client had while the caller
//!    still waited. A client that is cut off gets no timestamps, so it cannot extend that.
//! 3. An expired attempt is refused like one at a busy leader. Each refusal doubles the time of the next
//!    attempt, so neither a slow link nor a wrong clock keeps a write from committing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_percolator::unix_ms;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Request, Rollback, Stamped, stamped};
use nokv_proto::{Bytes, Message};

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{AttemptError, TxnRefusal};
use crate::error::{ClusterError, Result};
use crate::net::Net;

/// The time after which a first attempt to commit expires. It is below the shortest default timeout of the
/// common Redis clients, which is 2 seconds in Jedis.
const ATTEMPT_MS: u64 = 1500;
/// The maximum age of the timestamp from which an attempt's expiry is computed. An older one would leave the
/// attempt too little time.
const TIMESTAMP_AGE_MS_MAX: u64 = 1000;

/// Whether the caller of a write still waits for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The caller is still waiting.
    Waiting,
    /// The caller has left and will not return.
    Left,
    /// Nobody has checked recently, as after a pause of the process.
    Unknown,
}

/// Takes the size of the rows in a response, and returns whether there is memory to keep them.
pub type RowMeter = Arc<dyn Fn(usize) -> bool + Send + Sync>;

/// The caller of one write: a function that reports its presence, and the time that the next attempt gets.
pub(in crate::cluster) struct Caller<F: ?Sized = dyn Fn(u64) -> Presence + Send + Sync> {
    attempt_ms: AtomicU64,
    presence: F,
}

/// The `expires_ms` of a request without an expiry.
const NEVER_EXPIRES: u64 = 0;

/// Whether an attempt may be sent now.
enum Expiry {
    /// Yes, and it expires at this time of the cluster.
    At(u64),
    /// The last timestamp is too old to tell the cluster's time.
    NeedsTimestamp,
    CallerUnknown,
    CallerLeft,
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns a clone for one write, which fails with [`ClusterError::RolledBack`] if its caller leaves
    /// before it commits. `presence` gets the time of [`Net::now_ms`].
    #[must_use]
    pub fn on_behalf_of(self, presence: impl Fn(u64) -> Presence + Send + Sync + 'static) -> Self {
        Self { caller: Some(Arc::new(Caller { attempt_ms: ATTEMPT_MS.into(), presence })), ..self }
    }

    /// Returns a clone whose reads fail with [`ClusterError::RolledBack`] if `meter` refuses their rows.
    #[must_use]
    pub fn metered(self, meter: Option<RowMeter>) -> Self {
        Self { meter, ..self }
    }

    /// Passes `answer` on, or fails with `RolledBack` if there is no memory for its rows.
    pub(in crate::cluster) fn keep(&self, answer: Answer) -> std::result::Result<Answer, AttemptError> {
        let has_room = self.meter.as_ref().is_none_or(|meter| match &answer {
            Answer::Values(values)
            | Answer::Stamped(Stamped { result: Some(stamped::Result::Values(values)), .. }) => {
                meter(values.encoded_len())
            }
            Answer::Pairs(pairs) => meter(pairs.encoded_len()),
            _ => true,
        });
        if has_room { Ok(answer) } else { Err(AttemptError::Fatal(ClusterError::RolledBack)) }
    }

    pub(in crate::cluster) fn has_caller_left(&self) -> bool {
        self.caller
            .as_ref()
            .is_some_and(|caller| (caller.presence)(self.inner.net.now_ms()) == Presence::Left)
    }

    /// Sends a request that commits a write, as [`Cluster::try_request`] does, with an expiry if the write
    /// has a caller. `lost` has the write's primary key and start timestamp if an earlier attempt may have
    /// been executed, or may still be.
    pub(in crate::cluster) async fn try_commit(
        &self,
        route: &Route,
        mut request: Request,
        lost: Option<(&Bytes, u64)>,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, AttemptError> {
        if let Some(caller) = &self.caller {
            request.expires_ms = match self.expiry(caller) {
                Expiry::At(expires_ms) => expires_ms,
                _ => Box::pin(self.await_expiry(caller, lost, backoff)).await.map_err(AttemptError::Fatal)?,
            };
        }
        let result = self.try_request(route, request, backoff).await;
        if let (Some(caller), Err(AttemptError::Retry(retry))) = (&self.caller, &result)
            && retry.was_late
        {
            let doubled = caller.attempt_ms.load(Ordering::Relaxed).saturating_mul(2);
            caller.attempt_ms.store(doubled, Ordering::Relaxed);
        }
        result
    }

    /// Returns the expiry of an attempt that is sent now.
    fn expiry(&self, caller: &Caller) -> Expiry {
        // ORDER: the timestamp is read first, so a pause at any later point uses up the attempt's time.
        let (timestamp, received_ms) = self.last_timestamp_and_arrival();
        let now_ms = self.inner.net.now_ms();
        match (caller.presence)(now_ms) {
            Presence::Waiting if now_ms <= received_ms + TIMESTAMP_AGE_MS_MAX => {
                Expiry::At(unix_ms(timestamp).saturating_add(caller.attempt_ms.load(Ordering::Relaxed)))
            }
            Presence::Waiting => Expiry::NeedsTimestamp,
            Presence::Unknown => Expiry::CallerUnknown,
            Presence::Left => Expiry::CallerLeft,
        }
    }

    /// Waits until an attempt may be sent, and returns its expiry. If the caller has left, it rolls the write
    /// back and fails, unless the write has already committed.
    async fn await_expiry(
        &self,
        caller: &Caller,
        lost: Option<(&Bytes, u64)>,
        backoff: &Backoff,
    ) -> Result<u64> {
        let backoff = &mut backoff.clone();
        loop {
            match self.expiry(caller) {
                Expiry::At(expires_ms) => return Ok(expires_ms),
                Expiry::NeedsTimestamp => drop(self.get_timestamps(1, 0, backoff).await?),
                Expiry::CallerUnknown => {
                    backoff.wait(&self.inner.net, 0, ClusterError::DeadlinePassed).await?
                }
                Expiry::CallerLeft => break,
            }
        }

        // The caller has left. An earlier attempt may still commit, so it must be rolled back.
        let (primary, start) = lost.ok_or(ClusterError::RolledBack)?;
        let rollback = Rollback { start, primary: primary.clone(), keys: vec![primary.clone()] };
        match self.send(primary, &Command::Rollback(rollback), backoff).await? {
            Ok(_) => Err(ClusterError::RolledBack),
            // The attempt only fetches the stored result, for the other callers that share the write.
            Err(TxnRefusal::Committed(_)) => Ok(NEVER_EXPIRES),
            Err(refused) => Err(refused.into_error()),
        }
    }
}
