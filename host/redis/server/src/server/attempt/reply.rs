//! The end of a unit: its session reaches the client, the unit is recorded, and its reply is written.

use std::time::Duration;

use super::{Attempt, Pace, commit_failure};
use crate::commands::Flags;
use crate::executor::{Request, borrowed};
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply};
use crate::server::clients::client::{ClientRef, Close};
use crate::server::pending::Pending;
use crate::server::state::Server;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// Units that have run in a fork, and have not committed yet.
pub struct Ran {
    pub keys: Keyspace,
    pub units: Vec<Pending>,
    pub attempt: Attempt,
    /// One response per unit. After an error nothing may be committed; `WOULD_BLOCK` means that the units
    /// must run on the connection thread.
    pub responses: Answer<Vec<Response>>,
}

impl Ran {
    /// The result of the commit as [`Server::finish_attempt`] takes it; `None` after a conflict.
    pub(crate) fn settled(&self, committed: Result<u64, CommitError>) -> Option<Answer<u64>> {
        match committed {
            Ok(seq) => Some(Ok(seq)),
            Err(CommitError::Store(error)) => Some(Err(commit_failure(&self.keys, error))),
            Err(CommitError::Conflict) => None,
        }
    }
}

/// The answer of a unit that was in flight.
pub enum Response {
    Answer(Answer<Reply>),
    /// A reply that a worker or leader has encoded already. An error in it is not counted yet, unless it is a
    /// script's.
    Encoded(Vec<u8>),
}

impl Response {
    /// Encodes a reply, so that the connection thread only copies it.
    pub(crate) fn encode(answer: Answer<Reply>, protocol: Protocol) -> Self {
        match answer {
            Ok(reply @ (Reply::None | Reply::Error(_))) => Self::Answer(Ok(reply)),
            Ok(reply) => {
                let mut bytes = Vec::new();
                reply.write(protocol, &mut bytes);
                // A large buffer becomes the client's, and its capacity counts towards `maxmemory-clients`.
                if bytes.capacity() > bytes.len() + bytes.len() / 8 {
                    bytes.shrink_to_fit();
                }
                Self::Encoded(bytes)
            }
            failed => Self::Answer(failed),
        }
    }

    /// The error of a unit that did not commit.
    const fn failure(&self) -> Option<&Fail> {
        if let Self::Answer(Err(fail)) = self { Some(fail) } else { None }
    }

    fn has_failed(&self) -> bool {
        match self {
            Self::Answer(answer) => answer.as_ref().map_or(true, Reply::is_error),
            Self::Encoded(bytes) => bytes.starts_with(b"-"),
        }
    }
}

/// How the last attempt of a unit has ended.
pub(crate) struct Conclusion<'f> {
    /// The database in which the unit began.
    db: u8,
    spent: Duration,
    /// Its reply is an error.
    has_failed: bool,
    /// Set if it did not commit.
    failure: Option<&'f Fail>,
}

impl<'f> Conclusion<'f> {
    #[inline]
    pub(crate) fn of(answer: &'f Answer<Reply>, db: u8, spent: Duration) -> Self {
        let has_failed = answer.as_ref().map_or(true, Reply::is_error);
        Self { db, spent, has_failed, failure: answer.as_ref().err() }
    }
}

impl Server {
    /// Concludes a unit after its last attempt: applies its session to the client, and records the unit in
    /// `MONITOR`, the audit log and the statistics.
    pub(crate) fn conclude(
        &mut self,
        client: &ClientRef,
        request: Request<'_>,
        attempt: &mut Attempt,
        Conclusion { db, mut spent, has_failed, failure }: Conclusion<'_>,
    ) {
        let state = &mut self.state;
        let Request { entry, args, is_retry, .. } = request;
        if failure.is_some() {
            attempt.abandon(state, client);
        }
        debug_assert!(attempt.staged.is_empty(), "a unit replies, but its attempt was not published");
        attempt.count_reads(state);

        let Attempt { session, journal, .. } = attempt;
        if failure.is_some() || !journal.audited.is_empty() {
            state.audit(client, request, journal, failure);
        }

        // MONITOR shows a script before its commands, and EXEC after them.
        let peer = (state.clients.monitors > 0 && !is_retry).then(|| client.borrow().link.peer.clone());
        if let Some(peer) = peer.as_ref()
            && request.multi.is_none()
        {
            state.show(peer, db, entry.command, args);
        }
        if !journal.is_empty() {
            state.publish_journal(client, journal);
        }
        if let Some(peer) = peer.as_ref()
            && request.multi.is_some()
        {
            state.show(peer, session.selected.unwrap_or(db), entry.command, args);
        }

        let mut wait = session.wait.take();
        if has_failed {
            wait = None;
        }
        let stays_blocked = wait.is_some() || !is_retry;
        if let Some(wait) = wait
            && !is_retry
        {
            if client.borrow().close.is_none() {
                state.clients.common.waiting.now_ms.set(self.clock.unix_ms() as u32);
                state.block(client, db, wait);
            } else {
                client.borrow_mut().reply(&wait.otherwise);
            }
        }

        let mut own = client.borrow_mut();
        own.request.memory.has_written |= request.multi.is_some()
            || entry.command.flags.has(Flags::SCRIPT)
            || entry.command.flags.has(Flags::WRITE);
        own.db = session.selected.take().unwrap_or(own.db);
        own.output.rest = session.rest.take().or(own.output.rest.take());
        if state.clients.tracking.is_on() && entry.parent.is_none_or(|parent| parent.name != "client") {
            own.forget_caching();
        }

        if let Some(blocked) = &mut own.blocked {
            // A blocked command is counted when it is over.
            blocked.spent += spent;
            spent = blocked.spent;
            if stays_blocked {
                return;
            }
            own.stop_waiting();
        }

        drop(own);
        state.note_run(client, entry, args, spent, has_failed);
    }

