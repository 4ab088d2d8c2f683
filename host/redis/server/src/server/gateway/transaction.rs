//! The transaction route on a cluster: units run in the gateway, at a snapshot, and commit by the client's
//! one-phase or two-phase commit.
//!
//! ```text
//! own the keys -> timestamp and declared keys, shared with other clients -> run -> commit on a worker -> publish
//! ```
//! 1. Small commands run on the connection thread, against the rows fetched so far. If rows are missing, all
//!    of them are fetched in one round and the commands run again. So a pipeline shares its dependent reads
//!    too.
//! 2. Scripts, transactions and large commands run on a worker, which finds their reads by speculation.
//! 3. Server commands can only run on the connection thread, so they are repeated as in 1 until they have all
//!    rows.
//! 4. Rows and replies are charged as they appear. The wait for memory can outlast a snapshot, so it ends the
//!    attempt.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use nokv_core::Error;
use nokv_redis_data::cursors::UnknownCursor;
use nokv_redis_data::unit::SpaceKey;

use super::lead::Lead;
use super::route::{Next, OWNER_WAIT_MS, SHARED_BYTES_MAX, UNSHARED, wakes_clients};
use super::router::{Lease, Transaction};
use super::row_meters::rows_of;
use super::waiters::{Member, may_join};
use super::{Frontend, Task};
use crate::commands::Flags;
use crate::executor::{borrowed, would_block};
use crate::fail::{Answer, Fail};
use crate::server::attempt::{Ran, Response};
use crate::server::clients::client::ClientRef;
use crate::server::dispatch::{CONTENDED, WorkerBatch};
use crate::server::pending::{Pending, declared_keys};
use crate::server::state::Server;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// How often a script runs again for a cursor that the peers may know. Each cursor repeats all of the work
/// before it, so the further ones are searched for.
const CURSORS_ASKED_MAX: usize = 4;

/// Small commands move to a worker after this many rounds of fetching.
const FETCHES_MAX: usize = 4;
/// A script with server commands runs again after each round of fetching, and may ask for other rows every
/// time. After this many rounds its reads block.
const SCRIPT_FETCHES_MAX: usize = 64;
/// A scan starts over after each page that is fetched for it. After this many rounds its reads block.
const SCAN_FETCHES_MAX: usize = 16;
/// How long commands that share a transaction wait for its reads. Then each runs alone, so that an
/// unavailable region fails only its own commands.
pub(super) const SHARED_WAIT_MS: u64 = 1000;
/// With this many units queued for one of its keys, a pipeline stops sharing transactions.
const HOT_QUEUE: usize = 4;
/// The slices of steps that scripts get in a speculative run or in a group, about ten milliseconds.
pub(super) const TRIAL_SLICES: u32 = 64;

/// An attempt whose commit has ended.
struct Ended {
    ran: Ran,
    committed: Result<u64, CommitError>,
}

