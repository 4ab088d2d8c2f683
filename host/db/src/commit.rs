//! The commit queue: one leader at a time logs its own batch and those that wait; then each member inserts its
//! own.
//!
//! A writer that finds no leader leads at once. One that finds a leader queues its batch and sleeps until it is
//! told what came of it, or is made the leader.
//!
//! 1. `led` is true while there is a leader, also between one leaving and the next waking up.
//! 2. A leader tells every follower that got a ticket or an error before it waits for anything: what has a ticket
//!    must be applied by its own writer before the engine is drained.
//! 3. A follower that the engine was too busy for goes back to the head of the queue.
//! 4. A leader that is alone may be told to wait a little for others (`write_batch_wait`); it holds no lock then, and
//!    not while the database closes.
//! 5. The leader keeps the leadership while the engine is busy with its own batch, so a batch with preconditions is
//!    not overtaken for ever.
//! 6. A batch that is to be alone in its log record is never taken by a leader: its writer waits for the leadership.
//! 7. A writer that asked for it *at once* never waits for background work: it is told `Busy` as soon as a leader would
//!    wait for that, be it the leader itself.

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
use super::waiting::Target;
use super::write_counters::{LeaderCounts, WriteCounters, WriteSnapshot};
use crate::sync::atomic::Ordering;
use crate::sync::{Condvar, Mutex, now};

/// What a write is to survive, and how long it may wait.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteOptions {
    /// `Some(true)`: returns when the write, and all before it, survive power loss. `Some(false)`: returns when it
    /// survives the death of the process (`kill -9`). `None`: as `Options::sync_writes` says.
    pub sync: Option<bool>,
    /// Writes no log record: after a crash the batch may be gone, as a whole, unless it was flushed. Not together
    /// with `sync: Some(true)`.
    pub disable_wal: bool,
    /// Gives [`Error::DeadlineExceeded`], with nothing written, if the write cannot start before. Not looked at without
    /// background threads: nobody waits then.
    pub deadline: Option<Instant>,
}

/// What a queued writer is told.
enum Told<I> {
    Lead,
    Outcome(Result<Ticket<I>>),
}

struct Request<I> {
    batch: WriteBatch,
    disable_wal: bool,
    /// Its writer logs it by itself, as the leader.
    is_alone: bool,
    ask: Ask,
    mailbox: Mailbox<Told<I>>,
}

impl<I> Request<I> {
    /// Waits until told something; `None` when `until` came first. Counts time asleep.
    fn wait(&self, until: Option<Instant>, clock: &dyn Clock, counters: &WriteCounters) -> Option<Told<I>> {
        // A leader logs a group in less than a microsecond: usually shorter than going to sleep.
        if self.mailbox.comes_soon() {
            return self.mailbox.wait(until);
        }
        let asleep = clock.monotonic_ns();
        let told = self.mailbox.wait(until);
        counters.waited(clock.monotonic_ns().saturating_sub(asleep));
        told
    }
}

struct State<I> {
    led: bool,
    /// The leader waits for others to come along.
    is_awaiting: bool,
    /// The leader waits for background work.
    is_stuck: bool,
    waiting: VecDeque<Arc<Request<I>>>,
    counts: LeaderCounts,
}

/// What the options say of batches and of log records.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueOptions {
    /// Most operations of one batch; `u64::MAX` = no limit.
    pub(crate) batch_count_max: u64,
    /// Most encoded bytes of one batch; `u64::MAX` = no limit here.
    pub(crate) batch_bytes_max: u64,
    /// Values from this length on go to the value log.
    pub(crate) separate_from: usize,
    /// Most batches of one record.
    pub(crate) record_batches_max: usize,
    /// A record takes no more batches behind this many bytes.
    pub(crate) record_bytes_max: usize,
    /// How long a leader that is alone waits for others.
    pub(crate) wait: Duration,
}

impl QueueOptions {
    /// Most batches and bytes of one record, for writers whose limits are multiplied by `scale`.
    pub(crate) fn limits(&self, scale: u32) -> (usize, usize) {
        let scale = scale.max(1) as usize;
        (self.record_batches_max.saturating_mul(scale), self.record_bytes_max.saturating_mul(scale))
    }

