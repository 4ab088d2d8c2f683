//! One request after another: may it run, run it, commit, answer, tell the others.
//!
//! ```text
//! request -> resolve -> may it? -> queue (MULTI) | transaction:
//!   begin, keys that are due expire, handler, commit        again from `begin` if another writer came between
//!   -> reply -> events to listeners -> commands that waited for what was written
//! ```

use std::rc::Rc;
use std::time::Instant;

use nokv_core::Error;

use super::access::{is_of_multi, is_of_web_page};
use super::busy::Busy;
use super::client::{Client, ClientRef, Close};
pub use super::clock::{Clock, now_ms};
use super::room;
use super::state::State;
use super::tracking;
use crate::acl::User;
use crate::commands::args::check_name;
use crate::commands::{Call, Command, Entry, Flags};
use crate::fail::{Answer, Fail};
use crate::replication::effects;
use crate::resp::reply::Reply;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// Keys that expire before a command, at most. The rest is done between commands.
const EXPIRE_BEFORE: usize = 16;
/// Commands that are tried again because other writers came between.
const TRIES: usize = 100;
/// What an argument that is queued takes beside its bytes, about.
const ARG_OVERHEAD: usize = 32;

/// The keys and what the clients share.
pub struct Server {
    /// The keys.
    pub keys: Keyspace,
    /// The rest.
    pub state: State,
    /// The time, as far as commands need it.
    pub clock: Clock,
}

impl Server {
    /// Runs one request of a client and writes its reply.
    pub fn request(&mut self, client: &ClientRef, args: &[&[u8]]) {
        if args.is_empty() {
            return;
        }
        if is_of_web_page(args) {
            return self.end_web_page(client);
        }
        client.borrow_mut().is_asking = true;
        let reply = self.admit(client, args).unwrap_or_else(|fail| self.failed(client, &fail));
        if self.is_busy_for(client) {
            return;
        }
        self.state.introduce();
        client.borrow_mut().answer(&reply);
        // The first step of a reply that has several.
        self.go_on(client);
        self.serve_waiting();
    }

    pub(super) fn failed(&mut self, client: &ClientRef, fail: &Fail) -> Reply {
        let line = fail.line().into_owned();
        self.state.note_error(&line);
        self.close_if_unknown(client, fail);
        // A command that could not be queued breaks its transaction.
        if let Some(queue) = &mut client.borrow_mut().queue
            && !matches!(fail, Fail::Said(text) if text.starts_with("ERR MULTI") || text.starts_with("ERR WATCH"))
        {
            queue.is_broken = true;
        }
        Reply::Error(line.into())
    }

    /// On a cluster, a write whose outcome is unknown may still commit. It would land on top of the client's next write, so the
    /// connection ends with the error.
    pub(crate) fn close_if_unknown(&self, client: &ClientRef, fail: &Fail) {
        if self.state.others.is_some() && matches!(fail, Fail::Store(nokv_core::Error::OutcomeUnknown(_))) {
            client.borrow_mut().end(Close::AfterReplies);
        }
    }

    /// Runs it, or queues it.
    ///
    /// # Errors
    /// Why it may not, and as [`Server::run`].
    pub fn admit(&mut self, client: &ClientRef, args: &[&[u8]]) -> Answer<Reply> {
        let entry = match self.state.table.resolve(args) {
            Ok(entry) => entry,
            Err(fail) => {
                self.state.table.named(args).inspect(|entry| self.state.note_rejected(entry));
                return Err(fail);
            }
        };
        if let Err(fail) =
            self.may_run(client, entry, args).and_then(|()| self.admit_data(client, entry.command, args))
        {
            self.state.note_rejected(entry);
            return Err(fail);
        }
        if self.is_busy() {
            return self.run_while_busy(client, entry, args);
        }
        if let Some(queue) = &mut client.borrow_mut().queue
            && !is_of_multi(entry.command)
        {
            queue.bytes += args.iter().map(|arg| arg.len() + ARG_OVERHEAD).sum::<usize>();
            queue.commands.push(args.iter().map(|arg| arg.to_vec()).collect());
            return Ok(Reply::Status("QUEUED".into()));
        }
        self.run(client, entry, args)
    }

