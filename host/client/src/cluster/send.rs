//! One command, one try, and what the answer means for the next one.
//!
//! Who may call it: the other files of the core, with a command that may be carried out twice under the same start.
//!
//! 1. After [`AttemptError::Retry`] the routes are better than before: find the regions of the keys again, then repeat.
//! 2. `lost` is set if the command may have been carried out, or may still be.

use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Conflict, Lock, Mutation, MutationKind, Refusal, Request, Response, Write};

use super::Cluster;
use super::region_cache::Route;
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::{Net, Unreachable, within};
use crate::options::CONCURRENT_REQUESTS_MAX;

/// Why a try brought no answer.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// It has nothing to do with the command. Repeat it.
    Retry(Retry),
    /// The rules of transactions refuse it. Nothing was written.
    Refused(TxnRefusal),
    /// Repeating it now does not help.
    Fatal(ClusterError),
}

/// How to repeat a command.
#[derive(Debug)]
pub(super) struct Retry {
    cause: ClusterError,
    /// Not before so many milliseconds; `None`: at once, because it is known now where to go.
    after_ms: Option<u64>,
    /// It may have been carried out.
    pub(super) lost: bool,
    /// A new leader has to see a timestamp from after this answer first.
    pub(super) challenge: Option<TimestampChallenge>,
    /// The command has a timestamp above this one, the highest that the store knows of.
    pub(super) time_limit: Option<u64>,
}

/// What a new leader asks for, because earlier leaders may have served readers at higher timestamps than it knows.
#[derive(Debug)]
pub(super) struct TimestampChallenge {
    /// Goes with the timestamp.
    pub(super) token: u64,
    /// A key of the region.
    pub(super) key: Bytes,
}

/// What the rules of transactions say against a command.
#[derive(Debug)]
pub(super) enum TxnRefusal {
    /// A lock is in the way.
    Locked(Lock),
    /// Somebody wrote the key after the start.
    Conflict(Conflict),
    /// The transaction was given up.
    RolledBack,
    /// The transaction has committed before, at this timestamp.
    Committed(u64),
    /// The commit timestamp must be at least this one.
    CommitTooLow(u64),
    /// The transaction with this start ended so long ago that nobody knows how.
    Forgotten(u64),
}

impl TxnRefusal {
    /// For commands that the rules refuse for no other reason than a transaction's end.
    pub(super) fn into_error(self) -> ClusterError {
        match self {
            Self::Locked(lock) => ClusterError::Locked { key: lock.key, start: lock.start },
            Self::Conflict(conflict) => ClusterError::Conflict { key: conflict.key },
            Self::RolledBack => ClusterError::RolledBack,
            Self::Forgotten(start) => {
                let why =
                    Box::new(ClusterError::Invalid("it is older than the cluster's history".to_owned()));
                ClusterError::OutcomeUnknown { start, why }
            }
            Self::Committed(_) | Self::CommitTooLow(_) => {
                ClusterError::Invalid("the command does not fit the state of its transaction".to_string())
            }
        }
    }
}

impl Retry {
    const fn at_once(cause: ClusterError) -> Self {
        Self { cause, after_ms: None, lost: false, challenge: None, time_limit: None }
    }

    pub(super) fn soon(cause: ClusterError) -> Self {
        Self { after_ms: Some(0), ..Self::at_once(cause) }
    }

    /// Waits as it says.
    pub(super) async fn wait<N: Net>(self, net: &N, backoff: &mut Backoff) -> Result<()> {
        match self.after_ms {
            Some(ms) => backoff.wait(net, ms, self.cause).await,
            None => backoff.redirect(net, self.cause).await,
        }
    }

    /// Of two that failed together, the one that has more to do before the next try.
    pub(super) fn max_delay(self, other: Option<Self>) -> Self {
        match other {
            Some(other)
                if (other.challenge.is_some(), other.after_ms)
                    > (self.challenge.is_some(), self.after_ms) =>
            {
                other
            }
            _ => self,
        }
    }
}

