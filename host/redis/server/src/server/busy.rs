//! Scripts that run for longer than `busy-reply-threshold`. As in Redis, other clients then get `BUSY`,
//! except for the commands that end the script or touch no key.
//!
//! A script on a worker just keeps running. A script on the connection thread, which needs the server's state
//! or has a backend without snapshots, *pauses* every few milliseconds with its transaction open.
//! [`Server::go_on_with_script`] resumes it. Meanwhile nothing expires and no blocked client is served.
//!
//! Nothing of a script is written before it ends, so it leaves no trace if the server stops.

use std::time::Instant;

use nokv_redis_data::unit::Multi;

use super::attempt::{Attempt, Pace};
use super::clients::client::{ClientRef, take_multi};
use super::state::{Server, State};
use crate::commands::args::is;
use crate::commands::{Entry, Flags};
use crate::executor::Request;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::scripts::run::busy_line;

/// The command whose script has paused.
pub struct Busy {
    client: u64,
    /// Its arguments.
    pub args: Vec<Vec<u8>>,
    pub(super) entry: &'static Entry,
    pub(super) multi: Option<Multi>,
    pub(super) db: u8,
    pub(super) lacks_room: bool,
    pub(super) attempt: Attempt,
    pub(super) started: Instant,
}

impl std::fmt::Debug for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Busy").field("client", &self.client).field("args", &self.args).finish_non_exhaustive()
    }
}

impl Busy {
    pub fn new(client: &ClientRef, request: Request<'_>, db: u8, attempt: Attempt) -> Self {
        let client = client.borrow().id;
        let args = request.args.iter().map(|arg| arg.to_vec()).collect();
        let entry = request.entry;
        let multi = request.multi.cloned();
        Self {
            client,
            args,
            entry,
            multi,
            db,
            lacks_room: request.lacks_room,
            attempt,
            started: Instant::now(),
        }
    }

    pub(crate) fn is_of(&self, client: &ClientRef) -> bool {
        self.client == client.borrow().id
    }
}

impl State {
    /// A script that has passed the threshold: its name, whether it is a function, and its start.
    pub(crate) fn slow_script(&self) -> Option<(String, bool, Instant)> {
        if let Some(run) = &self.scripts.paused {
            return Some((run.name.clone(), run.is_function, run.started));
        }
        self.scheduler.as_ref()?.slow_scripts().first()?.slow.lock().clone()
    }
}

impl Server {
    /// Returns whether a script has paused, with its transaction open.
    pub const fn is_busy(&self) -> bool {
        self.state.busy.is_some()
    }

    /// Returns whether the paused script belongs to this client.
    pub(crate) fn is_busy_for(&self, client: &ClientRef) -> bool {
        self.state.busy.as_ref().is_some_and(|busy| busy.is_of(client))
    }

    /// While a slow script is running, refuses the command with `BUSY`, or runs it beside the paused script.
    /// `None` means that normal admission continues.
    pub(super) fn while_busy(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        args: &[&[u8]],
    ) -> Answer<Option<Reply>> {
        let Some((_, is_function, _)) = self.state.slow_script() else { return Ok(None) };
        if client.borrow().replication.is_master {
            return Ok(None);
        }

        let command = entry.command;
        let line = busy_line(is_function);
        let loses_nothing = command.name != "shutdown" || args[1..].iter().any(|word| is(word, "nosave"));
        // `WATCH` is refused because it would read the paused script's open transaction.
        if !command.flags.has(Flags::ALLOW_BUSY) || !loses_nothing || command.name == "watch" {
            return Err(match take_multi(client, command) {
                Some(_) => Fail::text(format!("EXECABORT Transaction discarded because of: {line}")),
                None => Fail::of(line),
            });
        }

        let mut attempt = Attempt::new(&self.state, client, Pace::Whole);
        let was_paused = self.keys.effects().stream.is_paused;
        let result = attempt.run(&mut self.state, &mut self.keys, client, |executor| {
            executor.server_command(executor.catalog.at(entry.index), args, false)
        });
        self.keys.effects().stream.is_paused = was_paused;

        let spent = self.clock.step();
        self.state.audit(client, Request::command(entry, args), &mut attempt.journal, result.as_ref().err());
        self.state.note_run(client, entry, args, spent, result.is_err());
        result.map(Some)
    }

    /// Aborts the running script of a disconnected client and discards its changes.
    pub(super) fn abort_script(&mut self, client: &ClientRef) {
        if let Some(scheduler) = self.state.scheduler.as_ref()
            && client.borrow().is_in_flight()
        {
            scheduler.abort_scripts(Some(client.borrow().id));
        }
        if let Some(mut busy) = self.state.busy.take_if(|busy| busy.is_of(client)) {
            self.state.scripts.abandon();
            busy.attempt.abandon(&mut self.state, client);
            self.begin();
            self.state.resume_tasks();
        }
    }
}
