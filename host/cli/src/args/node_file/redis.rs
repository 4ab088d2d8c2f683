//! The table `[redis]` of a node's file. Each value becomes a line of `redis.conf`, and a list becomes
//! several.

use clap::Command;
use nokv_db::OptionField;
use nokv_redis::{Config, conf_file, settings};
use toml::de::{DeTable, DeValue};

use super::{Source, find, nearest, text_of};
use crate::store::{Failure, Result};

/// The lines of `redis.conf` that are not settings, and may be repeated.
const DIRECTIVES: [&str; 3] = ["include", "rename-command", "user"];

const NEXT: &str = "docs/redis-compatibility.md lists the Redis settings";

/// A line of `redis.conf`, and the location of its key.
#[derive(Debug)]
pub(super) struct Line {
    name: String,
    words: String,
    location: String,
}

impl Line {
    fn apply(&self, config: &mut Config) -> Result<()> {
        conf_file::read(format!("{} {}", self.name, self.words), config).map_err(|error| {
            let what = match error.file {
                Some(file) => format!("{} line {}: {}", file.display(), error.line, error.what),
                None => error.what,
            };
            Failure::new(what, self.location.clone(), NEXT)
        })
    }

    fn first_word(&self) -> &str {
        self.words.split_whitespace().next().unwrap_or_default()
    }

    /// A flag overrides `[redis]`, so that of an earlier file could undo what a later file has closed.
    pub(super) fn replaces_flag(&self, flag: &str) -> bool {
        match self.name.as_str() {
            "bind" | "port" => flag == "redis-addr",
            "requirepass" => flag == "redis-password-file",
            "protected-mode" => {
                flag == "insecure" && self.words.trim_matches('"').eq_ignore_ascii_case("yes")
            }
            _ => false,
        }
    }

    fn opens_default_user(&self) -> bool {
        let is_default_user = self.name == "user" && self.first_word() == "default";
        is_default_user && self.words.split_whitespace().any(|rule| rule.eq_ignore_ascii_case("nopass"))
    }

    /// A directive replaces only one about the same subject, so adding a user does not drop
    /// `user default off`.
    fn replaces(&self, earlier: &Self) -> bool {
        if self.name != earlier.name {
            return self.name == "requirepass" && earlier.opens_default_user();
        }
        match self.name.as_str() {
            // Each line sets only the classes that it names.
            "client-output-buffer-limit" => false,
            "include" => self.words == earlier.words,
            "rename-command" => self.first_word().eq_ignore_ascii_case(earlier.first_word()),
            "user" => self.first_word() == earlier.first_word(),
            _ => true,
        }
    }
}

fn name_of(key: &str) -> String {
    key.replace('_', "-").to_lowercase()
}

pub(super) fn is_setting(key: &str) -> bool {
    settings::find(&name_of(key)).is_some() || DIRECTIVES.contains(&name_of(key).as_str())
}

/// Converts one value to the words of its line. A setting of several words is written as in `redis.conf`.
fn words(name: &str, value: &DeValue<'_>) -> Option<String> {
    let text = match value {
        DeValue::Boolean(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        other => text_of(other)?,
    };
    let has_words = settings::find(name).map_or(name != "include", |setting| setting.is_list);
    match has_words && !text.is_empty() {
        true => Some(text.replace(['\r', '\n'], " ")),
        false => Some(conf_file::quoted(text.as_bytes())),
    }
}

fn lines(name: &str, value: &DeValue<'_>) -> Option<Vec<String>> {
    let DeValue::Array(values) = value else { return Some(vec![words(name, value)?]) };
    let all = values.iter().map(|value| words(name, value.get_ref())).collect::<Option<Vec<_>>>()?;
    Some(if DIRECTIVES.contains(&name) { all } else { vec![all.join(" ")] })
}

/// Returns the settings of the table, or `None` if it is empty. Appends its lines to `applied`.
pub(super) fn read<'a>(
    source: &Source<'a>,
    table: &'a DeTable<'a>,
    root: &Command,
    applied: &mut Vec<Line>,
) -> Result<Option<Config>> {
    let mut config = crate::process::memory::redis_defaults();
    for entry in source.entries(table) {
        let wrong = |what: String| Failure::new(what, source.location_of(&entry), NEXT);
        let key = entry.key.escape_debug();
        let name = name_of(entry.key);
        if !is_setting(&name) {
            if find(root, entry.key).is_some() || OptionField::find(entry.key).is_some() {
                return Err(source.wrong(&entry, "is not a Redis setting: move it above the line [redis]"));
            }
            let names = settings::all().map(|setting| setting.name).chain(DIRECTIVES).map(str::to_owned);
            return Err(wrong(format!(
                "{key} is not a Redis setting; did you mean {}?",
                nearest(&name, names)
            )));
        }
        let lines = lines(&name, entry.value).ok_or_else(|| {
            wrong(format!("{key} must be a string, a number, true, false or a list of them"))
        })?;
        for words in lines {
            let line = Line { name: name.clone(), words, location: source.location_of(&entry) };
            line.apply(&mut config)?;
            applied.push(line);
        }
    }
    Ok((!table.is_empty()).then_some(config))
}

/// Prepends to `later` the lines of `earlier` that it does not replace, and returns the settings of them all.
pub(super) fn merge(mut earlier: Vec<Line>, later: &mut Vec<Line>) -> Result<Config> {
    earlier.retain(|old| !later.iter().any(|new| new.replaces(old)));
    earlier.append(later);
    *later = earlier;
    let mut config = crate::process::memory::redis_defaults();
    later.iter().try_for_each(|line| line.apply(&mut config))?;
    Ok(config)
}
