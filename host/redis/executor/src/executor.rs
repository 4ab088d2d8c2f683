//! The executor: runs a unit (a command, a `MULTI` or a script) in a transaction. Every route uses it.
//!
//! 1. The executor does not commit, and publishes nothing. Effects stay in the keyspace, the session and the
//!    journal, so a unit can be dropped and run again.
//! 2. Data commands and scripts run anywhere. A server command needs [`Site::Server`]. Elsewhere it fails the
//!    unit with [`Error::WouldBlock`], as a cache miss or a spent budget does, and the caller chooses another
//!    route.

use std::ops::Deref;
use std::time::Instant;

use nokv_core::Error;
use nokv_core::formats::redis::Kind;
use nokv_redis_data::commands::{self as data, Session, Wait};
use nokv_redis_data::unit::Multi;

use crate::catalog::{Catalog, Spec};
use crate::changes;
use crate::commands::args::check_name;
use crate::commands::{Flags, Keys};
use crate::fail::{Answer, Fail};
use crate::journal::{Journal, Origin};
use crate::prefetch;
use crate::replication::effects;
use crate::replication::strict::strictly;
use crate::resp::reply::Reply;
use crate::site::Site;
use crate::store::effects::Effects;
use crate::store::keyspace::Keyspace;

/// The minimum effort charged for a nested command and for each of its arguments. See
/// [`crate::budget::Budget::spend`].
const COMMAND_EFFORT: usize = 512;
const ARG_EFFORT: usize = 128;

/// The error that abandons an attempt, so that the unit takes another route.
pub const WOULD_BLOCK: Fail = Fail::Store(Error::WouldBlock);

/// The error when `maxmemory` is exceeded and nothing can be evicted.
pub const NO_ROOM: Fail = Fail::of("OOM command not allowed when used memory > 'maxmemory'.");

/// Returns whether an attempt was abandoned.
pub const fn would_block<T>(result: &Answer<T>) -> bool {
    matches!(result, Err(Fail::Store(Error::WouldBlock)))
}

/// Argument lists up to this length need no allocation.
const FEW_ARGS: usize = 8;

/// The borrowed arguments of a command.
pub enum Borrowed<'a> {
    Few([&'a [u8]; FEW_ARGS], usize),
    Many(Vec<&'a [u8]>),
}

impl<'a> Borrowed<'a> {
    #[inline]
    pub fn new(args: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let len = args.len();
        if len > FEW_ARGS {
            return Self::Many(args.collect());
        }
        let mut few: [&'a [u8]; FEW_ARGS] = [&[]; FEW_ARGS];
        few.iter_mut().zip(args).for_each(|(slot, arg)| *slot = arg);
        Self::Few(few, len)
    }
}

impl<'a> Deref for Borrowed<'a> {
    type Target = [&'a [u8]];

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::Few(few, len) => &few[..*len],
            Self::Many(many) => many.as_slice(),
        }
    }
}

/// Borrows the arguments of a command.
#[inline]
pub fn borrowed(args: &[impl AsRef<[u8]>]) -> Borrowed<'_> {
    Borrowed::new(args.iter().map(AsRef::as_ref))
}

/// A unit with borrowed arguments.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    /// The [`Spec::index`] of the command.
    pub command: usize,
    pub args: &'r [&'r [u8]],
    /// The transaction, if the command is `EXEC`.
    pub multi: Option<&'r Multi>,
    /// The key that woke the command, if it was blocked.
    pub ready: Option<&'r [u8]>,
    /// See [`Session::lacks_room`].
    pub lacks_room: bool,
}

/// Runs units in an open transaction.
pub struct Executor<'e> {
    pub catalog: &'static Catalog,
    pub keys: &'e mut Keyspace,
    pub session: &'e mut Session,
    pub journal: &'e mut Journal,
    pub site: Site<'e>,
    /// The database of the next command.
    pub db: u8,
    /// The remaining script budget, in slices of [`crate::scripts::run::STEPS`] interpreter steps. At 0 the
    /// attempt is abandoned.
    pub slices_left: Option<u32>,
}

