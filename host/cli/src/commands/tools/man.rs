//! `nokv man`: generates man pages from the argument parser.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use nokv_vfs_std::create::{self, Readers};

use crate::args::help;

/// Returns the fully built parser, with global flags propagated to subcommands.
fn built() -> Command {
    let mut root = help::command().term_width(100).disable_help_subcommand(true);
    root.build();
    root
}

fn is_shown(command: &&Command) -> bool {
    !command.is_hide_set()
}

/// Renders one page that covers all commands.
pub(crate) fn page() -> io::Result<Vec<u8>> {
    let root = built();
    let mut page = start(&root)?;
    add_details(&mut page, &root, "SH")?;
    for (title, names) in help::GROUPS {
        Roff::new().control("SH", [title.to_uppercase().as_str()]).to_writer(&mut page)?;
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            add_commands(&mut page, command)?;
        }
    }
    Ok(page)
}

/// Appends a section for `command` and for each of its subcommands.
fn add_commands(page: &mut Vec<u8>, command: &Command) -> io::Result<()> {
    if help::is_command(command) {
        Roff::new().control("SS", [name_of(command)]).to_writer(page)?;
        usage(command).to_writer(page)?;
        about(command).to_writer(page)?;
        add_options(page, command)?;
        examples(command, None).to_writer(page)?;
    }
    command.get_subcommands().filter(is_shown).try_for_each(|sub| add_commands(page, sub))
}

/// Writes one page per command and returns the number of pages.
pub(crate) fn write_pages(dir: &Path) -> io::Result<usize> {
    fn write(dir: &Path, command: &Command) -> io::Result<usize> {
        let mut count = 1;
        for sub in command.get_subcommands().filter(is_shown) {
            count += write(dir, sub)?;
        }
        let mut page = start(command)?;
        add_details(&mut page, command, "SH")?;
        let others: Vec<&Command> = command.get_subcommands().filter(is_shown).collect();
        if !others.is_empty() {
            let mut list = Roff::new();
            list.control("SH", ["COMMANDS"]);
            for sub in others {
                let about = sub.get_about().map_or_else(String::new, ToString::to_string);
                list.control("TP", []).text([bold(format!("{}(1)", file_name(sub)))]).text([roman(about)]);
            }
            list.to_writer(&mut page)?;
        }
        create::fresh_file(&dir.join(format!("{}.1", file_name(command))), Readers::All)?.write_all(&page)?;
        Ok(count)
    }
    create::dirs(dir, Readers::All)?;
    write(dir, &built())
}

/// The full command name, such as `nokv wal dump`.
fn name_of(command: &Command) -> &str {
    command.get_bin_name().unwrap_or_else(|| command.get_name())
}

/// The page name, such as `nokv-wal-dump`.
fn file_name(command: &Command) -> String {
    name_of(command).replace(' ', "-")
}

/// Title, name and synopsis.
fn start(command: &Command) -> io::Result<Vec<u8>> {
    let name = file_name(command);
    let source = concat!("nokv ", env!("CARGO_PKG_VERSION"));
    let about = command.get_about().map_or_else(String::new, ToString::to_string);
    let mut page = Vec::new();
    Roff::new()
        .control("TH", [name.to_uppercase().as_str(), "1", "", source, "NoKV"])
        .control("SH", ["NAME"])
        .text([roman(format!("{name} - {about}"))])
        .control("SH", ["SYNOPSIS"])
        .to_writer(&mut page)?;
    usage(command).to_writer(&mut page)?;
    Ok(page)
}

/// Description, options and examples under headings of their own.
fn add_details(page: &mut Vec<u8>, command: &Command, heading: &str) -> io::Result<()> {
    Roff::new().control(heading, ["DESCRIPTION"]).to_writer(page)?;
    about(command).control(heading, ["OPTIONS"]).to_writer(page)?;
    add_options(page, command)?;
    examples(command, Some(heading)).to_writer(page)
}

fn usage(command: &Command) -> Roff {
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").trim();
    let rest = usage.strip_prefix(name_of(command)).unwrap_or("");
    let mut roff = Roff::new();
    roff.control("PP", []).text([bold(name_of(command)), roman(rest)]);
    roff
}

fn about(command: &Command) -> Roff {
    let text = command.get_long_about().or_else(|| command.get_about());
    let text = text.map_or_else(String::new, ToString::to_string);
    let mut roff = Roff::new();
    for paragraph in text.split("\n\n") {
        roff.control("PP", []).text([roman(paragraph.trim())]);
    }
    roff
}

/// Appends the command's options. Global options are listed only once, under `nokv` itself.
fn add_options(page: &mut Vec<u8>, command: &Command) -> io::Result<()> {
    let is_root = !name_of(command).contains(' ');
    let own = command.clone().mut_args(|arg| {
        let is_known = !is_root && (arg.is_global_set() || arg.get_id() == "help");
        let hide = is_known || arg.is_hide_set();
        arg.hide(hide)
    });
    let mut text = Vec::new();
    Man::new(own).render_options_section(&mut text)?;
    // Drop the generated section headings: the caller writes its own.
    let lines = text.split_inclusive(|b| *b == b'\n').filter(|line| !line.starts_with(b".SH"));
    lines.for_each(|line| page.extend_from_slice(line));
    Ok(())
}

/// Renders the command's after-help text verbatim.
fn examples(command: &Command, heading: Option<&str>) -> Roff {
    let mut roff = Roff::new();
    let Some(text) = command.get_after_help().map(ToString::to_string) else { return roff };
    let mut text = text.as_str();
    if let Some(heading) = heading {
        roff.control(heading, ["EXAMPLES"]);
        text = text.strip_prefix("Examples:\n").or_else(|| text.strip_prefix("Example:\n")).unwrap_or(text);
    }
    roff.control("PP", []).control("nf", []);
    text.lines().for_each(|line| {
        roff.text([roman(line)]);
    });
    roff.control("fi", []);
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page without the marks of its format.
    fn plain(page: &[u8]) -> String {
        let text = String::from_utf8(page.to_vec()).expect("text");
        text.replace("\\-", "-").replace("\\fB", "").replace("\\fR", "")
    }

    fn each(command: &Command, visit: &mut dyn FnMut(&Command)) {
        visit(command);
        command.get_subcommands().filter(is_shown).for_each(|sub| each(sub, visit));
    }

    #[test]
    fn the_page_has_every_command_with_its_flags() {
        let page = plain(&page().expect("a page"));
        each(&built(), &mut |command| {
            if !help::is_command(command) || command.get_name() == "nokv" {
                return;
            }
            let title = format!("\n.SS \"{}\"\n", name_of(command));
            let (_, part) = page.split_once(&title).unwrap_or_else(|| panic!("{title} in {page}"));
            let part = part.split("\n.S").next().expect("a part");
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set() && !arg.is_global_set()) {
                let flag = arg.get_long().filter(|long| *long != "help");
                assert!(flag.is_none_or(|flag| part.contains(&format!("--{flag}"))), "{flag:?}: {part}");
            }
        });
    }

    #[test]
    fn every_command_has_a_page_of_its_own() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let written = write_pages(&dir.path().join("man1")).expect("pages");
        let mut commands = 0;
        each(&built(), &mut |command| {
            commands += 1;
            let file = dir.path().join("man1").join(format!("{}.1", file_name(command)));
            let page = plain(&std::fs::read(&file).unwrap_or_else(|e| panic!("{}: {e}", file.display())));
            assert!(page.contains(&format!("\n.SH NAME\n{} - ", file_name(command))), "{page}");
        });
        assert_eq!(written, commands);
        assert!(commands > 25, "{commands}");
    }
}