    /// Refuses a batch above the hard limits.
    #[inline]
    fn check(&self, batch: &WriteBatch) -> Result<()> {
        let (count, bytes) = (batch.len() as u64, batch.bytes() as u64);
        if count <= self.batch_count_max && bytes <= self.batch_bytes_max {
            return Ok(());
        }
        let limit = if count > self.batch_count_max { self.batch_count_max } else { self.batch_bytes_max };
        Err(Error::BatchTooLarge { bytes, count, limit })
    }
}

/// How one batch is to be written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ask {
    /// Return when it survives power loss.
    pub(crate) sync: bool,
    /// What the limits of its log record are multiplied by: above 1 for hot keys.
    pub(crate) scale: u32,
    /// Give [`Error::Busy`] where it would wait for background work.
    pub(crate) at_once: bool,
}

/// What a writer that cannot wait is told.
const WOULD_WAIT: Error = Error::Busy("writes are stalled on background work");

/// The engine gave no answer.
const NOT_TAKEN: Error = Error::Busy("the write was not accepted");

/// See the module.
pub(crate) struct CommitQueue<I> {
    options: QueueOptions,
    clock: Arc<dyn Clock>,
    state: Mutex<State<I>>,
    /// Told when a batch comes while the leader waits for one.
    arrived: Condvar,
    syncs: GroupSync,
    counters: WriteCounters,
}

impl<I: MemIndex> CommitQueue<I> {
    pub(crate) fn new(options: QueueOptions, clock: Arc<dyn Clock>) -> Self {
        let state = State {
            led: false,
            is_awaiting: false,
            is_stuck: false,
            waiting: VecDeque::new(),
            counts: LeaderCounts::default(),
        };
        Self {
            options,
            clock,
            state: Mutex::new(state),
            arrived: Condvar::new(),
            syncs: GroupSync::default(),
            counters: WriteCounters::default(),
        }
    }

    /// The counts, and what waits now.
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

    /// The database closes: a leader that waits for others stops waiting.
    pub(crate) fn stop_waiting(&self) {
        let state = self.state.lock();
        self.arrived.notify_all();
        drop(state);
    }

    /// Refuses a batch above the hard limits, and counts that.
    #[inline]
    pub(crate) fn check(&self, batch: &WriteBatch) -> Result<()> {
        self.options.check(batch).inspect_err(|_| self.counters.refused())
    }

