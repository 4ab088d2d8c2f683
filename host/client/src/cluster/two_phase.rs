//! A write whose keys lie in several regions, or that is too large for one command.
//!
//! ```text
//! a. prewrite   each key is locked and holds its value, all regions at once
//! b. commit     at the first key, with a timestamp from after the last answer of a: this decides
//! c. the rest   in the background: until then, who meets a lock asks at the first key
//! ```
//! 1. The commit timestamp is asked for after the last prewrite was answered.
//! 2. After a failed prewrite nothing is ever committed under this start, and the locks go in the background.
//! 3. Two transactions that wait for each other's locks: the younger one gives way.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Commit, Lock, Mutation, Prewrite, Rollback, TxnStatus};

use super::Cluster;
use super::group::{Group, Item};
use super::send::{Miss, Refused, protocol, run_all};
use super::write::Plan;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::{ONE_ROUND_BYTES, REQUEST_KEYS_MAX, YIELD_MS};
use crate::patience::Patience;

/// How a transaction ended: what its other keys are told.
#[derive(Debug, Clone)]
struct End {
    start: u64,
    primary: Bytes,
    /// `None`: given up.
    commit: Option<u64>,
}

/// A key that the transaction has locked, and what its commit writes there.
#[derive(Debug, Clone)]
struct Held {
    key: Bytes,
    bytes: usize,
}

impl Held {
    fn of(mutation: &Mutation) -> Self {
        Self { key: mutation.key.clone(), bytes: mutation.bytes() }
    }
}

impl Item for Held {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}

impl End {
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
    /// The commit timestamp.
    pub(super) async fn in_two_phases(&self, plan: &Plan, patience: &mut Patience) -> Result<u64> {
        let decided = match self.prewrite(plan, patience).await {
            Ok(()) => self.decide(plan, patience).await,
            Err(error) => Err(error),
        };
        let (start, primary) = (plan.start, plan.primary().clone());
        match decided {
            Ok((commit, rest)) => {
                self.finish(End { start, primary, commit: Some(commit) }, rest).await;
                Ok(commit)
            }
            // It may be committed: who meets a lock finds out.
            Err(error @ ClusterError::OutcomeUnknown { .. }) => Err(error),
            Err(error) => {
                self.finish(
                    End { start, primary, commit: None },
                    plan.mutations.iter().map(Held::of).collect(),
                )
                .await;
                Err(error)
            }
        }
    }

    async fn prewrite(&self, plan: &Plan, patience: &mut Patience) -> Result<()> {
        let net = &self.inner.net;
        let age_ms = net.now_ms().saturating_sub(plan.begun_ms);
        let ttl_ms = age_ms.saturating_add(self.inner.options.lock_ms);
        let mut open = plan.mutations.clone();
        let mut yield_at = None;
        while !open.is_empty() {
            open.sort_by(|a, b| a.key.cmp(&b.key));
            // Each lock names the first key.
            let groups = self.group(open, plan.primary().len(), patience).await?;
            let (mut again, mut locks, mut failure) = (None, Vec::new(), None);
            open = Vec::new();
            // All are awaited, so that none is still on its way when the locks go.
            for (group, answer) in self.ask_for_locks(plan, groups, ttl_ms, patience).await {
                match answer {
                    Ok(_) => continue,
                    Err(Miss::Again(other)) => again = Some(other.or_longer(again)),
                    Err(Miss::Refused(Refused::Locked(lock))) => locks.push(lock),
                    Err(Miss::Refused(refused)) => failure = Some(refused.into_error()),
                    Err(Miss::Never(error)) => failure = Some(error),
                }
                open.extend(group);
            }
            if let Some(failure) = failure {
                return Err(failure);
            }
            let holds_any = open.len() < plan.mutations.len();
            for lock in locks {
                if holds_any {
                    self.wait_or_yield(plan, lock, &mut yield_at, patience).await?;
                } else {
                    self.give_way(lock, patience).await?;
                }
            }
            if let Some(again) = again {
                self.go_on(again, patience).await?;
            }
        }
        Ok(())
    }

    async fn ask_for_locks(
        &self,
        plan: &Plan,
        groups: Vec<Group<Mutation>>,
        ttl_ms: u64,
        patience: &Patience,
    ) -> Vec<(Vec<Mutation>, std::result::Result<Answer, Miss>)> {
        let tries = groups.into_iter().map(|Group { route, items }| async move {
            let (start, primary) = (plan.start, plan.primary().clone());
            let prewrite = Prewrite { start, primary, mutations: items.clone(), ttl_ms };
            (items, self.try_at(&route, Command::Prewrite(prewrite), 0, patience).await)
        });
        run_all(tries.collect()).await
    }

    /// A lock is in the way while this transaction holds others. Waits for an older transaction a short time only: it may wait
    /// for this one.
    async fn wait_or_yield(
        &self,
        plan: &Plan,
        lock: Lock,
        yield_at: &mut Option<u64>,
        patience: &mut Patience,
    ) -> Result<()> {
        let is_older = lock.start < plan.start;
        let Some(held) = self.remove_if_over(lock, patience).await? else { return Ok(()) };
        let now_ms = self.inner.net.now_ms();
        if is_older && now_ms >= *yield_at.get_or_insert(now_ms + YIELD_MS) {
            return Err(held);
        }
        patience.pause(&self.inner.net, 0, held).await
    }

