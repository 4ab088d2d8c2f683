//! The new text of `CONFIG REWRITE`. It stores what has changed, and nothing else:
//!
//! 1. A restart gives the chosen settings and users.
//! 2. The lines of all other settings stay as they are, also if they were edited since the start. So an edit
//!    of any file applies as it would have without the rewrite.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use nokv_db::text;

use super::sources::{Source, Sources};
use super::users::users_of_lines;
use super::{Directive, apply, replace, words};
use crate::config::{CLIENTS_LIMIT, CLUSTER_ENABLED, Config};
use crate::settings::syntax::Form;
use crate::settings::{self, Setting};

pub(super) const ROLE: &str = "replicaof";

/// The arguments of a `user` line.
type UserLine = Vec<Vec<u8>>;

/// Compares the running settings with the lines of the file.
struct Changes<'c> {
    config: &'c Config,
    default: Config,
    sources: &'c Sources,
    /// What the file's own lines say now.
    in_text: Sources,
    /// The settings were not read from this text, or the file is gone. Then every chosen value is stored.
    stores_all: bool,
}

impl<'c> Changes<'c> {
    fn new(config: &'c Config, lines: &[&[u8]]) -> Self {
        let directives = lines.iter().filter_map(|line| words(line).ok().flatten());
        let directives = directives.filter(|(name, _)| settings::find(name).is_some());
        let directives =
            Vec::from_iter(directives.map(|(name, words)| Directive { name, words, file: None, line: 0 }));
        let mut of_text = Config::default();
        // An invalid line is an edit that the next start reports. The other lines still apply.
        let _ = apply(&mut of_text, None, &mut directives.iter());

        Self {
            config,
            default: Config::default(),
            sources: &config.sources,
            in_text: of_text.sources,
            stores_all: config.file.is_none() || lines.iter().all(|line| line.trim_ascii().is_empty()),
        }
    }

    /// The line with the value that the user has chosen, which a derived one may have replaced.
    fn chosen_line(&self, setting: &Setting) -> String {
        match self.sources.line(setting.name, Source::Derived) {
            Some(replaced) if self.sources.current(setting.name) == Source::Derived => replaced.to_owned(),
            _ => setting_line(setting, self.config),
        }
    }

    fn is_inherited(&self, setting: &Setting) -> bool {
        self.sources.line(setting.name, Source::OtherFile).is_some()
    }

    fn must_store(&self, setting: &Setting) -> bool {
        let name = setting.name;
        let source = self.sources.current(name);
        let in_text = self.in_text.line(name, Source::Flag);
        if self.stores_all && in_text.is_some() {
            return true;
        }
        // Without a source, `dir` shows the directory that the program happens to use, and `nokv-options` a
        // file of `--config`.
        if source == Source::Default && ["dir", "nokv-options"].contains(&name) {
            return false;
        }
        // The server makes a path absolute at startup, which does not count as a change.
        if setting.form() == Form::Path && matches!(source, Source::File | Source::OtherFile) {
            return self.stores_all && source == Source::File;
        }

        // Also a default must override another file: a promoted replica would follow its old master again.
        let stored = if self.stores_all {
            self.sources.line(name, Source::OtherFile)
        } else {
            self.sources.line_of_files(name)
        };
        let differs = match stored {
            Some(stored) => self.chosen_line(setting) != stored,
            None => self.chosen_line(setting) != setting_line(setting, &self.default),
        };
        let is_automatic_if_absent = self.sources.line(name, Source::Derived).is_some()
            || [CLIENTS_LIMIT, CLUSTER_ENABLED].contains(&name);
        let is_chosen = !matches!(source, Source::Default | Source::Derived);
        // A value that has returned to that of the start may meet the line of an earlier rewrite.
        let is_line_outdated = (source == Source::ConfigSet || name == ROLE)
            && in_text != self.sources.line(name, Source::File)
            && in_text != Some(&self.chosen_line(setting));
        differs || is_line_outdated || (stored.is_none() && is_chosen && is_automatic_if_absent)
    }

    fn text_of(&self, setting: &Setting) -> Vec<u8> {
        // A `save` line adds to the earlier ones.
        let reset = if setting.name == "save" && self.is_inherited(setting) { "save \"\"\n" } else { "" };
        format!("{reset}{}", self.chosen_line(setting)).into_bytes()
    }

    /// Returns `lines` with a line for each of `changed`.
    fn store(&self, lines: &[&[u8]], changed: Vec<&Setting>) -> Vec<Vec<u8>> {
        let mut lines: Vec<_> = lines.iter().map(|line| (directive(line), line.to_vec())).collect();
        for setting in changed {
            let is_own = |name: &Option<String>| {
                name.as_deref().and_then(settings::find).is_some_and(|of| of.name == setting.name)
            };
            let own = lines.iter().rposition(|(name, _)| is_own(name));
            let is_include = |(name, _): &(Option<String>, Vec<u8>)| name.as_deref() == Some("include");
            let first_include = lines.iter().position(is_include);
            let is_before_include = own.is_none_or(|own| lines[own..].iter().any(is_include));

            // An `include` starts in the `dir` before it, so the lines up to the last one must stay as they are.
            if setting.name == "dir"
                && let Some(last_include) = lines.iter().rposition(is_include)
            {
                let behind = lines.split_off(last_include);
                lines.extend(behind.into_iter().filter(|(name, _)| !is_own(name)));
                lines.push((None, self.text_of(setting)));
                continue;
            }

            // Only a line that has to override an included file stands behind it.
            let at = match own {
                _ if is_before_include && (self.is_inherited(setting) || setting.name == ROLE) => None,
                Some(own) => Some(own),
                None => first_include,
            };
            lines.insert(at.unwrap_or(lines.len()), (None, self.text_of(setting)));
            lines.retain(|(name, _)| !is_own(name));
        }
        lines.into_iter().map(|(_, line)| line).collect()
    }
}