impl Task {
    /// Runs the first `count` units in one transaction, and removes them if they have replies.
    pub(super) async fn transact(
        &self,
        client: &ClientRef,
        all: &mut Vec<Pending>,
        count: usize,
        deadline_ms: u64,
    ) -> Option<Next> {
        let started = Instant::now();
        let keys = declared_keys(&all[..count], &self.server().keys);
        let ticket =
            all[..count].iter().any(Pending::writes).then(|| Rc::new(self.scheduler.owners.enqueue(&keys)));

        // The commands of a plain pipeline have nothing in common. Under contention their leaders are faster.
        let is_pipeline = count > 1 && !all[..count].iter().any(Pending::is_compound);
        if is_pipeline && ticket.as_ref().is_some_and(|ticket| ticket.longest_queue() >= HOT_QUEUE) {
            client.borrow_mut().routing.isolate(UNSHARED);
            return Some(Next::Any);
        }

        // A blocking command must not take what an earlier unit in the queue pushes for clients that are
        // already blocked.
        let is_newcomer = all[..count].iter().any(|unit| {
            unit.flags.has(Flags::BLOCKING) && !unit.is_retry && wakes_clients(&self.server(), unit)
        });
        if let Some(ticket) = ticket.as_ref().filter(|ticket| is_newcomer && !ticket.is_granted()) {
            self.router.within(OWNER_WAIT_MS, ticket.granted()).await;
            let names = keys.iter().map(|(space, key)| (*space, &key[..]));
            if !self.scheduler.served.owned_by_others(names, None).is_empty()
                && self.router.now_ms() + SHARED_WAIT_MS < deadline_ms
            {
                return Some(Next::Any);
            }
        }

        let units: Vec<Pending> = all.drain(..count).collect();
        let joins = ticket.is_some() && units.iter().all(|unit| may_join(client, unit));
        let regions = if joins { self.mixable_regions(&self.server(), &units, &keys) } else { None };
        let touches_overflow = self.touches_overflow(&keys);
        let member =
            Member { client: client.clone(), units, keys, regions, is_pipeline, deadline_ms, started };

        let with_expiries = self.backlog.transactions.get();
        let again = match &ticket {
            Some(ticket) if joins => self.share(member, ticket).await?,
            Some(ticket) => {
                self.router.within(OWNER_WAIT_MS, ticket.granted()).await;
                self.run_alone(member, None).await?
            }
            None => self.run_alone(member, None).await?,
        };
        all.splice(..0, again);

        let may_have_added = ticket.is_some() && self.backlog.transactions.get() != with_expiries;
        drop(ticket);
        if may_have_added && self.backlog.slows_writers() {
            Box::pin(self.yield_to_expiry()).await;
        } else if may_have_added && touches_overflow {
            self.router.sleep(super::expiry::THROTTLE_MS_MAX).await;
        }
        Some(Next::Any)
    }

    /// Runs the units of one client, unless they have replies. Returns them if they have to be routed again.
    pub(super) async fn run_alone(&self, member: Member, mut lease: Option<Lease>) -> Option<Vec<Pending>> {
        let Member { ref client, mut units, keys, regions, is_pipeline, deadline_ms, started } = member;
        let count = units.len();
        if count == 0 {
            return Some(units);
        }

        self.waiters.borrow_mut().note_begin(regions.as_ref(), self.router.now_ms());
        let mut lead = Lead::default();
        let mut cursors_asked = 0;
        for attempt in 1.. {
            // A late attempt fails below. A stale one returns its units, to be admitted again under the new
            // shared state.
            let is_late = attempt > 1 && self.router.now_ms() >= deadline_ms;
            let is_stale = self.router.shared_version() > units[0].version && !is_late;
            if is_stale || client.borrow().is_cancelled() || client.borrow().lacks_memory() {
                break;
            }

            if attempt > 1 {
                client.borrow_mut().end_attempt();
            }
            let begun_ms = self.router.now_ms();
            let reads_end_ms =
                if count > 1 { deadline_ms.min(self.router.now_ms() + SHARED_WAIT_MS) } else { deadline_ms };
            let begun = if is_late {
                Err(Error::Conflict)
            } else {
                // The server's own commands are small, and an operator needs them most when memory is short.
                let is_charged = !units[0].needs_server || units[0].is_compound() || !keys.is_empty();
                let meter = is_charged.then(|| rows_of(self.server().state.meter(&mut client.borrow_mut())));
                self.router.begin(keys.clone(), Some(units[0].version), reads_end_ms, meter).await
            };

            let transaction = match begun {
                Ok(transaction) => transaction,
                Err(Error::Conflict) if !is_late => continue,
                // The shared reads have failed with time left, so each command tries alone.
                Err(_) if !is_late && reads_end_ms < deadline_ms => {
                    client.borrow_mut().routing.isolate(count);
                    break;
                }
                Err(error) => {
                    let fail = if is_late { CONTENDED } else { error.into() };
                    for unit in units.iter() {
                        self.server().fail(client, unit, fail.clone());
                    }
                    return Some(Vec::new());
                }
            };

            if client.borrow().lacks_memory() {
                break;
            }
            if let Some(lease) = &lease {
                transaction.use_lease(lease);
            }

            lead.apply(&*transaction);
            let mut fork = self.server().keys.fork(transaction.clone(), keys.clone(), 0);
            if cursors_asked < CURSORS_ASKED_MAX && self.has_peers() {
                fork.unknown_cursor = UnknownCursor::Ask;
            }
            let mut ended = self.attempt(client, &transaction, fork, units).await?;
            let Ended { ran, committed } = &mut ended;
            let has_written = !ran.keys.txn_ref().changes().is_empty()
                && (ran.responses.is_ok() || ran.units[0].is_watch());
            lead.settle(&*transaction, &ran.keys, has_written, committed, self.router.now_ms() - begun_ms);

            if ended.committed.is_err() || ended.ran.responses.is_err() {
                ended.ran.attempt.abandon(&mut self.server().state, client);
            } else if !ended.ran.responses.iter().flatten().any(is_unavailable) {
                self.waiters.borrow_mut().note_commit(regions.as_ref());
            }

            if ended.committed.is_ok() {
                self.backlog.add_rows(ended.ran.keys.txn_ref().changes());
            }
            self.announce_changes(&mut ended.ran.keys, &mut ended.committed).await;

            let Ran { keys: fork, units: ran, .. } = &ended.ran;
            let mut contended = Vec::new();
            match ended.committed {
                _ if is_pipeline || ended.ran.responses.is_err() || fork.txn_ref().changes().is_empty() => {}
                Ok(_) => {
                    let used = fork.read_keys().chain(fork.written_keys());
                    self.note_commit(used, &keys, &Vec::from_iter(ran), false);
                }
                Err(CommitError::Conflict)
                    if client.borrow().lacks_memory() || client.borrow().is_cancelled() => {}
                Err(CommitError::Conflict) => contended = self.note_conflict(&keys, fork),
                Err(CommitError::Store(_)) => {}
            }

            let unknown_cursor = fork.unknown_cursor;
            let unprotected = self.deliver_pending(client, &*transaction, &ended, &keys).await;
            let again = self.finish_transaction(&mut self.server(), client, &*transaction, ended, started);
            for (db, key) in unprotected {
                if let Some(watch) = client.borrow_mut().watched.get_mut(db, &key) {
                    watch.is_dirty = true;
                }
            }

            match again {
                Some(again) => units = again,
                None => return Some(Vec::new()),
            }

            if client.borrow().lacks_memory() || client.borrow().is_cancelled() {
                break;
            }
            if let UnknownCursor::Asked(cursor) = unknown_cursor {
                cursors_asked += 1;
                Box::pin(self.fetch_cursors(vec![cursor])).await;
                continue;
            }
            // A pipeline that keeps failing stops sharing a transaction, and its commands are routed again.
            if count > 1 && ((attempt > 1 && contended.is_empty()) || !client.borrow().routing.may_share()) {
                let routing = &mut client.borrow_mut().routing;
                if routing.may_share() {
                    routing.isolate(UNSHARED);
                }
                break;
            }

            lease = self.router.lease(lease, &contended, transaction.scanned(), deadline_ms).await;
        }
        Some(units)
    }

