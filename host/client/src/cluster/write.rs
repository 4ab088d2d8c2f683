//! Writes and commits: in one round where one region has all keys, else in two phases.
//!
//! Who may call it: [`Cluster::write`] for plain writes, [`super::Txn`] for those that depend on a snapshot.
//!
//! 1. The start is the write's id, and its outcome is a row under the first key. So the same write can be sent again after its
//!    answer was lost, and takes effect once.
//! 2. A plain write may go on under another start, but only after the first key said that it will never happen under the old one.
//! 3. After a lost answer the first key is asked alone before the write is cut into several: as a whole it may be there already.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Mutation, MutationKind, Request, Write};

use super::Cluster;
use super::group::{Item, check_key};
use super::lock_resolver::StatusQuery;
use super::region_cache::Route;
use super::send::{AttemptError, TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, NextStep, Result};
use crate::net::Net;
use crate::options::{ONE_PHASE_BYTES, PAIR_BYTES_MAX, WRITE_BYTES_MAX};

/// A write on its way.
#[derive(Debug, Clone)]
pub(super) struct PendingWrite {
    pub(super) start: u64,
    /// When the start was asked for, by [`Net::now_ms`]: its locks live from there.
    pub(super) begun_ms: u64,
    /// In the order of their keys, each key once. Never empty.
    pub(super) mutations: Vec<Mutation>,
    bytes: usize,
    /// It must commit before this cluster time; 0 = at any.
    deadline_ms: u64,
    /// Does not mind what was written after the start.
    blind: bool,
    /// An answer was lost: it may be there as a whole, or still come.
    lost: bool,
}

/// What came of one try.
enum Step {
    Committed(u64),
    /// It will never happen under this start.
    Aborted,
    Retry,
}

impl PendingWrite {
    /// Of several mutations of a key, the last one counts.
    fn new((start, begun_ms): (u64, u64), mut mutations: Vec<Mutation>, blind: bool) -> Result<Self> {
        // The sort keeps the order of equal keys.
        mutations.sort_by(|a, b| a.key.cmp(&b.key));
        mutations.dedup_by(|later, earlier| {
            let is_same = later.key == earlier.key;
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });
        mutations.iter().try_for_each(|mutation| check_key(&mutation.key))?;
        if mutations.iter().any(|mutation| mutation.bytes() > PAIR_BYTES_MAX) {
            return Err(ClusterError::TooLarge(PAIR_BYTES_MAX as u64));
        }
        let bytes = mutations.iter().map(Item::bytes).sum();
        if bytes > WRITE_BYTES_MAX {
            return Err(ClusterError::TooLarge(WRITE_BYTES_MAX as u64));
        }
        Ok(Self { start, begun_ms, mutations, bytes, deadline_ms: 0, blind, lost: false })
    }

    /// The key that decides.
    pub(super) fn primary(&self) -> &Bytes {
        &self.mutations[0].key
    }

    /// The request for a command that decides it.
    pub(super) fn commit_request(&self, command: Command) -> Request {
        Request { command: Some(command), commit_before_ms: self.deadline_ms, ..Request::default() }
    }

    fn fits_one_phase(&self, route: &Route) -> bool {
        let last = self.mutations.last().is_some_and(|mutation| route.covers(&mutation.key));
        last && (self.bytes <= ONE_PHASE_BYTES || self.mutations.len() == 1)
    }
}

