//! The inline route: a unit runs and commits on the connection thread, in the server's own keyspace.

use std::time::Duration;

use nokv_core::Error;
use nokv_redis_data::commands::Session;
use nokv_redis_data::unit::SpaceKey;

use super::{CONTENDED, Conclusion, TRIES, Ticket};
use crate::budget::{Budget, MemorySource};
use crate::commands::adapter::ServerHost;
use crate::commands::{Entry, Flags};
use crate::executor::{Executor, Journal, Request, Site, would_block};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::busy::Busy;
use crate::server::clients::client::{ClientRef, ReplyMode};
use crate::server::exec::Server;
use crate::server::state::State;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// Expired keys that are deleted before a command, at most. The rest go between commands.
const EXPIRE_BEFORE: usize = 16;
/// The limits of a tentative attempt, about a millisecond of work each. The backend limits the rows that it
/// reads.
const TENTATIVE_BYTES: usize = 1 << 20;
const TENTATIVE_EFFORT: usize = 1 << 20;
const TENTATIVE_SLICES: u32 = 2;
const TENTATIVE_ARGS: usize = 2048;

/// How an inline attempt handles work that would stall other clients.
#[derive(Clone, Copy, Default)]
pub struct Mode<'m> {
    /// A cache miss or a spent budget abandons the attempt.
    pub is_tentative: bool,
    /// The attempt is abandoned if it writes a key that another unit owns, while another unit excludes all
    /// writers, or under backpressure.
    pub yields: bool,
    /// The unit's ticket for the keys that it owns. A writer with a ticket also holds the commit lock.
    pub ticket: Option<&'m Ticket>,
}

/// Why a unit did not finish inline.
pub enum Deferral {
    /// The unit would wait for the disk or the network, or would run too long.
    Slow,
    /// Other units own these keys.
    Owners(Vec<SpaceKey>),
    /// It needs the commit lock: another unit holds it, or writers are parked.
    Turn,
    /// The pool has no room for its reply.
    Memory,
    /// `maxmemory` is exceeded, and the victims are on disk. If nothing can go, a unit that `grows` fails.
    Eviction { grows: bool },
}

/// How a unit has left the inline route.
#[must_use]
pub enum Outcome {
    /// It has committed, or failed for good.
    Replied(Answer<Reply>),
    /// Its script has paused, with the transaction open.
    Paused,
    /// It has had no effect, and has to run again.
    Wait(Deferral),
}

impl Outcome {
    /// Converts the outcome for callers that do not resume scripts. A paused script has nothing to send yet,
    /// which is [`Reply::None`].
    ///
    /// # Errors
    /// The unit has to wait.
    #[inline]
    pub fn into_answer(self) -> Result<Answer<Reply>, Deferral> {
        match self {
            Self::Replied(answer) => Ok(answer),
            Self::Paused => Ok(Ok(Reply::None)),
            Self::Wait(deferral) => Err(deferral),
        }
    }

    /// Returns whether the unit has committed, or still may.
    #[inline]
    const fn keeps_changes(&self) -> bool {
        matches!(self, Self::Replied(Ok(_)) | Self::Paused)
    }
}

/// An attempt's commit has conflicted with another writer.
struct Conflict;

/// The session and journal produced by an attempt.
pub struct Execution {
    pub session: Session,
    pub journal: Journal,
    /// A script has used up the steps of a tentative attempt.
    is_out_of_steps: bool,
}

impl Server {
    /// Chooses the mode of a unit's first inline attempt. `Err` if an inline attempt cannot succeed.
    pub(super) fn first_mode(
        &self,
        request: Request<'_>,
        may_defer: bool,
    ) -> Result<Mode<'static>, Deferral> {
        if !may_defer {
            return Ok(Mode::default());
        }
        let Some(scheduler) = self.state.scheduler.as_ref() else {
            return Ok(Mode::default());
        };

        let Request { entry, args, multi, .. } = request;
        let flags = entry.command.flags;
        if let Some(remote) = self.state.remote.clone() {
            // On a gateway, only units that need no round trip to the cluster run inline.
            let is_local =
                multi.map_or_else(|| remote.is_local(&self.state, entry, args), |multi| multi.is_broken);
            let is_tentative = flags.has(Flags::SCRIPT);
            return is_local.then_some(Mode { is_tentative, ..Mode::default() }).ok_or(Deferral::Slow);
        }

