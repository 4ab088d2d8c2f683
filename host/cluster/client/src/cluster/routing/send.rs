//! Sends one attempt of a command, and classifies the result for the retry loop.
//!
//! Commands must be idempotent for a given start timestamp, because a retry may execute them twice.
//!
//! 1. [`AttemptError::Retry`] may have updated the region cache: look up the keys' regions again before
//!    retrying.
//! 2. [`Retry::lost`] is set if the command may have been executed, or may still be.

use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nokv_proto::Bytes;
use nokv_proto::receipt::is_receipt;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Conflict, Lock, Mutation, MutationKind, Refusal, Request, Response, Write};

use super::region_cache::Route;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::{Net, Unreachable};
use crate::options::CONCURRENT_REQUESTS_MAX;

/// The reason one attempt failed.
#[derive(Debug)]
pub(in crate::cluster) enum AttemptError {
    /// A transient error, unrelated to the command itself. Retry it.
    Retry(Retry),
    /// The transaction protocol rejected the command. Nothing was written.
    Refused(TxnRefusal),
    /// An error that retrying will not fix.
    Fatal(ClusterError),
}

/// How to retry after a transient error.
#[derive(Debug)]
pub(in crate::cluster) struct Retry {
    cause: ClusterError,
    /// Minimum delay in milliseconds; `None` for a redirect, which is followed immediately.
    after_ms: Option<u64>,
    /// True if the failed attempt may have been executed.
    pub(in crate::cluster) lost: bool,
    /// True if the attempt had expired before the store could execute it.
    pub(in crate::cluster) was_late: bool,
    /// The new leaders that must be sent a fresh timestamp before they can serve the command.
    pub(in crate::cluster) challenges: Vec<TimestampChallenge>,
    /// Set if the command's timestamp was too high: the highest timestamp that the store accepts.
    pub(in crate::cluster) time_limit: Option<u64>,
}

/// A new leader's request for a fresh timestamp. It needs one to initialise `max_read_ts`, because it does
/// not know at which timestamps earlier leaders served reads, and to learn the shared-state version.
#[derive(Debug)]
pub(in crate::cluster) struct TimestampChallenge {
    /// A token that the client returns with the fresh timestamp, to prove that it obtained the timestamp
    /// after the leader asked for one.
    pub(in crate::cluster) token: u64,
    /// A key in the leader's region, used for routing.
    pub(in crate::cluster) key: Bytes,
}

/// The reason the transaction protocol rejected a command.
#[derive(Debug)]
pub(in crate::cluster) enum TxnRefusal {
    /// Another transaction holds a lock on a key.
    Locked(Lock),
    /// Write conflict: a key has a version newer than the start timestamp.
    Conflict(Conflict),
    /// The transaction was rolled back.
    RolledBack,
    /// The transaction has already committed, at this timestamp.
    Committed(u64),
    /// The requested commit timestamp is too low. Holds the transaction's minimum commit timestamp.
    CommitTooLow(u64),
    /// The transaction with this start timestamp is so old that its status record may have been
    /// garbage-collected.
    Forgotten(u64),
}

impl TxnRefusal {
    /// Converts a rejection that the caller cannot handle into a public error.
    pub(in crate::cluster) fn into_error(self) -> ClusterError {
        match self {
            Self::Locked(lock) => ClusterError::Locked { key: lock.key, start: lock.start },
            Self::Conflict(conflict) => ClusterError::Conflict { key: conflict.key },
            Self::RolledBack => ClusterError::RolledBack,
            Self::Forgotten(start) => {
                let why = Box::new(ClusterError::Invalid(
                    "the transaction is older than the GC safe point".to_owned(),
                ));
                ClusterError::OutcomeUnknown { start, why }
            }
            Self::Committed(_) | Self::CommitTooLow(_) => {
                ClusterError::Invalid("the command conflicts with the status of its transaction".to_string())
            }
        }
    }
}

impl Retry {
    /// A retry without backoff, as after a redirect.
    const fn at_once(cause: ClusterError) -> Self {
        Self { cause, after_ms: None, lost: false, was_late: false, challenges: Vec::new(), time_limit: None }
    }

    /// A retry after the usual backoff.
    pub(super) fn soon(cause: ClusterError) -> Self {
        Self { after_ms: Some(0), ..Self::at_once(cause) }
    }

