//! Commands that a client sent in a row go to the leader of their region together. Only that client waits for them.
//!
//! 1. A client has at most one batch under way, and runs nothing else meanwhile: its commands keep their order.
//! 2. A command is forwarded only if nothing stands against running it. Otherwise [`Server::request`] says why.

use std::time::Duration;

use nokv_core::Result;

use super::leader::Needs;
use super::{Batch, Later, Report};
use crate::commands::{Entry, Flags};
use crate::server::client::{ClientRef, Close};
use crate::server::exec::Server;
use crate::server::room;

/// Commands of a batch.
const COMMANDS_MAX: usize = 128;
/// Bytes of a batch, and what an argument takes beside its own.
const BYTES_MAX: usize = 256 << 10;
const ARG_BYTES: usize = 16;
/// How far the removal of expired keys may fall behind before commands that set an expiry help with it.
const EXPIRY_LAG_MS: u64 = 10_000;

/// A command that can be forwarded.
pub(crate) struct Forwarded {
    entry: &'static Entry,
    args: Vec<Vec<u8>>,
    /// Which arguments are keys: at least one.
    keys: Vec<usize>,
    region: u64,
    bytes: usize,
}

impl Forwarded {
    /// Is it for the same leader as those?
    pub(crate) fn goes_with(&self, others: &[Self]) -> bool {
        others.first().is_none_or(|first| first.region == self.region)
    }

    /// Does their batch have room for it? One that begins with a read takes no write, so that its replies are not stored.
    pub(crate) fn fits(&self, others: &[Self]) -> bool {
        others.len() < COMMANDS_MAX
            && (!self.writes() || others.first().is_none_or(Self::writes))
            && others.iter().map(|other| other.bytes).sum::<usize>() + self.bytes <= BYTES_MAX
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|at| &self.args[*at][..])
    }

    pub(crate) const fn writes(&self) -> bool {
        self.entry.command.flags.has(Flags::WRITE)
    }
}

impl Server {
    /// The request as a command for a leader, if it can be one.
    pub(crate) fn forwardable(&self, client: &ClientRef, args: &[&[u8]]) -> Option<Forwarded> {
        let cluster = &self.state.others.as_ref()?.cluster;
        let entry = self.state.table.resolve(args).ok()?;
        // The options of SET that have a value are expiries.
        let needs =
            if entry.command.name == "set" && args.len() > 4 { Needs::Elements } else { entry.at_leader? };
        let bytes = args.iter().map(|arg| ARG_BYTES + arg.len()).sum();
        if bytes > BYTES_MAX || !self.is_ordinary(client, entry, args) {
            return None;
        }
        // Expiries must not come faster than they go, and a transaction removes some keys first.
        let lags = self.state.config.active_expire
            && self.keys.next_due().saturating_add(EXPIRY_LAG_MS) < self.clock.unix_ms();
        if lags && needs == Needs::Elements && matches!(entry.command.group, "string" | "generic") {
            return None;
        }
        let db = client.borrow().db;
        let (space, keys) = (self.keys.space(db), entry.command.keys.positions(args)?);
        let place = cluster.place(space, args.get(*keys.first()?)?)?;
        for (nth, at) in keys.iter().enumerate() {
            let key = args.get(*at)?;
            // Blocked clients are served right behind the write, and an index of ranks follows only what is written here.
            let stays = self.state.common.waiting.is_for(db, key) || self.keys.has_ranks(space, key);
            if stays || (nth > 0 && cluster.place(space, key)? != place) {
                return None;
            }
        }
        let args = || args.iter().map(|arg| arg.to_vec()).collect();
        (needs == Needs::Keys || place.has_elements).then(|| Forwarded {
            entry,
            args: args(),
            keys,
            region: place.region,
            bytes,
        })
    }

    /// Sends commands to their leader; `None` if there are none. [`Server::take_report`] is next.
    pub(crate) fn forward(
        &self,
        client: &ClientRef,
        commands: &[Forwarded],
    ) -> Option<Later<Result<Report>>> {
        let (first, mut client) = (commands.first()?, client.borrow_mut());
        client.active = self.clock.last();
        let named = |command: &Forwarded| {
            let mut args = command.args.clone();
            // The leader does not know of `rename-command`.
            args[0] = command.entry.command.name.into();
            args
        };
        let batch = Batch {
            commands: commands.iter().map(named).collect(),
            db: client.db,
            space: self.keys.space(client.db),
            protocol: client.protocol,
            events: self.state.listened(),
            hll_sparse_bytes_max: self.state.config.hll_sparse_bytes_max,
            stream_node_entries: self.state.config.stream_node_entries,
        };
        let writes = commands.iter().any(Forwarded::writes);
        Some(self.state.others.as_ref()?.cluster.forward(first.region, first.keys().next()?, writes, batch))
    }

    /// Answers the client and tells the others. Gives how many commands are done, and whether the next one was declined.
    pub(crate) fn take_report(
        &mut self,
        client: &ClientRef,
        commands: &[Forwarded],
        report: Result<Report>,
        spent: Duration,
    ) -> (usize, bool) {
        self.state.counters.at_leaders += report.as_ref().map_or(0, |report| report.replies.len() as u64);
        let report = report.unwrap_or_else(|error| {
            self.close_if_unknown(client, &error.clone().into());
            let mut report = Report::default();
            commands.iter().for_each(|_| report.fail_next(error.clone()));
            report
        });
        self.look_at_clock();
        let (db, done) = (client.borrow().db, report.replies.len().min(commands.len()));
        for (command, reply) in commands.iter().zip(&report.replies) {
            self.answer_forwarded(client, command, reply, spent / done as u32);
        }
        client.borrow_mut().hold_to_limits();
        self.state.counters.hits += report.hits;
        self.state.counters.misses += report.misses;
        self.state.counters.expired += report.expired;
        if let Some(time) = report.first_expiry {
            self.keys.expect_expiry(self.keys.space(db), time);
        }
        report.events.iter().for_each(|(name, key)| self.state.notify(name, db, key));
        if self.state.has_blocked() {
            let writers = commands[..done].iter().filter(|command| command.writes());
            self.state.wake(writers.flat_map(Forwarded::keys).map(|key| (db, key.to_vec())).collect());
            self.serve_waiting();
        }
        (done, report.is_declined)
    }

    fn answer_forwarded(&mut self, client: &ClientRef, command: &Forwarded, reply: &[u8], spent: Duration) {
        let (entry, args) = (command.entry, command.args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let error = reply.strip_prefix(b"-");
        if let Some(line) = error {
            self.state.note_error(&String::from_utf8_lossy(line));
        }
        self.state.feed_monitors(client, entry.command, &args);
        self.state.note_run(client, entry, &args, spent, error.is_some());
        let (space, is_use) = (self.keys.space(client.borrow().db), room::is_use(entry.command, client));
        for key in command.keys() {
            self.keys.used_elsewhere(space, key, is_use.then(|| self.clock.unix_ms()), command.writes());
        }
        let mut client = client.borrow_mut();
        client.last_command = &entry.full;
        if client.close != Some(Close::Now) {
            client.out.extend_from_slice(reply);
        }
    }
}
