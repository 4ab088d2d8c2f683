//! The write path: one-phase commit if one region holds all keys, otherwise two-phase commit.
//!
//! [`Cluster::write`] uses it for blind writes, and [`crate::cluster::Txn`] for writes that depend on a
//! snapshot.
//!
//! 1. A write is identified by its start timestamp, and its status is recorded under the primary key.
//!    Resending it after a lost response is therefore idempotent.
//! 2. A blind write may restart with a new start timestamp, but only once the primary key confirms that the
//!    old one can never commit.
//! 3. After a lost one-phase response, the client checks the status before it switches to two-phase commit,
//!    because the write may already have committed.

use nokv_formats::CfId;
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Mutation, MutationKind, Request, Write};

use super::lock_resolver::{StatusQuery, locked};
use super::range_check::RangeCheck;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::group::{Item, check_key};
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{AttemptError, TxnRefusal, protocol};
use crate::error::{ClusterError, NextStep, Result};
use crate::net::Net;
use crate::options::{ONE_PHASE_BYTES, PAIR_BYTES_MAX, WRITE_BYTES_MAX};

/// What a transaction's commit depends on, besides the keys of its mutations.
#[derive(Debug, Clone, Default)]
pub(in crate::cluster) struct Conditions {
    /// The write must commit before this cluster time, in milliseconds; 0 = no deadline.
    pub(in crate::cluster) deadline_ms: u64,
    /// The write must not commit before this cluster time, in milliseconds. Unless it is 0, it requires
    /// two-phase commit.
    pub(in crate::cluster) earliest_ms: u64,
    /// Ranges that must not change before the commit. They require two-phase commit.
    pub(in crate::cluster) ranges: Vec<RangeCheck>,
    /// Whether the client itself reads the checked keys at the commit timestamp and enforces the deadline.
    /// Requires two-phase commit.
    pub(in crate::cluster) reads_checks: bool,
    /// The id of the range lease that the transaction owns; 0 = none.
    pub(in crate::cluster) lease: u64,
}

impl Conditions {
    /// Returns whether the client validates the transaction after its prewrites, for one exact commit
    /// timestamp.
    pub(in crate::cluster) const fn need_validation(&self) -> bool {
        self.reads_checks || !self.ranges.is_empty() || self.earliest_ms != 0
    }
}

/// The state of a write across its retries.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct PendingWrite {
    pub(in crate::cluster) start: u64,
    /// The monotonic time ([`Net::now_ms`]) at which the start timestamp was requested. Lock TTLs count from
    /// this time.
    pub(in crate::cluster) begun_ms: u64,
    /// The write's mutations, without duplicate keys. Never empty. They are sorted by key, except that a receipt
    /// or the key of [`PendingWrite::lead_with`] comes first.
    pub(in crate::cluster) mutations: Vec<Mutation>,
    bytes: usize,
    pub(in crate::cluster) conditions: Conditions,
    /// True if the write skips the check for write conflicts.
    blind: bool,
    /// True if a response was lost, so the write may have committed or may still commit.
    lost: bool,
    /// See [`Cluster::on_reserve`].
    uses_reserve: bool,
    /// If set, no other key is committed together with the primary key.
    pub(super) commits_primary_alone: bool,
}

/// The result of one write attempt.
enum Step {
    Committed(u64),
    /// The write can never commit with this start timestamp.
    Aborted,
    Retry,
}

impl PendingWrite {
    /// Sorts and validates the mutations. Of several mutations of one key, the last one wins.
    fn new(start: u64, begun_ms: u64, mut mutations: Vec<Mutation>, blind: bool) -> Result<Self> {
        // The sort is stable, so mutations of the same key stay in order.
        mutations.sort_by(|a, b| a.key.cmp(&b.key));
        mutations.dedup_by(|later, earlier| {
            let is_same = later.key == earlier.key;
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });

        for mutation in &mutations {
            check_key(&mutation.key)?;
        }
        if mutations.iter().any(|mutation| mutation.bytes() > PAIR_BYTES_MAX) {
            return Err(ClusterError::TooLarge(PAIR_BYTES_MAX as u64));
        }
        let bytes = mutations.iter().map(Item::bytes).sum();
        if bytes > WRITE_BYTES_MAX {
            return Err(ClusterError::TooLarge(WRITE_BYTES_MAX as u64));
        }

        if let Some(at) = mutations.iter().position(Mutation::is_receipt) {
            mutations[..=at].rotate_right(1);
        }

        let conditions = Conditions::default();
        Ok(Self {
            start,
            begun_ms,
            mutations,
            bytes,
            conditions,
            blind,
            lost: false,
            uses_reserve: false,
            commits_primary_alone: false,
        })
    }

