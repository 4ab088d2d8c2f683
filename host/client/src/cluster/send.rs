//! One command, one try, and what the answer means for the next one.
//!
//! Who may call it: the other files of the core, with a command that may be carried out twice under the same start.
//!
//! 1. After [`Miss::Again`] the routes are better than before: find the regions of the keys again, then repeat.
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
use super::routes::Route;
use crate::error::{ClusterError, Result};
use crate::net::{Net, Unreachable, within};
use crate::options::REQUESTS_AT_ONCE;
use crate::patience::Patience;

/// Why a try brought no answer.
#[derive(Debug)]
pub(super) enum Miss {
    /// It has nothing to do with the command. Repeat it.
    Again(Again),
    /// The rules of transactions refuse it. Nothing was written.
    Refused(Refused),
    /// Repeating it now does not help.
    Never(ClusterError),
}

/// How to repeat a command.
#[derive(Debug)]
pub(super) struct Again {
    cause: ClusterError,
    /// Not before so many milliseconds; `None`: at once, because it is known now where to go.
    after_ms: Option<u64>,
    /// It may have been carried out.
    pub(super) lost: bool,
    /// A new leader has to see a timestamp from after this answer first.
    pub(super) stale: Option<Stale>,
    /// The command has a timestamp above this one, the highest that the store knows of.
    pub(super) time_limit: Option<u64>,
}

/// What a new leader asks for, because earlier leaders may have served readers at higher timestamps than it knows.
#[derive(Debug)]
pub(super) struct Stale {
    /// Goes with the timestamp.
    pub(super) token: u64,
    /// A key of the region.
    pub(super) key: Bytes,
}

/// What the rules of transactions say against a command.
#[derive(Debug)]
pub(super) enum Refused {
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

impl Refused {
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

impl Again {
    const fn at_once(cause: ClusterError) -> Self {
        Self { cause, after_ms: None, lost: false, stale: None, time_limit: None }
    }

    pub(super) fn soon(cause: ClusterError) -> Self {
        Self { after_ms: Some(0), ..Self::at_once(cause) }
    }

    /// Waits as it says.
    pub(super) async fn wait<N: Net>(self, net: &N, patience: &mut Patience) -> Result<()> {
        match self.after_ms {
            Some(ms) => patience.pause(net, ms, self.cause).await,
            None => patience.hop(net, self.cause).await,
        }
    }

    /// Of two that failed together, the one that has more to do before the next try.
    pub(super) fn or_longer(self, other: Option<Self>) -> Self {
        match other {
            Some(other)
                if (other.stale.is_some(), other.after_ms) > (self.stale.is_some(), self.after_ms) =>
            {
                other
            }
            _ => self,
        }
    }
}

impl<N: Net> Cluster<N> {
    /// Sends `command` to the store of `route`.
    pub(super) async fn try_at(
        &self,
        route: &Route,
        command: Command,
        time_token: u64,
        patience: &Patience,
    ) -> std::result::Result<Answer, Miss> {
        self.try_request(
            route,
            Request { time_token, command: Some(command), ..Request::default() },
            patience,
        )
        .await
    }

    /// The same for a command that comes with other fields of a request.
    pub(super) async fn try_request(
        &self,
        route: &Route,
        request: Request,
        patience: &Patience,
    ) -> std::result::Result<Answer, Miss> {
        let request = Request {
            cluster: self.inner.id.load(Ordering::Relaxed),
            region: route.region.id,
            region_version: route.region.version,
            ..request
        };
        if let Some(answer) = self.try_replica(route, &request, patience).await {
            return Ok(answer);
        }
        match self.call(&route.address, request, patience).await {
            Ok(Answer::Refusal(refusal)) => Err(self.refused(route, refusal)),
            Ok(answer) => {
                self.inner.routes.lock().served(route);
                Ok(answer)
            }
            Err((cause, lost)) => {
                self.inner.routes.lock().turn(route);
                Err(Miss::Again(Again { lost, ..Again::soon(cause) }))
            }
        }
    }

