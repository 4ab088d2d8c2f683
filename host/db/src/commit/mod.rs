//! Group commit. One writer at a time, the leader, appends its own batch and the queued batches to the WAL.
//! Each writer then inserts its own batch into the memtable.
//!
//! A writer that finds no leader becomes the leader. Otherwise it queues its batch and sleeps until it
//! receives the result or is promoted to leader. A logged batch has a *ticket*: its sequence numbers and its
//! memtable.
//!
//! 1. `has_leader` is true while there is a leader, including during the handover to the next one.
//! 2. The leader delivers every follower's ticket or error before it waits for anything. The engine cannot
//!    drain until each ticketed batch has been inserted by its own writer.
//! 3. A follower that the engine rejects as busy returns to the head of the queue.
//! 4. A leader without followers may wait briefly for some (`write_batch_wait`). It holds no lock meanwhile,
//!    and stops waiting when the database closes.
//! 5. The leader keeps the leadership while the engine is too busy for the leader's own batch, so a batch
//!    with preconditions cannot starve.
//! 6. A batch that needs a WAL record to itself never joins a group: its writer waits to become the leader.
//! 7. A `no_wait` writer never waits for background work. It gets `Busy` as soon as the leader, which may be
//!    that writer, would have to wait.
//! 8. After a panic, there may be no leader and a ticket may never be published. Every waiting writer gets an
//!    error.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::clock::Clock;
use nokv_core::engine::{Engine, Member, Prepared, Stall, Ticket, TypedSection};
use nokv_core::formats::Seq;
use nokv_core::wal::Position;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::group_sync::GroupSync;
use super::mailbox::Mailbox;
use super::pacing::Debt;
use super::waiting::WaitContext;
use super::write_counters::{LeaderCounts, WriteCounters, WriteSnapshot};
use crate::sync::atomic::Ordering;
use crate::sync::{Condvar, Mutex, now};

mod stall;

use stall::{slow_down, wait_for_space};

/// The durability and the deadline of one write.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteOptions {
    /// `Some(true)`: sync the WAL before returning, so this write and all earlier logged writes survive a
    /// power failure. `Some(false)`: the write survives a process crash (`kill -9`). `None`: use
    /// `Options::sync_writes`.
    pub sync: Option<bool>,
    /// Skips the WAL. A crash may lose the batch, as a whole, unless it has been flushed. Cannot be combined
    /// with `sync: Some(true)`.
    pub disable_wal: bool,
    /// If the write cannot start by this time, it fails with [`Error::DeadlineExceeded`] and writes nothing.
    /// Ignored without background threads, because writers then do the background work instead of waiting.
    pub deadline: Option<Instant>,
}

impl WriteOptions {
    /// The write survives a power failure once it has returned.
    pub const SYNC: Self = Self { sync: Some(true), disable_wal: false, deadline: None };
}

/// The leader's message to a queued writer: a promotion to leader, or the result of logging the writer's
/// batch.
enum Reply<I> {
    Lead,
    Outcome(Result<Ticket<I>>),
}

struct Request<I> {
    batch: WriteBatch,
    disable_wal: bool,
    /// True if the batch needs its own WAL record. Its writer must then become the group-commit leader and
    /// log it.
    is_alone: bool,
    params: CommitParams,
    mailbox: Mailbox<Reply<I>>,
}

impl<I> Request<I> {
    /// Waits for the leader's reply and records the time spent asleep. Returns `None` if `until` passes
    /// first.
    fn wait(&self, until: Option<Instant>, clock: &dyn Clock, counters: &WriteCounters) -> Option<Reply<I>> {
        // Spin first: the leader usually logs a group in under a microsecond, which is faster than sleeping.
        if self.mailbox.spin_for_message() {
            return self.mailbox.wait(until);
        }
        let asleep = clock.monotonic_ns();
        let reply = self.mailbox.wait(until);
        counters.waited(clock.monotonic_ns().saturating_sub(asleep));
        reply
    }
}

/// The requests that a leader has taken from the queue and not yet answered. Some remain only if it panics.
struct Followers<I>(Vec<Arc<Request<I>>>);