    /// Sends the invalidations that must precede the replies: see [`super::tracking`]. Returns the databases
    /// and keys whose watches must fail, because a client of another gateway may still cache an old value.
    async fn deliver_pending(
        &self,
        client: &ClientRef,
        transaction: &dyn Transaction,
        Ended { ran, committed, .. }: &Ended,
        keys: &[SpaceKey],
    ) -> Vec<(u8, Vec<u8>)> {
        let watch = ran.units.first().filter(|unit| unit.is_watch());
        let hides_writes = client.borrow().tracks.as_ref().is_some_and(|tracks| tracks.no_loop)
            && ran.units.iter().any(Pending::writes);
        if watch.is_none() && !hides_writes {
            return Vec::new();
        }
        let Ok(at) = committed.as_ref() else {
            return Vec::new();
        };

        let mut versions = transaction.versions_read();
        if watch.is_some() {
            let watched = HashSet::<_>::from_iter(keys);
            versions.retain(|(_, key)| watched.contains(key));
        }

        let is_delivered = watch.is_none() || self.deliver_at_peers(&versions, *at).await;
        self.deliver_changes(&mut self.server().state, versions);
        if is_delivered {
            return Vec::new();
        }
        watch.map_or_else(Vec::new, |unit| unit.keys.to_vec())
    }

    /// Begins a transaction for background work.
    pub(crate) async fn begin_transaction(
        &self,
        keys: Vec<SpaceKey>,
        deadline_ms: u64,
    ) -> Answer<Arc<dyn Transaction>> {
        Ok(self.router.begin(keys, None, deadline_ms, None).await?)
    }