    /// Runs a command in a transaction of its own.
    ///
    /// # Errors
    /// What the command, or the commit, says.
    pub fn run(&mut self, client: &ClientRef, entry: &'static Entry, args: &[&[u8]]) -> Answer<Reply> {
        let command = entry.command;
        // The commands of a transaction come before what ran them; RESET is not shown to the client that it resets.
        let is_shown_after = matches!(command.name, "exec" | "reset");
        if !is_shown_after {
            self.state.feed_monitors(client, command, args);
        }
        let result = self.transaction(client, command, args, None);
        if self.is_busy() {
            return result;
        }
        if is_shown_after {
            self.state.feed_monitors(client, command, args);
        }
        if self.state.tracking.is_on() && entry.parent.is_none_or(|parent| parent.name != "client") {
            client.borrow_mut().forget_caching();
        }
        let spent = self.clock.step();
        if let Some(blocked) = &mut client.borrow_mut().blocked {
            // It is counted when it is over.
            blocked.spent = spent;
            return result;
        }
        let has_failed = result.as_ref().map_or(true, Reply::is_error);
        self.state.note_run(client, entry, args, spent, has_failed);
        result
    }

    pub(super) fn transaction(
        &mut self,
        client: &ClientRef,
        command: &'static Command,
        args: &[&[u8]],
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        // A store that takes no writes is read all the same: what expired is hidden as it is.
        let _ = self.expire_due(EXPIRE_BEFORE);
        if command.name == "watch" {
            // It may be told of them.
            let db = client.borrow().db;
            let _ = self.expire_watched(db, args);
        }
        let before = (command.name == "exec").then(|| (client.borrow().db, client.borrow().user.clone()));
        let result = self.tries(client, command, args, ready);
        if let Some(before) = before
            && !self.is_busy()
        {
            self.after_exec(client, result.is_err(), before);
        }
        self.expire_met();
        result
    }

    /// The transaction of a client is over; if it failed, the client is as it was `before`.
    pub(super) fn after_exec(&self, client: &ClientRef, has_failed: bool, before: (u8, Option<Rc<User>>)) {
        let mut client = client.borrow_mut();
        client.queue = None;
        client.watched.clear();
        if has_failed {
            (client.db, client.user) = before;
        }
    }

    pub(super) fn tries(
        &mut self,
        client: &ClientRef,
        command: &'static Command,
        args: &[&[u8]],
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        let db = client.borrow().db;
        for _ in 0..TRIES {
            self.begin();
            self.keys.set_budget(self.state.budget_for(&client.borrow()));
            self.keys.starts(command.flags.has(Flags::WRITE));
            room::look_at_uses(&mut self.keys, command, client);
            // A try before may have selected another one.
            client.borrow_mut().db = db;
            if let Some(answer) = self.attempt(client, command, args, db, ready) {
                return answer;
            }
        }
        Err(Fail::of("TRYAGAIN other writers of the database came between again and again"))
    }

    /// Runs a command in the transaction that was begun, and commits; `None` if another writer came between.
    pub(super) fn attempt(
        &mut self,
        client: &ClientRef,
        command: &'static Command,
        args: &[&[u8]],
        db: u8,
        ready: Option<&[u8]>,
    ) -> Option<Answer<Reply>> {
        let mut call = Call {
            args,
            command,
            db,
            keys: &mut self.keys,
            state: &mut self.state,
            client,
            in_exec: false,
            ready,
        };
        let result = effects::run(&mut call);
        let reply = match self.keys.budget().check().and(result) {
            Ok(reply) => reply,
            Err(fail) => {
                self.libraries_as_stored();
                // It tells of what is stored, too.
                if matches!(fail, Fail::Said(_)) {
                    let seq = self.keys.txn().backend().seq();
                    self.wait_until_durable(client, seq);
                }
                return Some(Err(fail));
            }
        };
        if self.state.scripts.paused.is_some() {
            self.keys.effects().stream.is_paused = true;
            self.state.busy = Some(Busy::new(client, args, db));
            return Some(Ok(Reply::None));
        }
        if self.state.tracking.is_on() {
            tracking::note_read(self.keys.effects(), &client.borrow(), command, args);
        }
        match self.keys.commit() {
            Ok(seq) => {
                self.state.scripts.libraries.is_changed = false;
                self.committed(client, seq);
                Some(Ok(reply))
            }
            Err(error) => {
                self.libraries_as_stored();
                match error {
                    CommitError::Conflict => None,
                    CommitError::Store(Error::BatchTooLarge { limit, .. })
                        if self.keys.txn().backend().is_shared() =>
                    {
                        Some(Err(Fail::text(format!(
                            "ERR a value or the changes of this command, or transaction, exceed the cluster's limit of {limit} bytes: nothing was changed"
                        ))))
                    }
                    CommitError::Store(error) => Some(Err(error.into())),
                }
            }
        }
    }