        // Between a worker's commit and its effects, the counts of keys and the replication offset lag behind
        // the data.
        if scheduler.is_committing.get() && self.state.sees_lag(entry) {
            return Err(Deferral::Turn);
        }

        // A read-only server command is tentative too: after a cache miss, a worker loads its keys into the
        // cache.
        let is_tentative =
            self.state.is_portable(request) || flags.has(Flags::READ) || entry.command.name == "watch";
        let queued = multi.iter().flat_map(|multi| multi.commands.iter().flatten().map(Vec::as_slice));
        if is_tentative && is_large(args.iter().copied().chain(queued)) {
            return Err(Deferral::Slow);
        }
        if script_of(request).is_some_and(|script| scheduler.long_scripts.take_skip(script)) {
            return Err(Deferral::Slow);
        }
        Ok(Mode { is_tentative, yields: true, ticket: None })
    }

    /// Runs a unit, commits it and publishes its effects. `is_retry`: the client is blocked in it.
    pub fn run_inline(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        mode: Mode<'_>,
        is_retry: bool,
    ) -> Outcome {
        let db = client.borrow().db;
        // A database that takes no writes can still be read: expired keys are hidden.
        let _ = self.expire_due(EXPIRE_BEFORE);

        if request.entry.command.name == "watch" {
            let expire = |server: &mut Self| server.expire_watched(db, request.args);
            if would_block(&if mode.is_tentative { self.without_blocking(expire) } else { expire(self) }) {
                return Outcome::Wait(Deferral::Slow);
            }
        }

        let mut execution = self.state.execution(&self.keys, client, !mode.is_tentative);
        let user = request.multi.map(|_| client.borrow().user.clone());
        let outcome = if mode.is_tentative {
            self.without_blocking(|server| server.run_with_retries(client, request, mode, &mut execution))
        } else {
            self.run_with_retries(client, request, mode, &mut execution)
        };
        if let Some(user) = user
            && !outcome.keeps_changes()
        {
            // Roll back an `AUTH` inside a transaction that did not commit.
            client.borrow_mut().user = user;
        }

        let answer = match outcome {
            Outcome::Replied(answer) => answer,
            Outcome::Paused => {
                self.state.busy = Some(Busy::new(client, request, db, Some(execution)));
                return Outcome::Paused;
            }
            Outcome::Wait(deferral) => return Outcome::Wait(deferral),
        };

        self.expire_lazily();
        let spent = self.clock.step();
        let conclusion = Conclusion::of(&answer, db, spent);
        self.conclude(client, request, &mut execution, conclusion, is_retry);
        Outcome::Replied(answer)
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

    /// Runs or resumes a unit, and ends each of its attempts. Retries on commit conflicts up to `TRIES`
    /// times.
    pub(in crate::server) fn run_with_retries(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        mode: Mode<'_>,
        execution: &mut Execution,
    ) -> Outcome {
        for attempt in 0..TRIES {
            if attempt > 0 {
                *execution = self.state.execution(&self.keys, client, !mode.is_tentative);
            }
            if self.state.scripts.paused.is_none() {
                self.begin();
                self.keys.set_budget(self.state.budget(client, mode.is_tentative));
            }

            let result = self.attempt(client, request, mode, execution);
            if !result.as_ref().is_ok_and(Outcome::keeps_changes) {
                self.roll_back_functions();
                execution.session.selected = None;
            }
            if let Ok(outcome) = result {
                return outcome;
            }
        }
        Outcome::Replied(Err(CONTENDED))
    }

    /// Runs or resumes a unit in the open transaction, and commits.
    #[inline]
    fn attempt(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        mode: Mode<'_>,
        execution: &mut Execution,
    ) -> Result<Outcome, Conflict> {
        let result = self.execute(client, request, execution, mode.is_tentative);
        if mode.is_tentative
            && let Some(script) = script_of(request)
            && let Some(scheduler) = &self.state.scheduler
        {
            if execution.is_out_of_steps {
                scheduler.long_scripts.note_ran_out(script);
            } else if result.is_ok() {
                scheduler.long_scripts.note_finished(script);
            }
        }

        let may_defer = mode.is_tentative || !self.keys.is_blocking();
        if self.state.scripts.paused.is_some() {
            // A paused script commits whenever it ends, so it cannot run beside a unit that excludes all
            // writers.
            if mode.yields && mode.ticket.is_none() && self.state.excludes_writers() {
                self.state.scripts.abandon();
                return Ok(Outcome::Wait(Deferral::Turn));
            }
            return Ok(Outcome::Paused);
        }

        if (may_defer && would_block(&result)) || (mode.is_tentative && self.has_torn_reads()) {
            return Ok(Outcome::Wait(Deferral::Slow));
        }
        if result.is_err() {
            // An error such as WRONGTYPE reveals stored data too.
            self.state.wait_until_durable(client, self.keys.txn().backend().seq());
            return Ok(Outcome::Replied(result));
        }

        if let Some(deferral) = self.held_by_others(mode) {
            return Ok(Outcome::Wait(deferral));
        }
        if !mode.is_tentative && !self.reserves_reply(client, request, mode) {
            return Ok(Outcome::Wait(Deferral::Memory));
        }

        // Rebuilding a collection that does not fit one batch takes long.
        match if mode.is_tentative { self.keys.commit_as_is() } else { self.keys.commit() } {
            Ok(seq) => {
                self.state.scripts.libraries.is_changed = false;
                self.state.committed(&mut self.keys, client, seq);
                Ok(Outcome::Replied(result))
            }
            Err(CommitError::Conflict) => Err(Conflict),
            Err(CommitError::Store(Error::WouldBlock | Error::BatchTooLarge { .. })) if may_defer => {
                Ok(Outcome::Wait(Deferral::Slow))
            }
            Err(CommitError::Store(error)) => Ok(Outcome::Replied(Err(commit_failure(&self.keys, error)))),
        }
    }

    /// A transaction or script with server commands is not abandoned halfway, so it asks for the memory of
    /// its reply when it has run. Returns false if it has to wait and run again.
    fn reserves_reply(&mut self, client: &ClientRef, request: Request<'_>, mode: Mode<'_>) -> bool {
        let is_compound = request.multi.is_some() || request.entry.command.flags.has(Flags::SCRIPT);
        let may_wait = mode.yields || mode.ticket.is_some();
        let bytes = self.keys.budget().output_bytes();
        !(is_compound && may_wait) || self.state.meter(&mut client.borrow_mut()).cover(bytes)
    }

    /// Returns whether a worker's commit may have landed between two reads of the open transaction, such as
    /// those of a head and its rows. A transaction without writes has no commit to detect that.
    pub(in crate::server) fn has_torn_reads(&self) -> bool {
        self.state.is_committing() && !self.keys.reads_are_current().unwrap_or(false)
    }

    /// What the open transaction must wait for before it commits.
    pub(in crate::server) fn held_by_others(&self, mode: Mode<'_>) -> Option<Deferral> {
        let writes = !self.keys.txn_ref().changes().is_empty();
        if !mode.yields || !writes {
            return None;
        }
        let scheduler = self.state.scheduler.as_ref()?;
        let is_excluded = mode.ticket.is_none()
            && (scheduler.excludes_writers() || scheduler.backpressure.parks(&self.keys));
        if !is_excluded && scheduler.owners.is_empty() && scheduler.served.is_empty() {
            return None;
        }
        let mut owned = scheduler.owners.owned_by_others(self.keys.written_keys(), mode.ticket);
        if mode.ticket.is_none() {
            owned.extend(scheduler.served.owned_by_others(self.keys.written_keys(), None));
        }
        if owned.is_empty() { is_excluded.then_some(Deferral::Turn) } else { Some(Deferral::Owners(owned)) }
    }

    /// Begins a transaction in the server's keyspace.
    pub(crate) fn begin(&mut self) {
        debug_assert!(!self.is_busy(), "a script's transaction is open");
        self.keys.begin(self.clock.unix_ms());
        self.clock.follow(self.keys.now());
        self.state.prepare(&mut self.keys);
    }
}

