//! The worker route on an embedded database.
//!
//! ```text
//! own the declared keys -> run on a worker, at a snapshot -> take the commit lock -> validate, commit, publish
//! ```
//! 1. A read-only unit is complete when its worker finishes.
//! 2. After a conflict, the unit also owns the keys that its earlier attempts accessed.
//! 3. Per-key validation cannot detect phantoms. So a unit that scans keys and writes commits only if nothing
//!    was written since its snapshot; its next attempt holds the commit lock from start to end.
//!    So does the next attempt of a writer that has outlasted a key: see [`super::expiry_order`].
//! 4. Effects are published in commit order, because a unit holds the commit lock until it has published.
//! 5. A writer waits out `CLIENT PAUSE` without holding keys or the commit lock, so that readers can
//!    continue.
//! 6. A unit waits for memory without holding keys, and for a pause or for blocked clients without holding
//!    memory.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Instant;

use nokv_redis_data::unit::SpaceKey;

use super::expiry_order::shows_expiry_from;
use super::owners::KEYS_MAX;
use super::scheduler::Turn;
use super::{CONTENDED, Mode, Outcome, TRIES, Task, Ticket};
use crate::commands::Flags;
use crate::executor::{borrowed, would_block};
use crate::fail::{Answer, Fail};
use crate::server::attempt::{Ran, Response};
use crate::server::clients::client::ClientRef;
use crate::server::memory::eviction::{NO_ROOM, NO_ROOM_FOR_ALL};
use crate::server::pending::{Deferral, Pending};
use crate::server::request::Phase;
use crate::server::state::Server;
use crate::store::backend::{CommitError, Table};
use crate::store::keyspace::Keyspace;

/// A transaction that holds more memory than this commits on a worker, not on the connection thread.
const INLINE_COMMIT_BYTES: usize = 256 << 10;

/// What the earlier attempts of a unit have found out about its next one.
struct Plan {
    /// The keys that the next attempt must own.
    keys: Vec<SpaceKey>,
    /// Hold the commit lock for the whole attempt.
    is_exclusive: bool,
    /// An earlier attempt had to wait for the holder of the commit lock, so even a reader does that first.
    awaits_turn: bool,
    /// The inline route was tried since the unit last waited, and is too slow.
    is_slow: bool,
    /// The declared keys have been read into the cache.
    is_warm: bool,
    /// The unit's flags allow writes, or an earlier attempt wrote.
    writes: bool,
    started: Instant,
}

/// The server's state at the time when a worker's snapshot was taken.
#[derive(Clone, Copy)]
struct AtSnapshot {
    was_replica: bool,
    /// Another worker was committing, so the counts of keys may not match the snapshot.
    was_committing: bool,
    /// Another unit withheld the expiries from this time on. It may have committed behind the snapshot.
    withheld_from: Option<u64>,
}

impl Plan {
    /// Adds `keys` to those that the next attempt owns. With more than `KEYS_MAX`, it runs exclusively.
    fn own<'k>(&mut self, keys: impl Iterator<Item = (u8, &'k [u8])>) {
        self.keys.extend(keys.take(2 * KEYS_MAX).map(|(space, key)| (space, key.to_vec())));
        self.keys.sort_unstable();
        self.keys.dedup();
        self.is_exclusive |= self.keys.len() > KEYS_MAX;
    }
}

