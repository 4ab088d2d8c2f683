//! Two-phase commit, for writes that span regions or are too large for one command.
//!
//! ```text
//! a. prewrite      lock every key and store its value, in all regions in parallel
//! b. commit        commit the primary key: this is the commit point
//! c. secondaries   commit the other keys in the background; until then, readers check the primary
//! ```
//! 1. The commit timestamp is requested after the last prewrite has succeeded. Key ranges are validated at
//!    it.
//! 2. After a failed prewrite, nothing ever commits with this start timestamp, and the locks are rolled back
//!    in the background.
//! 3. If two transactions wait for each other's locks, the younger one aborts.

use nokv_percolator::unix_ms;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Commit, Mutation, Prewrite, TxnStatus};
use nokv_proto::{Bytes, SECONDARIES_BYTES_MAX};

use super::finished::Resolution;
use super::lock_resolver::locked;
use super::write::PendingWrite;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::group::{Group, Item};
use crate::cluster::routing::send::{AttemptError, TxnRefusal, protocol, run_at_most};
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};
use crate::options::{
    CONCURRENT_REQUESTS_MAX, DEADLOCK_WAIT_MS, ONE_PHASE_BYTES, REQUEST_BYTES, REQUEST_KEYS_MAX,
    SMALL_REQUESTS_MAX,
};

/// A key that the transaction has locked, with the size in bytes of the write that commits it.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct LockedKey {
    pub(in crate::cluster) key: Bytes,
    pub(in crate::cluster) bytes: usize,
}

impl LockedKey {
    fn of(mutation: &Mutation) -> Self {
        Self { key: mutation.key.clone(), bytes: mutation.bytes() }
    }
}

impl Item for LockedKey {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Returns how many of these requests may be in flight at once. Those of a small transaction are sent
/// together, so that each node gets them in one message, and replicates them with one batch and one sync.
fn width_for<T: Item>(groups: &[Group<T>]) -> usize {
    let bytes: usize = groups.iter().flat_map(|group| &group.items).map(Item::bytes).sum();
    if bytes <= REQUEST_BYTES { SMALL_REQUESTS_MAX } else { CONCURRENT_REQUESTS_MAX }
}

/// The progress of committing the primary key.
struct Attempt {
    /// The commit timestamp to ask for.
    commit: u64,
    /// True if a response was lost, so the transaction may have committed.
    lost: bool,
    /// One written key of each prewrite.
    prewritten: Vec<Bytes>,
}

/// The result of one attempt to commit the primary key.
enum Step {
    /// The commit timestamp, and the keys that are still locked.
    Committed(u64, Vec<LockedKey>),
    /// A reader has raised the minimum commit timestamp to this value.
    Pushed(u64),
    Retry,
}

impl<N: Net> Cluster<N> {
    /// Runs two-phase commit and returns the commit timestamp.
    pub(super) async fn commit_two_phase(
        &self,
        pending: &PendingWrite,
        backoff: &mut Backoff,
    ) -> Result<u64> {
        let decided = async {
            let ttl_ms = self.lock_ttl_ms(pending, backoff);
            let prewritten = self.prewrite(pending, &pending.mutations, ttl_ms, backoff).await?;
            let commit = self.commit_timestamp(pending, backoff).await?;
            self.commit_primary_batch(pending, commit, prewritten, backoff).await
        };
        let decided = decided.await;
        self.finish_two_phase(pending, decided, backoff).await
    }

