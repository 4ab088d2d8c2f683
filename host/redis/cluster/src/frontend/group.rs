//! Group commit: units of several clients that wait for the same key run in one transaction, in the order of arrival.
//!
//! The task whose turn it is leads the group. Between gateways, a lease on the keys passes in order of age.
//!
//! 1. Every member was admitted before the snapshot was taken, and under the same version of the shared state.
//! 2. No reply or effect shows before the commit. After an unknown outcome, all members have one.
//! 3. A member that could fail or delay the others is left out, and they run again without it. It then runs alone,
//!    as all do if a region is slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use nokv_core::Error;
use nokv_redis::commands::Flags;
use nokv_redis::fail::Fail;
use nokv_redis::internal::{Job, Pending, Response, Ticket};
use nokv_redis::planted::{self, Bug};
use nokv_redis::server::client::ClientRef;
use nokv_redis::store::backend::CommitError;
use nokv_redis::store::keyspace::Keyspace;
use nokv_redis_data::unit::SpaceKey;
use tokio::sync::oneshot;

use super::Task;
use super::route::OWNER_WAIT_MS;
use super::transaction::{SHARED_WAIT_MS, TRIAL_SLICES, calls_function, is_unavailable};
use crate::services::{Lease, Transaction};

/// A group takes no further member once it has this many units, or bytes of arguments.
const UNITS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// A member is left out if the changes exceed this size with it.
const CHANGED_BYTES_MAX: usize = 8 << 20;
/// How many of the oldest waiters a leader considers.
const CANDIDATES_MAX: usize = 1024;

/// The units of one client that take the transaction route together.
pub(super) struct Member {
    pub(super) client: ClientRef,
    /// Empty once they have replies.
    pub(super) units: Vec<Pending>,
    pub(super) keys: Vec<SpaceKey>,
    pub(super) deadline_ms: u64,
    pub(super) started: Instant,
}

/// A member, and the way back to its own task.
type Waiter = (Member, oneshot::Sender<Member>);

/// The members that wait for their keys, by order of arrival.
#[derive(Default)]
pub(super) struct Waiters {
    queue: BTreeMap<u64, Waiter>,
    arrivals: u64,
}

impl Waiters {
    /// Moves the waiters that share a key with `group` into it. Returns its keys.
    fn gather(&mut self, group: &mut Vec<Waiter>) -> Vec<SpaceKey> {
        let mut keys: BTreeSet<SpaceKey> = group.iter().flat_map(|(member, _)| member.keys.clone()).collect();
        let add = |size, member: &Member| {
            member.units.iter().fold(size, |(units, bytes), unit| (units + 1, bytes + unit.bytes))
        };
        let (mut size, mut taken) = (group.iter().map(|(member, _)| member).fold((0, 0), add), Vec::new());
        for (id, (member, _)) in self.queue.iter().take(CANDIDATES_MAX) {
            if size.0 >= UNITS_MAX || size.1 >= BYTES_MAX {
                break;
            }
            if member.units[0].version == group[0].0.units[0].version
                && member.keys.iter().any(|key| keys.contains(key))
            {
                keys.extend(member.keys.iter().cloned());
                size = add(size, member);
                taken.push(*id);
            }
        }
        group.extend(taken.iter().filter_map(|id| self.queue.remove(id)));
        keys.into_iter().collect()
    }
}

/// Returns whether a unit may share a transaction with those of other clients.
pub(super) fn may_join(client: &ClientRef, unit: &Pending) -> bool {
    !unit.needs_server
        && !unit.keys.is_empty()
        && !unit.flags.has(Flags::SCANS_KEYS)
        && unit.bytes <= BYTES_MAX
        && client.borrow().tracks.is_none()
}

/// Hands a member back to its task, unless the server has stopped.
fn release((member, sender): Waiter) {
    drop(sender.send(member));
}

/// The responses of each member; `None` if it was left out.
type Responses = Vec<Option<Vec<Response>>>;

/// Runs the members on a worker.
fn execute(transaction: &dyn Transaction, keys: &mut Keyspace, jobs: &mut [Job]) -> Result<Responses, Error> {
    let mut all: Responses = jobs.iter().map(|_| Some(Vec::new())).collect();
    loop {
        let mut unfit = Vec::new();
        transaction.speculate(&mut || {
            if jobs.iter().any(calls_function) {
                transaction.stop_guessing();
            }
            keys.begin(0);
            unfit.clear();
            for (at, (job, responses)) in jobs.iter_mut().zip(&mut all).enumerate() {
                let Some(responses) = responses else { continue };
                let progress =
                    |keys: &mut Keyspace| (keys.txn().changes().bytes(), keys.effects().notices.len());
                let before = progress(keys);
                let result = job.execute(keys, Some(TRIAL_SLICES));
                let is_clean = progress(keys) == before && keys.budget().check().is_ok();
                match result {
                    _ if keys.txn().changes().bytes() > CHANGED_BYTES_MAX || keys.effects().is_flushed => {
                        return unfit.push(at);
                    }
                    Ok(own) if !own.iter().any(is_unavailable) => *responses = own,
                    Err(fail) if fail.is_of_command() && is_clean && job.units.len() == 1 => {
                        job.execution.session.selected = None;
                        *responses = vec![Response::Answer(Err(fail))];
                    }
                    _ => unfit.push(at),
                }
            }
        })?;
        if unfit.is_empty() {
            return Ok(all);
        }
        unfit.into_iter().for_each(|at| all[at] = None);
    }
}

