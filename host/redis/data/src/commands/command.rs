//! The description of a data command.

use super::{Answer, Call, Flags, Keys, Reply, unknown_subcommand};

/// Runs a command.
pub type Handler = fn(&mut Call<'_>) -> Answer<Reply>;

/// A command, or one of its subcommands.
pub struct Command {
    /// Its name, in lower case.
    pub name: &'static str,
    /// Arguments with the name (of a subcommand: with both); negative: at least so many.
    pub arity: i32,
    /// What it is like.
    pub flags: Flags,
    /// Its keys.
    pub keys: Keys,
    /// What it does.
    pub handler: Handler,
    /// The group of `COMMAND DOCS`.
    pub group: &'static str,
    /// Since which version Redis has it.
    pub since: &'static str,
    /// What it does, for people.
    pub summary: &'static str,
    /// Its arguments, for people: as `redis-cli` shows them.
    pub usage: &'static str,
    /// Subcommands; then `handler` is for a name that is none of them.
    pub subcommands: &'static [Command],
}

impl Command {
    /// A command; the rest is set with `..Command::NEW`.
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