    /// Commits `batch`; it is visible, and durable if asked for, on return. Gives its last seq.
    pub(crate) fn commit<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        batch: &WriteBatch,
        options: &WriteOptions,
        ask: Ask,
    ) -> Result<Seq> {
        if batch.is_empty() {
            return Ok(target.engine.published());
        }
        if !ask.at_once {
            slow_down(target, batch.bytes() + batch.value_bytes_max(), options.deadline)?;
        } else if target.engine.stall() == Stall::Stop
            // The log would say so as well, but its large values would be dead bytes in the value log then.
            || (batch.value_bytes_max() >= self.options.separate_from && target.engine.is_paused())
        {
            return Err(WOULD_WAIT);
        }
        let (prepared, _separated) = self.prepare(target, batch)?;
        let followers = {
            let mut state = self.state.lock();
            if state.led {
                None
            } else {
                state.led = true;
                Some(self.take_followers(&mut state, &prepared, ask.scale))
            }
        };
        if let Some(followers) = followers {
            let ticket = self.lead(target, &prepared, options, ask, followers)?;
            return self.finish(target, &prepared, &ticket, ask.sync);
        }
        let request = Arc::new(Request {
            batch: prepared.into_owned(),
            disable_wal: options.disable_wal,
            is_alone: false,
            ask,
            mailbox: Mailbox::default(),
        });
        let ticket = self.follow(target, &request, options)?;
        self.finish(target, &request.batch, &ticket, ask.sync)
    }

    /// As [`CommitQueue::commit`], with `sections` in the batch's log record, which holds no other batch. Gives where the record
    /// starts, too.
    pub(crate) fn commit_with_sections<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        batch: &WriteBatch,
        sections: &[TypedSection<'_>],
        deadline: Option<Instant>,
        ask: Ask,
    ) -> Result<(Seq, Position)> {
        slow_down(target, batch.bytes() + batch.value_bytes_max(), deadline)?;
        let (prepared, _separated) = self.prepare(target, batch)?;
        let request = Request {
            batch: prepared.into_owned(),
            disable_wal: false,
            is_alone: true,
            ask,
            mailbox: Mailbox::default(),
        };
        let request = Arc::new(request);
        let outcome = self.take_turn(&request, deadline)?;
        debug_assert!(outcome.is_none(), "a group leader took a batch that must be logged alone");
        let batch = &request.batch;
        let mut counts = LeaderCounts::default();
        let epoch = target.signals.epoch();
        let log = || target.engine.log_with_sections(batch, sections);
        let logged = self.until_taken(target, deadline, ask.at_once, epoch, log(), log);
        if logged.is_ok() {
            counts.logged(1, batch.len(), batch.bytes());
        }
        self.pass_on(&counts);
        let (ticket, at) = logged?;
        Ok((self.finish(target, batch, &ticket, ask.sync)?, at))
    }

    /// Large values go to the value log.
    #[inline]
    fn prepare<'b, 'e, V: Vfs>(
        &self,
        target: &Target<'e, V, I>,
        batch: &'b WriteBatch,
    ) -> Result<Prepared<'b, 'e, V, I>> {
        if batch.value_bytes_max() < self.options.separate_from {
            return target.engine.prepare(batch);
        }
        let started = self.clock.monotonic_ns();
        let prepared = target.engine.prepare(batch);
        self.counters.separated(self.clock.monotonic_ns().saturating_sub(started));
        prepared
    }

    /// Queues a request, or leads if the leader has left meanwhile; gives its ticket.
    fn follow<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        request: &Arc<Request<I>>,
        options: &WriteOptions,
    ) -> Result<Ticket<I>> {
        if let Some(ticket) = self.take_turn(request, options.deadline)? {
            return Ok(ticket);
        }
        let followers = self.take_followers(&mut self.state.lock(), &request.batch, request.ask.scale);
        self.lead(target, &request.batch, options, request.ask, followers)
    }

    /// Waits until a leader has logged the request, and gives its ticket, or until its writer is the leader: `None`.
    fn take_turn(&self, request: &Arc<Request<I>>, deadline: Option<Instant>) -> Result<Option<Ticket<I>>> {
        {
            let mut state = self.state.lock();
            if !state.led {
                state.led = true;
                return Ok(None);
            }
            if state.is_stuck && request.ask.at_once {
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
                Some(Told::Outcome(outcome)) => return outcome.map(Some),
                Some(Told::Lead) => return Ok(None),
                None => {
                    let mut state = self.state.lock();
                    if let Some(at) = state.waiting.iter().position(|r| Arc::ptr_eq(r, request)) {
                        state.waiting.remove(at);
                        return Err(Error::DeadlineExceeded);
                    }
                    // A leader has it, or made it the leader: it is told soon, and may be put back.
                    until = Some(now() + Duration::from_millis(1));
                }
            }
        }
    }

    /// Takes from the queue what one record holds beside `own`.
    fn take_followers(&self, state: &mut State<I>, own: &WriteBatch, scale: u32) -> Vec<Arc<Request<I>>> {
        let mut followers = Vec::new();
        let (mut scale, mut bytes) = (scale, own.bytes());
        while let Some(next) = state.waiting.front() {
            // A hot writer in the record makes it a large one.
            scale = scale.max(next.ask.scale);
            let (batches_max, bytes_max) = self.options.limits(scale);
            if next.is_alone || followers.len() + 1 >= batches_max || bytes >= bytes_max {
                break;
            }
            bytes = bytes.saturating_add(next.batch.bytes());
            followers.extend(state.waiting.pop_front());
        }
        followers
    }

    /// Alone in its record, the leader waits until another batch comes or `write_batch_wait` is over.
    #[cold]
    fn wait_for_others<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        own: &WriteBatch,
        options: &WriteOptions,
        scale: u32,
    ) -> Vec<Arc<Request<I>>> {
        let (batches_max, bytes_max) = self.options.limits(scale);
        if batches_max < 2 || own.bytes() >= bytes_max {
            return Vec::new();
        }
        let from = now();
        let mut wait = self.options.wait;
        if let Some(deadline) = options.deadline {
            // What is left of the time is for the write itself.
            wait = wait.min(deadline.saturating_duration_since(from) / 2);
        }
        let started = self.clock.monotonic_ns();
        self.counters.coalesces();
        let mut state = self.state.lock();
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

    /// Logs the own batch and those of `followers`, then passes the leadership on.
    fn lead<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        own: &WriteBatch,
        options: &WriteOptions,
        ask: Ask,
        mut followers: Vec<Arc<Request<I>>>,
    ) -> Result<Ticket<I>> {
        // Without background threads there are no other writers either.
        if followers.is_empty() && !self.options.wait.is_zero() && !ask.at_once && target.rounds.is_none() {
            followers = self.wait_for_others(target, own, options, ask.scale);
        }
        let mut counts = LeaderCounts::default();
        // Before the engine is asked: what happens from here on is seen by `wait_change`.
        let epoch = target.signals.epoch();
        let log_alone = |counts: &mut LeaderCounts| {
            let mut own = Member { batch: own, disable_wal: options.disable_wal, outcome: None };
            Self::log(target, core::slice::from_mut(&mut own), counts);
            own.outcome.unwrap_or(Err(NOT_TAKEN))
        };
        let logged = if followers.is_empty() {
            log_alone(&mut counts)
        } else {
            self.log_group(target, own, options.disable_wal, &followers, &mut counts)
        };
        let again = || log_alone(&mut counts);
        let ticket = self.until_taken(target, options.deadline, ask.at_once, epoch, logged, again);
        self.pass_on(&counts);
        ticket
    }

    /// While the engine is too busy for the leader's own batch: waits for an event, and logs it `again`.
    #[inline]
    fn until_taken<V: Vfs, T>(
        &self,
        target: &Target<'_, V, I>,
        deadline: Option<Instant>,
        at_once: bool,
        mut epoch: u64,
        mut logged: Result<T>,
        mut again: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        if !matches!(logged, Err(Error::Busy(_))) {
            return logged;
        }
        let since = self.clock.monotonic_ns();
        while matches!(logged, Err(Error::Busy(_))) {
            if let Err(error) = self.wait_while_busy(target, deadline, at_once, epoch) {
                logged = Err(error);
                break;
            }
            epoch = target.signals.epoch();
            logged = again();
        }
        self.counters.waited(self.clock.monotonic_ns().saturating_sub(since));
        logged
    }

    /// Has the engine log a group, and counts it.
    #[inline]
    fn log<V: Vfs>(target: &Target<'_, V, I>, group: &mut [Member<'_, I>], counts: &mut LeaderCounts) {
        target.engine.log(group);
        let (mut batches, mut entries, mut bytes) = (0, 0, 0);
        for member in group.iter().filter(|m| matches!(m.outcome, Some(Ok(_)))) {
            batches += 1;
            entries += member.batch.len();
            bytes += member.batch.bytes();
        }
        if batches > 0 {
            counts.logged(batches, entries, bytes);
        }
    }

    fn log_group<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        own: &WriteBatch,
        disable_wal: bool,
        followers: &[Arc<Request<I>>],
        counts: &mut LeaderCounts,
    ) -> Result<Ticket<I>> {
        let mut group = Vec::with_capacity(followers.len() + 1);
        group.push(Member { batch: own, disable_wal, outcome: None });
        group.extend(followers.iter().map(|r| Member {
            batch: &r.batch,
            disable_wal: r.disable_wal,
            outcome: None,
        }));
        Self::log(target, &mut group, counts);
        let mut members = group.into_iter();
        let outcome = members.next().and_then(|m| m.outcome);
        let mut put_back = Vec::new();
        for (request, member) in followers.iter().zip(members) {
            match member.outcome {
                // Those that cannot wait, too: it may be other writers that it was busy with.
                Some(Err(Error::Busy(_))) | None => put_back.push(request),
                Some(outcome) => request.mailbox.tell(Told::Outcome(outcome)),
            }
        }
        let mut state = self.state.lock();
        for request in put_back.into_iter().rev() {
            state.waiting.push_front(request.clone());
        }
        outcome.unwrap_or(Err(NOT_TAKEN))
    }

    /// The engine was too busy for the own batch: waits for an event.
    #[cold]
    fn wait_while_busy<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
        deadline: Option<Instant>,
        at_once: bool,
        epoch: u64,
    ) -> Result<()> {
        if !target.engine.is_drained() {
            // Whoever has a ticket was told so and inserts without the leadership: soon done.
            target.signals.wait_published(|| target.engine.is_drained());
            return Ok(());
        }
        if at_once {
            return Err(WOULD_WAIT);
        }
        self.refuse_hurried();
        target.wait_for_work(epoch, deadline)
    }

    /// The leader waits for background work: tells those that asked for it at once, and those that still come.
    fn refuse_hurried(&self) {
        let mut state = self.state.lock();
        state.is_stuck = true;
        state.waiting.retain(|request| {
            if request.ask.at_once {
                request.mailbox.tell(Told::Outcome(Err(WOULD_WAIT)));
            }
            !request.ask.at_once
        });
    }

    #[inline]
    fn finish<V: Vfs>(
        &self,
        target: &Target<'_, V, I>,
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
        if !engine.is_published(ticket) {
            target.signals.wait_published(|| engine.is_published(ticket));
        }
        if sync {
            self.sync_to(engine, ticket)?;
        }
        Ok(ticket.last_seq())
    }

    /// Makes the log durable up to what has `ticket`, together with other writers.
    fn sync_to<V: Vfs>(&self, engine: &Engine<V, I>, ticket: &Ticket<I>) -> Result<()> {
        // What came of a sync is told by `sync_to`, to each writer by itself.
        self.syncs.run(|| engine.is_synced(ticket), || drop(engine.sync_log()));
        engine.sync_to(ticket)
    }

    /// Makes the next one in the queue the leader.
    fn pass_on(&self, counts: &LeaderCounts) {
        let mut state = self.state.lock();
        state.counts.add(counts);
        state.is_stuck = false;
        match state.waiting.pop_front() {
            Some(next) => {
                drop(state);
                next.mailbox.tell(Told::Lead);
            }
            None => state.led = false,
        }
    }
}

