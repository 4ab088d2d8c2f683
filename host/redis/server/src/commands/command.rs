//! The description of a command, as the server's table holds it.

use nokv_redis_data::commands as data;

use super::{Answer, Call, Flags, Keys, Reply};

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
    /// The positions of key arguments.
    pub keys: Keys,
    /// The implementation.
    pub handler: Handler,
    /// The group of `COMMAND DOCS`.
    pub group: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The summary in `COMMAND DOCS`.
    pub summary: &'static str,
    /// The argument syntax, as `redis-cli` shows it.
    pub usage: &'static str,
    /// The subcommands. If there are any, `handler` runs only when none matches.
    pub subcommands: &'static [Command],
}

impl Command {
    /// Default field values, for use as `..Command::NEW`.
    pub(crate) const NEW: Self = Self {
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

    /// Returns whether the argument count satisfies the arity.
    pub fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Returns whether the command runs a script or function.
    pub(crate) fn runs_script(&self) -> bool {
        self.flags.has(Flags::SCRIPT)
    }
}

/// `HELP`: lists the parent command's subcommands.
///
/// # Errors
/// Never fails.
pub fn help(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(parent) = call.state.table.find(call.args[0]) else { return Ok(Reply::Array(Vec::new())) };
    Ok(data::help_text(parent.name, parent.subcommands.iter().map(|sub| (sub.name, sub.usage, sub.summary))))
}

/// The subcommand `HELP`.
pub(crate) const HELP: Command = Command {
    name: "help",
    arity: 2,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
    handler: help,
    group: "server",
    summary: "Lists the subcommands with their syntax.",
    ..Command::NEW
};

/// Returns the "unknown subcommand" error.
///
/// # Errors
/// Always.
pub(crate) fn unknown_subcommand(call: &mut Call<'_>) -> Answer<Reply> {
    Err(data::no_such_subcommand(call.command.name, call.args))
}
