//! Builds the argument parser with a grouped command list, and generates shell completions.
//!
//! `nokv --help` and the man page use the same groups.

use std::fmt::Write;

use clap::error::{ContextKind, ContextValue};
use clap::{Command, CommandFactory};
use clap_complete::Shell;

use super::Cli;

/// All commands, grouped by task. A build may lack some of them.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Records", &["get", "set", "del", "scan", "import", "export"]),
    ("Servers", &["redis", "cluster", "serve", "pd", "config", "token"]),
    ("Monitoring", &["stats", "top", "hot", "pins", "manifest", "vlog", "regions", "options"]),
    (
        "Maintenance",
        &[
            "check",
            "repair",
            "compact",
            "checkpoint",
            "backup",
            "backups",
            "restore",
            "take-over",
            "wal",
            "flash",
        ],
    ),
    ("Tools", &["workload", "completions", "man", "help"]),
];

/// Returns whether the command can run without a subcommand.
pub(crate) fn is_command(command: &Command) -> bool {
    !command.has_subcommands() || !command.is_subcommand_required_set()
}

/// Returns the long name of a flag and its aliases.
pub(crate) fn long_names(arg: &clap::Arg) -> impl Iterator<Item = &str> {
    arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default())
}

/// Returns the parser, with a help template that lists the commands by group.
pub fn command() -> Command {
    let command = Cli::command();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        // Writing to a string does not fail, here and below.
        let _ = write!(template, "\n{title}:\n");
        for name in *names {
            let about = match command.find_subcommand(name) {
                Some(sub) => sub.get_about().map_or_else(String::new, ToString::to_string),
                None if *name == "help" => "Explain a command".to_owned(),
                None => continue,
            };
            let _ = writeln!(template, "  {name:<12} {about}");
        }
    }
    template.push_str("\nOptions:\n{options}{after-help}\n");
    command.help_template(template)
}

/// Command names from other tools, mapped to ours.
const SYNONYMS: &[(&str, &str)] = &[
    ("put", "set"),
    ("delete", "del"),
    ("remove", "del"),
    ("rm", "del"),
    ("list", "scan"),
    ("ls", "scan"),
    ("keys", "scan"),
    ("load", "import"),
    ("dump", "export"),
    ("server", "redis"),
    ("start", "redis"),
    ("info", "stats"),
    ("monitor", "top"),
    ("verify", "check"),
    ("copy", "checkpoint"),
    ("bench", "workload"),
    ("completion", "completions"),
];

/// Returns advice for a mistake where the most similar name would mislead.
fn tip(error: &clap::Error) -> Option<String> {
    let text = |kind: ContextKind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    #[cfg(feature = "redis")]
    if error.kind() == clap::error::ErrorKind::UnknownArgument && text(ContextKind::Usage).contains(" redis")
    {
        return crate::commands::redis::settings::tip(&text(ContextKind::InvalidArg));
    }
    let usage = text(ContextKind::Usage);
    let argument = text(ContextKind::InvalidArg);
    let is_unknown = error.kind() == clap::error::ErrorKind::UnknownArgument;
    let is_in = |name: &str| usage.split_whitespace().nth(2) == Some(name);
    let advice = match text(ContextKind::InvalidSubcommand).as_str() {
        "version" => "use 'nokv --version'",
        "start" if is_in("cluster") => "'nokv cluster' without a subcommand starts a local cluster",
        "status" => "use 'nokv stats' for a database, or 'nokv cluster status' for a cluster",
        _ if !is_unknown || is_in("wal") => return None,
        _ if argument == "--dir" => "pass a database directory as '--workdir DIR'",
        _ if is_in("del") && !argument.starts_with('-') => "del takes one key, or '--prefix PREFIX'",
        _ => return None,
    };
    Some(advice.to_owned())
}

/// Adds a suggestion to an unknown-command error for synonyms and transposed letters, which clap does not
/// find.
pub(crate) fn suggest(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = tip(&error) {
        for kind in [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::Usage] {
            error.remove(kind);
        }
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let letters = |word: &str| {
        let mut letters: Vec<char> = word.chars().collect();
        letters.sort_unstable();
        letters
    };
    let commands = || GROUPS.iter().flat_map(|(_, names)| *names).copied();
    let synonym = SYNONYMS.iter().find(|(word, _)| word == name).map(|(_, command)| *command);
    let meant = synonym.or_else(|| commands().find(|command| letters(command) == letters(name)));
    if let Some(meant) = meant.filter(|meant| meant != name) {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![meant.to_owned()]));
    }
    error
}

/// Returns the completion script for `shell`.
pub(crate) fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "nokv", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let command = Cli::command();
        let grouped =
            |name: &str| GROUPS.iter().flat_map(|(_, names)| *names).filter(|n| **n == name).count();
        for sub in command.get_subcommands() {
            assert_eq!(grouped(sub.get_name()), 1, "{}", sub.get_name());
        }
        #[cfg(feature = "redis")]
        for name in GROUPS.iter().flat_map(|(_, names)| *names).filter(|name| **name != "help") {
            assert!(command.find_subcommand(name).is_some(), "{name} is no command");
        }
    }

    #[test]
    fn a_mistyped_command_gets_the_right_suggestion() {
        for (word, meant) in
            [("gte", "get"), ("put", "set"), ("delete", "del"), ("impotr", "import"), ("optoins", "options")]
        {
            let error = suggest(command().try_get_matches_from(["nokv", word]).expect_err("no such command"));
            assert!(error.to_string().contains(&format!("'{meant}'")), "{word}: {error}");
        }
        for (_, command) in SYNONYMS {
            assert!(GROUPS.iter().any(|(_, names)| names.contains(command)), "{command}");
        }
    }

    #[test]
    fn every_command_and_flag_has_a_help_text() {
        fn check(command: &Command, path: &str) {
            for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
                let path = format!("{path} {}", sub.get_name());
                assert!(
                    sub.get_about().is_some_and(|about| about.to_string().len() > 10),
                    "{path} has no help"
                );
                for arg in sub.get_arguments().filter(|arg| !arg.is_hide_set()) {
                    assert!(arg.get_help().is_some(), "{path} {} has no help", arg.get_id());
                }
                check(sub, &path);
            }
        }
        check(&Cli::command(), "nokv");
    }

    #[test]
    fn the_help_has_every_command_on_one_line_of_80_columns() {
        let help = command().term_width(80).render_help().to_string();
        for (_, names) in GROUPS {
            for name in names.iter().filter(|name| Cli::command().find_subcommand(name).is_some()) {
                assert!(help.lines().any(|line| line.starts_with(&format!("  {name} "))), "{name}: {help}");
            }
        }
        let long: Vec<&str> = help.lines().filter(|line| line.chars().count() > 80).collect();
        assert!(long.is_empty(), "{long:#?}");
        assert!(!help.contains('{'), "a tag that the parser does not know: {help}");
    }
}