    /// Ends the attempt of a fork whose commit did not conflict: publishes it if it has committed, and answers
    /// its units. `committed` has the commit's seq or, if the units have failed, that of their snapshot.
    pub(crate) fn finish_attempt(
        &mut self,
        client: &ClientRef,
        ran: &mut Ran,
        committed: Answer<u64>,
        spent: Duration,
    ) {
        let responses = committed.and_then(|seq| {
            let responses = std::mem::replace(&mut ran.responses, Ok(Vec::new()));
            match responses {
                Ok(_) => ran.attempt.publish(&mut self.state, &mut ran.keys, client, seq),
                // An error such as WRONGTYPE reveals stored data too.
                Err(_) => self.state.wait_until_durable(client, seq),
            }
            responses
        });
        self.respond_all(client, &ran.units, &mut ran.attempt, responses, spent);
    }

    /// Answers the units of one attempt, each with its response or all with one error.
    pub(crate) fn respond_all(
        &mut self,
        client: &ClientRef,
        units: &[Pending],
        attempt: &mut Attempt,
        responses: Answer<Vec<Response>>,
        spent: Duration,
    ) {
        let failed = |fail: Fail| units.iter().map(|_| Response::Answer(Err(fail.clone()))).collect();
        let responses = responses.unwrap_or_else(failed);
        debug_assert_eq!(responses.len(), units.len(), "a unit has no reply, or two");
        for (unit, response) in units.iter().zip(responses) {
            self.respond(client, unit, attempt, response, spent / units.len() as u32);
        }
    }

    /// Answers a unit that has had no effect with an error.
    pub fn fail(&mut self, client: &ClientRef, unit: &Pending, fail: Fail) {
        let response = Response::Answer(Err(self.state.retryable(fail)));
        let mut attempt = Attempt::new(&self.state, client, Pace::Whole);
        self.respond(client, unit, &mut attempt, response, Duration::ZERO);
    }

    /// Answers a unit that was refused before it ran.
    pub(crate) fn reject(&mut self, client: &ClientRef, unit: &Pending, fail: Fail) {
        self.state.diagnostics.note_rejected(unit.entry);
        self.write_response(client, unit, Response::Answer(Err(fail)));
    }

    /// Concludes a unit that was in flight, and writes its reply.
    pub(crate) fn respond(
        &mut self,
        client: &ClientRef,
        pending: &Pending,
        attempt: &mut Attempt,
        response: Response,
        spent: Duration,
    ) {
        let args = borrowed(&pending.unit.args);
        let db = client.borrow().db;
        let conclusion =
            Conclusion { db, spent, has_failed: response.has_failed(), failure: response.failure() };
        self.conclude(client, pending.request(&args), attempt, conclusion);
        self.write_response(client, pending, response);
    }

    /// Writes the reply of a concluded unit, and the replies that were ready behind it.
    pub(crate) fn write_response(&mut self, client: &ClientRef, pending: &Pending, response: Response) {
        match response {
            Response::Answer(answer) => {
                let reply = answer.unwrap_or_else(|fail| self.error_reply(client, &fail));
                client.borrow_mut().answer(&reply);
            }
            Response::Encoded(bytes) => {
                if let Some(line) = bytes.strip_prefix(b"-")
                    && !pending.entry.command.flags.has(Flags::SCRIPT)
                {
                    self.state.diagnostics.note_error(&String::from_utf8_lossy(line));
                }
                client.borrow_mut().answer_encoded(bytes);
            }
        }

        let mut client = client.borrow_mut();
        client.note_reply();
        if client.close.is_none() {
            client.output.buffer.extend_from_slice(&pending.later_replies);
        }

        // Enforce `maxmemory-clients` here: one write can answer many clients before any of their connection
        // tasks runs.
        self.state.note_bytes(&mut client);
        drop(client);
        self.state.shed_clients();
    }

    /// Turns an error into a reply, and counts it.
    pub(crate) fn failed(&mut self, client: &ClientRef, fail: &Fail) -> Reply {
        // A command that could not be queued breaks its transaction.
        if let Some(queue) = &mut client.borrow_mut().queue {
            queue.is_broken = true;
        }
        self.error_reply(client, fail)
    }

    /// Turns the error of an admitted command into a reply, and counts it. Unlike [`Server::failed`], this
    /// leaves the client's transaction intact.
    pub(in crate::server) fn error_reply(&mut self, client: &ClientRef, fail: &Fail) -> Reply {
        let line = fail.line().into_owned();
        self.state.diagnostics.note_error(&line);
        // On a cluster, a write whose outcome is unknown may still commit. It would land on top of the
        // client's next write, so the connection ends with the error.
        if !self.state.is_standalone() && matches!(fail, Fail::Store(nokv_core::Error::OutcomeUnknown(_))) {
            client.borrow_mut().end(Close::AfterReplies);
        }
        Reply::Error(line.into())
    }
}
