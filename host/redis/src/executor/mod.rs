//! The executor: runs a unit (a command, a `MULTI` or a script) in a transaction. Every route uses it.
//!
//! ```text
//! mod       one command: the only place that calls handlers
//! multi     EXEC: WATCH conditions, then the queued commands
//! site      what differs between the connection thread and a worker or leader
//! journal   statistics, MONITOR lines and log lines of a unit, for after its commit
//! leader    runs a `batch` at the leader of a region
//! runtime   the interpreters of a worker or leader
//! ```
//! Scripts are in [`crate::scripts`]; they call back into [`Executor::nested`].
//!
//! 1. The executor does not commit, and publishes nothing. Effects stay in the keyspace, the session and the journal,
//!    so a unit can be dropped and run again.
//! 2. Data commands and scripts run anywhere. A server command needs [`Site::Server`]. Elsewhere it fails the unit with
//!    [`Error::WouldBlock`], as a cache miss or a spent budget does, and the caller chooses another route.

use std::time::Instant;

use nokv_core::Error;
use nokv_core::formats::redis::Kind;
use nokv_redis_data::commands::{self as data, Session, Wait};
use nokv_redis_data::unit::{Args, Multi};

use crate::commands::adapter::ServerHost;
use crate::commands::args::check_name;
use crate::commands::{Call, Command, Entry, Flags};
use crate::fail::{Answer, Fail};
use crate::replication::{apply, effects};
use crate::resp::reply::Reply;
use crate::server::tracking;
use crate::store::keyspace::Keyspace;

pub use self::journal::{Journal, Origin};
pub use self::runtime::Runtime;
pub use self::site::{Detached, ScriptControl, Site};

pub(crate) mod batch;
mod journal;
pub(crate) mod leader;
mod multi;
mod runtime;
mod site;

/// The minimum effort charged for a nested command and for each of its arguments. See
/// [`crate::budget::Budget::spend`].
const COMMAND_EFFORT: usize = 512;
const ARG_EFFORT: usize = 128;

/// Abandons an attempt, so that the unit takes another route.
pub const WOULD_BLOCK: Fail = Fail::Store(Error::WouldBlock);

/// Returns whether an attempt was abandoned.
pub const fn would_block<T>(result: &Answer<T>) -> bool {
    matches!(result, Err(Fail::Store(Error::WouldBlock)))
}

/// Borrows the arguments of a command.
pub fn borrowed(args: &Args) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// A unit with borrowed arguments.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub(crate) entry: &'static Entry,
    pub(crate) args: &'r [&'r [u8]],
    /// The transaction, if the command is `EXEC`.
    pub(crate) multi: Option<&'r Multi>,
    /// The key that woke the command, if it was blocked.
    pub(crate) ready: Option<&'r [u8]>,
}

impl<'r> Request<'r> {
    pub const fn command(entry: &'static Entry, args: &'r [&'r [u8]]) -> Self {
        Self { entry, args, multi: None, ready: None }
    }
}

/// Runs units in an open transaction.
pub struct Executor<'e> {
    pub(crate) keys: &'e mut Keyspace,
    pub(crate) session: &'e mut Session,
    pub(crate) journal: &'e mut Journal,
    pub(crate) site: Site<'e>,
    /// The database of the next command.
    pub db: u8,
    /// The remaining script budget, in slices of [`crate::scripts::run::STEPS`] interpreter steps. At 0 the attempt is
    /// abandoned.
    pub(crate) slices_left: Option<u32>,
}

