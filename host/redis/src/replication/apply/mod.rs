//! Applies the master's replication stream.
//!
//! 1. A command, a transaction or a run of cheap commands is written in one batch with the replication offset
//!    after it. A transaction cut off by a disconnect is requested again.
//! 2. Only the master expires keys, so its commands run at time 0, when nothing has expired. Relative TTLs,
//!    which masters before Redis 7 send, are made absolute: see [`absolute`].
//! 3. A master sends only commands that succeeded there. Any error here, also inside a transaction or script,
//!    therefore stops the stream before that command or transaction: nothing of it is stored, and the offset
//!    does not move. After a transient error the replica asks for the same command again. After any other it
//!    asks for a full sync.
//! 4. Nothing is applied while a script is paused on the connection thread.
//! 5. With `nokv-skip-unsupported`, commands that write a type which is not stored here are skipped.

use std::rc::Rc;

use nokv_core::Error;
use nokv_core::formats::redis::Followed;
use nokv_redis_data::envelope;
pub use nokv_redis_executor::replication::strict::shown;

use super::resharding::{Dropped, translate};
use super::times::absolute;
use super::unsupported::{self, Skipper};
use crate::acl::User;
use crate::commands::args::is;
use crate::fail::Fail;
use crate::resp::request::{Limits, Parser};
use crate::server::clients::client::{Client, ClientRef};
use crate::server::exec::{Clock, Server, now_ms};
use crate::server::pipeline::{Apart, Pipeline};

mod slots;

/// Commands applied before yielding to clients.
const AT_ONCE: usize = 256;

/// Redis takes more arguments than a client may send here, and passes them on.
pub(crate) const LIMITS: Limits = Limits { args_max: i32::MAX as usize, ..Limits::USUAL };

/// Codes of errors that say that a command may not run here or now.
const REFUSALS: &[&str] = &[
    "BUSY",
    "EXECABORT",
    "LOADING",
    "MISCONF",
    "NOAUTH",
    "NOPERM",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
];

/// The pseudo-client that runs the master's commands, with the state of the stream parser.
pub struct Master {
    pub(super) client: ClientRef,
    parser: Parser,
    /// Parsed bytes of an open transaction. They stay in the buffer until it ends.
    pub(super) open: usize,
    /// The master sent `REPLCONF GETACK`.
    pub wants_ack: bool,
    skipper: Skipper,
    /// The stream is an append-only file, whose offsets are no replication position.
    is_file: bool,
}

/// The result of applying buffered input.
pub struct Applied {
    /// Bytes consumed, which the caller may discard.
    pub taken: usize,
    /// There may be more to do.
    pub is_more: bool,
}

impl Master {
    /// Creates the master's client with `db` selected.
    pub fn new(server: &mut Server, db: u8) -> Self {
        let common = server.state.common.clone();
        let mut client = Client::new(0, "master".to_owned(), String::new(), common);
        client.user = Some(Rc::new(User::everything("master")));
        client.db = db;
        client.is_master = true;
        Self {
            client: ClientRef::new(client.into()),
            parser: Parser::default(),
            open: 0,
            wants_ack: false,
            skipper: Skipper::default(),
            is_file: false,
        }
    }

    /// As [`Master::new`], for the commands of an append-only file.
    pub(crate) fn of_file(server: &mut Server) -> Self {
        Self { is_file: true, ..Self::new(server, 0) }
    }

    /// Makes the next commit store this position.
    fn follow(&self, server: &mut Server, offset: u64, db: u8) {
        if !self.is_file {
            server.keys.follow(place(&server.state.replication.id, offset, db));
        }
    }

