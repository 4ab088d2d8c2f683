//! Reads the table `[redis]` of a node's file. A value has the syntax of `redis.conf`, and a list of a
//! directive stands for several lines.

use nokv_db::OptionField;
use nokv_db::internal::toml_entries;
use nokv_redis::{conf_file, settings};
use toml::de::{DeTable, DeValue};

use super::toml_file::{NodeFlags, Text, nearest, scalar_text};
use super::{Assignment, Value};
use crate::{Error, Result};

/// The lines of `redis.conf` that are not settings, and may be repeated.
const DIRECTIVES: [&str; 3] = ["include", "rename-command", "user"];

const NEXT: &str = "docs/reference/redis-compatibility.md lists the Redis settings";

pub(super) fn read<'a>(
    file: &Text<'_>,
    table: &'a DeTable<'a>,
    flags: &mut dyn NodeFlags,
) -> Result<Vec<Assignment>> {
    let mut checked = crate::memory::redis_defaults();
    let mut assignments = Vec::new();
    for entry in toml_entries(file.text, table) {
        let place = file.location_of(&entry);
        let key = entry.key.escape_debug();
        let name = name_of(entry.key);
        if !is_setting(&name) {
            if flags.find(entry.key).is_some() || OptionField::find(entry.key).is_some() {
                return Err(file.wrong(&entry, "is not a Redis setting: move it above the line [redis]"));
            }
            let names = settings::all().map(|setting| setting.name).chain(DIRECTIVES).map(str::to_owned);
            let what = format!("{key} is not a Redis setting; did you mean {}?", nearest(&name, names));
            return Err(Error::new(what, place, NEXT));
        }

        let Some(lines) = lines(&name, entry.value) else {
            let what = format!("{key} must be a string, a number, true, false or a list of them");
            return Err(Error::new(what, place, NEXT));
        };
        for words in lines {
            let read = conf_file::directives_of_line(&format!("{name} {words}"), &mut checked);
            let value = Value::Lines(read.map_err(|error| wrong(error, &place))?);
            assignments.push(Assignment { name: name.clone(), value, place: place.clone() });
        }
    }
    Ok(assignments)
}

/// The error of a line that stands at `place`.
pub(super) fn wrong(error: conf_file::ConfError, place: &str) -> Error {
    let what = match error.file {
        Some(file) => format!("{} line {}: {}", file.display(), error.line, error.what),
        None => error.what,
    };
    Error::new(what, place, NEXT)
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
        other => scalar_text(other)?,
    };
    let has_words = settings::find(name).map_or(name != "include", |setting| setting.is_list());
    if has_words && !text.is_empty() {
        Some(text.replace(['\r', '\n'], " "))
    } else {
        Some(conf_file::quoted(text.as_bytes()))
    }
}

fn lines(name: &str, value: &DeValue<'_>) -> Option<Vec<String>> {
    let DeValue::Array(values) = value else { return Some(vec![words(name, value)?]) };
    let all = values.iter().map(|value| words(name, value.get_ref())).collect::<Option<Vec<_>>>()?;
    Some(if DIRECTIVES.contains(&name) { all } else { vec![all.join(" ")] })
}
