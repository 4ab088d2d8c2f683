//! `CONFIG REWRITE`: generates the new text and replaces the file atomically.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::Path;

use super::sources::{Source, Sources};
use super::words;
use crate::config::{CHUNK_ALL_DATABASES, CLIENTS_LIMIT, CLUSTER_ENABLED, Config};
use crate::rdb::save::sync_dir;
use crate::settings;
use nokv_db::text;

/// The line with the value that the user has chosen, which a derived one may have replaced.
fn chosen_line(setting: &settings::Setting, config: &Config, sources: &Sources) -> String {
    match sources.line(setting.name, Source::Derived) {
        Some(replaced) if sources.current(setting.name) == Source::Derived => replaced.to_owned(),
        _ => setting_line(setting, config),
    }
}

/// Returns whether a restart would lose the chosen value unless the rewritten file has a line for it.
fn needs_line(setting: &settings::Setting, config: &Config, default: &Config, sources: &Sources) -> bool {
    let source = sources.current(setting.name);
    if setting.name == "dir" {
        // Without `--dir`, the program has filled in the directory that it happens to use.
        return source == Source::Flag;
    }
    if setting.name == "nokv-options" && source == Source::Default {
        // The value shows a file of `--config`, which is passed at each start.
        return false;
    }
    let line = chosen_line(setting, config, sources);
    if let Some(inherited) = sources.line(setting.name, Source::OtherFile) {
        // Also a default must override it: otherwise a promoted replica would follow its old master again.
        return line != inherited;
    }
    let is_chosen = !matches!(source, Source::Default | Source::Derived);
    let was_derived = sources.line(setting.name, Source::Derived).is_some();
    let is_automatic_if_absent =
        was_derived || [CLIENTS_LIMIT, CLUSTER_ENABLED, CHUNK_ALL_DATABASES].contains(&setting.name);
    (is_chosen && is_automatic_if_absent) || line != setting_line(setting, default)
}

fn directive(line: &[u8]) -> Option<String> {
    words(line).ok().flatten().map(|(name, _)| name)
}

/// Returns `text` updated with `config` and `users`. Each user is the argument list of a `user` line.
pub fn rewritten(text: &[u8], config: &Config, users: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let default = Config::default();
    let sources = Sources::of(config);
    let is_inherited = |name: &str| sources.line(name, Source::OtherFile).is_some();
    let line_of = |setting: &settings::Setting| {
        // A `save` line adds to the earlier ones.
        let reset = if setting.name == "save" && is_inherited("save") { "save \"\"\n" } else { "" };
        format!("{reset}{}", chosen_line(setting, config, &sources))
    };
    // Decode as the parser does: strip the BOM and convert UTF-16 to UTF-8.
    let text = text::settings(text).unwrap_or(text.into());
    let mut out = Vec::new();
    let mut add = |line: &[u8]| out.extend_from_slice(&[line, b"\n"].concat());
    let mut written: Vec<&str> = Vec::new();
    let mut moved: Vec<&str> = Vec::new();
    let lines: Vec<&[u8]> = text::lines(&text).collect();
    let last_include =
        lines.iter().rposition(|line| directive(line).as_deref() == Some("include")).unwrap_or(0);
    for (index, line) in lines.into_iter().enumerate() {
        let name = directive(line);
        if name.as_deref() == Some("user") {
            continue;
        }
        match name.as_deref().and_then(settings::find) {
            Some(setting) if written.contains(&setting.name) => {}
            // The included file would override the line here.
            Some(setting) if index < last_include && is_inherited(setting.name) => moved.push(setting.name),
            Some(setting) => {
                written.push(setting.name);
                add(line_of(setting).as_bytes());
            }
            None => add(line),
        }
    }
    let more = settings::all()
        .filter(|s| !written.contains(&s.name))
        .filter(|s| moved.contains(&s.name) || needs_line(s, config, &default, &sources))
        .map(line_of);
    let users = users.iter().map(|words| {
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        format!("user {}", words.join(" "))
    });
    for line in more.chain(users) {
        add(line.as_bytes());
    }
    out
}

pub(super) fn setting_line(setting: &settings::Setting, config: &Config) -> String {
    let value = setting.get(config);
    let value = if setting.name == "replicaof" && value.is_empty() {
        // Redis refuses an empty value.
        "no one".to_owned()
    } else if setting.is_list && !value.is_empty() {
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

/// Replaces a file's contents atomically and durably.
///
/// # Errors
/// An I/O error. The file then has either the old or the new contents.
pub fn replace(file: &Path, text: &[u8]) -> io::Result<()> {
    // Replace a symlink's target, not the link.
    let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let mut beside = file.clone().into_os_string();
    beside.push(format!(".{:016x}.new", RandomState::new().hash_one(0)));
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut new = options.open(&beside)?;
    let mut install = || {
        new.write_all(text)?;
        match fs::metadata(&file) {
            Ok(old) => keep_owner_and_mode(&new, &old)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        // ORDER: sync the contents before the rename.
        new.sync_all()?;
        fs::rename(&beside, &file)
    };
    if let Err(error) = install() {
        let _ = fs::remove_file(&beside);
        return Err(error);
    }
    // ORDER: sync the directory before reporting success.
    sync_dir(file.parent())
}

fn keep_owner_and_mode(new: &File, old: &fs::Metadata) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};
        let mine = new.metadata()?;
        if (mine.uid(), mine.gid()) != (old.uid(), old.gid()) {
            // Changing the owner needs privileges. Without them, this process's user keeps the file.
            let _ = fchown(new, Some(old.uid()), Some(old.gid()));
        }
    }
    new.set_permissions(old.permissions())
}