impl Task {
    /// Waits for the member's turn, and commits it together with other waiters. If it comes back with units, they are to
    /// run alone, under `lease`. `None` if a worker has failed.
    pub(super) async fn share(
        &self,
        member: Member,
        ticket: &Ticket,
        lease: &mut Option<Lease>,
    ) -> Option<Member> {
        let (sender, mut receiver) = oneshot::channel();
        let id = {
            let waiters = &mut *self.waiters.borrow_mut();
            waiters.arrivals += 1;
            waiters.queue.insert(waiters.arrivals, (member, sender));
            waiters.arrivals
        };
        let released = tokio::select! {
            biased;
            _ = self.router.within(OWNER_WAIT_MS, ticket.granted()) => None,
            member = &mut receiver => Some(member.ok()?),
        };
        let own = self.waiters.borrow_mut().queue.remove(&id);
        if let Some(own) = own {
            let mut group = vec![own];
            self.lead(&mut group, lease).await?;
            group.into_iter().for_each(release);
            return receiver.await.ok();
        }
        let member = match released {
            Some(member) => member,
            None => receiver.await.ok()?,
        };
        // The members of a group that has broken up take turns, or they would all conflict.
        if !member.units.is_empty() {
            self.router.within(OWNER_WAIT_MS, ticket.granted()).await;
        }
        Some(member)
    }

    /// Commits a group. The members that it leaves in `group` have no replies.
    async fn lead(&self, group: &mut Vec<Waiter>, lease: &mut Option<Lease>) -> Option<()> {
        let (version, deadline_ms) = (group[0].0.units[0].version, group[0].0.deadline_ms);
        let keys = self.waiters.borrow_mut().gather(group);
        if self.contention.borrow_mut().needs_lease(&keys, self.router.now_ms()) {
            *lease = self.router.lease(None, &keys, Vec::new(), deadline_ms).await;
        }
        while !group.is_empty() {
            let (keys, now_ms) = (self.waiters.borrow_mut().gather(group), self.router.now_ms());
            if group.len() == 1 || group.iter().any(|(member, _)| member.deadline_ms <= now_ms) {
                break;
            }
            let Ok(transaction) =
                self.router.begin(keys.clone(), Some(version), now_ms + SHARED_WAIT_MS).await
            else {
                break;
            };
            lease.iter().for_each(|lease| transaction.use_lease(lease));
            let runs_script =
                group.iter().flat_map(|(member, _)| &member.units).any(|unit| unit.flags.has(Flags::SCRIPT));
            let worker = self.scheduler.worker(runs_script).await?;
            transaction.allow_blocking();
            let mut fork = self.server().keys.fork(transaction.clone(), keys.clone(), 0);
            let job = |(member, _): &mut Waiter| {
                self.server().job(
                    &member.client,
                    &mut fork,
                    std::mem::take(&mut member.units),
                    Default::default(),
                )
            };
            let (mut jobs, own) = (Vec::from_iter(group.iter_mut().map(job)), transaction.clone());
            let work = move || {
                let outcome =
                    execute(&*own, &mut fork, &mut jobs).map(|responses| (responses, fork.commit()));
                (fork, jobs, outcome)
            };
            let (mut fork, jobs, outcome) = worker.run(work).await?;
            self.server().keys.absorb(&mut fork);
            let is_conflict = matches!(outcome, Ok((_, Err(CommitError::Conflict))));
            self.finish_group(group, (&mut fork, &keys), jobs, outcome.ok());
            if !is_conflict {
                break;
            }
            *lease = self
                .router
                .lease(lease.take(), &self.note_conflict(&keys, &fork), transaction.scanned(), deadline_ms)
                .await;
        }
        Some(())
    }

    /// Answers the members if the commit allows it. Releases those, and the ones that were left out.
    fn finish_group(
        &self,
        group: &mut Vec<Waiter>,
        (fork, keys): (&mut Keyspace, &[SpaceKey]),
        jobs: Vec<Job>,
        outcome: Option<(Responses, Result<u64, CommitError>)>,
    ) {
        let server = &mut *self.server();
        server.refresh_clock();
        let (all, committed) = outcome.unzip();
        let committed = match committed {
            Some(Ok(commit)) => Some(Ok(commit)),
            Some(Err(CommitError::Conflict)) if planted::is(Bug::GroupsIgnoreConflicts) => Some(Ok(0)),
            Some(Err(CommitError::Store(error @ Error::OutcomeUnknown(_)))) => Some(Err(Fail::from(error))),
            _ => None,
        };
        let all = all.unwrap_or_else(|| jobs.iter().map(|_| None).collect());
        if let Some(Ok(commit)) = committed {
            self.note_commit(fork, keys, &Vec::from_iter(jobs.iter().flat_map(|job| &job.units)), true);
            for ((member, _), _) in group.iter().zip(&all).filter(|(_, responses)| responses.is_some()) {
                let mut client = member.client.borrow_mut();
                (client.deadline_ms, client.is_asking) = (None, true);
            }
            server.state.publish_effects(fork.effects(), commit, None);
            server.delete_expired(fork.take_met());
        }
        for (((mut member, sender), mut job), responses) in
            std::mem::take(group).into_iter().zip(jobs).zip(all)
        {
            match (responses, &committed) {
                (None, _) => member.units = job.units,
                (Some(_), None) => {
                    group.push((Member { units: job.units, ..member }, sender));
                    continue;
                }
                (Some(responses), Some(committed)) => {
                    let spent = member.started.elapsed() / job.units.len() as u32;
                    for (unit, response) in job.units.iter().zip(responses) {
                        let response =
                            committed.clone().map_or_else(|fail| Response::Answer(Err(fail)), |_| response);
                        server.respond(&member.client, unit, &mut job.execution, response, spent);
                    }
                }
            }
            release((member, sender));
        }
    }
}
