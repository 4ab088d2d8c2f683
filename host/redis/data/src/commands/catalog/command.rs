//! The description of a data command.

use crate::commands::{Answer, Call, Flags, Keys, Reply, unknown_subcommand};

/// Runs a command.
pub type Handler = fn(&mut Call<'_>) -> Answer<Reply>;

/// A command, or one of its subcommands.
pub struct Command {
    /// Its name, in lower case.
    pub name: &'static str,
    /// The argument count, including the command and subcommand names. A negative value is a minimum.
    pub arity: i32,
    /// The command flags.
    pub flags: Flags,
    /// The positions of its key arguments.
    pub keys: Keys,
    /// The function that runs it.
    pub handler: Handler,
    /// The group of `COMMAND DOCS`.
    pub group: &'static str,
    /// The Redis version that introduced it.
    pub since: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The argument syntax, as `redis-cli` shows it.
    pub usage: &'static str,
    /// Its subcommands. If there are any, `handler` runs only when none matches.
    pub subcommands: &'static [Command],
}

impl Command {
    /// Default values, for use as `..Command::NEW`.
    pub const NEW: Self = Self {
        name: "",
        arity: -1,
        flags: Flags(0),
        keys: Keys::None,
        handler: unknown_subcommand,
        group: "generic",
        since: "1.0.0",
        summary: "",
        usage: "",
        subcommands: &[],
    };
}