    /// Commits at the first key, and at what else lies in its region: the commit timestamp, and the keys that are left.
    async fn decide(&self, plan: &Plan, patience: &mut Patience) -> Result<(u64, Vec<Held>)> {
        let mut commit = self.time(1, 0, patience).await?;
        let mut lost = false;
        let result = loop {
            match self.try_to_decide(plan, &mut commit, &mut lost, patience).await {
                Ok(None) => {}
                Ok(Some(decided)) => break Ok(decided),
                Err(error) => break Err(error),
            }
        };
        match result {
            // What passes by itself says nothing about the try whose answer was lost.
            Err(why) if lost && why != ClusterError::RolledBack => {
                Err(ClusterError::OutcomeUnknown { start: plan.start, why: Box::new(why) })
            }
            result => result,
        }
    }

    async fn try_to_decide(
        &self,
        plan: &Plan,
        commit: &mut u64,
        lost: &mut bool,
        patience: &mut Patience,
    ) -> Result<Option<(u64, Vec<Held>)>> {
        let (start, primary) = (plan.start, plan.primary().clone());
        let route = self.locate(&primary, patience).await?;
        // The first key decides; others come with it for as long as all of it fits into one entry.
        let (mut keys, mut rest, mut bytes) = (Vec::new(), Vec::new(), 0);
        for mutation in &plan.mutations {
            bytes += Item::bytes(mutation);
            let comes_along =
                route.covers(&mutation.key) && keys.len() < REQUEST_KEYS_MAX && bytes <= ONE_ROUND_BYTES;
            if keys.is_empty() || comes_along {
                keys.push(mutation.key.clone());
            } else {
                rest.push(Held::of(mutation));
            }
        }
        let command = Command::Commit(Commit { start, primary, keys, commit: *commit, at_least: true });
        let at = match self.try_request(&route, plan.deciding(command), patience).await {
            Ok(Answer::Done(_)) => *commit,
            Ok(Answer::TxnStatus(TxnStatus { status: Some(Status::Committed(at)) })) => at,
            Ok(_) => {
                *lost = true;
                return Err(protocol(&route.address, "no word on a commit"));
            }
            // An earlier try did it.
            Err(Miss::Refused(Refused::Committed(at))) => at,
            Err(Miss::Refused(Refused::Forgotten(_))) if !*lost => return Err(ClusterError::RolledBack),
            Err(Miss::Refused(Refused::CommitTooLow(least))) => {
                *commit = self.time(1, least.saturating_sub(1), patience).await?;
                return Ok(None);
            }
            Err(Miss::Refused(refused)) => return Err(refused.into_error()),
            Err(Miss::Never(error)) => return Err(error),
            Err(Miss::Again(again)) => {
                *lost |= again.lost;
                self.go_on(again, patience).await?;
                return Ok(None);
            }
        };
        if at > *commit {
            *lost = true;
            self.pass(at, patience).await?;
        }
        Ok(Some((at, rest)))
    }

    /// Tells `keys` how their transaction ended, the first key before the others; in the background unless too much is going on
    /// there. What fails is left to those who meet the locks.
    async fn finish(&self, end: End, keys: Vec<Held>) {
        if keys.is_empty() {
            return;
        }
        let cluster = self.clone();
        let job = async move {
            let mut patience = cluster.patience();
            let (first, rest) = keys.into_iter().partition(|held| held.key == end.primary);
            if cluster.tell(&end, first, &mut patience).await.is_ok() {
                let _ = cluster.tell(&end, rest, &mut patience).await;
            }
        };
        if let Err(job) = self.try_later(job) {
            job.await;
        }
    }

    async fn tell(&self, end: &End, mut keys: Vec<Held>, patience: &mut Patience) -> Result<()> {
        while !keys.is_empty() {
            keys.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            let groups = self.group(keys, 0, patience).await?;
            let now: &Patience = patience;
            let tries = groups.into_iter().map(|Group { route, items }| async move {
                let command = end.command(items.iter().map(|held| held.key.clone()).collect());
                (items, self.try_at(&route, command, 0, now).await)
            });
            let mut again = None;
            keys = Vec::new();
            for (group, answer) in run_all(tries.collect()).await {
                match answer {
                    Err(Miss::Again(other)) => {
                        again = Some(other.or_longer(again));
                        keys.extend(group);
                    }
                    // It ended otherwise than this client believes: the other keys are left to who finds that out.
                    Err(Miss::Refused(refused)) => return Err(refused.into_error()),
                    Err(Miss::Never(error)) => return Err(error),
                    Ok(_) => {}
                }
            }
            if let Some(again) = again {
                self.go_on(again, patience).await?;
            }
        }
        Ok(())
    }
}
