//! Checks the commands and settings in `docs/reference/redis-compatibility.md` against the server.

use std::collections::BTreeSet;
use std::path::Path;

use nokv_redis::Config;
use nokv_redis::internal::Table;
use nokv_redis::settings::{self, Setting};

const PAGE: &str = "docs/reference/redis-compatibility.md";

fn page() -> (std::path::PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE);
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    (path, text)
}

/// The commands listed in the section `heading`, with subcommands as `command|subcommand`.
///
/// Each code span holds either several commands, or one command followed by its subcommands.
fn listed(page: &str, heading: &str) -> BTreeSet<String> {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect("the section");
    let section = rest.split("\n## ").next().unwrap_or_default();
    let table = Table::shared();
    let mut all = BTreeSet::new();
    for span in section.split('`').skip(1).step_by(2) {
        let names: Vec<&str> = span.split_whitespace().collect();
        let has_subs = table.find(names[0].as_bytes()).is_some_and(|command| !command.subcommands.is_empty());
        for name in &names[usize::from(has_subs)..] {
            let full = if has_subs { format!("{}|{name}", names[0]) } else { (*name).to_owned() };
            assert!(all.insert(full), "{name} is listed twice");
        }
    }
    all
}

#[test]
fn the_matrix_has_the_commands_of_the_server_and_no_others() {
    let (_, page) = page();
    let supported = listed(&page, "Commands");
    assert!(supported.len() > 200, "the list of commands is gone");
    let entries = Vec::from_iter(Table::shared().listed());
    for entry in &entries {
        if entry.command.subcommands.is_empty() && entry.command.name != "help" {
            assert!(supported.contains(&entry.full), "{PAGE} does not list {}", entry.full);
        }
    }
    let exists = |name: &str| entries.iter().any(|entry| entry.full == name);
    for name in &supported {
        assert!(exists(name), "{PAGE} lists {name}, which the server lacks");
    }
    for name in listed(&page, "Unsupported commands") {
        assert!(!exists(&name), "{PAGE} calls {name} unsupported");
    }
}

#[test]
fn every_command_has_valid_documentation() {
    for entry in Table::shared().listed() {
        let command = entry.command;
        assert!(!command.summary.is_empty() && !command.group.is_empty(), "{}", entry.full);
        assert!(
            command.name.bytes().all(|b| b.is_ascii_lowercase() || b"-_.".contains(&b)),
            "{}",
            entry.full
        );
        // What its usage says fits its arity, at least for those that take nothing.
        if command.usage.is_empty() && command.name != "help" && command.subcommands.is_empty() {
            let own = if entry.parent.is_some() { 2 } else { 1 };
            assert!(
                command.arity == own || command.arity == -own,
                "{} has arguments without a usage",
                entry.full
            );
        }
    }
}

fn settings_with_effect() -> impl Iterator<Item = &'static Setting> {
    settings::all().filter(|setting| !setting.is_noted())
}

#[test]
fn manual_lists_the_settings() {
    let config = Config::default();
    for (is_mutable, intro) in [
        (true, "`CONFIG SET` can change these settings:"),
        (false, "These settings are read only at startup:"),
    ] {
        let lines: Vec<String> = settings_with_effect()
            .filter(|setting| setting.is_mutable == is_mutable)
            .map(|setting| {
                let value = setting.get(&config);
                format!("{} {}\n", setting.name, if value.is_empty() { "\"\"" } else { value.as_str() })
            })
            .collect();
        let (path, text) = page();
        let head = format!("{intro}\n\n```text\n");
        let start = text.find(&head).expect("the list of settings") + head.len();
        let end = start + text[start..].find("```").expect("its end");
        if std::env::var_os("NOKV_BLESS").is_some() {
            let new = format!("{}{}{}", &text[..start], lines.concat(), &text[end..]);
            std::fs::write(path, new).expect("a writable page");
        } else {
            assert_eq!(&text[start..end], lines.concat(), "NOKV_BLESS=1 rewrites {PAGE}");
        }
    }
}

#[test]
fn the_sample_configuration_has_every_setting() {
    let text = include_str!("../../../../host/packaging/redis.conf");
    // Settings that are commented out, too. Remarks are text: their first word is no setting, or ends a
    // sentence.
    let mut all = String::new();
    let mut named = Vec::new();
    for line in text.lines() {
        let line = line.trim_prefix("# ");
        let name = line.split(' ').next().unwrap_or_default();
        if name == "user" || settings_with_effect().any(|setting| setting.name == name) {
            all += &format!("{line}\n");
            named.push(name);
        }
    }
    for setting in settings_with_effect() {
        assert_eq!(named.iter().filter(|name| **name == setting.name).count(), 1, "{}", setting.name);
    }
    for text in [text, &all] {
        let mut config = Config::default();
        nokv_redis::conf_file::read(text, &mut config).expect("a file that the server takes");
        let default =
            Config { dir: std::path::absolute("/var/lib/nokv").expect("a path"), ..Config::default() };
        let has_example = |name: &str| {
            name.starts_with("tls-") || ["nokv-options", "replicaof", "requirepass"].contains(&name)
        };
        for setting in settings_with_effect().filter(|setting| !has_example(setting.name)) {
            assert_eq!(setting.get(&config), setting.get(&default), "{}", setting.name);
        }
    }
}
