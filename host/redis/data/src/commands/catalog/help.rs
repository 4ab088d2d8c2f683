//! What all commands with subcommands share: `HELP`, and the error for an unknown subcommand.

use crate::commands::{Answer, Call, Command, Fail, Flags, Reply, all};

/// Template for a `HELP` subcommand. Each parent command adds a handler that passes its own name to
/// `help_of`.
pub(in crate::commands) const HELP: Command = Command {
    name: "help",
    arity: 2,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
    group: "server",
    summary: "Lists the subcommands with their syntax.",
    ..Command::NEW
};

/// The reply to `HELP` of the data command `parent`.
pub(in crate::commands) fn help_of(parent: &str) -> Reply {
    let subcommands = all().filter(|command| command.name == parent).flat_map(|command| command.subcommands);
    help_text(parent, subcommands.map(|sub| (sub.name, sub.usage, sub.summary)))
}

/// The reply to `HELP`, from the name, usage and summary of each subcommand.
pub fn help_text<'s>(parent: &str, subcommands: impl Iterator<Item = (&'s str, &'s str, &'s str)>) -> Reply {
    let parent = parent.to_ascii_uppercase();
    let mut lines = vec![format!("{parent} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
    for (name, usage, summary) in subcommands.filter(|(name, ..)| *name != "help") {
        lines.push(format!("{} {usage}", name.to_ascii_uppercase()).trim_end().to_owned());
        lines.push(format!("    {summary}"));
    }
    lines.push("HELP".to_owned());
    lines.push(format!("    {}", HELP.summary));
    Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
}

/// The handler that rejects an unknown subcommand.
///
/// # Errors
/// Always.
pub fn unknown_subcommand(call: &mut Call<'_>) -> Answer<Reply> {
    Err(no_such_subcommand(call.command.name, call.args))
}

/// The error for a call of `command` whose second argument is none of its subcommands.
pub fn no_such_subcommand(command: &str, args: &[&[u8]]) -> Fail {
    let name = String::from_utf8_lossy(args.get(1).copied().unwrap_or_default());
    let name: String = name.chars().take(128).collect();
    Fail::text(format!("ERR unknown subcommand '{name}'. Try {} HELP.", command.to_ascii_uppercase()))
}