    /// Resolves the remaining locks, given the result of [`Cluster::commit_primary_batch`] or an earlier
    /// error.
    pub(in crate::cluster) async fn finish_two_phase(
        &self,
        pending: &PendingWrite,
        decided: Result<(u64, Vec<LockedKey>)>,
        backoff: &Backoff,
    ) -> Result<u64> {
        let start = pending.start;
        let primary = pending.primary().clone();

        match decided {
            Ok((commit, rest)) => {
                self.finish(Resolution { start, primary, commit: Some(commit), is_own: true }, rest, backoff)
                    .await;
                Ok(commit)
            }
            // The transaction may have committed, so do not roll back. Other clients will resolve the locks.
            Err(error @ ClusterError::OutcomeUnknown { .. }) => Err(error),
            Err(error) => {
                self.finish(
                    Resolution { start, primary, commit: None, is_own: true },
                    pending.mutations.iter().map(LockedKey::of).collect(),
                    backoff,
                )
                .await;
                Err(error)
            }
        }
    }

    /// The time to live of locks that are taken now, counted from the start timestamp.
    pub(in crate::cluster) fn lock_ttl_ms(&self, pending: &PendingWrite, backoff: &Backoff) -> u64 {
        let net = &self.inner.net;
        let age_ms = net.now_ms().saturating_sub(pending.begun_ms);
        // Validation scans the ranges twice, and reading them once took at most the transaction's age.
        let validation_ms = if pending.conditions.need_validation() {
            age_ms.saturating_mul(2).min(backoff.left_ms(net))
        } else {
            0
        };
        // Locks count from the start timestamp, as this wait does.
        let locked_ms = age_ms.max(pending.conditions.earliest_ms.saturating_sub(unix_ms(pending.start)));
        locked_ms.saturating_add(validation_ms).saturating_add(self.inner.options.lock_ms)
    }

    /// Locks the keys of `mutations`, which are among those of `pending`. Returns one written key of each
    /// prewrite, as many as a status record keeps. An empty key stands for the rest.
    pub(in crate::cluster) async fn prewrite(
        &self,
        pending: &PendingWrite,
        mutations: &[Mutation],
        ttl_ms: u64,
        backoff: &mut Backoff,
    ) -> Result<Vec<Bytes>> {
        let net = &self.inner.net;
        let mut remaining = mutations.to_vec();
        let mut yield_at = None;
        let mut prewritten = Vec::new();
        let mut bytes = 0;

        while !remaining.is_empty() {
            remaining.sort_by(|a, b| a.key.cmp(&b.key));
            // Every lock stores the primary key, which counts towards the request size.
            let groups = self.group(remaining, pending.primary().len(), backoff).await?;

            let mut retry = None;
            let mut locks = Vec::new();
            let mut failure = None;
            remaining = Vec::new();
            // Wait for all prewrites, so that none is still in flight when a rollback starts.
            for (group, answer) in self.send_prewrites(pending, groups, ttl_ms, backoff).await {
                match answer {
                    Ok(_) => {
                        let written = group.into_iter().find(Mutation::writes);
                        bytes += written.as_ref().map_or(0, |m| m.key.len() + 2);
                        if bytes <= SECONDARIES_BYTES_MAX {
                            prewritten.extend(written.map(|m| m.key));
                        }
                        continue;
                    }
                    Err(AttemptError::Retry(other)) => {
                        retry = Some(other.challenged_at(&group[0].key).max_delay(retry))
                    }
                    Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => locks.push(lock),
                    Err(AttemptError::Refused(refused)) => failure = Some(refused.into_error()),
                    Err(AttemptError::Fatal(error)) => failure = Some(error),
                }
                remaining.extend(group);
            }
            if let Some(failure) = failure {
                return Err(failure);
            }

            let holds_any = remaining.len() < pending.mutations.len();
            let alive = self.resolve_finished(locks, backoff).await?;
            if let Some(oldest) = alive.into_iter().min_by_key(|lock| lock.start) {
                // To break deadlocks, a transaction that holds locks waits for an older one only briefly.
                let now_ms = net.now_ms();
                let may_deadlock = holds_any && oldest.start < pending.start;
                if may_deadlock && now_ms >= *yield_at.get_or_insert(now_ms + DEADLOCK_WAIT_MS) {
                    return Err(locked(oldest));
                }
                backoff.wait(net, 0, locked(oldest)).await?;
            }
            if let Some(retry) = retry {
                self.prepare_retry(retry, backoff).await?;
            }
        }

        if bytes > SECONDARIES_BYTES_MAX {
            prewritten.push(Bytes::new());
        }
        Ok(prewritten)
    }