impl State {
    /// Tells a new transaction which effects to record.
    pub fn prepare(&mut self, keys: &mut Keyspace) {
        keys.note_own(self.is_replica());
        keys.txn().leave_traces(self.has_watches);
        let effects = keys.effects();
        effects.stream.is_on = self.feeds_replicas();
        effects.listened = self.listened();
        effects.is_watched = self.has_blocked() || self.tracking.is_on();
        if !self.rewatched.is_empty() {
            self.rewatched.clear();
        }
    }

    /// The session and the journal of a new attempt.
    pub fn execution(&self, keys: &Keyspace, client: &ClientRef, may_stream: bool) -> Execution {
        let client = client.borrow();
        let mut session = Session::new(self.data_settings(), client.protocol);
        session.is_master = client.is_master;
        session.is_subscribed = client.subscriptions() > 0;
        // A cluster does not keep the snapshot of a cursor for long.
        session.may_stream = may_stream && client.reply_mode == ReplyMode::On && !keys.is_shared();
        let mut journal = Journal::default();
        journal.is_monitored = self.monitors > 0;
        journal.slow_from = Some(self.slow_from().unwrap_or(Duration::MAX));
        Execution { session, journal, is_out_of_steps: false }
    }

    pub fn budget(&self, client: &ClientRef, is_tentative: bool) -> Budget {
        let budget = self.budget_for(&client.borrow());
        if is_tentative { tentative(budget, self.reply_room()) } else { budget }
    }