    pub(in crate::cluster) const fn is_redirect(&self) -> bool {
        self.after_ms.is_none()
    }

    /// Backs off, or returns immediately for a redirect.
    pub(in crate::cluster) async fn wait<N: Net>(self, net: &N, backoff: &mut Backoff) -> Result<()> {
        match self.after_ms {
            Some(ms) => backoff.wait(net, ms, self.cause).await,
            None => backoff.redirect(net, self.cause).await,
        }
    }

    /// Addresses the answer to a new leader's challenge to `key`, because the client's access token may not
    /// cover the region's start key.
    pub(in crate::cluster) fn challenged_at(mut self, key: &Bytes) -> Self {
        for challenge in &mut self.challenges {
            challenge.key = key.clone();
        }
        self
    }

    /// Merges the retry instructions of two concurrent failures: the longer delay, and the challenges of
    /// both.
    pub(in crate::cluster) fn max_delay(self, other: Option<Self>) -> Self {
        let Some(other) = other else { return self };
        let (mut longer, shorter) =
            if other.after_ms > self.after_ms { (other, self) } else { (self, other) };
        longer.challenges.extend(shorter.challenges);
        longer
    }
}

impl<N: Net> Cluster<N> {
    /// Sends `command` to the store of `route`.
    pub(in crate::cluster) async fn try_command(
        &self,
        route: &Route,
        command: Command,
        time_token: u64,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, AttemptError> {
        self.try_request(route, Request { time_token, command: Some(command), ..Request::default() }, backoff)
            .await
    }

    /// Like [`Cluster::try_command`], for a request in which the caller has set further fields.
    pub(in crate::cluster) async fn try_request(
        &self,
        route: &Route,
        request: Request,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, AttemptError> {
        let reads = matches!(request.command, Some(Command::Get(_) | Command::Scan(_) | Command::Run(_)));
        let request = Request {
            under_version: if reads { self.under } else { request.under_version },
            cluster: self.inner.id.load(Ordering::Relaxed),
            region: route.region.id,
            region_version: route.region.version,
            ..self.with_versions(request)
        };
        let writes = request.command.as_ref().is_some_and(crate::cluster::gateway::copies::is_write);

        if request.take_timestamps == 0
            && self.may_use_replica(&request)
            && let Some(answer) = Box::pin(self.try_replica(route, &request, backoff)).await
        {
            return self.keep(answer);
        }

        let result = self.call(&route.address, request, backoff).await;
        // A refusal, too, can report that an earlier attempt has committed.
        if writes && result.is_ok() {
            self.inner.written.lock().note_write(&route.region);
        }

        match result {
            Ok(Answer::Refusal(refusal)) => Err(self.refused(route, refusal)),
            Ok(answer) => {
                self.inner.probes.note_answer(route.store);
                if route.has_failed {
                    self.inner.region_cache.lock().record_success(route);
                    self.inner.outages.lock().record_success(&route.region);
                }
                self.keep(answer)
            }
            Err((cause, lost)) => {
                // An attempt that the caller's deadline cut short says nothing about the store.
                let net = &self.inner.net;
                if matches!(cause, ClusterError::Unreachable { .. }) && (!lost || backoff.left_ms(net) > 0) {
                    self.inner.outages.lock().record(&route.region, route.store, false, net.now_ms());
                }

                let mut cache = self.inner.region_cache.lock();
                if lost {
                    cache.leave_store(route)
                } else {
                    cache.switch_peer(route)
                }
                Err(AttemptError::Retry(Retry { lost, ..Retry::soon(cause) }))
            }
        }
    }

    /// Sends one request to `address`, with the attempt timeout. The flag in the error is true if the request
    /// may have arrived.
    pub(in crate::cluster) async fn call(
        &self,
        address: &str,
        mut request: Request,
        backoff: &Backoff,
    ) -> std::result::Result<Answer, (ClusterError, bool)> {
        let net = &self.inner.net;
        let ms = backoff.try_ms(net, self.inner.options.try_ms.saturating_add(transfer_ms(&request)));
        request.timeout_ms = u32::try_from(ms).unwrap_or(u32::MAX);
        let silent = || Err(Unreachable { sent: true, why: format!("no answer within {ms} ms") });
        match net.call_within(address, request, ms).await.unwrap_or_else(silent) {
            Ok(Response {
                answer: Some(Answer::Refusal(Refusal { why: Some(Why::Denied(why)) })), ..
            }) => Err((ClusterError::Denied { address: address.to_string(), why }, false)),
            Ok(Response { answer: Some(answer), .. }) => Ok(answer),
            Ok(_) => Err((protocol(address, "unknown response type"), true)),
            Err(Unreachable { sent, why }) => {
                Err((ClusterError::Unreachable { address: address.to_string(), why }, sent))
            }
        }
    }

    /// Classifies a store's refusal, and updates the region cache and the record of outages from it.
    fn refused(&self, route: &Route, refusal: Refusal) -> AttemptError {
        let is_up = !matches!(refusal.why, Some(Why::Failed(_) | Why::OtherCluster(_)));
        self.inner.outages.lock().record(&route.region, route.store, is_up, self.inner.net.now_ms());

        let mut region_cache = self.inner.region_cache.lock();
        let address = || route.address.to_string();
        let no_leader = || self.waiting_for(route.region.id, "changing its leader or its range");
        let busy = || Retry::soon(ClusterError::Busy(address()));

        let retry = match refusal.why {
            Some(Why::NotLeader(hint)) if region_cache.update_leader(route, &hint) => {
                Retry::at_once(no_leader())
            }
            Some(Why::NotLeader(_)) => {
                region_cache.switch_peer(route);
                Retry::soon(no_leader())
            }
            Some(Why::RegionChanged(changed)) => {
                let learned = changed
                    .regions
                    .into_iter()
                    .filter(|region| region_cache.learn(region.clone(), 0))
                    .count();
                if learned == 0 {
                    // The store's region descriptors are older than the cached ones, so try another peer.
                    region_cache.switch_peer(route);
                    Retry::soon(no_leader())
                } else {
                    Retry::at_once(no_leader())
                }
            }
            Some(Why::UnknownRegion(_)) => {
                region_cache.switch_peer(route);
                Retry::at_once(no_leader())
            }
            Some(Why::Busy(ms)) => Retry { after_ms: Some(u64::from(ms)), ..busy() },
            Some(Why::Denied(why)) => Retry::soon(ClusterError::Denied { address: address(), why }),
            Some(Why::Deadline(_)) => Retry { was_late: true, ..busy() },
            // The store has not yet learned that the TSO has issued this timestamp.
            Some(Why::TimeAhead(limit)) => Retry { time_limit: Some(limit), ..busy() },
            Some(Why::UnknownOutcome(_)) => Retry { lost: true, ..Retry::soon(no_leader()) },
            Some(Why::OtherCluster(found)) => {
                region_cache.switch_peer(route);
                let expected = self.inner.id.load(Ordering::Relaxed);
                Retry::soon(ClusterError::OtherCluster { address: address(), expected, found })
            }
            // The store may have replicated the command before it failed, and the other replicas may still
            // commit it.
            Some(Why::Failed(why)) => {
                region_cache.switch_peer(route);
                Retry { lost: true, ..Retry::soon(ClusterError::Failed { address: address(), why }) }
            }
            Some(Why::StaleTime(token)) => {
                let challenges = vec![TimestampChallenge { token, key: route.region.start.clone() }];
                Retry { challenges, ..Retry::at_once(ClusterError::Busy(address())) }
            }
            Some(Why::Locked(lock)) => return AttemptError::Refused(TxnRefusal::Locked(lock)),
            Some(Why::Conflict(conflict)) => return AttemptError::Refused(TxnRefusal::Conflict(conflict)),
            Some(Why::RolledBack(_)) => return AttemptError::Refused(TxnRefusal::RolledBack),
            Some(Why::Committed(at)) => return AttemptError::Refused(TxnRefusal::Committed(at)),
            Some(Why::CommitTooLow(least)) => return AttemptError::Refused(TxnRefusal::CommitTooLow(least)),
            Some(Why::Forgotten(start)) => return AttemptError::Refused(TxnRefusal::Forgotten(start)),
            Some(Why::StaleState(version)) => return AttemptError::Fatal(ClusterError::StaleState(version)),
            Some(Why::Repeated(earlier)) => return AttemptError::Fatal(ClusterError::Repeated(earlier)),
            Some(Why::Fenced(mode)) => return AttemptError::Fatal(ClusterError::of_fence(mode)),
            Some(Why::DisksFull(_)) => return AttemptError::Fatal(ClusterError::DisksFull(route.region.id)),
            Some(Why::TooLarge(bytes)) => return AttemptError::Fatal(ClusterError::TooLarge(bytes)),
            Some(Why::Invalid(why)) => return AttemptError::Fatal(ClusterError::Invalid(why)),
            None => {
                return AttemptError::Fatal(protocol(&route.address, "unknown error type"));
            }
        };
        AttemptError::Retry(retry)
    }

    /// Answers the timestamp challenges of new leaders, if there are any, and backs off.
    pub(in crate::cluster) async fn prepare_retry(&self, retry: Retry, backoff: &mut Backoff) -> Result<()> {
        let answers = retry.challenges.iter().map(|challenge| self.answer_challenge(challenge, backoff));
        run_all(answers.collect()).await.into_iter().collect::<Result<()>>()?;
        retry.wait(&self.inner.net, backoff).await
    }

    /// Sends a new leader the fresh timestamp that it asked for, in a no-op write. The command being retried
    /// usually cannot carry a fresh timestamp, because its own timestamp identifies a snapshot or a write
    /// that was already sent.
    async fn answer_challenge(&self, challenge: &TimestampChallenge, backoff: &Backoff) -> Result<()> {
        let start = self.get_timestamps(2, 0, backoff).await?;
        // The write leaves a status record. Under a receipt, that would look like the commit that it stands for.
        let key = if is_receipt(&challenge.key) {
            [&challenge.key[..], &[0]].concat().into()
        } else {
            challenge.key.clone()
        };
        let nothing = Mutation { kind: MutationKind::Check.into(), key, ..Mutation::default() };
        let write = Command::Write(Write { start, mutations: vec![nothing], blind: true });
        let route = self.locate(&challenge.key, &mut backoff.clone()).await?;
        // Ignore the result. If this no-op write is lost, the leader asks for a timestamp again when the
        // original command is retried.
        let _ = self.try_command(&route, write, challenge.token, backoff).await;
        Ok(())
    }

    /// Sends a command to the region of `key`, retrying transient errors until the deadline.
    pub(in crate::cluster) async fn send(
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

/// The time for the values of a write to reach the leader and then its followers, at 32 Mbit/s. An earlier
/// retry would send them again while they are on their way.
fn transfer_ms(request: &Request) -> u64 {
    const BYTES_PER_MS: usize = 4000;
    let mutations = match &request.command {
        Some(Command::Write(write)) => &write.mutations,
        Some(Command::Prewrite(prewrite)) => &prewrite.mutations,
        _ => return 0,
    };
    (2 * mutations.iter().map(|mutation| mutation.value.len()).sum::<usize>() / BYTES_PER_MS) as u64
}

/// Runs all futures, at most [`CONCURRENT_REQUESTS_MAX`] at a time. Returns their results in completion
/// order.
pub(in crate::cluster) fn run_all<T, F: Future<Output = T>>(tries: Vec<F>) -> impl Future<Output = Vec<T>> {
    run_at_most(CONCURRENT_REQUESTS_MAX, tries)
}

/// Like [`run_all`], with `width` at a time.
pub(in crate::cluster) async fn run_at_most<T, F: Future<Output = T>>(width: usize, tries: Vec<F>) -> Vec<T> {
    let mut results = Vec::with_capacity(tries.len());
    let mut waiting = tries.into_iter();
    // A single future needs no task set, which costs allocations and an extra wake-up. The box keeps the
    // futures of all callers small.
    if waiting.len() <= 1 {
        if let Some(only) = waiting.next().map(Box::pin) {
            results.push(only.await);
        }
        return results;
    }
    let mut running: FuturesUnordered<F> = waiting.by_ref().take(width).collect();
    while let Some(result) = running.next().await {
        results.push(result);
        running.extend(waiting.next());
    }
    results
}

/// Builds the error for a response that does not match its request.
pub(in crate::cluster) fn protocol(address: &str, what: &'static str) -> ClusterError {
    ClusterError::Protocol { address: address.to_string(), what }
}
