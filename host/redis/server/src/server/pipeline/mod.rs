//! Consecutive cheap commands of a client share one transaction and one write batch. Each sees the writes of
//! the earlier ones, and the WAL is written once for all.
//!
//! ```text
//! join    runs a command in the transaction and appends its reply to the output buffer
//! commit  writes the changes and publishes their effects; the replies may then be sent
//! undo    discards changes and replies; the connection reruns the commands one by one
//! ```
//! 1. Between the first command and the commit, nothing else runs and no output is sent.
//! 2. A failed command, a write conflict or a rejected batch rolls back all commands. A failure therefore
//!    affects only its own command, as in [`Server::request`]. If the commit's outcome is unknown, all
//!    commands get that error, because a rerun could apply them twice.
//! 3. A command joins only if it touches nothing but keys, is deterministic, and uses only point lookups or
//!    one range of a collection ([`Flags::CHEAP`]). A long range exceeds the read budget, which counts as a
//!    failure. `SPOP` is excluded: it would scan all pending changes for each member.
//! 4. Batching is off while anything must happen between two commands: a client is blocked on the key,
//!    `MONITOR` is active, this client is subscribed, `SLOWLOG` records every command, or this thread has
//!    keys to expire.
//! 5. A transaction of such commands joins as a whole, if all of it has arrived and no key is watched.

use std::time::Duration;

use nokv_core::Error;
use nokv_redis_data::commands::reads::Reads;

use super::attempt::{Attempt, Pace, is_large};
use super::clients::client::{ClientRef, ReplyMode};
use super::dispatch::Mode;
use super::parsed::Requests;
use super::prepare::Prepared;
use super::state::Server;
use crate::commands::{Entry, Flags};
use crate::executor::Request;
use crate::fail::Fail;
use crate::resp::reply::push_integer;
use crate::store::backend::CommitError;

/// Maximum commands per transaction, which keeps lookups in its pending writes fast.
const COMMANDS_MAX: usize = 32;
/// No more commands join once the changes exceed this size.
const BYTES_MAX: usize = 64 << 10;
/// No more commands join once the replies exceed this size, so that short ranges do not add up to the read
/// budget.
const REPLY_BYTES_MAX: usize = 8 << 10;

/// The commands of a transaction that did not commit yet.
#[derive(Default)]
pub struct Pipeline {
    /// Each command with its execution time.
    ran: Vec<(&'static Entry, Duration)>,
    /// Where their replies begin in the client's buffer.
    replies_from: usize,
    /// The attempt that they share. Boxed, because most connections never pipeline.
    attempt: Option<Box<Attempt>>,
    /// The duration of the last commit, if the slow log wants it. The caller has the arguments for that.
    pub(super) slow_commit: Option<Duration>,
}

impl Pipeline {
    /// The number of requests that have joined, including one that has failed.
    pub(super) const fn len(&self) -> usize {
        self.ran.len()
    }

    /// Returns whether no command has joined.
    pub const fn is_empty(&self) -> bool {
        self.ran.is_empty()
    }
}

/// A command that did not join, or failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Apart {
    /// The command must run alone, after the commands before it have committed.
    Alone,
    /// The command failed. Call [`Server::undo`], then rerun all commands individually.
    Failed,
}

impl Server {
    /// Runs a request in the transaction of `pipeline`, if it is eligible.
    ///
    /// # Errors
    /// [`Apart`]: the request did not run, or must be rolled back.
    pub fn join(&mut self, pipeline: &mut Pipeline, client: &ClientRef, args: &[&[u8]]) -> Result<(), Apart> {
        let entry = self.state.table.resolve(args).ok().filter(|entry| entry.is_plain).ok_or(Apart::Alone)?;
        self.join_command(pipeline, client, Request::command(entry, args))
    }

    /// Runs a command that is known to be plain (eligible for batching) in the pipeline, like
    /// [`Server::join`].
    #[inline]
    pub(super) fn join_command(
        &mut self,
        pipeline: &mut Pipeline,
        client: &ClientRef,
        request: Request<'_>,
    ) -> Result<(), Apart> {
        if !self.may_join(client, request.entry, request.args) || !self.extend(pipeline, client) {
            return Err(Apart::Alone);
        }
        self.run_joined(pipeline, client, request, self.clock.unix_ms())
    }

