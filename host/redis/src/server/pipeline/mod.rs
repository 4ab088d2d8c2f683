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
//!    one range of a collection ([`Flags::CHEAP`]). A long range exceeds the read budget, which counts as a failure.
//!    `SPOP` is excluded: it would scan all pending changes for each member.
//! 4. Batching is off while anything must happen between two commands: a client is blocked on the key, `MONITOR` is
//!    active, this client is subscribed, `SLOWLOG` records every command, or this thread has keys to expire.

use std::time::Duration;

use nokv_core::Error;
use nokv_redis_data::commands::reads::Reads;

use super::client::{ClientRef, ReplyMode};
use super::dispatch::{Mode, is_large};
use super::exec::Server;
use super::prepare::Prepared;
use crate::commands::{Entry, Flags, Table};
use crate::executor::Request;
use crate::fail::Fail;
use crate::store::backend::CommitError;

/// Maximum commands per transaction, which keeps lookups in its pending writes fast.
const COMMANDS_MAX: usize = 32;
/// No more commands join once the changes exceed this size.
const BYTES_MAX: usize = 64 << 10;
/// No more commands join once the replies exceed this size, so that short ranges do not add up to the read budget.
const REPLY_BYTES_MAX: usize = 8 << 10;

/// Returns whether the named command may join a pipeline.
pub fn is_plain(name: &str) -> bool {
    Table::shared()
        .find(name.as_bytes())
        .is_some_and(|command| command.name == name && command.flags.has(Flags::CHEAP))
}

/// The commands of a transaction that did not commit yet.
#[derive(Default)]
pub struct Pipeline {
    /// Each command with its execution time.
    ran: Vec<(&'static Entry, Duration)>,
    /// Where their replies begin in the client's buffer.
    replies_from: usize,
    /// The hit and miss counters to restore on rollback.
    reads_before: (u64, u64),
}

impl Pipeline {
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
        self.join_prepared(pipeline, client, args, None)
    }

    pub(super) fn join_prepared(
        &mut self,
        pipeline: &mut Pipeline,
        client: &ClientRef,
        args: &[&[u8]],
        prepared: Option<&Prepared>,
    ) -> Result<(), Apart> {
        let is_full = pipeline.ran.len() == COMMANDS_MAX
            || self.keys.txn().changes().bytes() > BYTES_MAX
            || client.borrow().out.len() > pipeline.replies_from + REPLY_BYTES_MAX;
        if (!pipeline.is_empty() && is_full) || client.borrow().queue.is_some() {
            return Err(Apart::Alone);
        }
        let entry = self.state.table.resolve(args).map_err(|_| Apart::Alone)?;
        let needs_room = entry.command.flags.has(Flags::GROWS) && self.is_full();
        if !entry.is_plain
            || needs_room
            || is_large(args.iter().copied())
            || !self.may_join(client, entry, args)
        {
            return Err(Apart::Alone);
        }
        {
            let mut client = client.borrow_mut();
            client.active = self.clock.last();
            client.last_command = &entry.full;
            if pipeline.is_empty() {
                pipeline.replies_from = client.out.len();
                pipeline.reads_before = (self.state.counters.hits, self.state.counters.misses);
            }
        }
        // The master's stream cannot be deferred.
        let is_tentative = self.state.scheduler.is_some() && !client.borrow().is_master;
        let mut execution = self.state.execution(&self.keys, client, false);
        let mut run = |server: &mut Self| {
            if pipeline.is_empty() {
                server.begin();
            }
            server.keys.set_budget(server.state.budget(client, is_tentative));
            server.keys.starts_at(server.clock.unix_ms(), false);
            server.execute(
                client,
                Request { prepared, ..Request::command(entry, args) },
                &mut execution,
                is_tentative,
            )
        };
        let reply = if is_tentative { self.without_blocking(&mut run) } else { run(self) };
        self.state.counters.hits += execution.session.hits;
        self.state.counters.misses += execution.session.misses;
        let spent = self.clock.step();
        pipeline.ran.push((entry, spent));
        let reply = reply.map_err(|_| Apart::Failed)?;
        self.state.note_slow(client, entry.command, args, spent);
        let mut client = client.borrow_mut();
        let protocol = client.protocol;
        match prepared.and_then(Prepared::take_reply) {
            Some(encoded) => client.out.extend_from_slice(&encoded),
            None => reply.write(protocol, &mut client.out),
        }
        Ok(())
    }

