//! Plain commands that a client sent in a row share one transaction and one batch of the database: each sees what those
//! before it did, and the log is written once for all.
//!
//! ```text
//! join    runs one more command in the transaction; its reply waits at the end of the client's buffer
//! commit  writes what they changed; then the replies may leave, and the others are told
//! undo    nothing of them ever was: the connection gives them to `Server::request`, one after another
//! ```
//! 1. Nothing else runs between the first of them and the commit, and nothing leaves the client's buffer.
//! 2. A command that fails, a conflict with another writer, and a batch that the store refuses undo all of them: so a
//!    failure concerns one command alone, and its rules are those of [`Server::request`]. Where it is not known whether the batch
//!    was written, all of them are told so: run again, they might count twice.
//! 3. Only those join that touch nothing but keys, give the same when they run again, and find what they need by its name
//!    or at an end of a collection ([`Flags::CHEAP`]). SPOP stays out: for each member it would go through all changes so far.
//! 4. None joins while somebody would be told, or served, between two commands: who waits for keys, MONITOR, a client that
//!    listens itself, a SLOWLOG of all commands; nor while keys are due to expire.

use std::time::Duration;

use nokv_core::Error;

use super::client::{ClientRef, ReplyMode};
use super::dispatch::{Mode, is_large};
use super::exec::Server;
use crate::commands::{Entry, Flags, Table};
use crate::executor::Request;
use crate::fail::Fail;
use crate::store::backend::CommitError;

/// Most commands of a transaction: so many writes are looked through quickly.
const COMMANDS_MAX: usize = 32;
/// A transaction takes no more commands behind this many bytes of changes.
const BYTES_MAX: usize = 64 << 10;

/// May a command of this name join?
pub fn is_plain(name: &str) -> bool {
    Table::shared()
        .find(name.as_bytes())
        .is_some_and(|command| command.name == name && command.flags.has(Flags::CHEAP))
}

/// The commands of a transaction that did not commit yet.
#[derive(Default)]
pub struct Pipeline {
    /// Each with the time that it took.
    ran: Vec<(&'static Entry, Duration)>,
    /// Where their replies begin in the client's buffer.
    replies_from: usize,
    /// Hits and misses of reads before the first of them.
    reads_before: (u64, u64),
}

impl Pipeline {
    /// None?
    pub const fn is_empty(&self) -> bool {
        self.ran.is_empty()
    }
}

/// A command that did not join, or failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Apart {
    /// It has to run alone, when those before it have committed.
    Alone,
    /// It failed: all of them are to run alone, and [`Server::undo`] is next.
    Failed,
}

impl Server {
    /// Runs a request behind those of `pipeline`, if it may.
    ///
    /// # Errors
    /// [`Apart`]: it did not run, or is to be undone.
    pub fn join(&mut self, pipeline: &mut Pipeline, client: &ClientRef, args: &[&[u8]]) -> Result<(), Apart> {
        let is_full = pipeline.ran.len() == COMMANDS_MAX || self.keys.txn().changes().bytes() > BYTES_MAX;
        if !pipeline.is_empty() && is_full {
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
            server.state.execute(&mut server.keys, client, &mut execution, is_tentative, |executor| {
                executor.execute(Request::command(entry, args))
            })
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
        reply.write(protocol, &mut client.out);
        Ok(())
    }

    fn may_join(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        self.is_ordinary(client, entry, args)
            && self.state.monitors == 0
            && self.state.config.slow_micros != 0
            && self.state.common.waiting.is_empty()
            && self.keys.next_due() > self.clock.unix_ms()
    }

    /// May the command run now, and does its client simply wait for the reply?
    fn is_ordinary(&self, client: &ClientRef, entry: &Entry, args: &[&[u8]]) -> bool {
        let client = client.borrow();
        !self.is_busy()
            && (client.is_master || self.state.slow_script().is_none())
            && client.queue.is_none()
            && client.reply_mode == ReplyMode::On
            && !client.is_listener()
            && !client.tracks.as_ref().is_some_and(|tracks| tracks.is_asked)
            && client.user.as_ref().is_some_and(|user| user.check(entry, args).is_ok())
            && self.state.pause.is_none()
            && (client.is_master || self.state.takes_all())
    }

    /// Commits what joined, and answers; false if nothing was written: [`Server::undo`] is next.
    pub fn commit(&mut self, pipeline: &mut Pipeline, client: &ClientRef) -> bool {
        if pipeline.is_empty() {
            return true;
        }
        if self.held_by_others(Mode { yields: !client.borrow().is_master, ..Mode::default() }).is_some() {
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
        // The last one waited for the store.
        let waited = self.clock.step();
        if let Some((entry, spent)) = pipeline.ran.last_mut() {
            *spent += waited;
            self.state.note_slow(client, entry.command, &[entry.full.as_bytes()], waited);
        }
        for (entry, spent) in pipeline.ran.drain(..) {
            self.state.count_run(entry, spent, false);
        }
        client.borrow_mut().hold_to_limits();
        self.expire_met();
        true
    }

    /// Answers all that joined with the same error.
    fn fail_all(&mut self, pipeline: &mut Pipeline, client: &ClientRef, fail: &Fail) {
        client.borrow_mut().out.truncate(pipeline.replies_from);
        for (entry, spent) in pipeline.ran.drain(..) {
            let reply = self.failed(client, fail);
            client.borrow_mut().reply(&reply);
            self.state.count_run(entry, spent, true);
        }
    }

    /// Forgets what joined, with its replies.
    pub fn undo(&mut self, pipeline: &mut Pipeline, client: &ClientRef) {
        pipeline.ran.clear();
        client.borrow_mut().out.truncate(pipeline.replies_from);
        (self.state.counters.hits, self.state.counters.misses) = pipeline.reads_before;
    }
}

#[cfg(test)]
mod tests;