impl<I> Drop for Followers<I> {
    #[inline]
    fn drop(&mut self) {
        for request in &self.0 {
            request.mailbox.send(Reply::Outcome(Err(Error::OutcomeUnknown(PANICKED.into()))));
        }
    }
}

const PANICKED: &str = "a panic interrupted an operation";

struct State<I> {
    has_leader: bool,
    /// Whether a panic has shut the queue down (invariant 8).
    is_abandoned: bool,
    /// The leader is waiting for followers (`write_batch_wait`).
    is_awaiting: bool,
    /// True while the group-commit leader waits for a flush or compaction.
    is_stalled: bool,
    waiting: VecDeque<Arc<Request<I>>>,
    counts: LeaderCounts,
}

/// Size limits for batches and commit groups, derived from the database options.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueOptions {
    /// Maximum number of operations in one batch; `u64::MAX` means unlimited.
    pub(crate) batch_count_max: u64,
    /// Maximum encoded size of one batch in bytes; `u64::MAX` means that the queue sets no limit.
    pub(crate) batch_bytes_max: u64,
    /// Maximum number of batches in one WAL record.
    pub(crate) record_batches_max: usize,
    /// No more batches join a WAL record once it has this many bytes.
    pub(crate) record_bytes_max: usize,
    /// How long a group-commit leader with an empty queue waits for other writers to join its group.
    pub(crate) wait: Duration,
}

impl QueueOptions {
    /// Returns the maximum number of batches and of bytes in one WAL record, each multiplied by `scale`.
    pub(crate) fn limits(&self, scale: u32) -> (usize, usize) {
        let scale = scale.max(1) as usize;
        (self.record_batches_max.saturating_mul(scale), self.record_bytes_max.saturating_mul(scale))
    }

    /// Rejects a batch that exceeds the operation or size limit.
    #[inline]
    fn check(&self, count: u64, bytes: u64) -> Result<()> {
        if count <= self.batch_count_max && bytes <= self.batch_bytes_max {
            return Ok(());
        }
        let limit = if count > self.batch_count_max { self.batch_count_max } else { self.batch_bytes_max };
        Err(Error::BatchTooLarge { bytes, count, limit })
    }
}

/// Internal parameters for committing one batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitParams {
    /// Sync the WAL before returning.
    pub(crate) sync: bool,
    /// Multiplier for the commit group's size limits; above 1 for writes to hot keys.
    pub(crate) scale: u32,
    /// Return [`Error::Busy`] instead of waiting for background work.
    pub(crate) no_wait: bool,
    /// Whether a write delay is recorded as a [`Debt`] for the caller, instead of being slept here.
    pub(crate) is_paced: bool,
}

/// The error that a `no_wait` writer gets during a write stall.
const WOULD_WAIT: Error = Error::Busy("writes are stalled on background work");

/// The error for a batch for which the engine recorded no outcome.
const NOT_TAKEN: Error = Error::Busy("the write was not accepted");

/// The group-commit queue of one database.
pub(crate) struct CommitQueue<I> {
    options: QueueOptions,
    clock: Arc<dyn Clock>,
    state: Mutex<State<I>>,
    /// Notified when a batch is queued while the leader is waiting for followers.
    arrived: Condvar,
    syncs: GroupSync,
    pub(crate) debt: Debt,
    counters: WriteCounters,
}

impl<I: MemIndex> CommitQueue<I> {
    pub(crate) fn new(options: QueueOptions, clock: Arc<dyn Clock>) -> Self {
        let state = State {
            has_leader: false,
            is_abandoned: false,
            is_awaiting: false,
            is_stalled: false,
            waiting: VecDeque::new(),
            counts: LeaderCounts::default(),
        };
        Self {
            options,
            clock,
            state: Mutex::new(state),
            arrived: Condvar::new(),
            syncs: GroupSync::default(),
            debt: Debt::default(),
            counters: WriteCounters::default(),
        }
    }

