//! Group commit: units of several waiting clients run in one transaction, in the order of arrival.
//!
//! A unit waits for its keys and, if it may be in a [mixed](super::waiters) group, for one of [`SLOTS`]
//! slots. The task whose turn it is leads the group. After a conflict, the members of a mixed group run
//! alone. Any other group retries, and a lease on its keys passes between gateways in order of age.
//!
//! 1. Every member was admitted before the snapshot was taken, and under the same version of the shared
//!    state.
//! 2. No reply or effect shows before the commit. After an unknown outcome, all members have one.
//! 3. A member that could fail or delay the others is left out, and they run again without it. It then runs
//!    alone, as all do if a region is slow.

use std::pin::pin;
use std::rc::Rc;

use nokv_core::Error;
use tokio::sync::oneshot;

use super::Task;
use super::route::OWNER_WAIT_MS;
use super::router::{Lease, Transaction};
use super::row_meters::rows_up_to;
use super::transaction::{SHARED_WAIT_MS, TRIAL_SLICES, calls_function, is_unavailable};
use super::waiters::{Gathered, Member, STALL_MS, Waiter};
use crate::commands::Flags;
use crate::fail::Fail;
use crate::planted::{self, Bug};
use crate::server::attempt::Response;
use crate::server::dispatch::{Ticket, WorkerBatch};
use crate::server::pending::Pending;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// The number of slots for mixed groups. While this many transactions are in flight, arrivals collect for the
/// next one.
pub(super) const SLOTS: usize = 2;
/// A transaction gives up its slot after this long, so that a slow one does not delay the others.
const SLOT_MS: u64 = 20;
/// A member is left out if the changes exceed this size with it.
const CHANGED_BYTES_MAX: usize = 8 << 20;
/// The rows that a group may read even if memory is short. Beyond its limit, the members run alone and wait
/// for memory.
const ROW_BYTES_MIN: usize = 1 << 20;

/// Hands a member back to its task, unless the server has stopped.
fn release((member, sender): Waiter) {
    drop(sender.send(member));
}

/// The responses of each member; `None` if it was left out.
type Responses = Vec<Option<Vec<Response>>>;

/// Runs the members on a worker.
fn execute(
    transaction: &dyn Transaction,
    keys: &mut Keyspace,
    jobs: &mut [WorkerBatch],
    is_mixed: bool,
) -> Result<Responses, Error> {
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
                let ranges = keys.txn().changes().ranges().len();
                let result = job.execute(keys, Some(TRIAL_SLICES));
                let is_clean = progress(keys) == before && keys.budget().check().is_ok();

                match result {
                    // The commit would scan the range, which may be a collection of any size.
                    _ if is_mixed && keys.txn().changes().ranges().len() > ranges => unfit.push(at),
                    _ if keys.txn().changes().bytes() > CHANGED_BYTES_MAX || keys.effects().is_flushed => {
                        return unfit.push(at);
                    }
                    Ok(own) if !own.iter().any(is_unavailable) => *responses = own,
                    Err(fail) if fail.is_of_command() && is_clean && job.units.len() == 1 => {
                        *responses = vec![Response::Answer(Err(fail))];
                    }
                    _ => unfit.push(at),
                }
            }
        })?;

        if unfit.is_empty() {
            return Ok(all);
        }

        // The changes of these members cannot be undone separately, so run the others again without them.
        for at in unfit {
            all[at] = None;
        }
    }
}

impl Task {
    /// Waits for the member's turn, and commits it together with other waiters, or else alone. Returns its
    /// units if they have to be routed again, and `None` if a worker has failed.
    pub(super) async fn share(&self, member: Member, ticket: &Rc<Ticket>) -> Option<Vec<Pending>> {
        let (sender, mut receiver) = oneshot::channel();
        let needs_slot = self.waiters.borrow().may_mix(&member, self.router.now_ms());
        let id = self.waiters.borrow_mut().push((member, sender), ticket.clone());

        let turn = async {
            self.router.within(OWNER_WAIT_MS, ticket.granted()).await;
            if needs_slot && ticket.is_granted() { self.slots.acquire().await.ok() } else { None }
        };
        let (slot, released) = tokio::select! {
            biased;
            slot = turn => (slot, None),
            member = &mut receiver => (None, Some(member.ok()?)),
        };

        // If the member is no longer waiting, another task has taken it into its group, and will hand it
        // back.
        let own = self.waiters.borrow_mut().remove(id);
        let Some(own) = own else {
            drop(slot);
            let member = match released {
                Some(member) => member,
                None => receiver.await.ok()?,
            };
            // The members of a group that has broken up take turns, or they would all conflict.
            if !member.units.is_empty() {
                self.router.within(OWNER_WAIT_MS, ticket.granted()).await;
            }
            return self.run_alone(member, None).await;
        };

        let may_mix = slot.is_some() && self.waiters.borrow().may_mix(&own.0, self.router.now_ms());
        let mut group = vec![own];
        let gathered = self.gather(&mut group, may_mix);
        // A full group passes its slot on at once. Otherwise the slots would limit throughput.
        let slot = if may_mix && !gathered.is_full {
            slot
        } else {
            drop(slot);
            None
        };

        let mut work = pin!(async move {
            let mut lease = None;
            self.lead(&mut group, gathered, &mut lease).await?;
            group.into_iter().for_each(release);
            let member = receiver.await.ok()?;
            self.run_alone(member, lease).await
        });

        if slot.is_some()
            && let Some(units) = self.router.within(SLOT_MS, work.as_mut()).await
        {
            return units;
        }
        drop(slot);
        work.await
    }

