//! The dispatch chain: admits a request, routes its unit, and publishes the effects after the commit.
//!
//! ```text
//! mod         admission
//! inline      the route on the connection thread; every embedded unit tries it first
//! cold        loads the blocks that such an attempt has missed, so that it can be repeated
//! long_scripts  the scripts for which it is not worth trying
//! pending     a unit that could not finish there, and what it needs
//! scheduler   the task that drives such units; the worker pool
//! local       their route on an embedded database: a worker at a snapshot, then validation and commit
//! job         what a worker runs
//! owners      queues of units per key, so that a slow unit does not starve
//! publish     effects, statistics and the reply
//! cleanup     expiry, eviction and garbage in the background
//! backpressure  parks writers while compaction or expiry is behind
//! failed_sync   what may still run after a sync has failed
//! ```
//! A [remote store](super::remote) brings its own routes.
//!
//! 1. The connection thread does not wait. An attempt that would is abandoned without a trace.
//! 2. A client has at most one batch of units in flight, and runs nothing else meanwhile. So its units take
//!    effect in order, and `maxclients` bounds every queue here.
//! 3. Without a scheduler, as under [`Server::request`], every unit runs inline and blocks.

use nokv_redis_data::unit::Multi;

use super::access::{is_http_request, is_of_multi};
use super::clients::client::{ClientRef, Close, Queue, ReplyMode};
use super::exec::Server;
use super::prepare::Prepared;
use crate::commands::{Command, Entry, Flags, Table};
use crate::executor::{Request, borrowed};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::remote::Event;

pub(super) use self::cold::Loader;
pub use self::inline::{Deferral, Execution, Mode, Outcome, commit_failure};
pub(super) use self::inline::{is_large, tentative};
pub use self::job::{Job, Ran, execute_all};
pub use self::owners::Ticket;
pub use self::parts::Parts;
pub use self::pending::{Pending, declared_keys};
pub(super) use self::publish::Conclusion;
pub use self::publish::Response;
pub use self::scheduler::Work;
pub use self::scheduler::{Flight, Scheduler, Task};

mod backpressure;
mod cleanup;
mod cold;
mod failed_sync;
mod inline;
mod job;
mod local;
mod long_scripts;
mod owners;
mod parts;
mod pending;
mod publish;
mod scheduler;

/// Approximate memory overhead per queued argument.
const ARG_OVERHEAD: usize = 32;
/// A unit that conflicts with other writers this often fails with [`CONTENDED`].
pub const TRIES: usize = 100;
pub const CONTENDED: Fail = Fail::of("TRYAGAIN the keys were changed by other writers on every attempt");

/// The result of admission: run the command, perhaps after a wait, or send this reply instead.
pub(super) enum Admitted {
    Run(&'static Entry, Option<Deferral>),
    Answered(Reply),
}

/// An admitted request that did not finish inline. It has had no effect.
pub(super) struct Deferred {
    pub(super) entry: &'static Entry,
    pub(super) multi: Option<Multi>,
    pub(super) deferral: Deferral,
}

impl Deferred {
    pub(super) fn into_unit(self, server: &mut Server, client: &ClientRef, args: &[&[u8]]) -> Pending {
        server.defer(client, self.entry, (args, self.multi), self.deferral)
    }

    /// Splits the request into small commands, to find the cache misses that its attempt may not have
    /// reached.
    pub(super) fn parts<'a>(&'a self, table: &'static Table, args: &[&'a [u8]]) -> Parts<'a> {
        let mut parts = Parts::new(table);
        match &self.multi {
            None => parts.add(args, true),
            Some(multi) => {
                for args in multi.commands.iter().take(parts::COMMANDS_MAX) {
                    parts.add(&borrowed(args), false);
                }
            }
        }
        parts
    }

    /// Restores the client's transaction, so that the request can be submitted again.
    pub(super) fn withdraw(self, client: &ClientRef) {
        let Some(Multi { commands, watches, is_broken }) = self.multi else { return };
        let mut client = client.borrow_mut();
        let bytes = commands.iter().flatten().map(|arg| arg.len() + ARG_OVERHEAD).sum();
        client.queue = Some(Queue { commands, is_broken, bytes });
        for watched in watches {
            client.watched.push(watched);
        }
    }
}