    /// Runs the requests from the `MULTI` at `first` to its `EXEC` in the pipeline, like [`Server::join`].
    pub(super) fn join_transaction(
        &mut self,
        pipeline: &mut Pipeline,
        client: &ClientRef,
        requests: &Requests,
        input: &[u8],
        first: usize,
    ) -> Result<(), Apart> {
        let all = &requests.list[first..];
        let count = all[1..]
            .iter()
            .take(COMMANDS_MAX)
            .take_while(|request| request.entry.is_some_and(|entry| entry.is_plain))
            .count();
        let exec =
            all.get(count + 1).filter(|last| last.is("exec") && last.start - all[0].start <= BYTES_MAX);
        let (Some(multi), Some(exec)) = (all[0].entry, exec.and_then(|exec| exec.entry)) else {
            return Err(Apart::Alone);
        };

        let commands = || {
            all[..count + 2]
                .iter()
                .filter_map(|request| Some((request.entry?, requests.args(request, input))))
        };
        if !client.borrow().watched.is_empty()
            || client.borrow().queue.is_some()
            || !commands().all(|(entry, args)| self.may_join(client, entry, &args))
            || !self.extend(pipeline, client)
        {
            return Err(Apart::Alone);
        }

        {
            let out = &mut client.borrow_mut().output.buffer;
            out.extend_from_slice(b"+OK\r\n");
            for _ in 0..count {
                out.extend_from_slice(b"+QUEUED\r\n");
            }
            out.push(b'*');
            push_integer(out, count as i64);
            out.extend_from_slice(b"\r\n");
        }
        pipeline.ran.push((multi, Duration::ZERO));

        let now = self.clock.unix_ms();
        let replies_to = pipeline.replies_from + self.state.reply_room().min(BYTES_MAX);
        self.keys.effects().stream.enter();
        let result = commands().skip(1).take(count).try_for_each(|(entry, args)| {
            self.run_joined(pipeline, client, Request::command(entry, &args), now)?;
            if client.borrow().output.buffer.len() <= replies_to { Ok(()) } else { Err(Apart::Failed) }
        });
        self.keys.effects().stream.leave();
        result?;

        let spent = pipeline.ran.iter().rev().take(count).map(|(_, spent)| *spent).sum();
        pipeline.ran.push((exec, spent));
        client.borrow_mut().last_command = &exec.full;
        Ok(())
    }

    /// Returns whether another command may join the pipeline. Begins its transaction if it is empty.
    #[inline]
    fn extend(&mut self, pipeline: &mut Pipeline, client: &ClientRef) -> bool {
        let state = &self.state;
        let mut own = client.borrow_mut();
        if self.keys.next_due() <= self.clock.unix_ms() && !self.leaves_expiry_to_others() {
            return false;
        }

        if !pipeline.is_empty() {
            return pipeline.len() < COMMANDS_MAX
                && self.keys.txn().changes().bytes() <= BYTES_MAX
                && own.output.buffer.len() <= pipeline.replies_from + REPLY_BYTES_MAX;
        }

        // No plain command changes any of this.
        let is_ordinary = !self.is_busy()
            && (own.replication.is_master || state.slow_script().is_none())
            && own.output.reply_mode == ReplyMode::On
            && own.queue.is_none()
            && !own.is_listener()
            && !own.tracks.as_ref().is_some_and(|tracks| tracks.is_asked)
            && state.clients.pause.is_none()
            && !state.is_sync_broken()
            && state.clients.monitors == 0
            && state.config.slow_micros != 0;
        if !is_ordinary {
            return false;
        }

        own.link.active = self.clock.last();
        pipeline.replies_from = own.output.buffer.len();
        // The master's stream cannot be deferred.
        let is_tentative = state.scheduler.is_some() && !own.replication.is_master;
        drop(own);
        if is_tentative {
            self.without_blocking(Self::begin)
        } else {
            self.begin()
        }
        let pace = if is_tentative { Pace::Tentative } else { Pace::Whole };
        let attempt = Attempt::begin(&self.state, &mut self.keys, client, pace);
        match &mut pipeline.attempt {
            Some(last) => **last = attempt,
            None => pipeline.attempt = Some(Box::new(attempt)),
        }
        true
    }

    #[inline]
    fn may_join(&mut self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let flags = entry.command.flags;
        let is_own_write =
            || self.state.is_replica() && flags.has(Flags::WRITE) && !client.borrow().replication.is_master;
        !(is_own_write()
            || is_large(args.iter().copied())
            || (!self.state.clients.common.waiting.is_empty() && self.may_wake(client, entry, args))
            || (flags.has(Flags::GROWS) && self.is_full())
            || self.objection_to(client, entry, args).is_some())
    }