impl<N: Net> Cluster<N> {
    /// Sends `command` to the store of `route`.
    pub(super) async fn try_command(
        &self,
        route: &Route,
        command: Command,
        time_token: u64,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, AttemptError> {
        self.try_request(route, Request { time_token, command: Some(command), ..Request::default() }, backoff)
            .await
    }

    /// The same for a command that comes with other fields of a request.
    pub(super) async fn try_request(
        &self,
        route: &Route,
        request: Request,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, AttemptError> {
        let request = Request {
            cluster: self.inner.id.load(Ordering::Relaxed),
            region: route.region.id,
            region_version: route.region.version,
            ..request
        };
        if let Some(answer) = self.try_replica(route, &request, backoff).await {
            return Ok(answer);
        }
        match self.call(&route.address, request, backoff).await {
            Ok(Answer::Refusal(refusal)) => Err(self.refused(route, refusal)),
            Ok(answer) => {
                self.inner.region_cache.lock().record_success(route);
                Ok(answer)
            }
            Err((cause, lost)) => {
                self.inner.region_cache.lock().switch_peer(route);
                Err(AttemptError::Retry(Retry { lost, ..Retry::soon(cause) }))
            }
        }
    }

    /// An answer of the store at `address`, or why there is none, and whether the request may have arrived.
    pub(super) async fn call(
        &self,
        address: &str,
        mut request: Request,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, (ClusterError, bool)> {
        let net = &self.inner.net;
        let ms = backoff.try_ms(net, self.inner.options.try_ms);
        request.timeout_ms = u32::try_from(ms).unwrap_or(u32::MAX);
        let silent = || Err(Unreachable { sent: true, why: format!("no answer within {ms} ms") });
        match within(net, ms, net.call(address, request)).await.unwrap_or_else(silent) {
            Ok(Response {
                answer: Some(Answer::Refusal(Refusal { why: Some(Why::Denied(why)) })), ..
            }) => Err((ClusterError::Denied { address: address.to_string(), why }, false)),
            Ok(Response { answer: Some(answer), .. }) => Ok(answer),
            Ok(_) => Err((protocol(address, "nothing that this version knows"), true)),
            Err(Unreachable { sent, why }) => {
                Err((ClusterError::Unreachable { address: address.to_string(), why }, sent))
            }
        }
    }

    fn refused(&self, route: &Route, refusal: Refusal) -> AttemptError {
        let mut region_cache = self.inner.region_cache.lock();
        let address = || route.address.to_string();
        let no_leader = ClusterError::NoLeader(route.region.id);
        let busy = || Retry::soon(ClusterError::Busy(address()));
        let retry = match refusal.why {
            Some(Why::NotLeader(hint)) if region_cache.update_leader(route, &hint) => {
                Retry::at_once(no_leader)
            }
            Some(Why::NotLeader(_)) => {
                region_cache.switch_peer(route);
                Retry::soon(no_leader)
            }
            Some(Why::RegionChanged(changed)) => {
                let learned = changed
                    .regions
                    .into_iter()
                    .filter(|region| region_cache.learn(region.clone(), 0))
                    .count();
                if learned == 0 {
                    // The store is behind the client.
                    region_cache.switch_peer(route);
                    Retry::soon(no_leader)
                } else {
                    Retry::at_once(no_leader)
                }
            }
            Some(Why::UnknownRegion(_)) => {
                region_cache.switch_peer(route);
                Retry::at_once(no_leader)
            }
            Some(Why::Busy(ms)) => Retry { after_ms: Some(u64::from(ms)), ..busy() },
            Some(Why::Denied(why)) => Retry::soon(ClusterError::Denied { address: address(), why }),
            Some(Why::Deadline(_)) => busy(),
            // The store has not heard of the newest timestamps yet.
            Some(Why::TimeAhead(limit)) => Retry { time_limit: Some(limit), ..busy() },
            Some(Why::UnknownOutcome(_)) => Retry { lost: true, ..Retry::soon(no_leader) },
            Some(Why::OtherCluster(found)) => {
                region_cache.switch_peer(route);
                let expected = self.inner.id.load(Ordering::Relaxed);
                Retry::soon(ClusterError::OtherCluster { address: address(), expected, found })
            }
            // What it had sent to the others before may still be committed by them.
            Some(Why::Failed(why)) => {
                region_cache.switch_peer(route);
                Retry { lost: true, ..Retry::soon(ClusterError::Failed { address: address(), why }) }
            }
            Some(Why::StaleTime(token)) => {
                let challenge = Some(TimestampChallenge { token, key: route.region.start.clone() });
                Retry { challenge, ..Retry::at_once(ClusterError::Busy(address())) }
            }
            Some(Why::Locked(lock)) => return AttemptError::Refused(TxnRefusal::Locked(lock)),
            Some(Why::Conflict(conflict)) => return AttemptError::Refused(TxnRefusal::Conflict(conflict)),
            Some(Why::RolledBack(_)) => return AttemptError::Refused(TxnRefusal::RolledBack),
            Some(Why::Committed(at)) => return AttemptError::Refused(TxnRefusal::Committed(at)),
            Some(Why::CommitTooLow(least)) => return AttemptError::Refused(TxnRefusal::CommitTooLow(least)),
            Some(Why::Forgotten(start)) => return AttemptError::Refused(TxnRefusal::Forgotten(start)),
            Some(Why::DisksFull(_)) => return AttemptError::Fatal(ClusterError::DisksFull(route.region.id)),
            Some(Why::TooLarge(bytes)) => return AttemptError::Fatal(ClusterError::TooLarge(bytes)),
            Some(Why::Invalid(why)) => return AttemptError::Fatal(ClusterError::Invalid(why)),
            None => {
                return AttemptError::Fatal(protocol(
                    &route.address,
                    "a refusal that this version does not know",
                ));
            }
        };
        AttemptError::Retry(retry)
    }

    /// Does what has to be done before the next try.
    pub(super) async fn prepare_retry(&self, retry: Retry, backoff: &mut Backoff) -> Result<()> {
        if let Some(challenge) = &retry.challenge {
            self.answer_challenge(challenge, backoff).await?;
        }
        retry.wait(&self.inner.net, backoff).await
    }

    /// Shows a new leader a new timestamp. Most commands can't: theirs is that of a snapshot, or the id of a write that was sent
    /// before. So a write that changes nothing brings one.
    async fn answer_challenge(&self, challenge: &TimestampChallenge, backoff: &mut Backoff) -> Result<()> {
        let start = self.get_timestamps(2, 0, backoff).await?;
        let nothing =
            Mutation { kind: MutationKind::Check.into(), key: challenge.key.clone(), ..Mutation::default() };
        let write = Command::Write(Write { start, mutations: vec![nothing], blind: true });
        let route = self.locate(&challenge.key, backoff).await?;
        // Any answer will do. If none came, the command is refused once more, and this is repeated.
        let _ = self.try_command(&route, write, challenge.token, backoff).await;
        Ok(())
    }

    /// Sends a command to the region of `key` until it is answered, or refused by the rules.
    pub(super) async fn send(
        &self,
        key: &Bytes,
        command: &Command,
        backoff: &mut Backoff,
    ) -> Result<std::result::Result<Answer, TxnRefusal>> {
        loop {
            let route = self.locate(key, backoff).await?;
            match self.try_command(&route, command.clone(), 0, backoff).await {
                Ok(answer) => return Ok(Ok(answer)),
                Err(AttemptError::Refused(refused)) => return Ok(Err(refused)),
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Retry(retry)) => self.prepare_retry(retry, backoff).await?,
            }
        }
    }
}

/// Runs `tries` to their ends, a bounded number of them at the same time.
pub(super) async fn run_all<T, F: Future<Output = T>>(tries: Vec<F>) -> Vec<T> {
    let mut results = Vec::with_capacity(tries.len());
    let mut waiting = tries.into_iter();
    let mut running: FuturesUnordered<F> = waiting.by_ref().take(CONCURRENT_REQUESTS_MAX).collect();
    while let Some(result) = running.next().await {
        results.push(result);
        running.extend(waiting.next());
    }
    results
}

/// A store answered what does not fit the question.
pub(super) fn protocol(address: &str, what: &'static str) -> ClusterError {
    ClusterError::Protocol { address: address.to_string(), what }
}