    /// Applies the complete commands in `bytes`, which must start at the first unconsumed byte.
    ///
    /// # Errors
    /// A command cannot be parsed or applied, which stops the stream.
    pub fn apply(&mut self, server: &mut Server, bytes: &[u8]) -> Result<Applied, String> {
        let mut of = Applied { taken: 0, is_more: false };
        if server.is_busy() {
            return Ok(of);
        }

        let mut at = std::mem::take(&mut self.open);
        let mut parser = std::mem::take(&mut self.parser);
        // The pipeline holds the cheap commands from offset `of.taken` to `at`, which share a commit.
        // Commands before `unbatched_until` were rolled back and run individually.
        let mut pipeline = Pipeline::default();
        let mut unbatched_until = 0;
        let mut result = Ok(());
        let mut done = 0;

        while result.is_ok() {
            let rest = bytes.get(at..).unwrap_or_default();
            let is_enough = (done >= AT_ONCE || (pipeline.is_empty() && server.are_writes_stopped()))
                && self.client.borrow().queue.is_none();
            let request = if is_enough { Ok(None) } else { parser.parse(rest, &LIMITS) };
            let Ok(Some(request)) = request else {
                if !pipeline.is_empty() {
                    result = self.commit_pipeline(
                        server,
                        &mut pipeline,
                        bytes,
                        &mut of.taken,
                        &mut at,
                        &mut unbatched_until,
                    );
                    if at < unbatched_until {
                        parser.clear();
                    }
                    continue;
                }
                if let Err(error) = request {
                    let fail = Fail::text(format!("ERR Protocol error: {}", error.0));
                    result = Err(self.reject(server, "next command", &fail));
                }
                of.is_more = is_enough;
                break;
            };

            let sent: Vec<&[u8]> = parser.args(rest).collect();
            let sent = translate(envelope::open(&sent).unwrap_or(sent));
            let timed = absolute(&sent, now_ms);
            let args = timed.as_ref().map_or(sent, |timed| timed.iter().map(Vec::as_slice).collect());
            let end = at + request.len;
            done += 1;
            server.clock = Clock::before_all();

            let joined = if at >= unbatched_until {
                server.join(&mut pipeline, &self.client, &args)
            } else {
                Err(Apart::Alone)
            };
            match joined {
                Ok(()) => at = end,
                Err(Apart::Failed) => {
                    server.undo(&mut pipeline, &self.client);
                    at = of.taken;
                    unbatched_until = end;
                }
                Err(Apart::Alone) if !pipeline.is_empty() => {
                    // Commit the pipeline first; this command is then parsed again.
                    result = self.commit_pipeline(
                        server,
                        &mut pipeline,
                        bytes,
                        &mut of.taken,
                        &mut at,
                        &mut unbatched_until,
                    );
                }
                Err(Apart::Alone) => {
                    result = self.run(server, &args, (end - of.taken) as u64);
                    if result.is_ok() {
                        at = end;
                        if self.client.borrow().queue.is_none() {
                            self.taken(server, &bytes[of.taken..at]);
                            of.taken = at;
                        }
                    }
                }
            }

            parser.clear();
        }

        self.open = at - of.taken;
        self.parser = parser;
        server.refresh_clock();
        result.map(|()| of)
    }

    /// Commits the pipeline, or rewinds so that its commands rerun individually.
    fn commit_pipeline(
        &self,
        server: &mut Server,
        pipeline: &mut Pipeline,
        bytes: &[u8],
        taken: &mut usize,
        at: &mut usize,
        unbatched_until: &mut usize,
    ) -> Result<(), String> {
        let offset = server.state.replication.offset + (*at - *taken) as u64;
        let db = self.client.borrow().db;
        self.follow(server, offset, db);
        let is_committed = server.commit(pipeline, &self.client);
        server.keys.follow(None);
        if !is_committed {
            server.undo(pipeline, &self.client);
            *unbatched_until = *at;
            *at = *taken;
            return Ok(());
        }

        // If the commit's outcome is unknown, every reply is that error.
        let replies = std::mem::take(&mut self.client.borrow_mut().out);
        if replies.starts_with(b"-") {
            let line = replies.split(|byte| *byte == b'\r').next().unwrap_or_default();
            return Err(String::from_utf8_lossy(line).into_owned());
        }

        self.taken(server, &bytes[*taken..*at]);
        *taken = *at;
        Ok(())
    }

