//! Reads the table `[redis]` of a node's file. A string is one value, unless its setting takes several words:
//! those are written as in `redis.conf`. A list repeats a directive, and gives a setting all its elements.

use nokv_db::OptionField;
use nokv_db::internal::toml_entries;
use nokv_redis::conf_file::{self, Directive};
use nokv_redis::settings;
use toml::de::{DeTable, DeValue};

use super::toml_file::{NodeFlags, Text, nearest, scalar_text};
use super::{Assignment, Value};
use crate::Error;

/// The lines of `redis.conf` that are not settings, and may be repeated.
const DIRECTIVES: [&str; 3] = ["include", "rename-command", "user"];

const NEXT: &str = "docs/reference/redis-compatibility.md lists the Redis settings";

pub(super) fn read<'a>(
    file: &Text<'_>,
    table: &'a DeTable<'a>,
    flags: &mut dyn NodeFlags,
) -> Result<Vec<Assignment>, Error> {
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

        let directives = directives(&name, entry.value)
            .map_err(|what| Error::new(format!("{key} {what}"), &place, NEXT))?;
        for directive in directives {
            let lines = conf_file::expand(directive, &mut checked).map_err(|error| wrong(error, &place))?;
            let value = Value::Lines(lines);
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

fn words(name: &str, value: &DeValue<'_>) -> Result<Vec<Vec<u8>>, String> {
    let text = match value {
        DeValue::Boolean(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        other => scalar_text(other).ok_or("must be a string, a number, true, false or a list of them")?,
    };
    let has_words = settings::find(name).map_or(name != "include", |setting| setting.is_list());
    if has_words && !text.is_empty() {
        conf_file::split(text.as_bytes()).map_err(|what| format!("cannot be split into words: {what}"))
    } else {
        Ok(vec![text.into_bytes()])
    }
}

fn directives(name: &str, value: &DeValue<'_>) -> Result<Vec<Directive>, String> {
    let elements: Vec<_> = match value {
        DeValue::Array(values) => values.iter().map(|value| words(name, value.get_ref())).collect(),
        value => words(name, value).map(|words| vec![words]),
    }?;

    // Otherwise the password would become a user's name, which `ACL LIST` and errors show.
    let starts_with_password =
        |words: &Vec<Vec<u8>>| words.first().is_some_and(|word| word.starts_with(b">"));
    if name == "user" && elements.iter().any(starts_with_password) {
        return Err("takes one string for each user, with the name first: \"app on >PASSWORD\"".to_owned());
    }

    if DIRECTIVES.contains(&name) {
        Ok(elements.into_iter().map(|words| Directive::new(name, words)).collect())
    } else {
        Ok(vec![Directive::new(name, elements.concat())])
    }
}