impl Task {
    /// Runs a deferred unit, retrying up to `TRIES` times, and writes its reply. `None` if a worker has
    /// failed.
    pub(super) async fn run_locally(&self, client: &ClientRef, mut unit: Pending) -> Option<()> {
        if let Deferral::Eviction { grows } = unit.deferral {
            unit.lacks_room = !self.until_evicted().await?;
            if unit.lacks_room && grows {
                let fail = if unit.unit.multi.is_some() { NO_ROOM_FOR_ALL } else { NO_ROOM };
                self.server().reject(client, &unit, fail);
                return Some(());
            }
            if unit.bytes > INLINE_COMMIT_BYTES || unit.needs_server {
                unit.deferral = Deferral::Slow;
            }
        }

        let owned = |(space, key): (u8, &[u8])| (space, key.to_vec());
        let keys = unit.space_keys(&self.server().keys).take(KEYS_MAX).map(owned).collect();
        let mut plan = Plan {
            keys,
            writes: unit.writes(),
            is_exclusive: false,
            awaits_turn: matches!(unit.deferral, Deferral::Turn),
            is_slow: matches!(unit.deferral, Deferral::Slow),
            is_warm: !matches!(unit.deferral, Deferral::Slow),
            started: Instant::now(),
        };
        if let Deferral::Owners(keys) = &unit.deferral {
            plan.own(keys.iter().map(|(space, key)| (*space, &key[..])));
        }

        for _ in 0..TRIES {
            client.borrow_mut().end_attempt();
            if plan.writes {
                self.until_admitted().await?;
                self.until_unpaused(client).await;
            }

            self.until_resumed(false).await;
            if plan.writes && !unit.is_retry {
                self.until_served(&plan.keys).await;
            }
            if !self.until_attempt_reserved(client).await {
                return Some(());
            }

            let ticket = self.scheduler.owners.enqueue(&plan.keys);
            ticket.admit_writers(true);
            // The previous owner may have filled the cache, or built the index that this unit needs.
            plan.is_slow &= ticket.is_granted();
            ticket.granted().await;
            if self.ends_cancelled(client) || is_abandoned(client, &unit) {
                return Some(());
            }

            if unit.needs_server && !plan.is_warm {
                plan.is_warm = true;
                self.warm_cache(&plan.keys).await?;
            }

            if !plan.is_slow || unit.needs_server {
                match self.retry_inline(client, &unit, &ticket, &plan).await {
                    Ok(()) => return Some(()),
                    Err(Deferral::Slow) => plan.is_slow = true,
                    Err(Deferral::Turn) => {
                        plan.awaits_turn = true;
                        continue;
                    }
                    Err(Deferral::Memory | Deferral::Eviction { .. }) => continue,
                    Err(Deferral::Owners(keys)) => {
                        plan.own(keys.iter().map(|(space, key)| (*space, &key[..])));
                        continue;
                    }
                }
            }

            ticket.admit_writers(false);
            match self.on_worker(client, unit, &ticket, &mut plan).await? {
                Continue(again) => unit = again,
                Break(()) => return Some(()),
            }
        }

        self.server().fail(client, &unit, CONTENDED);
        Some(())
    }

    /// Waits until `CLIENT PAUSE` has ended, or the request is cancelled.
    async fn until_unpaused(&self, client: &ClientRef) {
        while self.server().state.clients.pause.is_some() && !client.borrow().is_cancelled() {
            self.server().state.note_postponed(&mut client.borrow_mut());
            client.borrow_mut().enter(Phase::Paused);
            self.scheduler.resumed.notified().await;
            client.borrow_mut().enter(Phase::InFlight);
        }
    }

    /// Waits until the blocked clients woken by earlier writes to `keys` have been served. They may be
    /// waiting for memory, so the wait ends at the next tick if the memory pool has waiters.
    async fn until_served(&self, keys: &[SpaceKey]) {
        if !self.scheduler.served.is_empty() {
            let ticket = self.scheduler.served.enqueue(keys);
            ticket.admit_writers(true);
            loop {
                tokio::select! {
                    biased;
                    () = ticket.granted() => return,
                    () = self.scheduler.resumed.notified() => {}
                }
                if self.server().state.pool.has_waiters() {
                    return;
                }
            }
        }
    }

    /// Reads keys on a worker, so that a server command finds them in the cache.
    async fn warm_cache(&self, keys: &[SpaceKey]) -> Option<()> {
        let backend = self.server().keys.txn().backend().clone();
        let keys = keys.to_vec();
        // The command reports any error itself.
        let read = move || {
            drop(backend.read_ahead(keys.len(), &|backend, at| {
                backend.measure(Table::Keys(keys[at].0), &keys[at].1).map(drop)
            }))
        };
        self.scheduler.worker(false).await?.run(read).await
    }