/// Waits as long as background debt asks for.
#[inline]
fn slow_down<V: Vfs, I: MemIndex>(
    target: &Target<'_, V, I>,
    bytes: usize,
    deadline: Option<Instant>,
) -> Result<()> {
    match target.engine.stall() {
        Stall::None => Ok(()),
        stall => wait_for_debt(target, bytes, deadline, stall),
    }
}

#[cold]
fn wait_for_debt<V: Vfs, I: MemIndex>(
    target: &Target<'_, V, I>,
    bytes: usize,
    deadline: Option<Instant>,
    mut stall: Stall,
) -> Result<()> {
    use std::cell::Cell;
    thread_local!(static OWED: Cell<u64> = const { Cell::new(0) });
    loop {
        let epoch = target.signals.epoch();
        match stall {
            Stall::None => return Ok(()),
            Stall::Slow { .. } if target.rounds.is_some() => {
                // The price is a step of the work that is behind. What comes of it is told to whoever needs it done.
                let _ = target.run_step();
                return Ok(());
            }
            Stall::Slow { ns_per_kib } => {
                // Too short to sleep for: owed until it is worth it.
                let owed = OWED.get() + ns_per_kib * (bytes as u64).div_ceil(1024);
                if owed < 1_000_000 {
                    OWED.set(owed);
                    return Ok(());
                }
                OWED.set(0);
                let until = now() + Duration::from_nanos(owed.min(100_000_000));
                if deadline.is_some_and(|d| d < until) {
                    return Err(Error::DeadlineExceeded);
                }
                target.signals.wait_change(epoch, Some(until));
                return Ok(());
            }
            Stall::Stop => target.wait_for_work(epoch, deadline)?,
        }
        stall = target.engine.stall();
    }
}