    /// Returns the write counters and the current size of the queue.
    pub(crate) fn snapshot(&self) -> WriteSnapshot {
        let state = self.state.lock();
        let mut snapshot = self.counters.snapshot(&state.counts);
        for request in &state.waiting {
            snapshot.queue_depth += 1;
            snapshot.queue_entries += request.batch.len() as u64;
            snapshot.queue_bytes += request.batch.bytes() as u64;
        }
        snapshot
    }

    /// Wakes a leader that is waiting for followers. Called when the database closes.
    pub(crate) fn stop_waiting(&self) {
        let state = self.state.lock();
        self.arrived.notify_all();
        drop(state);
    }

    /// Fails the queued requests and all later ones, after a panic.
    pub(crate) fn abandon(&self) {
        let mut state = self.state.lock();
        state.is_abandoned = true;
        for request in state.waiting.drain(..) {
            request.mailbox.send(Reply::Outcome(Err(Error::read_only(PANICKED))));
        }
    }

    /// Rejects a batch that exceeds the operation or size limit, and counts the rejection.
    #[inline]
    pub(crate) fn check(&self, batch: &WriteBatch) -> Result<()> {
        self.check_size(batch.data_len() as u64, batch.bytes() as u64)
    }

    /// As [`CommitQueue::check`], for `count` operations that are encoded in `bytes`.
    #[inline]
    pub(crate) fn check_size(&self, count: u64, bytes: u64) -> Result<()> {
        self.options.check(count, bytes).inspect_err(|_| self.counters.refused())
    }