    async fn attempt(
        &self,
        client: &ClientRef,
        transaction: &Arc<dyn Transaction>,
        fork: Keyspace,
        units: Vec<Pending>,
    ) -> Option<Ended> {
        let first = &units[0];
        let is_small = !first.is_compound() && !first.scans_all() && first.bytes <= SHARED_BYTES_MAX;
        let (fork, units) = if is_small || first.needs_server {
            let ran = self.run_here(client, transaction, fork, units).await?;
            if client.borrow().lacks_memory() {
                return Some(Ended { ran, committed: Err(CommitError::Conflict) });
            }
            // A storage error fails only its own command if each runs alone.
            if ran.units.len() > 1 && ran.responses.iter().flatten().any(is_unavailable) {
                client.borrow_mut().routing.isolate(ran.units.len());
                return Some(Ended { ran, committed: Err(CommitError::Conflict) });
            }
            if !would_block(&ran.responses) {
                return self.commit(client, transaction, ran).await;
            }
            (ran.keys, ran.units)
        } else {
            (fork, units)
        };

        let worker = self.scheduler.worker(units[0].flags.has(Flags::SCRIPT)).await?;
        let control = self.scheduler.control(client.borrow().id, self.server().state.config.busy_after_ms);
        transaction.allow_blocking();
        let mut fork = fork;
        let job = self.server().job(client, &mut fork, units, control.control.clone());
        let begin_commit = self.commit_for(client, transaction);
        let transaction = transaction.clone();

        let work = move || {
            let mut ran = run_on_worker(&*transaction, job, fork);
            let committed = begin_commit().and_then(|()| commit(&mut ran));
            Ended { ran, committed }
        };
        let mut ended = worker.run(work).await?;

        if would_block(&ended.ran.responses) && !client.borrow().lacks_memory() {
            match &mut ended.ran.units[..] {
                [unit] => unit.escalate(),
                units => client.borrow_mut().routing.isolate(units.len()),
            }
            ended.committed = Err(CommitError::Conflict);
        }
        Some(ended)
    }

    /// Returns the step with which a worker begins the commit of a client's attempt. It fails if the attempt
    /// has lacked memory.
    fn commit_for(
        &self,
        client: &ClientRef,
        transaction: &Arc<dyn Transaction>,
    ) -> impl FnOnce() -> Result<(), CommitError> + use<> {
        let meter = self.server().state.meter(&mut client.borrow_mut());
        let transaction = transaction.clone();
        let cancellation = client.borrow().request.cancellation.clone();
        move || {
            meter.close();
            transaction.commit_for(vec![cancellation]);
            if meter.is_refused() { Err(CommitError::Conflict) } else { Ok(()) }
        }
    }

    /// Runs units on the connection thread, and fetches the rows that they miss.
    async fn run_here(
        &self,
        client: &ClientRef,
        transaction: &Arc<dyn Transaction>,
        mut keys: Keyspace,
        mut units: Vec<Pending>,
    ) -> Option<Ran> {
        let needs_server = units[0].needs_server;
        let flags = units[0].flags;
        let shows_counts = needs_server
            && units[0].unit.commands().iter().any(|args| {
                args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"info"))
                    && crate::commands::info::shows_keyspace(&borrowed(args))
            });
        if shows_counts {
            self.update_key_counts(super::route::FRESH_WAIT_MS).await;
        }

        let mut fetches = 0;
        let mut is_blocking = false;
        loop {
            let ran = self.host.run_in_fork(client, keys, units).await?;
            if !would_block(&ran.responses) || (!needs_server && fetches == FETCHES_MAX) {
                return Some(ran);
            }

            fetches += 1;
            let may_fetch = (fetches <= SCRIPT_FETCHES_MAX || !flags.has(Flags::SCRIPT))
                && (fetches <= SCAN_FETCHES_MAX || !flags.has(Flags::SCANS_KEYS));
            match transaction.clone().fetch_missing() {
                Some(fetch) if may_fetch => fetch.await,
                // A server command is in one transaction with work that cannot be fetched ahead, such as a
                // write ahead of the commit. Only here does the connection thread wait.
                _ if needs_server && !is_blocking => {
                    is_blocking = true;
                    transaction.allow_blocking();
                }
                _ => return Some(ran),
            }
            Ran { keys, units, .. } = ran;
        }
    }

    /// Commits units that have run on the connection thread.
    async fn commit(
        &self,
        client: &ClientRef,
        transaction: &Arc<dyn Transaction>,
        mut ran: Ran,
    ) -> Option<Ended> {
        super::shared::mark_changes(&mut ran.keys);
        let is_watch = ran.units[0].is_watch();
        if ran.keys.txn().changes().is_empty() || (ran.responses.is_err() && !is_watch) {
            return Some(Ended { committed: commit(&mut ran), ran });
        }
        transaction.allow_blocking();
        let begin_commit = self.commit_for(client, transaction);
        let work = move || {
            let committed =
                begin_commit().and_then(|()| if is_watch { ran.keys.commit() } else { commit(&mut ran) });
            Ended { ran, committed }
        };
        self.scheduler.worker(false).await?.run(work).await
    }
}

