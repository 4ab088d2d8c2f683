//! An attempt: one run of a client's units in one transaction. Every route begins and ends its attempts here,
//! and chooses only the place, the batch and the wait.
//!
//! ```text
//! begin -> run -> the route commits -+-> publish -> respond   the effects, then the statistics and the reply
//!                                    +-> abandon              nothing remains; the units may run again
//!
//! staged    what server commands change outside the transaction, and how to undo it
//! publish   passes a commit's effects to replicas, subscribers, caches and blocked clients
//! reply     records a unit, and writes its reply
//! ```
//! 1. Until it is published, an attempt changes nothing that another client can see.
//! 2. An abandoned attempt leaves the client's database and login, and the functions, as they were.
//! 3. A push message that an attempt causes follows the attempt's reply.
//! 4. Only one attempt at a time is open in the server's own keyspace.

use std::time::Duration;

use nokv_core::Error;
use nokv_redis_data::commands::Session;

use super::clients::client::{ClientRef, ReplyMode};
use super::state::{Server, State};
use crate::budget::Budget;
use crate::commands::adapter::ServerHost;
use crate::executor::{Executor, Journal, Site};
use crate::fail::Fail;
use crate::store::keyspace::Keyspace;

pub(super) use self::reply::Conclusion;
pub use self::reply::{Ran, Response};
pub use self::staged::Staged;

mod publish;
mod reply;
mod staged;

/// The limits of a tentative attempt, about a millisecond of work each. The backend limits the rows that it
/// reads.
const TENTATIVE_BYTES: usize = 1 << 20;
const TENTATIVE_EFFORT: usize = 1 << 20;
const TENTATIVE_SLICES: u32 = 2;
const TENTATIVE_ARGS: usize = 2048;

/// How much work an attempt may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Pace {
    /// It would stall other clients, so it is abandoned after about a millisecond.
    Tentative,
    /// It runs to its end, and builds each reply whole.
    Whole,
    /// It runs to its end, and may leave a large reply to be written in steps.
    #[default]
    Streaming,
}

/// See the module.
pub struct Attempt {
    pub session: Session,
    pub journal: Journal,
    pace: Pace,
    staged: Staged,
    /// A script has used up the steps of a tentative attempt.
    is_out_of_steps: bool,
}

impl Attempt {
    /// An attempt without a transaction of this server: its units ran at a leader, or do not run at all.
    pub fn new(state: &State, client: &ClientRef, pace: Pace) -> Self {
        let client = client.borrow();
        let mut session = Session::new(state.data_settings(), client.protocol);
        session.is_master = client.replication.is_master;
        session.is_subscribed = client.subscriptions() > 0;
        session.may_stream = pace == Pace::Streaming && client.output.reply_mode == ReplyMode::On;

        let mut journal = Journal::default();
        journal.is_monitored = state.clients.monitors > 0;
        journal.slow_from = Some(state.slow_from().unwrap_or(Duration::MAX));
        Self { session, journal, pace, staged: Staged::default(), is_out_of_steps: false }
    }

    /// Begins an attempt in the open transaction of `keys`.
    pub fn begin(state: &State, keys: &mut Keyspace, client: &ClientRef, pace: Pace) -> Self {
        let budget = state.budget_for(&client.borrow());
        keys.set_budget(if pace == Pace::Tentative { tentative(budget, state.reply_room()) } else { budget });

        let mut attempt = Self::new(state, client, pace);
        // A cluster does not keep the snapshot of a cursor for long.
        attempt.session.may_stream &= !keys.is_shared();
        attempt
    }

    /// Begins an attempt in a fork, while the server goes on. Its memory comes from the pool of all clients.
    pub(crate) fn begin_in_fork(
        state: &mut State,
        fork: &mut Keyspace,
        client: &ClientRef,
        pace: Pace,
    ) -> Self {
        state.prepare_fork(fork);
        // Clients may watch keys before the fork commits.
        fork.txn().leave_traces(true);

        let meter = state.meter(&mut client.borrow_mut());
        let attempt = Self::begin(state, fork, client, pace);
        let budget = fork.budget().clone().drawing_on(meter);
        fork.set_budget(budget);
        attempt
    }