    /// Commits `batch` and returns its last sequence number. On return the batch is visible, and durable if a
    /// sync was requested.
    pub(crate) fn commit<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        batch: &WriteBatch,
        options: &WriteOptions,
        params: CommitParams,
    ) -> Result<Seq> {
        if batch.is_empty() {
            return Ok(target.engine.published());
        }

        if !params.no_wait {
            // No stall ends while an open waits for space.
            target.engine.become_writable()?;
            let debt = (params.is_paced && !target.is_inline).then_some(&self.debt);
            slow_down(target, batch.bytes() + batch.value_bytes_max(), options.deadline, debt)?;
        } else if target.engine.stall() == Stall::Stop
            // Fail early: logging would also fail, but only after the batch's large values had become garbage
            // in the value log.
            || (batch.value_bytes_max() >= target.engine.value_threshold_min() && target.engine.is_paused())
        {
            return Err(WOULD_WAIT);
        }

        let (prepared, _separated) = self.prepare(target, batch, options.deadline, params)?;
        let followers = {
            let mut state = self.state.lock();
            if state.has_leader {
                None
            } else {
                debug_assert!(state.waiting.is_empty(), "requests are queued without a leader (invariant 1)");
                state.has_leader = true;
                Some(self.take_followers(&mut state, &prepared, params.scale))
            }
        };

        if let Some(followers) = followers {
            let ticket = self.lead(target, &prepared, options, params, followers)?;
            return self.finish(target, &prepared, &ticket, params.sync);
        }

        // Only a follower needs to own its batch: the leader reads it from another thread.
        let request = Arc::new(Request {
            batch: prepared.into_owned(),
            disable_wal: options.disable_wal,
            is_alone: false,
            params,
            mailbox: Mailbox::default(),
        });
        let ticket = self.follow(target, &request, options)?;
        self.finish(target, &request.batch, &ticket, params.sync)
    }

    /// Like [`CommitQueue::commit`], but logs the batch in its own WAL record together with `sections`. Also
    /// returns the position of that record.
    pub(crate) fn commit_with_sections<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        batch: &WriteBatch,
        sections: &[TypedSection<'_>],
        deadline: Option<Instant>,
        params: CommitParams,
    ) -> Result<(Seq, Position)> {
        slow_down(target, batch.bytes() + batch.value_bytes_max(), deadline, None)?;
        let (prepared, _separated) = self.prepare(target, batch, deadline, params)?;

        let request = Request {
            batch: prepared.into_owned(),
            disable_wal: false,
            is_alone: true,
            params,
            mailbox: Mailbox::default(),
        };
        let request = Arc::new(request);
        let outcome = self.take_turn(&request, deadline)?;
        debug_assert!(outcome.is_none(), "a group leader took a batch that must be logged alone");

        let batch = &request.batch;
        let mut counts = LeaderCounts::default();
        let epoch = target.signals.epoch();
        let log = || target.engine.log_with_sections(batch, sections);
        let logged = self.retry_while_busy(target, deadline, params.no_wait, epoch, log(), log);
        if logged.is_ok() {
            counts.logged(1, batch.len(), batch.bytes());
        }

        // Hand over the leadership even if logging failed.
        self.hand_over_leadership(&counts);
        let (ticket, at) = logged?;
        Ok((self.finish(target, batch, &ticket, params.sync)?, at))
    }

    /// Writes the batch's large values to the value log and replaces them with pointers. Waits while space
    /// for them is being reclaimed.
    #[inline]
    fn prepare<'b, 'e, V: Vfs>(
        &self,
        target: &WaitContext<'e, V, I>,
        batch: &'b WriteBatch,
        deadline: Option<Instant>,
        params: CommitParams,
    ) -> Result<Prepared<'b, 'e, V, I>> {
        // A paced writer has waited already, and the engine keeps headroom for one that must not.
        if !params.no_wait && (!params.is_paced || target.is_inline) {
            wait_for_space(target, deadline, || target.engine.poll_space(batch))?;
        }

        if batch.value_bytes_max() < target.engine.value_threshold_min() {
            return target.engine.prepare(batch);
        }

        let poll = || target.engine.poll_space_for(batch.bytes());
        loop {
            if params.no_wait {
                poll()?
            } else {
                wait_for_space(target, deadline, poll)?
            }

            let started = self.clock.monotonic_ns();
            let prepared = target.engine.prepare(batch);
            self.counters.separated(self.clock.monotonic_ns().saturating_sub(started));
            // Another writer or a background step may have taken the space since the poll.
            if !prepared.as_ref().is_err_and(|error| error.is_no_space() && poll().is_err()) {
                return prepared;
            }
        }
    }

    /// Queues a write request, or leads a commit group if the previous leader has finished in the meantime.
    /// Returns the request's ticket (its sequence numbers and memtable).
    fn follow<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        request: &Arc<Request<I>>,
        options: &WriteOptions,
    ) -> Result<Ticket<I>> {
        debug_assert!(!request.is_alone, "a batch that needs its own record must not lead a group");
        if let Some(ticket) = self.take_turn(request, options.deadline)? {
            return Ok(ticket);
        }
        let followers = self.take_followers(&mut self.state.lock(), &request.batch, request.params.scale);
        self.lead(target, &request.batch, options, request.params, followers)
    }

    /// Waits until a leader has logged the request (returns its ticket) or this writer becomes the leader
    /// (returns `None`).
    fn take_turn(&self, request: &Arc<Request<I>>, deadline: Option<Instant>) -> Result<Option<Ticket<I>>> {
        {
            let mut state = self.state.lock();
            if state.is_abandoned {
                return Err(Error::read_only(PANICKED));
            }
            // Without a leader, nobody would take the request from the queue.
            if !state.has_leader {
                debug_assert!(state.waiting.is_empty(), "requests are queued without a leader (invariant 1)");
                state.has_leader = true;
                return Ok(None);
            }
            // The leader waits for background work, and so would this request (invariant 7).
            if state.is_stalled && request.params.no_wait {
                return Err(WOULD_WAIT);
            }
            state.waiting.push_back(request.clone());
            if state.is_awaiting {
                self.arrived.notify_one();
            }
        }

        let mut until = deadline;
        loop {
            match request.wait(until, &*self.clock, &self.counters) {
                Some(Reply::Outcome(outcome)) => return outcome.map(Some),
                Some(Reply::Lead) => return Ok(None),
                None => {
                    let mut state = self.state.lock();
                    // No leader has the batch, so the error can promise that nothing was written.
                    if let Some(at) = state.waiting.iter().position(|r| Arc::ptr_eq(r, request)) {
                        state.waiting.remove(at);
                        return Err(Error::DeadlineExceeded);
                    }
                    // The request is no longer queued: a leader has taken it into a commit group or promoted
                    // its writer. Poll, because the leader may still put it back in the queue.
                    until = Some(now() + Duration::from_millis(1));
                }
            }
        }
    }

    /// Dequeues as many requests as fit into one WAL record together with the leader's batch `own`.
    fn take_followers(&self, state: &mut State<I>, own: &WriteBatch, scale: u32) -> Followers<I> {
        debug_assert!(state.has_leader, "only the leader takes followers (invariant 1)");
        let mut followers = Vec::new();
        let mut scale = scale;
        let mut bytes = own.bytes();
        while let Some(next) = state.waiting.front() {
            // A commit group uses the largest size-limit multiplier of its writes, so one write to a hot key
            // raises the batch and byte limits of the whole group.
            scale = scale.max(next.params.scale);
            let (batches_max, bytes_max) = self.options.limits(scale);
            if next.is_alone || followers.len() + 1 >= batches_max || bytes >= bytes_max {
                break;
            }
            bytes = bytes.saturating_add(next.batch.bytes());
            followers.extend(state.waiting.pop_front());
        }
        Followers(followers)
    }

    /// Makes a leader without followers wait until another batch arrives or `write_batch_wait` elapses.
    #[cold]
    fn wait_for_others<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        own: &WriteBatch,
        options: &WriteOptions,
        scale: u32,
    ) -> Followers<I> {
        let (batches_max, bytes_max) = self.options.limits(scale);
        if batches_max < 2 || own.bytes() >= bytes_max {
            return Followers(Vec::new());
        }

        let from = now();
        let mut wait = self.options.wait;
        if let Some(deadline) = options.deadline {
            // Leave half of the time until the deadline for the write itself.
            wait = wait.min(deadline.saturating_duration_since(from) / 2);
        }

        let started = self.clock.monotonic_ns();
        self.counters.coalesces();
        let mut state = self.state.lock();
        debug_assert!(!state.is_awaiting, "two leaders wait for followers");
        state.is_awaiting = true;
        while state.waiting.is_empty() && !target.closing.load(Ordering::Acquire) {
            if self.arrived.wait_until(&mut state, from + wait).timed_out() {
                break;
            }
        }
        state.is_awaiting = false;
        let followers = self.take_followers(&mut state, own, scale);
        drop(state);

        self.counters.waited(self.clock.monotonic_ns().saturating_sub(started));
        followers
    }

    /// Logs the leader's batch and those of `followers`, then hands over the leadership.
    fn lead<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        own: &WriteBatch,
        options: &WriteOptions,
        params: CommitParams,
        mut followers: Followers<I>,
    ) -> Result<Ticket<I>> {
        // Without background threads the database is assumed to have a single writer, so waiting for
        // followers is pointless.
        if followers.0.is_empty() && !self.options.wait.is_zero() && !params.no_wait && !target.is_inline {
            followers = self.wait_for_others(target, own, options, params.scale);
        }

        let mut counts = LeaderCounts::default();
        // Read the event counter (epoch) before calling the engine, so that `wait_change` cannot miss a later
        // event.
        let epoch = target.signals.epoch();
        let log_alone = |counts: &mut LeaderCounts| {
            let mut own = Member { batch: own, disable_wal: options.disable_wal, outcome: None };
            Self::log(target, core::slice::from_mut(&mut own), counts);
            let Some(outcome) = own.outcome else { return Err(NOT_TAKEN) };
            outcome
        };
        let logged = if followers.0.is_empty() {
            log_alone(&mut counts)
        } else {
            self.log_group(target, own, options.disable_wal, followers, &mut counts)
        };

        let again = || log_alone(&mut counts);
        let ticket = self.retry_while_busy(target, options.deadline, params.no_wait, epoch, logged, again);
        self.hand_over_leadership(&counts);
        ticket
    }

    /// Appends a group of batches to the WAL and updates the counters.
    #[inline]
    fn log<V: Vfs>(target: &WaitContext<'_, V, I>, group: &mut [Member<'_, I>], counts: &mut LeaderCounts) {
        target.engine.log(group);
        let mut batches = 0;
        let mut entries = 0;
        let mut bytes = 0;
        for member in group.iter().filter(|m| matches!(m.outcome, Some(Ok(_)))) {
            batches += 1;
            entries += member.batch.len();
            bytes += member.batch.bytes();
        }
        if batches > 0 {
            counts.logged(batches, entries, bytes);
        }
    }

    /// Logs the leader's batch together with those of `followers`, and answers or requeues each follower.
    /// Returns the leader's own result.
    fn log_group<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        own: &WriteBatch,
        disable_wal: bool,
        mut followers: Followers<I>,
        counts: &mut LeaderCounts,
    ) -> Result<Ticket<I>> {
        debug_assert!(
            followers.0.iter().all(|request| !request.is_alone),
            "a batch that needs its own record joined a group (invariant 6)"
        );

        let mut group = Vec::with_capacity(followers.0.len() + 1);
        group.push(Member { batch: own, disable_wal, outcome: None });
        group.extend(followers.0.iter().map(|r| Member {
            batch: &r.batch,
            disable_wal: r.disable_wal,
            outcome: None,
        }));
        Self::log(target, &mut group, counts);

        let mut members = group.into_iter();
        let outcome = members.next().and_then(|m| m.outcome);
        let mut put_back = Vec::new();
        for (request, member) in followers.0.iter().zip(members) {
            match member.outcome {
                // Requeue `no_wait` requests too: the engine may be busy only with other writers, not with
                // background work.
                Some(Err(Error::Busy(_))) | None => put_back.push(request),
                Some(outcome) => request.mailbox.send(Reply::Outcome(outcome)),
            }
        }

        let mut state = self.state.lock();
        // In reverse, so that the requests keep their order of arrival.
        for request in put_back.into_iter().rev() {
            state.waiting.push_front(request.clone());
        }
        drop(state);

        // Every follower is answered or requeued, so `Drop` must not fail them.
        followers.0.clear();
        outcome.unwrap_or(Err(NOT_TAKEN))
    }

    /// Inserts a logged batch into the memtable, waits until it is visible, and syncs the WAL if `sync` is
    /// set.
    #[inline]
    fn finish<V: Vfs>(
        &self,
        target: &WaitContext<'_, V, I>,
        batch: &WriteBatch,
        ticket: &Ticket<I>,
        sync: bool,
    ) -> Result<Seq> {
        let engine = target.engine;
        let started = WriteCounters::samples(ticket.last_seq().0).then(|| self.clock.monotonic_ns());
        if engine.apply(batch, ticket) {
            target.signals.wake_published();
        }
        if let Some(started) = started {
            self.counters.applied(self.clock.monotonic_ns().saturating_sub(started));
        }

        // Batches become visible in commit order. Wait for earlier writers, so that the caller can read
        // its own write.
        if !engine.is_published(ticket) {
            target.signals.wait_published(|| engine.is_published(ticket) || engine.has_panicked());
            if !engine.is_published(ticket) {
                return Err(Error::OutcomeUnknown(PANICKED.into()));
            }
        }

        if sync {
            self.sync_to(engine, ticket)?;
        }
        Ok(ticket.last_seq())
    }

    /// Syncs the WAL up to the batch with `ticket`, sharing the sync with other writers.
    fn sync_to<V: Vfs>(&self, engine: &Engine<V, I>, ticket: &Ticket<I>) -> Result<()> {
        // The shared sync's result is dropped here: each writer gets its own result from `Engine::sync_to`.
        self.syncs.run(|| engine.is_synced(ticket), || drop(engine.sync_log()));
        engine.sync_to(ticket)
    }

    /// Promotes the first queued writer to leader.
    fn hand_over_leadership(&self, counts: &LeaderCounts) {
        let mut state = self.state.lock();
        debug_assert!(state.has_leader, "only the leader hands over (invariant 1)");
        state.counts.add(counts);
        state.is_stalled = false;
        if state.is_abandoned {
            drop(state);
            return self.abandon();
        }
        match state.waiting.pop_front() {
            // `has_leader` stays set, so that a new writer cannot overtake the queue (invariant 1).
            Some(next) => {
                drop(state);
                next.mailbox.send(Reply::Lead);
            }
            None => state.has_leader = false,
        }
    }
}