    fn may_join(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        self.is_ordinary(client, entry, args)
            && !self.state.is_sync_broken()
            && self.state.monitors == 0
            && self.state.config.slow_micros != 0
            && (self.state.common.waiting.is_empty() || !self.may_wake(client, entry, args))
            && (self.keys.next_due() > self.clock.unix_ms() || self.leaves_expiry_to_others())
    }

    /// Returns whether a command may write a key that a client is blocked on.
    fn may_wake(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let is_awaited = |key: &&[u8]| self.state.common.waiting.is_for(client.borrow().db, key);
        entry.command.flags.has(Flags::WRITE)
            && match Reads::of(entry.command.keys, entry.command.flags) {
                Reads::Key | Reads::Members(_) => args.get(1).is_some_and(is_awaited),
                Reads::Keys(keys) => keys.of(args).any(is_awaited),
                Reads::Other => args.iter().any(is_awaited),
            }
    }

    /// Returns whether the command may run now and the client is in plain request-reply mode.
    fn is_ordinary(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let client = client.borrow();
        !self.is_busy()
            && (client.is_master || self.state.slow_script().is_none())
            && client.reply_mode == ReplyMode::On
            && !client.is_listener()
            && !client.tracks.as_ref().is_some_and(|tracks| tracks.is_asked)
            && client.user.as_ref().is_some_and(|user| user.check(entry, args).is_ok())
            && self.state.pause.is_none()
            && (self.state.takes_all()
                || self.state.loading.is_none() && (client.is_master || self.role_allows(entry)))
    }

    /// Returns whether a replica, or a master that needs replicas, runs a client's command as any other server does.
    fn role_allows(&self, entry: &Entry) -> bool {
        let state = &self.state;
        !state.is_stale()
            && (!entry.command.flags.has(Flags::WRITE)
                || !state.is_replica() && state.denies_writes().is_none())
    }

    /// Commits the pipeline. Returns false if nothing was written; call [`Server::undo`] then.
    pub fn commit(&mut self, pipeline: &mut Pipeline, client: &ClientRef) -> bool {
        if pipeline.is_empty() {
            return true;
        }
        let mode = Mode { yields: !client.borrow().is_master, ..Mode::default() };
        if self.has_torn_reads() || self.held_by_others(mode).is_some() {
            return false;
        }
        let seq = match self.keys.commit_as_is() {
            Ok(seq) => seq,
            Err(CommitError::Store(error @ Error::OutcomeUnknown(_))) => {
                self.fail_all(pipeline, client, &error.into());
                return true;
            }
            Err(_) => return false,
        };
        self.state.committed(&mut self.keys, client, seq);
        // Attribute the commit time to the last command.
        let waited = self.clock.step();
        if let Some((entry, spent)) = pipeline.ran.last_mut() {
            *spent += waited;
            self.state.note_slow(client, entry.command, &[entry.full.as_bytes()], waited);
        }
        for (entry, spent) in pipeline.ran.drain(..) {
            self.state.count_run(entry, spent, false);
        }
        client.borrow_mut().hold_to_limits();
        self.expire_lazily();
        true
    }

    /// Replaces every reply of the pipeline with the same error.
    fn fail_all(&mut self, pipeline: &mut Pipeline, client: &ClientRef, fail: &Fail) {
        client.borrow_mut().out.truncate(pipeline.replies_from);
        for (entry, spent) in pipeline.ran.drain(..) {
            let reply = self.failed(client, fail);
            client.borrow_mut().reply(&reply);
            self.state.count_run(entry, spent, true);
        }
    }

    /// Discards the pipeline's commands and replies.
    pub fn undo(&mut self, pipeline: &mut Pipeline, client: &ClientRef) {
        pipeline.ran.clear();
        client.borrow_mut().out.truncate(pipeline.replies_from);
        (self.state.counters.hits, self.state.counters.misses) = pipeline.reads_before;
    }
}

#[cfg(test)]
mod tests;