    /// Advances the offset past applied bytes and forwards them to the backlog and sub-replicas.
    fn taken(&self, server: &mut Server, bytes: &[u8]) {
        server.state.push_stream(bytes);
        server.state.replication.db = Some(self.client.borrow().db);
        server.serve_waiting();
    }

    /// Runs one command, which ends `bytes` after the current replication offset.
    fn run(&mut self, server: &mut Server, args: &[&[u8]], bytes: u64) -> Result<(), String> {
        let Some(name) = args.first() else { return Ok(()) };
        if is(name, "replconf") {
            self.wants_ack |= args.get(1).is_some_and(|word| is(word, "getack"));
            return Ok(());
        }

        if let Some(slots) = Dropped::by(args) {
            let dropped = slots.and_then(|slots| self.drop_slots(server, &slots));
            return dropped.map_err(|fail| self.reject(server, &shown(args), &fail));
        }

        let skips = server.state.config.skips_unsupported;
        if skips && let Some(replacement) = self.skipper.replacement(args) {
            return self.run(server, &replacement, bytes);
        }
        if let Some(fail) = unsupported::refusal(args) {
            return Err(self.reject(server, &shown(args), &fail));
        }

        let offset = server.state.replication.offset + bytes;
        // Skip this for a command that `MULTI` only queues: it commits nothing, and `db_after` scans the
        // whole queue.
        if self.client.borrow().queue.is_none() || is(name, "exec") {
            self.follow(server, offset, self.db_after());
        }

        // A script that finished on the master will finish here too, so run it without pausing.
        let busy_after_ms = std::mem::take(&mut server.state.config.busy_after_ms);
        let answer = server.admit(&self.client, args);
        server.state.config.busy_after_ms = busy_after_ms;
        server.keys.follow(None);

        let Err(fail) = answer else { return Ok(()) };
        match unsupported::after_failure(args, &fail) {
            Some(instead) if skips => self.run(server, &instead, bytes),
            _ => Err(self.reject(server, &shown(args), &fail)),
        }
    }

    /// Says why the stream stops at `command`. If a retry would fail again, the next connection asks for a
    /// full sync.
    fn reject(&self, server: &mut Server, command: &str, fail: &Fail) -> String {
        if self.is_file {
            // A transaction that a crash left open can meet its client's retry. Redis ignores such errors.
            let next =
                if fail.is_of_command() { "; if Redis loads these files, migrate by its dump" } else { "" };
            return format!("cannot apply {command}: {}{next}", fail.line());
        }
        server.state.resync.lacks_space = matches!(fail, Fail::Store(error) if error.is_no_space());
        let replication = &mut server.state.replication;
        let is_permanent = match fail {
            Fail::Store(Error::BatchTooLarge { .. }) => true,
            fail => fail.is_of_command() && !is_refusal(fail),
        };
        if is_permanent {
            replication.is_anchored = false;
        }
        format!("cannot apply the master's {command} after offset {}: {}", replication.offset, fail.line())
    }

    /// The database that is selected when the command, or the transaction that it ends, is done.
    fn db_after(&self) -> u8 {
        let client = self.client.borrow();
        let queue = client.queue.iter().flat_map(|queue| queue.commands.iter().rev());
        let mut selects = queue.filter(|args| args.first().is_some_and(|name| is(name, "select")));
        let db = selects.next().and_then(|args| std::str::from_utf8(args.get(1)?).ok()?.parse().ok());
        db.unwrap_or(client.db)
    }
}

/// Encodes a replication position (id, offset, database) for storage.
pub fn place(history: &str, offset: u64, db: u8) -> Option<Vec<u8>> {
    let history = history.as_bytes().try_into().ok()?;
    Some(Followed { offset, db, history }.to_bytes())
}

/// Returns whether the command was rejected without running.
fn is_refusal(fail: &Fail) -> bool {
    let line = fail.line();
    line.split(' ').next().is_some_and(|code| REFUSALS.contains(&code))
}

#[cfg(test)]
mod tests;