    /// Acquires the commit lock, for a writer or for a reader.
    async fn turn_for(&self, writes: bool) -> Option<Turn<'_>> {
        if writes { self.turn_to_write().await } else { self.scheduler.turn().await }
    }

    /// Runs the unit on the connection thread again. On `Err`, it has had no effect and must wait or retry.
    async fn retry_inline(
        &self,
        client: &ClientRef,
        unit: &Pending,
        ticket: &Ticket,
        plan: &Plan,
    ) -> Result<(), Deferral> {
        let only_reads =
            !unit.writes() && !unit.needs_server && !unit.is_compound() && !unit.flags.has(Flags::SCANS_KEYS);
        let _turn = if only_reads && !plan.awaits_turn { None } else { self.turn_for(unit.writes()).await };
        self.until_resumed(false).await;

        {
            let mut server = self.server();
            if (unit.writes() && server.state.clients.pause.is_some()) || client.borrow().check_cancelled() {
                return Err(Deferral::Turn);
            }
            if let Err(fail) = server.readmit(client, unit) {
                server.fail(client, unit, fail);
                return Ok(());
            }

            let mode =
                Mode { is_tentative: !unit.needs_server, yields: !plan.is_exclusive, ticket: Some(ticket) };
            let args = borrowed(&unit.unit.args);
            match server.run_inline(client, unit.request(&args), mode) {
                Outcome::Replied(answer) => {
                    server.write_response(client, unit, Response::Answer(answer));
                    return Ok(());
                }
                Outcome::Wait(deferral) => return Err(deferral),
                Outcome::Paused => {}
            }
        }

        // The unit's script has paused. Its transaction stays open, so the unit still holds its keys and the
        // commit lock.
        while self.server().is_busy_for(client) {
            tokio::task::yield_now().await;
            self.server().go_on_with_script(client);
        }
        Ok(())
    }

    /// Runs the unit once on a worker. Continues with the unit if it must be retried.
    async fn on_worker(
        &self,
        client: &ClientRef,
        unit: Pending,
        ticket: &Ticket,
        plan: &mut Plan,
    ) -> Option<ControlFlow<(), Pending>> {
        let scheduler = &self.scheduler;
        // ORDER: get a worker before taking the commit lock. Long scripts may occupy all workers, and other
        // writers must not wait for them.
        let worker = scheduler.worker(unit.flags.has(Flags::SCRIPT)).await?;
        let pool_bytes = self.server().state.pool_capacity();
        let (mut turn, start) = if plan.is_exclusive {
            (self.turn_for(plan.writes).await, None)
        } else {
            (None, scheduler.start(pool_bytes).await)
        };
        if turn.is_none() && plan.awaits_turn && scheduler.withheld_from().is_some() {
            drop(scheduler.turn().await);
        }
        self.until_resumed(false).await;
        if self.ends_cancelled(client) {
            return Some(Break(()));
        }

        let control = scheduler.control(client.borrow().id, self.server().state.config.busy_after_ms);
        let (job, fork, at) = {
            let mut server = self.server();
            let snapshot = server.readmit(client, &unit).and_then(|()| server.fork(plan.keys.clone()));
            let mut fork = match snapshot {
                Ok(fork) => fork,
                Err(fail) => {
                    server.fail(client, &unit, fail);
                    return Some(Break(()));
                }
            };
            let at = AtSnapshot {
                was_replica: server.state.is_replica(),
                was_committing: scheduler.is_committing.get(),
                withheld_from: scheduler.withheld_from(),
            };
            if let Some(turn) = &turn
                && plan.writes
            {
                turn.withhold_expiries(fork.now() + 1);
            }
            (server.job(client, &mut fork, vec![unit], control.control.clone()), fork, at)
        };

        let mut running = pin!(worker.run(move || with_small_commit(job.run(fork))));
        let mut ran = tokio::select! {
            biased;
            ran = &mut running => ran?,
            () = async { if let Some(start) = start { start.await } } => running.await?,
        };
        drop(control);

        let has_changes = ran.responses.is_ok() && !ran.keys.txn().changes().is_empty();
        if has_changes {
            // The commit may wait for disk space that this snapshot retains.
            ran.keys.txn().leave_snapshot(self.server().keys.txn_ref());
        }
        // Messages are part of the replication stream too.
        if turn.is_none() && (has_changes || !ran.keys.effects().stream.said.is_empty()) {
            turn = self.turn_for(has_changes).await;
        }
        plan.writes |= has_changes;
        self.until_resumed(false).await;

        let is_valid = self.server().validate(client, &mut ran, ticket, at, plan)
            && self.server().precedes_expiries(&ran, turn.as_ref().filter(|_| has_changes), plan);
        let is_large = ran.keys.txn().memory() > INLINE_COMMIT_BYTES;
        let committed = match &ran.responses {
            _ if !is_valid => Err(CommitError::Conflict),
            Err(_) => Ok(ran.keys.txn().backend().seq()),
            // A replica applies its master's stream without taking the commit lock.
            Ok(_) if !(has_changes && is_large) || at.was_replica => ran.keys.commit(),
            Ok(_) => {
                scheduler.is_committing.set(true);
                let result = scheduler.committer().run(move || (ran.keys.commit(), ran)).await;
                scheduler.is_committing.set(false);
                let committed;
                (committed, ran) = result?;
                committed
            }
        };

        if matches!(committed, Err(CommitError::Conflict))
            && !ran.units[0].needs_server
            && !client.borrow().lacks_memory()
        {
            plan.own(ran.keys.read_keys().chain(ran.keys.written_keys()));
        }

        let is_large = is_large || ran.units[0].bytes > INLINE_COMMIT_BYTES;
        self.server().keys.absorb(&mut ran.keys);
        let again = match ran.settled(committed) {
            None => Continue(ran.units.pop()?),
            Some(committed) => {
                self.server().finish_attempt(client, &mut ran, committed, plan.started.elapsed());
                Break(())
            }
        };

        drop(turn);
        self.server().delete_expired(ran.keys.take_met());
        if is_large {
            scheduler.drop_elsewhere(ran);
        }
        Some(again)
    }
}