impl<N: Net> Cluster<N> {
    /// Writes all of `mutations` or none: the commit timestamp. Who else writes the same keys at the same time does not matter.
    /// Of several mutations of one key, the last one counts.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn write(&self, mutations: Vec<Mutation>) -> Result<u64> {
        self.write_with(|_| mutations).await
    }

    /// The same, for values whose expiry counts from now: `make` is given cluster time, in milliseconds.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn write_with(&self, make: impl FnOnce(u64) -> Vec<Mutation> + Send) -> Result<u64> {
        let mut backoff = self.backoff();
        let begun_ms = self.inner.net.now_ms();
        let start = self.get_timestamps(2, 0, &backoff).await?;
        let mutations = make(nokv_percolator::unix_ms(start));
        if mutations.iter().any(|mutation| mutation.kind() == MutationKind::Check) {
            return Err(ClusterError::Invalid(
                "a plain write depends on nothing: use a transaction".to_string(),
            ));
        }
        if mutations.is_empty() {
            return Ok(start);
        }
        self.execute_write(PendingWrite::new((start, begun_ms), mutations, true)?, &mut backoff).await
    }

    /// Commits what depends on the snapshot at `start`.
    pub(super) async fn commit_txn(
        &self,
        (start, begun_ms): (u64, u64),
        mutations: Vec<Mutation>,
        deadline_ms: u64,
    ) -> Result<u64> {
        let pending = PendingWrite { deadline_ms, ..PendingWrite::new((start, begun_ms), mutations, false)? };
        self.execute_write(pending, &mut self.backoff()).await
    }

    /// Writes it, or says why not.
    async fn execute_write(&self, mut pending: PendingWrite, backoff: &mut Backoff) -> Result<u64> {
        match self.retry_write(&mut pending, backoff).await {
            // What passes by itself says nothing about the try whose answer was lost.
            Err(why) if pending.lost && why.next_step() != NextStep::BeginAgain => {
                Err(ClusterError::OutcomeUnknown { start: pending.start, why: Box::new(why) })
            }
            result => result,
        }
    }

    async fn retry_write(&self, pending: &mut PendingWrite, backoff: &mut Backoff) -> Result<u64> {
        loop {
            let route = self.locate(pending.primary(), backoff).await?;
            let step = if pending.fits_one_phase(&route) {
                self.commit_one_phase(pending, &route, backoff).await?
            } else if pending.lost {
                self.check_lost_write(pending, backoff).await?
            } else {
                match self.commit_two_phase(pending, backoff).await {
                    Ok(commit) => Step::Committed(commit),
                    // Others were faster. A plain write comes after them.
                    Err(error) if pending.blind && error.is_contention() => {
                        backoff.wait(&self.inner.net, 0, error).await?;
                        Step::Aborted
                    }
                    Err(error) => return Err(error),
                }
            };
            match step {
                Step::Committed(commit) => return Ok(commit),
                Step::Aborted if pending.blind => {
                    pending.lost = false;
                    pending.begun_ms = self.inner.net.now_ms();
                    pending.start = self.get_timestamps(2, 0, backoff).await?;
                }
                Step::Aborted => return Err(ClusterError::RolledBack),
                Step::Retry => {}
            }
        }
    }

    async fn commit_one_phase(
        &self,
        pending: &mut PendingWrite,
        route: &Route,
        backoff: &mut Backoff,
    ) -> Result<Step> {
        let &mut PendingWrite { start, blind, .. } = pending;
        let write = Command::Write(Write { start, mutations: pending.mutations.clone(), blind });
        match self.try_request(route, pending.commit_request(write), backoff).await {
            Ok(Answer::Written(written)) => {
                // Until the control region has passed it, nobody may be told.
                pending.lost = true;
                self.advance_tso(written.pass, backoff).await?;
                Ok(Step::Committed(written.commit))
            }
            Ok(_) => {
                pending.lost = true;
                Err(protocol(&route.address, "no commit timestamp to a write"))
            }
            Err(AttemptError::Fatal(error)) => Err(error),
            Err(AttemptError::Retry(mut retry)) => {
                if let Some(challenge) = &mut retry.challenge {
                    // The client's token may not cover any other key of the region.
                    challenge.key = pending.primary().clone();
                }
                pending.lost |= retry.lost;
                // Under the same start: a copy of the command may still be on its way.
                self.prepare_retry(retry, backoff).await.map(|()| Step::Retry)
            }
            Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                self.resolve_for_write(lock, backoff).await?;
                Ok(Step::Retry)
            }
            Err(AttemptError::Refused(TxnRefusal::RolledBack)) => Ok(Step::Aborted),
            Err(AttemptError::Refused(TxnRefusal::Forgotten(_))) if !pending.lost => Ok(Step::Aborted),
            Err(AttemptError::Refused(TxnRefusal::Committed(commit))) => {
                self.committed(pending, commit, backoff).await
            }
            Err(AttemptError::Refused(refused)) => Err(refused.into_error()),
        }
    }

    /// An earlier try did it, and nobody made sure yet that later timestamps are above.
    async fn committed(&self, pending: &mut PendingWrite, commit: u64, backoff: &Backoff) -> Result<Step> {
        pending.lost = true;
        self.advance_tso(commit, backoff).await?;
        Ok(Step::Committed(commit))
    }

    /// Has the write happened? If not, it never will under this start.
    async fn check_lost_write(&self, pending: &mut PendingWrite, backoff: &mut Backoff) -> Result<Step> {
        let now = self.get_timestamps(1, 0, backoff).await?;
        let query = StatusQuery { now, push: 0, ttl_ms: 0 };
        match self.check_txn(pending.primary(), pending.start, query, backoff).await? {
            Status::Committed(commit) => self.committed(pending, commit, backoff).await,
            Status::RolledBack(_) => Ok(Step::Aborted),
            Status::AliveMs(_) | Status::NotLockedYet(_) => {
                let locked = ClusterError::Locked { key: pending.primary().clone(), start: pending.start };
                backoff.wait(&self.inner.net, 0, locked).await?;
                Ok(Step::Retry)
            }
        }
    }
}