/// Returns whether a job calls a function. A function can keep what it reads in variables of its library,
/// which outlive the call. So it must never see a speculative guess.
pub(super) fn calls_function(job: &WorkerBatch) -> bool {
    job.units.iter().flat_map(Pending::code).any(|code| code.sha1.is_none())
}

fn run_on_worker(transaction: &dyn Transaction, mut job: WorkerBatch, mut keys: Keyspace) -> Ran {
    let mut responses = Ok(Vec::new());
    let speculated = transaction.speculate(&mut || {
        if calls_function(&job) {
            transaction.stop_guessing();
        }
        keys.begin(0);
        responses = job.execute(&mut keys, Some(TRIAL_SLICES));
    });
    if job.meter.is_refused() || (speculated.is_ok() && !would_block(&responses)) {
        return Ran { keys, units: job.units, attempt: job.attempt, responses };
    }
    keys.begin(0);
    job.run(keys)
}

/// Commits unless the units have failed.
fn commit(ran: &mut Ran) -> Result<u64, CommitError> {
    let is_stale =
        |response: &Response| matches!(response, Response::Answer(Err(Fail::Store(Error::Conflict))));
    match &ran.responses {
        Ok(responses) if responses.iter().any(is_stale) => Err(CommitError::Conflict),
        Ok(_) => ran.keys.commit(),
        Err(Fail::Store(Error::Conflict)) => Err(CommitError::Conflict),
        Err(_) => Ok(0),
    }
}

pub(super) const fn is_unavailable(response: &Response) -> bool {
    matches!(response, Response::Answer(Err(Fail::Store(_))))
}

impl Frontend {
    /// Publishes and answers the units of a transaction, or returns them for another attempt.
    fn finish_transaction(
        &self,
        server: &mut Server,
        client: &ClientRef,
        transaction: &dyn Transaction,
        ended: Ended,
        started: Instant,
    ) -> Option<Vec<Pending>> {
        let Ended { mut ran, committed } = ended;
        server.refresh_clock();
        server.keys.absorb(&mut ran.keys);
        let Some(committed) = ran.settled(committed) else { return Some(ran.units) };

        let has_deleted = ran.units[0].is_watch() && !ran.keys.txn().changes().is_empty();
        let commit = match (&committed, &ran.responses) {
            (Ok(commit), Ok(responses)) => {
                if !responses.iter().any(is_unavailable) {
                    client.borrow_mut().routing.clear_deadline();
                }
                Some(*commit)
            }
            // This attempt of `WATCH` has only deleted expired keys. The next one watches them.
            (Ok(commit), Err(_)) if has_deleted => {
                server.state.publish_effects(ran.keys.effects(), *commit, None);
                return Some(ran.units);
            }
            (Err(Fail::Store(Error::OutcomeUnknown(_))), _)
            | (Ok(_), Err(Fail::Store(Error::OutcomeUnknown(_)))) => None,
            // One command may have made the shared transaction fail. Alone, only that one does.
            _ if ran.units.len() > 1 => {
                client.borrow_mut().routing.isolate(ran.units.len());
                return Some(ran.units);
            }
            _ => None,
        };

        server.finish_attempt(client, &mut ran, committed, started.elapsed());
        if let Some(commit) = commit {
            if client.borrow().tracks.is_some() {
                self.check_cached(
                    &mut server.state,
                    client,
                    &ran.units,
                    commit,
                    &transaction.expiries_read(),
                );
            }
            server.delete_expired(ran.keys.take_met());
        }
        None
    }
}