    async fn send_prewrites(
        &self,
        pending: &PendingWrite,
        groups: Vec<Group<Mutation>>,
        ttl_ms: u64,
        backoff: &Backoff,
    ) -> Vec<(Vec<Mutation>, std::result::Result<Answer, AttemptError>)> {
        let width = width_for(&groups);
        let tries = groups.into_iter().map(|Group { route, items }| async move {
            let start = pending.start;
            let primary = pending.primary().clone();
            let prewrite = Command::Prewrite(Prewrite { start, primary, mutations: items.clone(), ttl_ms });
            (items, self.try_request(&route, pending.request(prewrite, self.under), backoff).await)
        });
        run_at_most(width, tries.collect()).await
    }

    /// Commits the primary key together with other keys in its region, at or above `commit`. Returns the
    /// commit timestamp and the keys that are still locked.
    pub(in crate::cluster) async fn commit_primary_batch(
        &self,
        pending: &PendingWrite,
        commit: u64,
        prewritten: Vec<Bytes>,
        backoff: &mut Backoff,
    ) -> Result<(u64, Vec<LockedKey>)> {
        let mut attempt = Attempt { commit, lost: false, prewritten };
        match self.retry_primary_batch(pending, &mut attempt, backoff).await {
            // After a lost commit response, only a rollback proves that the transaction did not commit. The
            // leader also rolls back a stale or fenced one. Report any other error as an unknown outcome.
            Err(why)
                if attempt.lost
                    && why != ClusterError::RolledBack
                    && !why.is_stale_state()
                    && !why.is_of_fence() =>
            {
                Err(ClusterError::OutcomeUnknown { start: pending.start, why: Box::new(why) })
            }
            result => result,
        }
    }

    async fn retry_primary_batch(
        &self,
        pending: &PendingWrite,
        attempt: &mut Attempt,
        backoff: &mut Backoff,
    ) -> Result<(u64, Vec<LockedKey>)> {
        let net = &self.inner.net;
        loop {
            let began_ms = net.now_ms();
            if pending.conditions.need_validation() {
                self.validate(pending, attempt.commit, backoff).await?;
            }

            let least = loop {
                match self.try_commit_primary_batch(pending, attempt, backoff).await? {
                    Step::Committed(commit, rest) => return Ok((commit, rest)),
                    Step::Pushed(least) => break least,
                    Step::Retry => {}
                }
            };

            // The minimum never falls, so no earlier attempt can commit either.
            attempt.lost = false;
            let took_ms = net.now_ms().saturating_sub(began_ms);
            backoff.redirect(net, ClusterError::Conflict { key: pending.primary().clone() }).await?;
            self.defer_pushes(pending, took_ms, backoff).await?;
            attempt.commit = self.get_timestamps(1, least.saturating_sub(1), backoff).await?;
            self.check_shared_version()?;
        }
    }

