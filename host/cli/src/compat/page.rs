//! Deprecated: a Markdown rendering of the help texts. The reference is now `--help` and `nokv man`.

use clap::{Command, CommandFactory};

use super::args::Cli;

/// Returns the long help of every command as Markdown, with one section per command.
#[deprecated(note = "use `nokv man` or `nokv COMMAND --help`")]
pub fn page() -> String {
    fn sections(command: &mut Command, path: &str) -> String {
        let mut text = format!("\n## {path}\n\n```text\n{}```\n", command.render_long_help());
        for sub in command.get_subcommands_mut().filter(|sub| !sub.is_hide_set()) {
            let path = format!("{path} {}", sub.get_name());
            text += &sections(sub, &path);
        }
        text
    }
    let mut root = Cli::command().term_width(100).disable_help_subcommand(true);
    root.build();
    format!("# Command line\n{}", sections(&mut root, "nokv"))
}