    /// An answer of the store at `address`, or why there is none, and whether the request may have arrived.
    pub(super) async fn call(
        &self,
        address: &str,
        mut request: Request,
        patience: &Patience,
    ) -> std::result::Result<Answer, (ClusterError, bool)> {
        let net = &self.inner.net;
        let ms = patience.try_ms(net, self.inner.options.try_ms);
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

    fn refused(&self, route: &Route, refusal: Refusal) -> Miss {
        let mut routes = self.inner.routes.lock();
        let address = || route.address.to_string();
        let no_leader = ClusterError::NoLeader(route.region.id);
        let busy = || Again::soon(ClusterError::Busy(address()));
        let again = match refusal.why {
            Some(Why::NotLeader(hint)) if routes.hint(route, &hint) => Again::at_once(no_leader),
            Some(Why::NotLeader(_)) => {
                routes.turn(route);
                Again::soon(no_leader)
            }
            Some(Why::RegionChanged(changed)) => {
                let learned =
                    changed.regions.into_iter().filter(|region| routes.learn(region.clone(), 0)).count();
                if learned == 0 {
                    // The store is behind the client.
                    routes.turn(route);
                    Again::soon(no_leader)
                } else {
                    Again::at_once(no_leader)
                }
            }
            Some(Why::UnknownRegion(_)) => {
                routes.turn(route);
                Again::at_once(no_leader)
            }
            Some(Why::Busy(ms)) => Again { after_ms: Some(u64::from(ms)), ..busy() },
            Some(Why::Denied(why)) => Again::soon(ClusterError::Denied { address: address(), why }),
            Some(Why::Deadline(_)) => busy(),
            // The store has not heard of the newest timestamps yet.
            Some(Why::TimeAhead(limit)) => Again { time_limit: Some(limit), ..busy() },
            Some(Why::UnknownOutcome(_)) => Again { lost: true, ..Again::soon(no_leader) },
            Some(Why::OtherCluster(found)) => {
                routes.turn(route);
                let expected = self.inner.id.load(Ordering::Relaxed);
                Again::soon(ClusterError::OtherCluster { address: address(), expected, found })
            }
            // What it had sent to the others before may still be committed by them.
            Some(Why::Failed(why)) => {
                routes.turn(route);
                Again { lost: true, ..Again::soon(ClusterError::Failed { address: address(), why }) }
            }
            Some(Why::StaleTime(token)) => {
                let stale = Some(Stale { token, key: route.region.start.clone() });
                Again { stale, ..Again::at_once(ClusterError::Busy(address())) }
            }
            Some(Why::Locked(lock)) => return Miss::Refused(Refused::Locked(lock)),
            Some(Why::Conflict(conflict)) => return Miss::Refused(Refused::Conflict(conflict)),
            Some(Why::RolledBack(_)) => return Miss::Refused(Refused::RolledBack),
            Some(Why::Committed(at)) => return Miss::Refused(Refused::Committed(at)),
            Some(Why::CommitTooLow(least)) => return Miss::Refused(Refused::CommitTooLow(least)),
            Some(Why::Forgotten(start)) => return Miss::Refused(Refused::Forgotten(start)),
            Some(Why::DisksFull(_)) => return Miss::Never(ClusterError::DisksFull(route.region.id)),
            Some(Why::TooLarge(bytes)) => return Miss::Never(ClusterError::TooLarge(bytes)),
            Some(Why::Invalid(why)) => return Miss::Never(ClusterError::Invalid(why)),
            None => {
                return Miss::Never(protocol(&route.address, "a refusal that this version does not know"));
            }
        };
        Miss::Again(again)
    }

    /// Does what has to be done before the next try.
    pub(super) async fn go_on(&self, again: Again, patience: &mut Patience) -> Result<()> {
        if let Some(stale) = &again.stale {
            self.show_time(stale, patience).await?;
        }
        again.wait(&self.inner.net, patience).await
    }

    /// Shows a new leader a new timestamp. Most commands can't: theirs is that of a snapshot, or the id of a write that was sent
    /// before. So a write that changes nothing brings one.
    async fn show_time(&self, stale: &Stale, patience: &mut Patience) -> Result<()> {
        let start = self.time(2, 0, patience).await?;
        let nothing =
            Mutation { kind: MutationKind::Check.into(), key: stale.key.clone(), ..Mutation::default() };
        let write = Command::Write(Write { start, mutations: vec![nothing], blind: true });
        let route = self.locate(&stale.key, patience).await?;
        // Any answer will do. If none came, the command is refused once more, and this is repeated.
        let _ = self.try_at(&route, write, stale.token, patience).await;
        Ok(())
    }

    /// Sends a command to the region of `key` until it is answered, or refused by the rules.
    pub(super) async fn send(
        &self,
        key: &Bytes,
        command: &Command,
        patience: &mut Patience,
    ) -> Result<std::result::Result<Answer, Refused>> {
        loop {
            let route = self.locate(key, patience).await?;
            match self.try_at(&route, command.clone(), 0, patience).await {
                Ok(answer) => return Ok(Ok(answer)),
                Err(Miss::Refused(refused)) => return Ok(Err(refused)),
                Err(Miss::Never(error)) => return Err(error),
                Err(Miss::Again(again)) => self.go_on(again, patience).await?,
            }
        }
    }
}

/// Runs `tries` to their ends, a bounded number of them at the same time.
pub(super) async fn run_all<T, F: Future<Output = T>>(tries: Vec<F>) -> Vec<T> {
    let mut results = Vec::with_capacity(tries.len());
    let mut waiting = tries.into_iter();
    let mut running: FuturesUnordered<F> = waiting.by_ref().take(REQUESTS_AT_ONCE).collect();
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