    /// Begins a transaction.
    pub(crate) fn begin(&mut self) {
        debug_assert!(!self.is_busy(), "a script's transaction is open");
        self.keys.begin(self.clock.unix_ms());
        self.clock.follow(self.keys.now());
        let listened = self.state.listened();
        self.keys.note_own(self.state.is_replica());
        let feeds_replicas = self.state.feeds_replicas();
        let effects = self.keys.effects();
        effects.stream.is_on = feeds_replicas;
        effects.listened = listened;
        effects.is_watched = self.state.has_blocked() || self.state.tracking.is_on();
        self.state.rewatched.clear();
        self.keys.txn().leave_traces(self.state.has_watches);
    }

    /// A client is gone.
    pub fn forget(&mut self, client: &ClientRef) {
        self.abandon(client);
        client.borrow_mut().stop_waiting();
        self.state.forget(&mut client.borrow_mut());
    }
}

impl State {
    fn forget(&mut self, client: &mut Client) {
        self.tracking.stop(client);
        self.clients.remove(&client.id);
        self.forget_replica(client.id);
        self.clients_bytes = self.clients_bytes.saturating_sub(client.counted);
        if client.is_monitor {
            self.monitors = self.monitors.saturating_sub(1);
        }
        self.pubsub.forget(client);
    }
}

impl Call<'_> {
    /// Runs the commands of a queue as one transaction, behind those that have `replies`; gives the replies of all. If a
    /// script among them takes long, [`crate::scripts::Scripts::replies`] has what there is so far.
    ///
    /// # Errors
    /// A storage error, or an exceeded request limit: nothing was written then.
    pub fn run_queue(&mut self, queue: &[Vec<Vec<u8>>], mut replies: Vec<Reply>) -> Answer<Vec<Reply>> {
        for args in queue.iter().skip(replies.len()) {
            // Then it was let in before.
            let goes_on = self.state.scripts.paused.is_some();
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let entry = self.state.table.resolve(&args);
            let db = self.client.borrow().db;
            let before = self.keys.budget().usage();
            let result = entry.and_then(|entry| {
                let command = entry.command;
                // The user may have changed since it was queued.
                if !goes_on {
                    self.state.check_access(self.client, entry, &args, true)?;
                    self.state.feed_monitors(self.client, command, &args);
                }
                // Before it changes anything: what others of the transaction did stays.
                let keys = command.keys.positions(&args).unwrap_or_default();
                keys.iter().filter_map(|at| args.get(*at)).try_for_each(|key| check_name(key))?;
                let started = Instant::now();
                self.keys.starts(command.flags.has(Flags::WRITE));
                room::look_at_uses(self.keys, command, self.client);
                let result = effects::run(&mut Call {
                    args: &args,
                    command,
                    db,
                    keys: &mut *self.keys,
                    state: &mut *self.state,
                    client: self.client,
                    in_exec: true,
                    ready: None,
                });
                if self.state.scripts.paused.is_some() {
                    return result;
                }
                let has_failed = result.as_ref().map_or(true, Reply::is_error);
                self.state.note_run(self.client, entry, &args, started.elapsed(), has_failed);
                if self.state.tracking.is_on() {
                    tracking::note_read(self.keys.effects(), &self.client.borrow(), command, &args);
                }
                result
            });
            self.keys.budget().check()?;
            if self.state.scripts.paused.is_some() {
                self.state.scripts.replies = Some(replies);
                return Ok(Vec::new());
            }
            let reply = match result {
                Ok(reply) => reply,
                // A replica applies its master's transaction completely or not at all.
                Err(fail) if !fail.is_of_command() || self.client.borrow().is_master => return Err(fail),
                Err(fail) => {
                    let line = fail.line().into_owned();
                    self.state.note_error(&line);
                    Reply::Error(line.into())
                }
            };
            // Of all that the command has built, its reply and its writes remain.
            self.keys.budget().release(before);
            self.keys.charge_pending()?;
            replies.push(self.keys.budget().reply(reply)?);
        }
        Ok(replies)
    }
}

/// Ends a client for what it sent.
pub fn protocol_error(client: &ClientRef, what: &str) {
    let mut client = client.borrow_mut();
    client.reply(&Reply::Error(format!("ERR Protocol error: {what}").into()));
    client.end(Close::AfterReplies);
}

#[cfg(test)]
mod tests;
