//! Two-phase commit, for writes that span regions or are too large for one command.
//!
//! ```text
//! a. prewrite      lock every key and store its value, in all regions in parallel
//! b. commit        commit the primary key: this is the commit point
//! c. secondaries   commit the other keys in the background; until then, readers check the primary
//! ```
//! 1. The commit timestamp is requested after the last prewrite has succeeded.
//! 2. After a failed prewrite, nothing ever commits with this start timestamp, and the locks are rolled back in the
//!    background.
//! 3. If two transactions wait for each other's locks, the younger one aborts.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Commit, Lock, Mutation, Prewrite, Rollback, TxnStatus};

use super::Cluster;
use super::group::{Group, Item};
use super::send::{AttemptError, TxnRefusal, protocol, run_all};
use super::write::PendingWrite;
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::{DEADLOCK_WAIT_MS, ONE_PHASE_BYTES, REQUEST_KEYS_MAX};

/// The final status of a transaction, to be applied to its remaining locks.
#[derive(Debug, Clone)]
struct Resolution {
    start: u64,
    primary: Bytes,
    /// The commit timestamp; `None` for a rollback.
    commit: Option<u64>,
}

/// A key that the transaction has locked, with the size in bytes of the write that commits it.
#[derive(Debug, Clone)]
struct LockedKey {
    key: Bytes,
    bytes: usize,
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

impl Resolution {
    fn command(&self, keys: Vec<Bytes>) -> Command {
        let Self { start, ref primary, commit } = *self;
        let primary = primary.clone();
        match commit {
            Some(commit) => Command::Commit(Commit { start, primary, keys, commit, at_least: false }),
            None => Command::Rollback(Rollback { start, primary, keys }),
        }
    }
}

impl<N: Net> Cluster<N> {
    /// Runs two-phase commit and returns the commit timestamp.
    pub(super) async fn commit_two_phase(
        &self,
        pending: &PendingWrite,
        backoff: &mut Backoff,
    ) -> Result<u64> {
        let decided = match self.prewrite(pending, backoff).await {
            Ok(()) => self.commit_primary_batch(pending, backoff).await,
            Err(error) => Err(error),
        };
        let (start, primary) = (pending.start, pending.primary().clone());
        match decided {
            Ok((commit, rest)) => {
                self.finish(Resolution { start, primary, commit: Some(commit) }, rest).await;
                Ok(commit)
            }
            // The transaction may have committed, so do not roll back. Other clients will resolve the locks.
            Err(error @ ClusterError::OutcomeUnknown { .. }) => Err(error),
            Err(error) => {
                self.finish(
                    Resolution { start, primary, commit: None },
                    pending.mutations.iter().map(LockedKey::of).collect(),
                )
                .await;
                Err(error)
            }
        }
    }