fn directive(line: &[u8]) -> Option<String> {
    words(line).ok().flatten().map(|(name, _)| name)
}

/// Returns `text` updated with `config` and `users`. Each user is the argument list of a `user` line.
pub fn rewritten(text: &[u8], config: &Config, users: &[UserLine]) -> Vec<u8> {
    let mut lines = with_changes(text, config, |_| true);
    store_users(&mut lines, config, users);
    joined(lines)
}

/// Returns `text` updated with only the role, if that has changed. A file that is gone stays so: with only a
/// role, it would start a server without a password.
pub(crate) fn with_role(text: &[u8], config: &Config) -> Option<Vec<u8>> {
    if text.trim_ascii().is_empty() {
        return None;
    }
    let updated = with_changes(text, config, |name| name == ROLE);
    (updated != with_changes(text, config, |_| false)).then(|| joined(updated))
}

fn with_changes(text: &[u8], config: &Config, is_wanted: fn(&str) -> bool) -> Vec<Vec<u8>> {
    // Decode as the parser does: strip the BOM and convert UTF-16 to UTF-8.
    let text = text::settings(text).unwrap_or_else(|_| text.to_vec());
    let lines: Vec<&[u8]> = text::lines(&text).collect();
    let changes = Changes::new(config, &lines);
    changes.store(
        &lines,
        settings::all().filter(|setting| is_wanted(setting.name) && changes.must_store(setting)).collect(),
    )
}

/// Keeps the line of each user that is still as it defines, and replaces the other `user` lines.
fn store_users(lines: &mut Vec<Vec<u8>>, config: &Config, users: &[UserLine]) {
    let lines_at_start = BTreeSet::from_iter(&config.users);
    let users_at_start = users_of_lines(config).ok();
    let mut missing = BTreeSet::from_iter(users);
    lines.retain(|line| {
        let Some((_, rules)) = words(line).ok().flatten().filter(|(name, _)| name == "user") else {
            return true;
        };
        let name = String::from_utf8_lossy(rules.first().map_or(&[][..], Vec::as_slice));
        let defined = users_at_start.as_ref().and_then(|acl| acl.get(&name));
        lines_at_start.contains(&rules) && defined.is_some_and(|user| missing.remove(&user.words()))
    });

    for user in users.iter().filter(|user| missing.contains(user)) {
        let words: Vec<String> = user.iter().map(|word| quoted(word)).collect();
        lines.push(format!("user {}", words.join(" ")).into_bytes());
    }
}

fn joined(lines: Vec<Vec<u8>>) -> Vec<u8> {
    lines.into_iter().flat_map(|line| line.into_iter().chain(*b"\n")).collect()
}

pub(super) fn setting_line(setting: &Setting, config: &Config) -> String {
    let value = setting.get(config);
    let value = if setting.name == "replicaof" && value.is_empty() {
        // Redis refuses an empty value.
        "no one".to_owned()
    } else if setting.is_list() && !value.is_empty() {
        value.split_whitespace().map(|word| quoted(word.as_bytes())).collect::<Vec<_>>().join(" ")
    } else {
        quoted(value.as_bytes())
    };
    format!("{} {value}", setting.name)
}

/// Records the current values of the settings `names` in `file`, and keeps its other lines. A server that
/// includes the file after its own settings starts with these values.
pub(crate) fn record(file: &Path, config: &Config, names: &[&str]) -> io::Result<()> {
    let old = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    let is_kept = |line: &&str| !names.iter().any(|name| line.split(' ').next() == Some(*name));
    let mut lines: Vec<String> = old.lines().filter(is_kept).map(str::to_owned).collect();
    // Do not record `dir`: at the next start it would select a different database.
    for setting in names.iter().filter(|name| **name != "dir").filter_map(|name| settings::find(name)) {
        if setting.name == "save" {
            // Otherwise the line would add to the earlier save points.
            lines.push("save \"\"".to_owned());
        }
        lines.push(setting_line(setting, config));
    }
    replace(file, (lines.join("\n") + "\n").as_bytes())
}

/// Quotes and escapes a word, if needed, so that it parses back unchanged.
pub fn quoted(word: &[u8]) -> String {
    let is_plain = |b: &u8| b.is_ascii_graphic() && !matches!(b, b'"' | b'\'' | b'\\');
    let mut out = String::with_capacity(word.len() + 2);
    if !word.is_empty() && word.iter().all(is_plain) {
        out.extend(word.iter().map(|b| char::from(*b)));
        return out;
    }
    out.push('"');
    for b in word {
        match b {
            b'"' | b'\\' => out.extend(['\\', char::from(*b)]),
            b' '..=b'~' => out.push(char::from(*b)),
            _ => out.push_str(&format!("\\x{b:02x}")),
        }
    }
    out.push('"');
    out
}
