//! The commands that a server logs. A file may come from anybody, so a replay runs no others: none that opens
//! a connection, touches a file or configures the server.
//!
//! Scripts are logged whole by Redis before 7. They cannot call such commands, which all have
//! [`Flags::NO_SCRIPT`].

use nokv_redis_data::envelope;

use crate::commands::{Flags, Table};
use crate::rdb::file::{Outcome, Trouble};
use crate::replication::decoder::LIMITS;
use crate::replication::equivalents::translate;
use crate::replication::resharding::Dropped;
use crate::resp::request::Parser;

/// The logged commands without [`Flags::WRITE`].
const OTHERS: &[&str] = &[
    "eval",
    "evalsha",
    "exec",
    "multi",
    "pfcount",
    "ping",
    "publish",
    "script|flush",
    "script|load",
    "select",
    "spublish",
];

/// The writes that a server logs as their effects.
const NEVER: &[&str] = &["migrate"];

/// Checks encoded commands against a server's table, which knows the renamed ones.
pub(super) struct Filter {
    table: &'static Table,
    parser: Parser,
}

impl Filter {
    pub(super) fn new(table: &'static Table) -> Self {
        Self { table, parser: Parser::default() }
    }

    /// Checks one whole command, which is at `offset` in its file.
    ///
    /// # Errors
    /// No server logs the command.
    pub(super) fn check(&mut self, command: &[u8], offset: u64) -> Outcome<()> {
        let refusal = |what: String| Trouble::File { offset, what: what.into() };
        self.parser.clear();
        self.parser
            .parse(command, &LIMITS)
            .map_err(|error| refusal(format!("this is no command: {}", error.0)))?;

        // A third argument shows that this is no envelope.
        let start: Vec<&[u8]> = self.parser.args(command).take(3).collect();
        let args = translate(envelope::open(&start).unwrap_or(start));
        if args.is_empty() || Dropped::by(&args).is_some() {
            return Ok(());
        }
        // An unknown command cannot run. The replay reports it, or skips it as that of an unsupported type.
        let Some(entry) = self.table.named(&args) else { return Ok(()) };

        let name = &*entry.full;
        let is_write = entry.command.flags.has(Flags::WRITE) && !NEVER.contains(&name);
        if is_write || OTHERS.contains(&name) {
            return Ok(());
        }
        Err(refusal(format!("no server logs the command {}", name.replace('|', " ").to_uppercase())))
    }
}