    /// Runs `work` with an executor on the connection thread.
    pub fn execute<T>(
        &mut self,
        keys: &mut Keyspace,
        client: &ClientRef,
        Execution { session, journal, is_out_of_steps }: &mut Execution,
        is_tentative: bool,
        work: impl FnOnce(&mut Executor<'_>) -> T,
    ) -> T {
        let db = session.selected.unwrap_or_else(|| client.borrow().db);
        let slices_left = is_tentative.then_some(TENTATIVE_SLICES);
        let catalog = self.table.catalog();
        let mut host = ServerHost { state: self, client };
        let site = Site::Server(&mut host);
        let mut executor = Executor { catalog, keys, session, journal, site, db, slices_left };
        let result = work(&mut executor);
        *is_out_of_steps = executor.slices_left == Some(0);
        if self.scripts.paused.is_some() {
            keys.effects().stream.is_paused = true;
        }
        result
    }

    /// Returns whether a command may report key counts or the replication offset, directly or through a
    /// nested command. Both are stale until a worker's commit is published.
    fn sees_lag(&self, entry: &Entry) -> bool {
        let flags = entry.command.flags;
        let is_server_command = self.table.data(entry).is_none() && !flags.has(Flags::KEYLESS);
        // After CLIENT PAUSE has answered, the offset must not move.
        let is_about_clients = entry.command.group == "connection" && entry.command.name != "pause";
        is_server_command
            || flags.has(Flags::SCANS_KEYS)
            || (flags.has(Flags::ADMIN) && !flags.has(Flags::ALLOW_BUSY) && !is_about_clients)
    }

    /// Returns whether a unit consists of data commands and scripts, which can run on any thread.
    fn is_portable(&self, request: Request<'_>) -> bool {
        let is_portable = |entry| self.table.data(entry).is_some() || entry.command.flags.has(Flags::SCRIPT);
        let Some(multi) = request.multi else { return is_portable(request.entry) };
        multi.commands.iter().all(|args| {
            let name = [0, 1].map(|at| args.get(at).map_or(&[][..], Vec::as_slice));
            self.table.named(&name).is_some_and(is_portable)
        })
    }
}

/// The text, SHA-1 or function name of the script that a request runs.
fn script_of(request: Request<'_>) -> Option<&[u8]> {
    if request.entry.command.flags.has(Flags::SCRIPT) { request.args.get(1).copied() } else { None }
}

/// Limits an attempt to about a millisecond, and to `room` bytes.
#[inline]
pub(in crate::server) fn tentative(budget: Budget, room: usize) -> Budget {
    budget.tentative(room.min(TENTATIVE_BYTES)).with_effort_max(TENTATIVE_EFFORT)
}

/// Returns whether a unit with these arguments takes too long for the connection thread.
pub(in crate::server) fn is_large<'a>(args: impl Iterator<Item = &'a [u8]>) -> bool {
    let (count, bytes) =
        args.take(TENTATIVE_ARGS + 1).fold((0, 0), |(count, bytes), arg| (count + 1, bytes + arg.len()));
    count > TENTATIVE_ARGS || bytes > TENTATIVE_BYTES
}

/// The error of a unit whose commit failed.
pub fn commit_failure(keys: &Keyspace, error: Error) -> Fail {
    match error {
        Error::BatchTooLarge { limit, .. } if keys.is_shared() => Fail::text(format!(
            "ERR a value or the changes of this command, or transaction, exceed the cluster's limit of {limit} bytes: nothing was changed"
        )),
        error => error.into(),
    }
}
