//! Admits a request, and chooses the route of its unit. The routes run it as an [attempt](super::attempt).
//!
//! ```text
//! mod           admission
//! blocking      entry points for callers that may wait: a master's stream, a log file, tests
//! inline        the route on the connection thread; every embedded unit tries it first
//! cold          loads the blocks that such an attempt has missed, so that it can be repeated
//! long_scripts  the scripts for which it is not worth trying
//! scheduler     the task that drives the units that could not finish there; the worker pool
//! local         their route on an embedded database: a worker at a snapshot, then validation and commit
//! expiry_order  keeps expiries behind the commits that rely on the keys
//! job           what a worker runs
//! fork          what a gateway runs on the connection thread
//! owners        queues of units per key, so that a slow unit does not starve
//! blocked       runs the commands of blocked clients again
//! cleanup       expiry, eviction and garbage in the background
//! backpressure  parks writers while compaction or expiry is behind
//! failed_sync   what may still run after a sync has failed
//! ```
//! A [gateway](super::gateway) brings its own routes.
//!
//! 1. The connection thread does not wait. An attempt that would is abandoned without a trace.
//! 2. A client has at most one batch of units in flight, and runs nothing else meanwhile. So its units take
//!    effect in order, and `maxclients` bounds every queue here.
//! 3. Without a scheduler, as under [`Server::request`], every unit runs inline and blocks.

use nokv_core::read::fetch::{Fetch, Missed};
use nokv_redis_data::unit::{Multi, owned};

use super::access::{is_http_request, is_of_multi};
use super::clients::client::{ClientRef, Queue, ReplyMode, take_multi};
use super::memory::eviction::Room;
use super::pending::{Deferral, Pending};
use super::prepare::{Parts, Prepared, parts};
use super::remote::Event;
use super::state::Server;
use crate::commands::{Entry, Flags, Table};
use crate::executor::{Request, borrowed};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;

pub(super) use self::cold::Loader;
pub use self::inline::{Mode, Outcome};
pub(crate) use self::job::{WorkerBatch, execute_all};
pub use self::owners::Ticket;
pub use self::scheduler::{Flight, Scheduler, Task, Work};
pub(super) use self::scheduler::{WORKER_STACK_BYTES, after_ready_tasks, attach};

mod backpressure;
mod blocked;
mod blocking;
mod cleanup;
mod cold;
mod expiry_order;
mod failed_sync;
mod fork;
mod inline;
mod job;
mod local;
mod long_scripts;
mod owners;
mod scheduler;

/// Approximate memory overhead per queued argument.
const ARG_OVERHEAD: usize = 32;
/// A unit that conflicts with other writers this often fails with [`CONTENDED`].
pub(crate) const TRIES: usize = 100;
pub(crate) const CONTENDED: Fail =
    Fail::of("TRYAGAIN the keys were changed by other writers on every attempt");

/// The result of admission: run the command, or send this reply instead.
pub(super) enum Admitted {
    Run(&'static Entry, Room),
    Answered(Reply),
}

/// An admitted request that did not finish inline. It has had no effect.
pub(super) struct Deferred {
    pub(super) entry: &'static Entry,
    pub(super) multi: Option<Multi>,
    pub(super) deferral: Deferral,
    /// What its attempt did not find in the caches.
    pub(super) missed: Missed,
    lacks_room: bool,
}

impl Deferred {
    pub(super) fn into_unit(self, server: &mut Server, client: &ClientRef, args: &[&[u8]]) -> Pending {
        let mut unit = server.defer(client, self.entry, (args, self.multi), self.deferral);
        unit.lacks_room = self.lacks_room;
        unit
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

        // Admission may evict keys, which causes pushes too.
        client.borrow_mut().hold_pushes();
        let answer = match self.check(client, entry, args) {
            Ok(Admitted::Run(entry, _)) if self.state.is_sync_broken() => {
                self.run_after_failed_sync(client, entry, args)
            }
            Ok(Admitted::Run(entry, room)) => {
                let multi = take_multi(client, entry.command);
                let lacks_room = room == Room::Lacking;
                let request =
                    Request { multi: multi.as_ref(), prepared, lacks_room, ..Request::command(entry, args) };
                let (outcome, missed) = Fetch::observe(|| match room {
                    Room::Evicting { grows } if may_defer => Outcome::Wait(Deferral::Eviction { grows }),
                    _ => self.start(client, request, may_defer),
                });
                match outcome {
                    Outcome::Replied(answer) => answer,
                    // The connection resumes the script, which replies when it ends.
                    Outcome::Paused => return None,
                    Outcome::Wait(deferral) => {
                        client.borrow_mut().release_pushes();
                        return Some(Deferred { entry, multi, deferral, missed, lacks_room });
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
            self.state.table.named(args).inspect(|entry| self.state.diagnostics.note_rejected(entry));
        })?;

        let room = self
            .may_run(client, entry, args)
            .and_then(|()| self.admit_data(client, entry.command, args))
            .inspect_err(|_| self.state.diagnostics.note_rejected(entry))?;
        if let Some(reply) = self.while_busy(client, entry, args)? {
            return Ok(Admitted::Answered(reply));
        }

        if let Some(queue) = &mut client.borrow_mut().queue
            && !is_of_multi(entry.command)
        {
            queue.bytes += args.iter().map(|arg| arg.len() + ARG_OVERHEAD).sum::<usize>();
            queue.commands.push(owned(args));
            return Ok(Admitted::Answered(Reply::Status("QUEUED".into())));
        }
        Ok(Admitted::Run(entry, room))
    }

    /// Runs an admitted command inline if it can.
    pub(super) fn start(&mut self, client: &ClientRef, request: Request<'_>, may_defer: bool) -> Outcome {
        match self.first_mode(request, may_defer) {
            Ok(mode) => self.run_inline(client, request, mode),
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
        is_deferred && !is_caching && client.output.reply_mode == ReplyMode::On
    }
}