    /// Makes `key` the primary key of a two-phase commit, and commits it alone.
    pub(in crate::cluster) fn lead_with(&mut self, key: &Bytes) {
        let at = self.mutations.partition_point(|mutation| mutation.key < *key);
        self.mutations[..=at].rotate_right(1);
        self.commits_primary_alone = true;
    }

    /// Returns the primary key, which is the first key.
    pub(in crate::cluster) fn primary(&self) -> &Bytes {
        &self.mutations[0].key
    }

    /// Wraps a prewrite or a committing command in a request that carries the write's conditions.
    pub(in crate::cluster) fn request(&self, command: Command, under_version: Option<u64>) -> Request {
        let Conditions { deadline_ms: commit_before_ms, lease, .. } = self.conditions;
        let command = Some(command);
        let uses_reserve = self.uses_reserve;
        Request { command, commit_before_ms, lease, under_version, uses_reserve, ..Request::default() }
    }

    fn fits_one_phase(&self, route: &Route) -> bool {
        // The route is that of the primary key, and the other keys are sorted.
        let others = &self.mutations[1..];
        let is_in_region = others.first().into_iter().chain(others.last()).all(|m| route.covers(&m.key));
        let is_single = self.mutations.iter().filter(|mutation| !mutation.is_receipt()).nth(1).is_none();
        is_in_region && !self.conditions.need_validation() && (self.bytes <= ONE_PHASE_BYTES || is_single)
    }
}

impl<N: Net> Cluster<N> {
    /// Applies `mutations` atomically and returns the commit timestamp. This is a blind write: concurrent
    /// writes to the same keys cause no conflict. Of several mutations of one key, the last one wins.
    ///
    /// # Errors
    /// [`ClusterError::OutcomeUnknown`] if the write may have been applied. After any other error, such as
    /// [`ClusterError::TooLarge`], nothing was written.
    pub async fn write(&self, mutations: Vec<Mutation>) -> Result<u64> {
        self.write_with(|_| mutations).await
    }

    /// Like [`Cluster::write`], for values with a relative TTL: `make` receives the current cluster time in
    /// milliseconds.
    ///
    /// # Errors
    /// See [`Cluster::write`].
    pub async fn write_with(&self, make: impl FnOnce(u64) -> Vec<Mutation> + Send) -> Result<u64> {
        self.write_plain(None, make).await
    }

    /// Like [`Cluster::write_with`]. Fails if `SWAPDB` has replaced the family `cf`.
    pub(crate) async fn write_plain(
        &self,
        cf: Option<CfId>,
        make: impl FnOnce(u64) -> Vec<Mutation> + Send,
    ) -> Result<u64> {
        let mut backoff = self.backoff();
        let begun_ms = self.inner.net.now_ms();
        let start = self.checked_timestamps(2, &backoff).await?;
        if let Some(cf) = cf {
            self.check_family(cf).await?;
        }

        let mutations = make(nokv_percolator::unix_ms(start));
        if mutations.iter().any(|mutation| mutation.kind() == MutationKind::Check) {
            return Err(ClusterError::Invalid(
                "a plain write cannot contain a check: use a transaction".to_string(),
            ));
        }
        if mutations.is_empty() {
            return Ok(start);
        }
        self.write_at(start, begun_ms, mutations, &mut backoff).await
    }

    /// Commits a blind write that owns the timestamps `start` and `start` + 1, which were requested at
    /// `begun_ms`.
    pub(in crate::cluster) async fn write_at(
        &self,
        start: u64,
        begun_ms: u64,
        mutations: Vec<Mutation>,
        backoff: &mut Backoff,
    ) -> Result<u64> {
        let pending = PendingWrite::new(start, begun_ms, mutations, true)?;
        self.execute_write(PendingWrite { uses_reserve: self.uses_reserve, ..pending }, backoff).await
    }