impl Server {
    /// Answers a request on the connection thread, or returns it as deferred if it has to wait. `entry`, if
    /// given, saves the lookup of its command.
    pub(super) fn try_inline(
        &mut self,
        client: &ClientRef,
        entry: Option<&'static Entry>,
        args: &[&[u8]],
        prepared: Option<&Prepared>,
        may_defer: bool,
    ) -> Option<Deferred> {
        if args.is_empty() {
            return None;
        }
        if entry.is_none() && is_http_request(args) {
            self.close_http_client(client);
            return None;
        }

        client.borrow_mut().hold_pushes();
        let answer = match self.check(client, entry, args) {
            Ok(Admitted::Run(entry, _)) if self.state.is_sync_broken() => {
                self.run_after_failed_sync(client, entry, args)
            }
            Ok(Admitted::Run(entry, wait)) => {
                let multi = take_multi(client, entry.command);
                let request = Request { multi: multi.as_ref(), prepared, ..Request::command(entry, args) };
                let outcome = match wait {
                    Some(deferral) if may_defer => Outcome::Wait(deferral),
                    _ => self.start(client, request, may_defer),
                };
                match outcome {
                    Outcome::Replied(answer) => answer,
                    // The connection resumes the script, which replies when it ends.
                    Outcome::Paused => return None,
                    Outcome::Wait(deferral) => {
                        client.borrow_mut().answer_later();
                        return Some(Deferred { entry, multi, deferral });
                    }
                }
            }
            Ok(Admitted::Answered(reply)) => Ok(reply),
            Err(fail) => Ok(self.failed(client, &fail)),
        };

        let reply = answer.unwrap_or_else(|fail| self.error_reply(client, &fail));
        if !self.is_busy_for(client) {
            self.state.notify_remote(Event::RequestEnded);
            match prepared.and_then(Prepared::take_reply) {
                Some(encoded) if !reply.is_error() => client.borrow_mut().answer_encoded(encoded),
                _ => client.borrow_mut().answer(&reply),
            }
            self.serve_waiting();
        }
        None
    }

    /// Decides whether a request may run. Queues it if the client is in `MULTI`.
    pub(super) fn check(
        &mut self,
        client: &ClientRef,
        entry: Option<&'static Entry>,
        args: &[&[u8]],
    ) -> Answer<Admitted> {
        let entry = entry.map_or_else(|| self.state.table.resolve(args), Ok).inspect_err(|_| {
            self.state.table.named(args).inspect(|entry| self.state.note_rejected(entry));
        })?;

        let wait = self
            .may_run(client, entry, args)
            .and_then(|()| self.admit_data(client, entry.command, args))
            .inspect_err(|_| self.state.note_rejected(entry))?;
        if let Some(reply) = self.while_busy(client, entry, args)? {
            return Ok(Admitted::Answered(reply));
        }

        if let Some(queue) = &mut client.borrow_mut().queue
            && !is_of_multi(entry.command)
        {
            queue.bytes += args.iter().map(|arg| arg.len() + ARG_OVERHEAD).sum::<usize>();
            queue.commands.push(args.iter().map(|arg| arg.to_vec()).collect());
            return Ok(Admitted::Answered(Reply::Status("QUEUED".into())));
        }
        Ok(Admitted::Run(entry, wait))
    }

    /// Runs an admitted command inline if it can.
    pub(super) fn start(&mut self, client: &ClientRef, request: Request<'_>, may_defer: bool) -> Outcome {
        match self.first_mode(request, may_defer) {
            Ok(mode) => self.run_inline(client, request, mode, false),
            Err(deferral) => Outcome::Wait(deferral),
        }
    }

    /// Returns whether this request may be admitted before the client's earlier units have run. That requires
    /// that its admission does not depend on them and has no side effect.
    pub(super) fn may_follow(&self, client: &ClientRef, entry: &Entry) -> bool {
        let command = entry.command;
        let client = client.borrow();
        let is_deferred = match &client.queue {
            Some(_) => !is_of_multi(command) || command.name == "exec",
            None => !command.flags.has(Flags::KEYLESS) || command.name == "multi",
        };
        // CLIENT CACHING applies to the earlier unit alone.
        let is_caching = client.tracks.as_ref().is_some_and(|tracks| tracks.is_asked);
        is_deferred && !is_caching && client.reply_mode == ReplyMode::On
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
    pub(super) fn error_reply(&mut self, client: &ClientRef, fail: &Fail) -> Reply {
        let line = fail.line().into_owned();
        self.state.note_error(&line);
        // On a cluster, a write whose outcome is unknown may still commit. It would land on top of the
        // client's next write, so the connection ends with the error.
        if !self.state.is_standalone() && matches!(fail, Fail::Store(nokv_core::Error::OutcomeUnknown(_))) {
            client.borrow_mut().end(Close::AfterReplies);
        }
        Reply::Error(line.into())
    }
}

/// Takes the client's transaction and watched keys, if the command is `EXEC`.
pub(crate) fn take_multi(client: &ClientRef, command: &Command) -> Option<Multi> {
    let mut client = client.borrow_mut();
    let queue = client.queue.take_if(|_| command.name == "exec")?;
    let watches = std::mem::take(&mut client.watched).into_iter().collect();
    Some(Multi { commands: queue.commands, watches, is_broken: queue.is_broken })
}
