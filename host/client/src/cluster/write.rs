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
use super::locks::Asker;
use super::routes::Route;
use super::send::{Miss, Refused, protocol};
use crate::error::{ClusterError, NextStep, Result};
use crate::net::Net;
use crate::options::{ONE_ROUND_BYTES, PAIR_BYTES_MAX, WRITE_BYTES_MAX};
use crate::patience::Patience;

/// A write on its way.
#[derive(Debug, Clone)]
pub(super) struct Plan {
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
    Dead,
    Again,
}

impl Plan {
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
    pub(super) fn deciding(&self, command: Command) -> Request {
        Request { command: Some(command), commit_before_ms: self.deadline_ms, ..Request::default() }
    }

    fn fits_one_round(&self, route: &Route) -> bool {
        let last = self.mutations.last().is_some_and(|mutation| route.covers(&mutation.key));
        last && (self.bytes <= ONE_ROUND_BYTES || self.mutations.len() == 1)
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
        let mut patience = self.patience();
        let begun_ms = self.inner.net.now_ms();
        let start = self.time(2, 0, &patience).await?;
        let mutations = make(nokv_percolator::unix_ms(start));
        if mutations.iter().any(|mutation| mutation.kind() == MutationKind::Check) {
            return Err(ClusterError::Invalid(
                "a plain write depends on nothing: use a transaction".to_string(),
            ));
        }
        if mutations.is_empty() {
            return Ok(start);
        }
        self.carry_out(Plan::new((start, begun_ms), mutations, true)?, &mut patience).await
    }

    /// Commits what depends on the snapshot at `start`.
    pub(super) async fn write_after(
        &self,
        (start, begun_ms): (u64, u64),
        mutations: Vec<Mutation>,
        deadline_ms: u64,
    ) -> Result<u64> {
        let plan = Plan { deadline_ms, ..Plan::new((start, begun_ms), mutations, false)? };
        self.carry_out(plan, &mut self.patience()).await
    }

    /// Writes it, or says why not.
    async fn carry_out(&self, mut plan: Plan, patience: &mut Patience) -> Result<u64> {
        match self.repeat(&mut plan, patience).await {
            // What passes by itself says nothing about the try whose answer was lost.
            Err(why) if plan.lost && why.next_step() != NextStep::BeginAgain => {
                Err(ClusterError::OutcomeUnknown { start: plan.start, why: Box::new(why) })
            }
            result => result,
        }
    }

    async fn repeat(&self, plan: &mut Plan, patience: &mut Patience) -> Result<u64> {
        loop {
            let route = self.locate(plan.primary(), patience).await?;
            let step = if plan.fits_one_round(&route) {
                self.in_one_round(plan, &route, patience).await?
            } else if plan.lost {
                self.look_up(plan, patience).await?
            } else {
                match self.in_two_phases(plan, patience).await {
                    Ok(commit) => Step::Committed(commit),
                    // Others were faster. A plain write comes after them.
                    Err(error) if plan.blind && error.is_rivalry() => {
                        patience.pause(&self.inner.net, 0, error).await?;
                        Step::Dead
                    }
                    Err(error) => return Err(error),
                }
            };
            match step {
                Step::Committed(commit) => return Ok(commit),
                Step::Dead if plan.blind => {
                    plan.lost = false;
                    plan.begun_ms = self.inner.net.now_ms();
                    plan.start = self.time(2, 0, patience).await?;
                }
                Step::Dead => return Err(ClusterError::RolledBack),
                Step::Again => {}
            }
        }
    }

    async fn in_one_round(&self, plan: &mut Plan, route: &Route, patience: &mut Patience) -> Result<Step> {
        let &mut Plan { start, blind, .. } = plan;
        let write = Command::Write(Write { start, mutations: plan.mutations.clone(), blind });
        match self.try_request(route, plan.deciding(write), patience).await {
            Ok(Answer::Written(written)) => {
                // Until the control region has passed it, nobody may be told.
                plan.lost = true;
                self.pass(written.pass, patience).await?;
                Ok(Step::Committed(written.commit))
            }
            Ok(_) => {
                plan.lost = true;
                Err(protocol(&route.address, "no commit timestamp to a write"))
            }
            Err(Miss::Never(error)) => Err(error),
            Err(Miss::Again(mut again)) => {
                if let Some(stale) = &mut again.stale {
                    // The client's token may not cover any other key of the region.
                    stale.key = plan.primary().clone();
                }
                plan.lost |= again.lost;
                // Under the same start: a copy of the command may still be on its way.
                self.go_on(again, patience).await.map(|()| Step::Again)
            }
            Err(Miss::Refused(Refused::Locked(lock))) => {
                self.give_way(lock, patience).await?;
                Ok(Step::Again)
            }
            Err(Miss::Refused(Refused::RolledBack)) => Ok(Step::Dead),
            Err(Miss::Refused(Refused::Forgotten(_))) if !plan.lost => Ok(Step::Dead),
            Err(Miss::Refused(Refused::Committed(commit))) => self.committed(plan, commit, patience).await,
            Err(Miss::Refused(refused)) => Err(refused.into_error()),
        }
    }

    /// An earlier try did it, and nobody made sure yet that later timestamps are above.
    async fn committed(&self, plan: &mut Plan, commit: u64, patience: &Patience) -> Result<Step> {
        plan.lost = true;
        self.pass(commit, patience).await?;
        Ok(Step::Committed(commit))
    }

    /// Has the write happened? If not, it never will under this start.
    async fn look_up(&self, plan: &mut Plan, patience: &mut Patience) -> Result<Step> {
        let now = self.time(1, 0, patience).await?;
        let asker = Asker { now, push: 0, ttl_ms: 0 };
        match self.check_txn(plan.primary(), plan.start, asker, patience).await? {
            Status::Committed(commit) => self.committed(plan, commit, patience).await,
            Status::RolledBack(_) => Ok(Step::Dead),
            Status::AliveMs(_) | Status::NotLockedYet(_) => {
                let held = ClusterError::Locked { key: plan.primary().clone(), start: plan.start };
                patience.pause(&self.inner.net, 0, held).await?;
                Ok(Step::Again)
            }
        }
    }
}