    /// Commits the mutations of a transaction. `begun_ms` is the time before its `start` timestamp was
    /// requested.
    pub(in crate::cluster) async fn commit_txn(
        &self,
        start: u64,
        begun_ms: u64,
        mutations: Vec<Mutation>,
        conditions: Conditions,
    ) -> Result<u64> {
        self.execute_write(self.pending_txn(start, begun_ms, mutations, conditions)?, &mut self.backoff())
            .await
    }

    /// Builds the pending write of a transaction. Fails if the transaction can no longer commit.
    pub(in crate::cluster) fn pending_txn(
        &self,
        start: u64,
        begun_ms: u64,
        mutations: Vec<Mutation>,
        conditions: Conditions,
    ) -> Result<PendingWrite> {
        self.check_shared_version()?;
        if self.inner.net.now_ms() >= self.until_ms {
            return Err(ClusterError::DeadlinePassed);
        }
        Ok(PendingWrite {
            conditions,
            uses_reserve: self.uses_reserve,
            ..PendingWrite::new(start, begun_ms, mutations, false)?
        })
    }

    /// Runs the write with retries. Reports a failure after a lost response as an unknown outcome.
    async fn execute_write(&self, mut pending: PendingWrite, backoff: &mut Backoff) -> Result<u64> {
        match self.retry_write(&mut pending, backoff).await {
            // After a lost response, only a conflict, a rollback, a stale version or the fence proves that the
            // write did not commit. Report any other error as an unknown outcome.
            Err(why) if pending.lost && why.next_step() != NextStep::BeginAgain && !why.is_of_fence() => {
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
                // A lost one-phase attempt may have committed, so its status must be known before two-phase
                // commit begins.
                Box::pin(self.check_lost_write(pending, backoff)).await?
            } else {
                match Box::pin(self.commit_two_phase(pending, backoff)).await {
                    Ok(commit) => Step::Committed(commit),
                    // A blind write that loses to another transaction restarts with a new timestamp.
                    Err(error) if pending.blind && error.is_contention() => {
                        backoff.wait(&self.inner.net, 0, error).await?;
                        Step::Aborted
                    }
                    Err(error) => return Err(error),
                }
            };

            match step {
                Step::Committed(commit) => return Ok(commit),
                Step::Aborted if pending.blind && !self.has_caller_left() => {
                    pending.lost = false;
                    pending.begun_ms = self.inner.net.now_ms();
                    pending.start = self.checked_timestamps(2, backoff).await?;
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
        let lost = pending.lost.then(|| (pending.primary(), start));

        match self.try_commit(route, pending.request(write, self.under), lost, backoff).await {
            Ok(Answer::Written(written)) => {
                // The write has committed, but may be acknowledged only after the TSO has passed its
                // timestamp. If that fails, the outcome is unknown.
                pending.lost = true;
                self.advance_tso(written.pass, backoff).await?;
                Ok(Step::Committed(written.commit))
            }
            Ok(_) => {
                pending.lost = true;
                Err(protocol(&route.address, "expected a commit timestamp"))
            }
            Err(AttemptError::Fatal(error)) => Err(error),
            Err(AttemptError::Retry(retry)) => {
                let retry = retry.challenged_at(pending.primary());
                pending.lost |= retry.lost;
                // Retry with the same start timestamp, because the previous attempt may still be in flight.
                Box::pin(self.prepare_retry(retry, backoff)).await?;
                Ok(Step::Retry)
            }
            Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                if let Some(alive) = Box::pin(self.resolve_finished(vec![lock], backoff)).await?.pop() {
                    backoff.wait(&self.inner.net, 0, locked(alive)).await?;
                }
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

    /// Finishes a write that an earlier attempt already committed: advances the TSO past the commit
    /// timestamp, then reports success.
    async fn committed(&self, pending: &mut PendingWrite, commit: u64, backoff: &Backoff) -> Result<Step> {
        pending.lost = true;
        self.advance_tso(commit, backoff).await?;
        Ok(Step::Committed(commit))
    }

    /// Checks whether a write with a lost response has committed. If not, the check rolls it back so that it
    /// never can.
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
