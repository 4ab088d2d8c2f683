//! The description of a command, as the server's table holds it.

use nokv_redis_data::commands as data;

use super::{Answer, Call, Flags, Keys, Reply};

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

    /// May it be called with so many arguments?
    pub fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Does it run a script?
    pub fn runs_script(&self) -> bool {
        self.flags.has(Flags::SCRIPT)
    }
}

/// `HELP` of a command with subcommands: what they are.
///
/// # Errors
/// None.
pub fn help(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(parent) = call.state.table.find(call.args[0]) else { return Ok(Reply::Array(Vec::new())) };
    Ok(data::help_text(parent.name, parent.subcommands.iter().map(|sub| (sub.name, sub.usage, sub.summary))))
}

/// The subcommand `HELP`.
pub const HELP: Command = Command {
    name: "help",
    arity: 2,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
    handler: help,
    group: "server",
    summary: "Returns helpful text about the different subcommands.",
    ..Command::NEW
};

/// Says that a command does not have this subcommand.
///
/// # Errors
/// Always.
pub fn unknown_subcommand(call: &mut Call<'_>) -> Answer<Reply> {
    Err(data::no_such_subcommand(call.command.name, call.args))
}