/// Writes large collection changes before the unit takes the commit lock, so that the commit itself stays
/// small.
fn with_small_commit(mut ran: Ran) -> Ran {
    if ran.responses.is_ok()
        && let Err(error) = ran.keys.rebuild_ahead()
    {
        ran.responses = Err(error.into());
    }
    ran
}

/// Returns whether an attempt has listed or counted keys.
fn scans_keys(ran: &Ran) -> bool {
    let nested = ran.attempt.journal.calls.iter().map(|(spec, _)| spec.flags);
    nested.chain([ran.units[0].flags]).any(|flags| flags.has(Flags::SCANS_KEYS))
}

/// Returns whether the client of a blocking command is gone. The command must not pop an element then.
fn is_abandoned(client: &ClientRef, unit: &Pending) -> bool {
    let client = client.borrow();
    (unit.is_retry && client.blocked.is_none()) || (unit.may_block() && client.check_cancelled())
}

impl Server {
    /// Begins a transaction at a snapshot of the embedded database.
    fn fork(&mut self, keys: Vec<SpaceKey>) -> Answer<Keyspace> {
        let snapshot =
            self.keys.txn().backend().snapshot()?.ok_or(Fail::of("ERR the backend has no snapshots"))?;
        Ok(self.keys.fork(snapshot, keys, self.clock.unix_ms()))
    }

    /// Returns whether nobody can have been told of an expiry that a worker's writes rely on. If so, nobody
    /// will be until `turn` ends. `turn` is `None` if the worker has not written.
    fn precedes_expiries(&self, ran: &Ran, turn: Option<&Turn<'_>>, plan: &mut Plan) -> bool {
        let Some(turn) = turn.filter(|_| self.withheld_from().is_none()) else { return true };
        let deadline = self.deadline_of(&ran.keys, scans_keys(ran));
        if self.clock.unix_ms() >= deadline {
            plan.is_exclusive = true;
            return false;
        }
        turn.withhold_expiries(deadline);
        true
    }

    /// Returns whether a worker's result is still valid. Checks only what its commit does not check by
    /// itself.
    fn validate(
        &mut self,
        client: &ClientRef,
        ran: &mut Ran,
        ticket: &Ticket,
        at: AtSnapshot,
        plan: &mut Plan,
    ) -> bool {
        if client.borrow().lacks_memory() {
            return false;
        }
        if would_block(&ran.responses) {
            ran.units[0].escalate();
            return false;
        }
        if is_abandoned(client, &ran.units[0]) {
            return false;
        }

        if at
            .withheld_from
            .is_some_and(|time| shows_expiry_from(time, &ran.keys, &ran.attempt, ran.units[0].flags))
        {
            plan.awaits_turn = true;
            return false;
        }

        let scans = scans_keys(ran);
        let keys = &mut ran.keys;
        let state = &self.state;
        if scans && at.was_committing {
            plan.is_exclusive = true;
            return false;
        }

        let has_changes = ran.responses.is_ok() && !keys.txn().changes().is_empty();
        let is_stream_complete = keys.effects().stream.is_on || !state.feeds_replicas();
        // Without changes it may still publish, and only a master adds to the stream.
        if state.is_replica() && !keys.effects().stream.said.is_empty() {
            return false;
        }

        if !has_changes {
            // The keys must be unchanged since they were read if the client tracks them or blocks on them: a
            // write in between would be missed. The same holds if the unit has committed a part of its writes
            // early, because it has then read two snapshots.
            let is_registered = client.borrow().tracks_reads() || ran.attempt.session.wait.is_some();
            let must_be_current = is_registered || keys.txn().backend().seq() != keys.txn().since();
            return !must_be_current
                || (keys.spaces() == self.keys.spaces() && keys.reads_are_current().unwrap_or(false));
        }

        let is_same_server = keys.spaces() == self.keys.spaces()
            && is_stream_complete
            && keys.effects().listened == state.listened()
            && at.was_replica == state.is_replica()
            && state.clients.pause.is_none()
            && state.persistence.loading.is_none();
        if !is_same_server || plan.is_exclusive {
            return is_same_server;
        }

        if scans && self.keys.txn().backend().seq() != keys.txn().since() {
            plan.is_exclusive = true;
            return false;
        }
        state.scheduler.as_ref().is_none_or(|scheduler| {
            scheduler.owners.owned_by_others(keys.written_keys(), Some(ticket)).is_empty()
        })
    }
}
