//! Applies the master's replication stream.
//!
//! 1. A command, a transaction or a run of cheap commands is written in one batch with the replication offset
//!    after it. A transaction cut off by a disconnect is requested again.
//! 2. Only the master expires keys, so its commands run at time 0, when nothing has expired.
//! 3. A master sends only commands that succeeded there. Any error here, also inside a transaction or script,
//!    therefore stops the stream before that command or transaction: nothing of it is stored, and the offset
//!    does not move. After a transient error the replica asks for the same command again. After any other it
//!    asks for a full sync.
//! 4. Nothing is applied while a script is paused on the connection thread.

use std::rc::Rc;

use nokv_core::Error;
use nokv_core::formats::redis::Followed;
pub use nokv_redis_executor::replication::strict::shown;

use super::decoder::Decoder;
use super::resharding::Dropped;
use super::unsupported;
use crate::acl::User;
use crate::commands::args::is;
use crate::fail::Fail;
use crate::server::clients::client::{Client, ClientRef};
use crate::server::clock::Clock;
use crate::server::pipeline::{Apart, Pipeline};
use crate::server::state::Server;
use crate::server::state::State;

mod slots;

/// Commands applied before yielding to clients.
const AT_ONCE: usize = 256;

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

/// The pseudo-client that runs the master's commands, with the state of the decoder.
pub struct Master {
    pub(super) client: ClientRef,
    decoder: Decoder,
    /// Parsed bytes of an open transaction. They stay in the buffer until it ends.
    pub(super) open: usize,
    /// The master sent `REPLCONF GETACK`.
    pub wants_ack: bool,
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

/// The commands of one call of [`Master::apply`] that are not committed yet. Offsets are into its input.
#[derive(Default)]
struct Uncommitted {
    /// The cheap commands among them, which share a commit.
    pipeline: Pipeline,
    start: usize,
    end: usize,
    /// Commands before this offset were rolled back, and run individually.
    unbatched_until: usize,
}

/// Creates the client that runs a master's commands, with `db` selected.
pub(crate) fn master_client(state: &State, db: u8) -> ClientRef {
    let mut client = Client::new(0, "master".to_owned(), String::new(), state.clients.common.clone());
    client.user = Some(Rc::new(User::everything("master")));
    client.db = db;
    client.replication.is_master = true;
    ClientRef::new(client.into())
}

impl Master {
    /// Begins a stream in which `db` is selected.
    pub fn new(server: &mut Server, db: u8) -> Self {
        let client = master_client(&server.state, db);
        Self { client, decoder: Decoder::default(), open: 0, wants_ack: false, is_file: false }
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
        if server.is_busy() {
            return Ok(Applied { taken: 0, is_more: false });
        }

        let mut decoder = std::mem::take(&mut self.decoder);
        let mut open = Uncommitted { end: self.open, ..Uncommitted::default() };
        let is_more = self.apply_some(server, bytes, &mut decoder, &mut open);
        self.open = open.end - open.start;
        self.decoder = decoder;
        server.refresh_clock();
        Ok(Applied { taken: open.start, is_more: is_more? })
    }

    /// Returns whether it has stopped before the last complete command.
    fn apply_some(
        &mut self,
        server: &mut Server,
        bytes: &[u8],
        decoder: &mut Decoder,
        open: &mut Uncommitted,
    ) -> Result<bool, String> {
        let mut done = 0;
        loop {
            let rest = bytes.get(open.end..).unwrap_or_default();
            let is_enough = (done >= AT_ONCE || (open.pipeline.is_empty() && server.are_writes_stopped()))
                && self.client.borrow().queue.is_none();
            let skips = server.state.config.skips_unsupported;
            let decoded = if is_enough { Ok(None) } else { decoder.decode(rest, skips) };
            let command = match decoded {
                Ok(Some(command)) => command,
                _ if !open.pipeline.is_empty() => {
                    self.commit_pipeline(server, open, bytes)?;
                    if open.end < open.unbatched_until {
                        decoder.rewind();
                    }
                    continue;
                }
                Ok(None) => return Ok(is_enough),
                Err(error) => {
                    let fail = Fail::text(format!("ERR Protocol error: {}", error.0));
                    return Err(self.reject(server, "next command", &fail));
                }
            };

            let args = command.args();
            let end = open.end + command.len;
            done += 1;
            server.clock = Clock::before_all();

            let joined = if open.end >= open.unbatched_until {
                server.join(&mut open.pipeline, &self.client, &args)
            } else {
                Err(Apart::Alone)
            };
            match joined {
                Ok(()) => open.end = end,
                Err(Apart::Failed) => {
                    server.undo(&mut open.pipeline, &self.client);
                    open.end = open.start;
                    open.unbatched_until = end;
                }
                // Commit the pipeline first; this command is then decoded again.
                Err(Apart::Alone) if !open.pipeline.is_empty() => {
                    self.commit_pipeline(server, open, bytes)?
                }
                Err(Apart::Alone) => {
                    self.run(server, &args, (end - open.start) as u64)?;
                    self.wants_ack |= command.wants_ack;
                    open.end = end;
                    if self.client.borrow().queue.is_none() {
                        self.advance(server, open, bytes);
                    }
                }
            }
        }
    }

    /// Commits the pipeline, or rewinds so that its commands rerun individually.
    fn commit_pipeline(
        &self,
        server: &mut Server,
        open: &mut Uncommitted,
        bytes: &[u8],
    ) -> Result<(), String> {
        let offset = server.state.replication.offset + (open.end - open.start) as u64;
        let db = self.client.borrow().db;
        self.follow(server, offset, db);
        let is_committed = server.commit(&mut open.pipeline, &self.client);
        server.keys.follow(None);
        if !is_committed {
            server.undo(&mut open.pipeline, &self.client);
            open.unbatched_until = open.end;
            open.end = open.start;
            return Ok(());
        }

        // If the commit's outcome is unknown, every reply is that error.
        let replies = std::mem::take(&mut self.client.borrow_mut().output.buffer);
        if replies.starts_with(b"-") {
            let line = replies.split(|byte| *byte == b'\r').next().unwrap_or_default();
            return Err(String::from_utf8_lossy(line).into_owned());
        }

        self.advance(server, open, bytes);
        Ok(())
    }

    /// Advances the offset past applied bytes and forwards them to the backlog and sub-replicas.
    fn advance(&self, server: &mut Server, open: &mut Uncommitted, bytes: &[u8]) {
        server.state.push_stream(&bytes[open.start..open.end]);
        open.start = open.end;
        server.state.replication.db = Some(self.client.borrow().db);
        server.serve_waiting();
    }

    /// Runs one command, which ends `bytes` after the current replication offset.
    fn run(&self, server: &mut Server, args: &[&[u8]], bytes: u64) -> Result<(), String> {
        let Some(name) = args.first() else { return Ok(()) };
        if let Some(slots) = Dropped::by(args) {
            let dropped = slots.and_then(|slots| self.drop_slots(server, &slots));
            return dropped.map_err(|fail| self.reject(server, &shown(args), &fail));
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

        answer.map(drop).map_err(|fail| self.reject(server, &shown(args), &fail))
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
        server.state.replication.resync.lacks_space =
            matches!(fail, Fail::Store(error) if error.is_no_space());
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