    /// Commits a group. The members that it leaves in `group` have no replies.
    async fn lead(
        &self,
        group: &mut Vec<Waiter>,
        mut gathered: Gathered,
        lease: &mut Option<Lease>,
    ) -> Option<()> {
        let version = group[0].0.units[0].version;
        let deadline_ms = group[0].0.deadline_ms;
        let is_mixed = gathered.is_mixed;

        if !is_mixed && self.contention.borrow_mut().needs_lease(&gathered.keys, self.router.now_ms()) {
            *lease = self.router.lease(None, &gathered.keys, Vec::new(), deadline_ms).await;
        }

        while !group.is_empty() {
            if !is_mixed {
                gathered = self.gather(group, false);
            }
            let keys = &gathered.keys;

            let now_ms = self.router.now_ms();
            if group.len() == 1
                || group
                    .iter()
                    .any(|(member, _)| member.deadline_ms <= now_ms || member.client.borrow().is_cancelled())
            {
                break;
            }

            for (member, _) in group.iter() {
                self.waiters.borrow_mut().note_begin(member.regions.as_ref(), now_ms);
            }
            let meter = rows_up_to(self.server().state.reply_room().max(ROW_BYTES_MIN));
            let begin = self.router.begin(keys.clone(), Some(version), now_ms + SHARED_WAIT_MS, Some(meter));
            let begun = if is_mixed { self.router.within(STALL_MS, begin).await } else { Some(begin.await) };
            // On an error the members run alone, so that only those that it concerns meet it again.
            let Some(Ok(transaction)) = begun else { break };
            if let Some(lease) = lease.as_ref() {
                transaction.use_lease(lease);
            }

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
            let mut jobs = Vec::from_iter(group.iter_mut().map(job));

            let own = transaction.clone();
            let clients =
                group.iter().map(|(member, _)| member.client.borrow().request.cancellation.clone()).collect();
            let work = move || {
                let outcome = execute(&*own, &mut fork, &mut jobs, is_mixed).map(|responses| {
                    own.commit_for(clients);
                    (responses, fork.commit())
                });
                (fork, jobs, outcome)
            };

            let (mut fork, jobs, outcome) = worker.run(work).await?;
            self.server().keys.absorb(&mut fork);
            let is_conflict = matches!(outcome, Ok((_, Err(CommitError::Conflict))));
            self.finish_group(group, &mut fork, &gathered, jobs, outcome.ok());

            if !is_conflict {
                break;
            }
            // Only a unit that runs alone can run ahead of short-lived keys.
            if super::lead::has_outlasted_a_key(&*transaction, &fork) {
                break;
            }
            // The members of a mixed group run alone after a conflict, because it may concern only one of
            // them.
            if is_mixed {
                self.waiters.borrow_mut().note_conflict(keys.len());
                break;
            }

            *lease = self
                .router
                .lease(lease.take(), &self.note_conflict(keys, &fork), transaction.scanned(), deadline_ms)
                .await;
        }
        Some(())
    }

    /// Replies to the members if the commit has succeeded or its outcome is unknown. Releases the answered
    /// members, and those that were left out.
    fn finish_group(
        &self,
        group: &mut Vec<Waiter>,
        fork: &mut Keyspace,
        gathered: &Gathered,
        mut jobs: Vec<WorkerBatch>,
        outcome: Option<(Responses, Result<u64, CommitError>)>,
    ) {
        let server = &mut *self.server();
        server.refresh_clock();
        let (all, committed) = outcome.unzip();
        // `None` means that nothing was committed, so the members can run again.
        let committed = match committed {
            Some(Ok(commit)) => Some(Ok(commit)),
            Some(Err(CommitError::Conflict)) if planted::is(Bug::GroupsIgnoreConflicts) => Some(Ok(0)),
            Some(Err(CommitError::Store(error @ Error::OutcomeUnknown(_)))) => Some(Err(Fail::from(error))),
            _ => None,
        };

        let all = all.unwrap_or_else(|| jobs.iter().map(|_| None).collect());
        if let Some(Ok(commit)) = committed {
            self.backlog.add_rows(fork.txn_ref().changes());
            if !gathered.is_mixed {
                let units = Vec::from_iter(jobs.iter().flat_map(|job| &job.units));
                self.note_commit(fork.read_keys().chain(fork.written_keys()), &gathered.keys, &units, true);
            }

            for (((member, _), job), _) in
                group.iter().zip(&mut jobs).zip(&all).filter(|(_, responses)| responses.is_some())
            {
                // The scheduler must not take the keys of unrelated clients for keys that are used together.
                if gathered.is_mixed && !member.is_pipeline {
                    let used = member.keys.iter().map(|(space, key)| (*space, &key[..]));
                    self.note_commit(used, &member.keys, &Vec::from_iter(&job.units), false);
                }
                self.waiters.borrow_mut().note_commit(member.regions.as_ref());
                member.client.borrow_mut().routing.clear_deadline();
                job.attempt.keep(&mut server.state, &member.client);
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
                    let responses = committed.clone().map(|_| responses);
                    let spent = member.started.elapsed();
                    server.respond_all(&member.client, &job.units, &mut job.attempt, responses, spent);
                }
            }
            release((member, sender));
        }
    }
}