impl Executor<'_> {
    /// Runs a unit. If a script pauses, the reply is [`Reply::None`], and the same call resumes it.
    pub fn execute<'r>(&mut self, request: impl Into<Request<'r>>) -> Answer<Reply> {
        let Request { command, args, multi, ready, lacks_room } = request.into();
        self.session.lacks_room = lacks_room;
        let spec = self.catalog.at(command);
        if let Some(key) = ready
            && !waits_for(spec, self.keys.find(self.db, key)?.map(|found| found.kind))
        {
            self.session.wait = Some(still_waiting());
            return Ok(Reply::None);
        }
        let result = match multi {
            Some(multi) if self.session.is_master => strictly(self.multi(multi), args, false),
            Some(multi) => self.atomically(|executor| executor.multi(multi)),
            None => self.command(spec, args, false, ready),
        };
        let writes = spec.flags.has(Flags::WRITE);
        match &result {
            Ok(Reply::Value(value)) => self.keys.budget().reply_value(value.len(), writes)?,
            Ok(Reply::Bulk(bytes)) => self.keys.budget().reply_value(bytes.len(), writes)?,
            _ => {}
        }
        // An exceeded budget fails the unit, even if a handler or a script has ignored the error.
        self.keys.budget().check().and(result)
    }

    /// Runs a command of a transaction or script, and records it in the journal.
    pub(crate) fn nested(&mut self, spec: &'static Spec, args: &[&[u8]], origin: Origin) -> Answer<Reply> {
        self.keys.budget().spend(COMMAND_EFFORT + args.len() * ARG_EFFORT)?;
        // Validate the key names before running: a failed command does not roll back the transaction's
        // earlier writes. Finding the keys allocates, so do it only if some argument would be an invalid
        // name.
        if args.iter().any(|arg| check_name(arg).is_err()) {
            let keys = spec.keys.positions(args).unwrap_or_default();
            for key in keys.iter().filter_map(|at| args.get(*at)) {
                check_name(key)?;
            }
        }
        if !self.site.is_paused() {
            self.journal.before(spec, args, self.db, origin);
        }
        let started = self.journal.is_timed().then(Instant::now);
        let result = self.command(spec, args, true, None);
        if self.site.is_paused() {
            return result;
        }
        let spent = started.map(|started| started.elapsed()).unwrap_or_default();
        self.journal.after(spec, args, spent, result.as_ref().map_or(true, Reply::is_error));
        result
    }

    /// Runs one command.
    pub fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        in_exec: bool,
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        self.keys.starts(spec.flags.has(Flags::WRITE));
        self.keys.txn().note_command(spec.flags.has(Flags::GROWS));
        if !is_use(spec.name, spec.flags, self.site.is_no_touch()) {
            self.keys.spare_uses();
        }

        let stream = &self.keys.effects().stream;
        let writes_before = stream.writes;
        let changes_before = stream.changes;
        let result = if stream.is_on && !self.session.is_master {
            self.replicated(spec, args, |executor| executor.handle(spec, args, in_exec, ready))
        } else {
            self.handle(spec, args, in_exec, ready)
        };

        let stream = &mut self.keys.effects().stream;
        // The commands of a script are counted one by one.
        if stream.writes != writes_before
            && stream.changes == changes_before
            && !spec.flags.has(Flags::SCRIPT)
            && let Ok(reply) = &result
        {
            stream.changes += changes::of_write(spec.name, args, reply);
        }

        if self.session.is_master {
            return strictly(result, args, in_exec);
        }
        if spec.flags.has(Flags::READ) && !spec.flags.has(Flags::SCRIPT) && self.site.tracks_reads() {
            note_cached(self.keys.effects(), &spec.keys, args);
        }
        result
    }

    /// Runs a command and records its replication form.
    fn replicated(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        run: impl FnOnce(&mut Self) -> Answer<Reply>,
    ) -> Answer<Reply> {
        self.atomically(|executor| {
            let mut absent = Vec::new();
            if spec.flags.has(Flags::WRITE) && executor.keys.may_expire_unnoticed() {
                for at in spec.keys.positions(args).unwrap_or_default() {
                    if executor.keys.is_absent_plain_key(args[at])? {
                        absent.push(args[at]);
                    }
                }
            }

            let db = executor.db;
            let before = executor.keys.effects().stream.writes;
            let reply = run(executor);
            // Take the replacement even after an error, so that it is not left for the next command.
            let replacement = executor.keys.effects().stream.replacement.take();
            let reply = reply?;

            let has_written = executor.keys.effects().stream.writes != before;
            // Only a commit with writes checks its reads. Without one, another client may have created the
            // key.
            if has_written {
                absent.into_iter().for_each(|key| executor.keys.replicate_absence(key));
            }
            if effects::is_replicated(spec, has_written) {
                let commands = match replacement {
                    Some(commands) => commands,
                    None => effects::rewrite(executor.keys, spec, db, args, &reply)?,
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
        spec: &'static Spec,
        args: &[&[u8]],
        in_exec: bool,
        ready: Option<&[u8]>,
    ) -> Answer<Reply> {
        if spec.flags.has(Flags::SCRIPT) {
            return self.script(spec.name, spec.flags, args, in_exec);
        }
        let Some(command) = spec.data else {
            return self.server_command(spec, args, in_exec);
        };

        if self.keys.is_shared() {
            prefetch::for_command(self.keys, self.db, spec, args);
        }

        let selected = self.session.selected.take();
        let keys = &mut *self.keys;
        let session = &mut *self.session;
        let db = self.db;
        let host = self.site.host();
        let result =
            (command.handler)(&mut data::Call { args, command, db, keys, session, host, in_exec, ready });

        self.db = self.session.selected.unwrap_or(self.db);
        // `SELECT` inside a script does not change the client's database.
        if self.session.in_script || self.session.selected.is_none() {
            self.session.selected = selected;
        }
        result
    }

    /// Has the server run one of its own commands.
    pub fn server_command(&mut self, spec: &Spec, args: &[&[u8]], in_exec: bool) -> Answer<Reply> {
        let Site::Server(server) = &mut self.site else { return Err(self.site.need_server()) };
        let audited = server.audited(spec, args, self.db);
        let result = server.run(spec, args, self.db, self.keys, self.session, in_exec);
        if let Some(mut call) = audited {
            call.error = match &result {
                Ok(Reply::Error(line)) => Some(line.to_string()),
                // Any other error fails the whole unit, which the server records.
                Err(fail) if fail.is_of_command() => Some(fail.line().into_owned()),
                _ => None,
            };
            self.journal.audit(spec, call, self.session.in_script);
        }
        result
    }
}

/// Notes that the client may cache all keys of a call.
pub fn note_cached(effects: &mut Effects, positions: &Keys, args: &[&[u8]]) {
    let places = positions.positions(args).unwrap_or_default();
    let keys = places.into_iter().filter_map(|at| args.get(at));
    let before = effects.touched.len();
    effects.read.extend(keys.map(|key| (before, key.to_vec())));
}

/// Returns whether a command counts as a use of its keys, for the eviction policies.
#[inline]
pub fn is_use(command: &str, flags: Flags, is_no_touch: bool) -> bool {
    !flags.has(Flags::NO_TOUCH) && (!is_no_touch || command == "touch")
}

/// Returns whether a blocked command has to run again when its key holds `kind`. A consumer of a group is
/// also woken when its stream is gone.
fn waits_for(command: &Spec, kind: Option<Kind>) -> bool {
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