    /// Runs one command in the pipeline's transaction, and appends its reply to the client's output.
    fn run_joined(
        &mut self,
        pipeline: &mut Pipeline,
        client: &ClientRef,
        request: Request<'_>,
        now: u64,
    ) -> Result<(), Apart> {
        let Some(attempt) = pipeline.attempt.as_deref_mut() else { return Err(Apart::Alone) };
        let is_tentative = attempt.is_tentative();
        let slow_from = attempt.journal.slow_from;

        self.keys.starts_at(now, false);
        let mut run = |server: &mut Self| server.execute(client, request, attempt);
        let reply = if is_tentative { self.without_blocking(&mut run) } else { run(self) };

        let spent = self.clock.step();
        pipeline.ran.push((request.entry, spent));
        let Ok(reply) = &reply else { return Err(Apart::Failed) };
        if slow_from.is_some_and(|from| spent >= from) {
            self.state.note_slow(client, request.entry.command, request.args, spent);
        }

        let client = &mut *client.borrow_mut();
        client.last_command = &request.entry.full;
        client.request.memory.has_written |= request.entry.command.flags.has(Flags::WRITE);
        match request.prepared.and_then(Prepared::take_reply) {
            Some(encoded) => client.output.buffer.extend_from_slice(&encoded),
            None => reply.write(client.protocol, &mut client.output.buffer),
        }
        Ok(())
    }

    /// Returns whether a command may write a key that a client is blocked on.
    fn may_wake(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let is_awaited = |key: &&[u8]| self.state.clients.common.waiting.is_for(client.borrow().db, key);
        entry.command.flags.has(Flags::WRITE)
            && match Reads::of(entry.command.keys, entry.command.flags) {
                Reads::Key | Reads::Members(_) => args.get(1).is_some_and(is_awaited),
                Reads::Keys(keys) => keys.of(args).any(is_awaited),
                Reads::Other => args.iter().any(is_awaited),
            }
    }

    /// Commits the pipeline. Returns false if nothing was written; call [`Server::undo`] then.
    pub fn commit(&mut self, pipeline: &mut Pipeline, client: &ClientRef) -> bool {
        let Some(attempt) = pipeline.attempt.as_deref_mut().filter(|_| !pipeline.ran.is_empty()) else {
            return true;
        };

        let mode = Mode { yields: !client.borrow().replication.is_master, ..Mode::default() };
        if self.has_torn_reads() || self.has_seen_withheld_expiry() || self.held_by_others(mode).is_some() {
            return false;
        }

        let seq = match self.keys.commit_as_is() {
            Ok(seq) => seq,
            Err(CommitError::Store(error @ Error::OutcomeUnknown(_))) => {
                attempt.count_reads(&mut self.state);
                self.fail_all(pipeline, client, &error.into());
                return true;
            }
            Err(_) => return false,
        };
        attempt.publish(&mut self.state, &mut self.keys, client, seq);
        attempt.count_reads(&mut self.state);
        // The replies are in the buffer already.
        client.borrow_mut().release_pushes();

        // Attribute the commit time to the last command.
        let waited = self.clock.step();
        if let Some((_, spent)) = pipeline.ran.last_mut() {
            *spent += waited;
        }
        pipeline.slow_commit = attempt.journal.slow_from.is_some_and(|from| waited >= from).then_some(waited);

        for (entry, spent) in pipeline.ran.drain(..) {
            self.state.count_run(entry, spent, false);
        }
        client.borrow_mut().hold_to_limits();
        self.expire_lazily();
        true
    }

    /// Replaces every reply of the pipeline with the same error.
    fn fail_all(&mut self, pipeline: &mut Pipeline, client: &ClientRef, fail: &Fail) {
        client.borrow_mut().output.buffer.truncate(pipeline.replies_from);
        for (entry, spent) in pipeline.ran.drain(..) {
            let reply = self.failed(client, fail);
            client.borrow_mut().reply(&reply);
            self.state.count_run(entry, spent, true);
        }
    }

    /// Discards the pipeline's commands and replies.
    pub(crate) fn undo(&self, pipeline: &mut Pipeline, client: &ClientRef) {
        pipeline.ran.clear();
        client.borrow_mut().output.buffer.truncate(pipeline.replies_from);
    }
}

#[cfg(test)]
mod tests;