    async fn prewrite(&self, pending: &PendingWrite, backoff: &mut Backoff) -> Result<()> {
        let net = &self.inner.net;
        let age_ms = net.now_ms().saturating_sub(pending.begun_ms);
        let ttl_ms = age_ms.saturating_add(self.inner.options.lock_ms);
        let mut remaining = pending.mutations.clone();
        let mut yield_at = None;
        while !remaining.is_empty() {
            remaining.sort_by(|a, b| a.key.cmp(&b.key));
            // Every lock stores the primary key, which counts towards the request size.
            let groups = self.group(remaining, pending.primary().len(), backoff).await?;
            let (mut retry, mut locks, mut failure) = (None, Vec::new(), None);
            remaining = Vec::new();
            // Wait for all prewrites, so that none is still in flight when a rollback starts.
            for (group, answer) in self.send_prewrites(pending, groups, ttl_ms, backoff).await {
                match answer {
                    Ok(_) => continue,
                    Err(AttemptError::Retry(other)) => retry = Some(other.max_delay(retry)),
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
            for lock in locks {
                if holds_any {
                    self.wait_or_yield(pending, lock, &mut yield_at, backoff).await?;
                } else {
                    self.resolve_for_write(lock, backoff).await?;
                }
            }
            if let Some(retry) = retry {
                self.prepare_retry(retry, backoff).await?;
            }
        }
        Ok(())
    }

    async fn send_prewrites(
        &self,
        pending: &PendingWrite,
        groups: Vec<Group<Mutation>>,
        ttl_ms: u64,
        backoff: &Backoff,
    ) -> Vec<(Vec<Mutation>, std::result::Result<Answer, AttemptError>)> {
        let tries = groups.into_iter().map(|Group { route, items }| async move {
            let (start, primary) = (pending.start, pending.primary().clone());
            let prewrite = Prewrite { start, primary, mutations: items.clone(), ttl_ms };
            (items, self.try_command(&route, Command::Prewrite(prewrite), 0, backoff).await)
        });
        run_all(tries.collect()).await
    }

    /// Waits for a lock while this transaction holds other locks. To break deadlocks, it waits for an older transaction
    /// only for [`DEADLOCK_WAIT_MS`], and then aborts.
    async fn wait_or_yield(
        &self,
        pending: &PendingWrite,
        lock: Lock,
        yield_at: &mut Option<u64>,
        backoff: &mut Backoff,
    ) -> Result<()> {
        let is_older = lock.start < pending.start;
        let Some(locked) = self.resolve_if_finished(lock, backoff).await? else { return Ok(()) };
        let now_ms = self.inner.net.now_ms();
        if is_older && now_ms >= *yield_at.get_or_insert(now_ms + DEADLOCK_WAIT_MS) {
            return Err(locked);
        }
        backoff.wait(&self.inner.net, 0, locked).await
    }

    /// Commits the primary key together with other keys in its region. Returns the commit timestamp and the keys that
    /// are still locked.
    async fn commit_primary_batch(
        &self,
        pending: &PendingWrite,
        backoff: &mut Backoff,
    ) -> Result<(u64, Vec<LockedKey>)> {
        let mut commit = self.get_timestamps(1, 0, backoff).await?;
        let mut lost = false;
        let result = loop {
            match self.try_commit_primary_batch(pending, &mut commit, &mut lost, backoff).await {
                Ok(None) => {}
                Ok(Some(decided)) => break Ok(decided),
                Err(error) => break Err(error),
            }
        };
        match result {
            // After a lost commit response, only a rollback proves that the transaction did not commit. Report any
            // other error as an unknown outcome.
            Err(why) if lost && why != ClusterError::RolledBack => {
                Err(ClusterError::OutcomeUnknown { start: pending.start, why: Box::new(why) })
            }
            result => result,
        }
    }

    async fn try_commit_primary_batch(
        &self,
        pending: &PendingWrite,
        commit: &mut u64,
        lost: &mut bool,
        backoff: &mut Backoff,
    ) -> Result<Option<(u64, Vec<LockedKey>)>> {
        let (start, primary) = (pending.start, pending.primary().clone());
        let route = self.locate(&primary, backoff).await?;
        // Commit other keys of the region along with the primary, as many as fit in one Raft entry.
        let (mut keys, mut rest, mut bytes) = (Vec::new(), Vec::new(), 0);
        for mutation in &pending.mutations {
            bytes += Item::bytes(mutation);
            let comes_along =
                route.covers(&mutation.key) && keys.len() < REQUEST_KEYS_MAX && bytes <= ONE_PHASE_BYTES;
            if keys.is_empty() || comes_along {
                keys.push(mutation.key.clone());
            } else {
                rest.push(LockedKey::of(mutation));
            }
        }
        let command = Command::Commit(Commit { start, primary, keys, commit: *commit, at_least: true });
        let at = match self.try_request(&route, pending.commit_request(command), backoff).await {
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
            Err(AttemptError::Refused(TxnRefusal::CommitTooLow(least))) => {
                *commit = self.get_timestamps(1, least.saturating_sub(1), backoff).await?;
                return Ok(None);
            }
            Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Retry(retry)) => {
                *lost |= retry.lost;
                self.prepare_retry(retry, backoff).await?;
                return Ok(None);
            }
        };
        if at > *commit {
            *lost = true;
            self.advance_tso(at, backoff).await?;
        }
        Ok(Some((at, rest)))
    }

    /// Commits or rolls back `keys`, the primary first. Runs in the background unless too many tasks are running. Locks
    /// that remain after a failure are resolved by the clients that find them.
    async fn finish(&self, resolution: Resolution, keys: Vec<LockedKey>) {
        if keys.is_empty() {
            return;
        }
        let cluster = self.clone();
        let job = async move {
            let mut backoff = cluster.backoff();
            let (first, rest) = keys.into_iter().partition(|locked| locked.key == resolution.primary);
            if cluster.resolve_keys(&resolution, first, &mut backoff).await.is_ok() {
                let _ = cluster.resolve_keys(&resolution, rest, &mut backoff).await;
            }
        };
        if let Err(job) = self.try_spawn(job) {
            job.await;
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
            let tries = groups.into_iter().map(|Group { route, items }| async move {
                let command = resolution.command(items.iter().map(|locked| locked.key.clone()).collect());
                (items, self.try_command(&route, command, 0, now).await)
            });
            let mut retry = None;
            keys = Vec::new();
            for (group, answer) in run_all(tries.collect()).await {
                match answer {
                    Err(AttemptError::Retry(other)) => {
                        retry = Some(other.max_delay(retry));
                        keys.extend(group);
                    }
                    // The transaction's status differs from what this client assumed. Leave the remaining locks to
                    // other clients' status checks.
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