    /// Runs `work` with an executor on the connection thread. If a script pauses, the next call resumes it.
    pub fn run<T>(
        &mut self,
        state: &mut State,
        keys: &mut Keyspace,
        client: &ClientRef,
        work: impl FnOnce(&mut Executor<'_>) -> T,
    ) -> T {
        let Self { session, journal, staged, .. } = self;
        let db = session.selected.unwrap_or_else(|| client.borrow().db);
        let slices_left = (self.pace == Pace::Tentative).then_some(TENTATIVE_SLICES);
        let catalog = state.table.catalog();
        let mut host = ServerHost { state, client, staged };
        let site = Site::Server(&mut host);
        let mut executor = Executor { catalog, keys, session, journal, site, db, slices_left };

        let result = work(&mut executor);
        self.is_out_of_steps = executor.slices_left == Some(0);
        if state.scripts.paused.is_some() {
            keys.effects().stream.is_paused = true;
        }
        result
    }

    /// Forgets an earlier run on a worker, so that the units can run there again.
    pub(super) fn restart(&mut self) {
        debug_assert!(self.staged.is_empty(), "a worker has run a server command");
        let Session { settings, protocol, is_master, is_subscribed, may_stream, .. } = self.session;
        self.session = Session { is_master, is_subscribed, may_stream, ..Session::new(settings, protocol) };
        self.journal.clear();
    }

    pub(super) fn is_tentative(&self) -> bool {
        self.pace == Pace::Tentative
    }

    pub(super) const fn is_out_of_steps(&self) -> bool {
        self.is_out_of_steps
    }

    /// Records that the attempt has committed, before any of its effects is published. The routes whose
    /// commit is the attempt's alone call [`Attempt::publish`] instead.
    pub fn keep(&mut self, state: &mut State, client: &ClientRef) {
        debug_assert!(
            !state.busy.as_ref().is_some_and(|busy| busy.is_of(client)),
            "an attempt has committed while its script is paused"
        );
        client.borrow_mut().hold_pushes();
        self.staged.keep(state);
    }

    /// Publishes the effects of the attempt, whose transaction in `keys` has committed at `seq`.
    pub(super) fn publish(&mut self, state: &mut State, keys: &mut Keyspace, client: &ClientRef, seq: u64) {
        self.keep(state, client);
        if !self.staged.rewatched.is_empty() {
            state.clients.rewatch(std::mem::take(&mut self.staged.rewatched), keys.txn().changes(), seq);
        }
        state.publish_commit(keys, client, seq);
    }

    /// Takes back what server commands have changed for all clients, because those run while a gateway
    /// commits. The gateway loads the changes again once they are committed.
    pub(super) fn set_aside(&mut self, state: &mut State) {
        self.staged.undo_shared(state);
    }

    /// Ends an attempt that did not commit (rule 2). Its journal stays, for the statistics and the audit log.
    pub(crate) fn abandon(&mut self, state: &mut State, client: &ClientRef) {
        self.session.selected = None;
        self.session.rest = None;
        self.staged.undo(state, client);
        debug_assert!(self.staged.is_empty(), "an abandoned attempt has left a change behind (rule 2)");
    }

    /// Moves the attempt's hits and misses to the server's counters.
    pub(super) fn count_reads(&mut self, state: &mut State) {
        state.diagnostics.counters.keys.hits += std::mem::take(&mut self.session.hits);
        state.diagnostics.counters.keys.misses += std::mem::take(&mut self.session.misses);
    }
}

impl Server {
    /// Begins a transaction in the server's keyspace.
    pub(crate) fn begin(&mut self) {
        debug_assert!(!self.is_busy(), "a script's transaction is open (rule 4)");
        self.keys.begin(self.clock.unix_ms());
        self.clock.follow(self.keys.now());
        self.state.prepare(&mut self.keys);
    }

    /// Makes reads inside `work` fail instead of waiting, if the backend can.
    pub(crate) fn without_blocking<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let was_blocking = self.keys.is_blocking();
        if self.state.scheduler.is_none() {
            return work(self);
        }
        self.keys.set_blocking(false);
        let result = work(self);
        self.keys.set_blocking(was_blocking);
        result
    }
}

impl State {
    /// Tells a new transaction which effects to record.
    fn prepare(&self, keys: &mut Keyspace) {
        keys.note_own(self.is_replica());
        keys.txn().leave_traces(self.clients.has_watches);
        let effects = keys.effects();
        effects.stream.is_on = self.feeds_replicas();
        effects.listened = self.listened();
        effects.is_watched = self.has_blocked() || self.clients.tracking.is_on();
    }

    /// Tells a new fork which effects to record. Clients may block on its keys, or cache them, before it
    /// commits.
    pub(crate) fn prepare_fork(&self, fork: &mut Keyspace) {
        self.prepare(fork);
        fork.effects().is_watched = true;
    }
}

/// Limits an attempt to about a millisecond, and to `room` bytes.
#[inline]
pub(super) fn tentative(budget: Budget, room: usize) -> Budget {
    budget.tentative(room.min(TENTATIVE_BYTES)).with_effort_max(TENTATIVE_EFFORT)
}

/// Returns whether a unit with these arguments takes too long for the connection thread.
pub(super) fn is_large<'a>(args: impl Iterator<Item = &'a [u8]>) -> bool {
    let (count, bytes) =
        args.take(TENTATIVE_ARGS + 1).fold((0, 0), |(count, bytes), arg| (count + 1, bytes + arg.len()));
    count > TENTATIVE_ARGS || bytes > TENTATIVE_BYTES
}

/// The error of a unit whose commit failed.
pub(super) fn commit_failure(keys: &Keyspace, error: Error) -> Fail {
    match error {
        Error::BatchTooLarge { limit, .. } if keys.is_shared() => Fail::text(format!(
            "ERR a value or the changes of this command, or transaction, exceed the cluster's limit of {limit} bytes: nothing was changed"
        )),
        error => error.into(),
    }
}