    async fn try_commit_primary_batch(
        &self,
        pending: &PendingWrite,
        Attempt { commit, lost, prewritten }: &mut Attempt,
        backoff: &mut Backoff,
    ) -> Result<Step> {
        let start = pending.start;
        let primary = pending.primary().clone();
        let route = self.locate(&primary, backoff).await?;

        // Commit other keys of the region along with the primary, as many as fit in one Raft entry.
        let mut keys = Vec::new();
        let mut rest = Vec::new();
        let mut bytes = 0;
        for mutation in &pending.mutations {
            bytes += Item::bytes(mutation);
            let comes_along =
                route.covers(&mutation.key) && keys.len() < REQUEST_KEYS_MAX && bytes <= ONE_PHASE_BYTES;
            if keys.is_empty() || (comes_along && !pending.commits_primary_alone) {
                keys.push(mutation.key.clone());
            } else {
                rest.push(LockedKey::of(mutation));
            }
        }

        // A validation holds for exactly this timestamp, so the leader must not raise it.
        let at_least = !pending.conditions.need_validation();
        let secondaries = prewritten.iter().filter(|key| !keys.contains(key)).cloned().collect();
        let command =
            Command::Commit(Commit { start, primary, keys, commit: *commit, at_least, secondaries });
        let earlier = lost.then(|| (pending.primary(), start));

        let at = match self.try_commit(&route, pending.request(command, self.under), earlier, backoff).await {
            Ok(Answer::Done(_)) => *commit,
            Ok(Answer::TxnStatus(TxnStatus { status: Some(Status::Committed(at)) })) => at,
            Ok(_) => {
                *lost = true;
                return Err(protocol(&route.address, "expected a commit result"));
            }
            // An earlier attempt has already committed the transaction.
            Err(AttemptError::Refused(TxnRefusal::Committed(at))) => at,
            Err(AttemptError::Refused(TxnRefusal::Forgotten(_))) if !*lost => {
                return Err(ClusterError::RolledBack);
            }
            Err(AttemptError::Refused(TxnRefusal::CommitTooLow(least))) if !at_least => {
                return Ok(Step::Pushed(least));
            }
            Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Retry(retry)) => {
                *lost |= retry.lost;
                self.prepare_retry(retry.challenged_at(pending.primary()), backoff).await?;
                return Ok(Step::Retry);
            }
        };

        // The transaction has committed. `lost` turns a failure to advance the TSO into an unknown outcome,
        // not a rollback.
        if at > *commit {
            *lost = true;
            self.advance_tso(at, backoff).await?;
        }
        Ok(Step::Committed(at, rest))
    }

    /// Commits or rolls back `keys`, in all regions in parallel: a rollback need not start at the primary
    /// key, because only this client could commit it. Runs in the background unless too many tasks are
    /// running. Locks that remain after a failure are resolved by the clients that find them.
    pub(in crate::cluster) async fn finish(
        &self,
        resolution: Resolution,
        keys: Vec<LockedKey>,
        backoff: &Backoff,
    ) {
        if keys.is_empty() {
            return;
        }
        self.inner.finished.insert(&resolution);
        let cluster = self.detached();
        let job = async move {
            let _ = cluster.resolve_keys(&resolution, keys, &mut cluster.backoff()).await;
        };
        if let Err(job) = self.try_spawn(job) {
            within(&self.inner.net, backoff.left_ms(&self.inner.net), job).await;
        }
    }

    async fn resolve_keys(
        &self,
        resolution: &Resolution,
        mut keys: Vec<LockedKey>,
        backoff: &mut Backoff,
    ) -> Result<()> {
        while !keys.is_empty() {
            keys.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            let groups = self.group(keys, 0, backoff).await?;

            let now: &Backoff = backoff;
            let width = width_for(&groups);
            let tries = groups.into_iter().map(|Group { route, items }| async move {
                let command = resolution.command(items.iter().map(|locked| locked.key.clone()).collect());
                (items, self.try_command(&route, command, 0, now).await)
            });

            let mut retry = None;
            keys = Vec::new();
            for (group, answer) in run_at_most(width, tries.collect()).await {
                match answer {
                    Err(AttemptError::Retry(other)) => {
                        retry = Some(other.max_delay(retry));
                        keys.extend(group);
                    }
                    // The transaction's status differs from what this client assumed. Leave the remaining
                    // locks to other clients' status checks.
                    Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                    Err(AttemptError::Fatal(error)) => return Err(error),
                    Ok(_) => {}
                }
            }

            if let Some(retry) = retry {
                self.prepare_retry(retry, backoff).await?;
            }
        }
        Ok(())
    }
}