impl Executor<'_> {
    /// Runs a unit. If a script pauses, the reply is [`Reply::None`], and the same call resumes it.
    pub fn execute(&mut self, request: Request<'_>) -> Answer<Reply> {
        let Request { entry, args, multi, ready } = request;
        if let Some(key) = ready
            && !waits_for(entry.command, self.keys.find(self.db, key)?.map(|found| found.kind))
        {
            self.session.wait = Some(still_waiting());
            return Ok(Reply::None);
        }
        let result = match multi {
            Some(multi) if self.session.is_master => apply::strictly(self.multi(multi), args, false),
            Some(multi) => self.atomically(|executor| executor.multi(multi)),
            None => self.command(entry, args, false, ready),
        };
        // An exceeded budget fails the unit, even if a handler or a script has ignored the error.
        self.keys.budget().check().and(result)
    }

    /// Runs a command of a transaction or script, and records it in the journal.
    pub(crate) fn nested(&mut self, entry: &'static Entry, args: &[&[u8]], origin: Origin) -> Answer<Reply> {
        self.keys.budget().spend(COMMAND_EFFORT + args.len() * ARG_EFFORT)?;
        // Validate the key names before running: a failed command does not roll back the transaction's earlier writes.
        let keys = entry.command.keys.positions(args).unwrap_or_default();
        keys.iter().filter_map(|at| args.get(*at)).try_for_each(|key| check_name(key))?;
        if self.site.scripts().paused.is_none() {
            self.journal.before(entry, args, self.db, origin);
        }
        let started = self.journal.is_timed().then(Instant::now);
        let result = self.command(entry, args, true, None);
        if self.site.scripts().paused.is_some() {
            return result;
        }
        let spent = started.map(|started| started.elapsed()).unwrap_or_default();
        self.journal.after(entry, args, spent, result.as_ref().map_or(true, Reply::is_error));
        result
    }

    /// Runs one command.
    pub(crate) fn command(
        &mut self,
        entry: &'static Entry,
        args: &[&[u8]],
        in_exec: bool,
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        let command = entry.command;
        self.keys.starts(command.flags.has(Flags::WRITE));
        self.keys.txn().note_command(command.flags.has(Flags::GROWS));
        if !is_use(command, self.site.is_no_touch()) {
            self.keys.spare_uses();
        }
        let result = if self.keys.effects().stream.is_on && !self.session.is_master {
            self.replicated(entry, args, |executor| executor.handle(entry, args, in_exec, ready))
        } else {
            self.handle(entry, args, in_exec, ready)
        };
        if self.session.is_master {
            return apply::strictly(result, args, in_exec);
        }
        if command.flags.has(Flags::READ) && !command.flags.has(Flags::SCRIPT) && self.site.tracks_reads() {
            tracking::note_cached(self.keys.effects(), command, args);
        }
        result
    }

    /// Runs a command and records its replication form.
    fn replicated(
        &mut self,
        entry: &Entry,
        args: &[&[u8]],
        run: impl FnOnce(&mut Self) -> Answer<Reply>,
    ) -> Answer<Reply> {
        self.atomically(|executor| {
            let (db, before) = (executor.db, executor.keys.effects().stream.writes);
            let reply = run(executor);
            let replacement = executor.keys.effects().stream.replacement.take();
            let reply = reply?;
            let has_written = executor.keys.effects().stream.writes != before;
            if effects::is_replicated(entry.command, has_written) {
                let commands = match replacement {
                    Some(commands) => commands,
                    None => effects::rewrite(executor.keys, entry, db, args, &reply)?,
                };
                for args in commands {
                    executor.keys.effects().stream.say(db, args);
                }
            }
            Ok(reply)
        })
    }

    /// Makes replicas apply all that `run` does as one transaction.
    fn atomically(&mut self, run: impl FnOnce(&mut Self) -> Answer<Reply>) -> Answer<Reply> {
        self.keys.effects().stream.enter();
        let result = run(self);
        self.keys.effects().stream.leave();
        result
    }

    /// Calls the handler of a command.
    fn handle(
        &mut self,
        entry: &'static Entry,
        args: &[&[u8]],
        in_exec: bool,
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        if entry.command.flags.has(Flags::SCRIPT) {
            return self.script(entry.command, args, in_exec);
        }
        let Some(command) = self.site.table().data(entry) else {
            return self.server_command(entry.command, args, in_exec);
        };
        if self.keys.is_remote() {
            crate::server::prefetch::for_command(self.keys, self.db, entry, args);
        }
        let selected = self.session.selected.take();
        let (keys, session, db) = (&mut *self.keys, &mut *self.session, self.db);
        let mut run = |host: &dyn data::Host| {
            (command.handler)(&mut data::Call { args, command, db, keys, session, host, in_exec, ready })
        };
        let result = match &self.site {
            Site::Server(state, client) => run(&ServerHost { state, client }),
            Site::Detached(detached) => run(detached),
        };
        self.db = self.session.selected.unwrap_or(self.db);
        // `SELECT` inside a script does not change the client's database.
        if self.session.in_script || self.session.selected.is_none() {
            self.session.selected = selected;
        }
        result
    }

    pub(crate) fn server_command(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        in_exec: bool,
    ) -> Answer<Reply> {
        let Site::Server(state, caller) = &mut self.site else { return Err(self.site.need_server()) };
        let of_script =
            self.session.in_script.then(|| state.script_client(caller, self.db, self.session.protocol));
        let client = of_script.as_ref().unwrap_or(caller);
        // An earlier `SELECT` in this transaction reaches the client only at the commit, so apply it temporarily.
        let own_db = in_exec.then(|| std::mem::replace(&mut client.borrow_mut().db, self.db));
        let (keys, db) = (&mut *self.keys, self.db);
        let result =
            (command.handler)(&mut Call { args, command, db, keys, state, client, in_exec, ready: None });
        if let Some(own_db) = own_db {
            client.borrow_mut().db = own_db;
            (self.session.protocol, self.session.settings) =
                (client.borrow().protocol, state.data_settings());
        }
        result
    }
}

/// Returns whether a command counts as a use of its keys, for the eviction policies.
pub fn is_use(command: &Command, is_no_touch: bool) -> bool {
    !command.flags.has(Flags::NO_TOUCH) && (!is_no_touch || command.name == "touch")
}

/// Returns whether a blocked command has to run again when its key holds `kind`. A consumer of a group is also
/// woken when its stream is gone.
fn waits_for(command: &Command, kind: Option<Kind>) -> bool {
    let wanted = match command.group {
        "sorted-set" => Kind::SortedSet,
        "stream" => Kind::Stream,
        _ => Kind::List,
    };
    kind == Some(wanted) || (wanted == Kind::Stream && command.flags.has(Flags::WRITE))
}

/// The result of a woken command that stays blocked. The client keeps the keys and the timeout that it has.
const fn still_waiting() -> Wait {
    Wait { args: Vec::new(), keys: Vec::new(), seconds: 0.0, otherwise: Reply::NilArray, is_for_count: false }
}
