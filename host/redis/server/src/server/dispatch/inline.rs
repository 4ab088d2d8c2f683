//! The inline route: a unit runs and commits on the connection thread, in the server's own keyspace.

use nokv_core::Error;

use super::expiry_order::shows_expiry_from;
use super::{CONTENDED, TRIES, Ticket};
use crate::budget::MemorySource;
use crate::commands::{Entry, Flags};
use crate::executor::{Request, WOULD_BLOCK, borrowed, would_block};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::server::attempt::{Attempt, Conclusion, Pace, commit_failure, is_large};
use crate::server::busy::Busy;
use crate::server::clients::client::ClientRef;
use crate::server::pending::Deferral;
use crate::server::state::{Server, State};
use crate::store::backend::CommitError;

/// Expired keys that are deleted before a command, at most. The rest go between commands.
const EXPIRE_BEFORE: usize = 16;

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
    pub(crate) fn into_answer(self) -> Result<Answer<Reply>, Deferral> {
        match self {
            Self::Replied(answer) => Ok(answer),
            Self::Paused => Ok(Ok(Reply::None)),
            Self::Wait(deferral) => Err(deferral),
        }
    }
}

/// An attempt's commit has conflicted with another writer.
struct Conflict;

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
        if let Some(gateway) = self.state.gateway.clone() {
            // On a gateway, only units that need no round trip to the cluster run inline.
            let is_local = multi
                .map_or_else(|| gateway.needs_no_round(&self.state, entry, args), |multi| multi.is_broken);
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
        let queued = multi.iter().flat_map(|multi| multi.commands.iter().flatten().map(|arg| &arg[..]));
        if is_tentative && is_large(args.iter().copied().chain(queued)) {
            return Err(Deferral::Slow);
        }
        if script_of(request).is_some_and(|script| scheduler.long_scripts.take_skip(script)) {
            return Err(Deferral::Slow);
        }
        Ok(Mode { is_tentative, yields: true, ticket: None })
    }

    /// Runs a unit, commits it and publishes its effects. The caller writes the reply.
    pub(crate) fn run_inline(&mut self, client: &ClientRef, request: Request<'_>, mode: Mode<'_>) -> Outcome {
        client.borrow_mut().hold_pushes();
        // A database that takes no writes can still be read: expired keys are hidden.
        let _ = self.expire_due(EXPIRE_BEFORE);

        let db = client.borrow().db;
        if request.entry.command.name == "watch"
            && would_block(&self.in_mode(mode, |server| server.expire_watched(db, request.args)))
        {
            client.borrow_mut().release_pushes();
            return Outcome::Wait(Deferral::Slow);
        }

        let mut attempt = self.in_mode(mode, |server| server.begin_attempt(client, mode));
        let outcome =
            self.in_mode(mode, |server| server.run_with_retries(client, request, mode, &mut attempt));
        match &outcome {
            Outcome::Replied(answer) => {
                self.expire_lazily();
                let conclusion = Conclusion::of(answer, db, self.clock.step());
                self.conclude(client, request, &mut attempt, conclusion);
            }
            Outcome::Paused => self.state.busy = Some(Busy::new(client, request, db, attempt)),
            Outcome::Wait(_) => {
                attempt.abandon(&mut self.state, client);
                client.borrow_mut().release_pushes();
            }
        }
        outcome
    }

    #[inline]
    fn in_mode<T>(&mut self, mode: Mode<'_>, work: impl FnOnce(&mut Self) -> T) -> T {
        if mode.is_tentative { self.without_blocking(work) } else { work(self) }
    }

    /// Resumes this client's paused script for one time slice.
    pub(crate) fn go_on_with_script(&mut self, client: &ClientRef) {
        let Some(mut busy) = self.state.busy.take() else { return };
        debug_assert!(busy.is_of(client) && !self.keys.is_shared(), "another task drives this script");
        let args = borrowed(&busy.args);
        let request = Request {
            multi: busy.multi.as_ref(),
            lacks_room: busy.lacks_room,
            ..Request::command(busy.entry, &args)
        };
        let answer = match self.run_with_retries(client, request, Mode::default(), &mut busy.attempt) {
            Outcome::Replied(answer) => answer,
            Outcome::Paused => {
                self.state.busy = Some(busy);
                return;
            }
            Outcome::Wait(_) => Err(WOULD_BLOCK),
        };

        self.expire_lazily();
        self.clock.step();
        let conclusion = Conclusion::of(&answer, busy.db, busy.started.elapsed());
        self.conclude(client, request, &mut busy.attempt, conclusion);
        let reply = answer.unwrap_or_else(|fail| self.failed(client, &fail));
        client.borrow_mut().answer(&reply);
        self.state.resume_tasks();
        self.serve_waiting();
    }

    #[inline]
    fn begin_attempt(&mut self, client: &ClientRef, mode: Mode<'_>) -> Attempt {
        self.begin();
        let pace = if mode.is_tentative { Pace::Tentative } else { Pace::Streaming };
        Attempt::begin(&self.state, &mut self.keys, client, pace)
    }

    /// Runs or resumes `attempt`. After a conflict, begins another in its place, up to `TRIES` times.
    fn run_with_retries(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        mode: Mode<'_>,
        attempt: &mut Attempt,
    ) -> Outcome {
        for tries in 0..TRIES {
            if tries > 0 {
                attempt.abandon(&mut self.state, client);
                *attempt = self.begin_attempt(client, mode);
            }
            if let Ok(outcome) = self.run_and_commit(client, request, mode, attempt) {
                return outcome;
            }
        }
        Outcome::Replied(Err(CONTENDED))
    }

    #[inline]
    fn run_and_commit(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        mode: Mode<'_>,
        attempt: &mut Attempt,
    ) -> Result<Outcome, Conflict> {
        let result = self.execute(client, request, attempt);
        if mode.is_tentative
            && let Some(script) = script_of(request)
            && let Some(scheduler) = &self.state.scheduler
        {
            if attempt.is_out_of_steps() {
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
        if mode.yields
            && let Some(time) = self.withheld_from()
            && shows_expiry_from(time, &self.keys, attempt, request.entry.command.flags)
        {
            return Ok(Outcome::Wait(Deferral::Turn));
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
                attempt.publish(&mut self.state, &mut self.keys, client, seq);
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
}

impl State {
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
            let name = [0, 1].map(|at| args.get(at).map_or(&[][..], |arg| arg));
            self.table.named(&name).is_some_and(is_portable)
        })
    }
}

/// The text, SHA-1 or function name of the script that a request runs.
fn script_of(request: Request<'_>) -> Option<&[u8]> {
    if request.entry.command.flags.has(Flags::SCRIPT) { request.args.get(1).copied() } else { None }
}
