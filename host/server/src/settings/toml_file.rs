//! Reads a TOML file: options of the engine, and for a node also flags and Redis settings.
//!
//! ```text
//! zone = "a"                    a flag of `nokv serve`, with `_` or `-`
//! block_cache_bytes = "1GiB"    an option of the engine
//! [redis]
//! requirepass = "secret"        a setting of redis.conf
//! ```
//! Each file must be valid by itself.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::rc::Rc;

use nokv_db::internal::{TomlCause, TomlEntry, TomlError, options_of_toml, parse_toml, toml_entries};
use nokv_db::{OPTION_FIELDS, OptionField};
use toml::de::{DeTable, DeValue};

use super::{Assignment, Layer, OptionsFile, Source, Sources, Value};
use crate::{Error, Result};

const FILE_BYTES_MAX: u64 = 1 << 20;
const NEXT: &str = "nokv serve --help and nokv options list the keys";

/// The flags of `nokv serve`. They come from the argument parser, so that there is no second list.
pub trait NodeFlags {
    /// The flag that `key` stands for, without its dashes.
    fn find(&mut self, key: &str) -> Option<String>;

    fn names(&mut self) -> Vec<String>;

    /// Checks a value with the flag's own parser, and returns its texts: one, or those of a list.
    fn values(&mut self, flag: &str, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String>;
}

impl Sources {
    /// Reads a file, which may be a pipe. A server that is no node would ignore a node's keys, so it passes
    /// `refuses_node_keys`.
    pub fn read_toml(
        &mut self,
        path: &Path,
        source: Source,
        flags: &mut dyn NodeFlags,
        refuses_node_keys: bool,
    ) -> Result<()> {
        let name = path.display().to_string();
        if path.is_dir() {
            let next = "--config takes a file; --workdir takes the directory of the database";
            return Err(Error::new("this is a directory", name, next));
        }
        let text = read_text(path).map_err(|what| {
            Error::new(what, &name, "pass an options file; nokv options --toml prints one")
        })?;

        let file = Text { text: &text, name: &name };
        let table = parse_toml(&text).map_err(|error| {
            let mut wrong = file.wrong_option(error, flags);
            if path.extension().is_some_and(|extension| extension == "conf") {
                wrong.next = "this file must be TOML; only nokv redis reads a redis.conf".to_owned();
            }
            wrong
        })?;
        let mut keys = Keys::default();
        keys.sort(&file, &table, flags)?;
        let options = options_of_toml(&keys.options).map_err(|error| file.wrong_option(error, flags))?;
        if let Some((key, place)) = keys.first_of_node.filter(|_| refuses_node_keys) {
            let next = "this command takes only the options of nokv options in a TOML file";
            return Err(Error::new(format!("{key} is a key for nokv serve"), place, next));
        }

        let of_file = Rc::new(OptionsFile { name: name.clone(), options });
        let mut assignments = keys.of_node;
        for entry in &keys.options {
            let assign =
                |value| Assignment { name: entry.key.to_owned(), value, place: file.location_of(entry) };
            if entry.key == "work_dir" {
                assignments.push(assign(Value::WorkDir(of_file.options.work_dir.clone())));
            }
            assignments.push(assign(Value::Option(of_file.clone())));
        }
        self.layers.push(Layer { source, conf: None, assignments });
        self.has_options_file = true;
        Ok(())
    }
}

/// The keys of one file, by who takes them.
#[derive(Default)]
struct Keys<'a> {
    /// The keys that only the engine may know.
    options: Vec<TomlEntry<'a>>,
    /// The assignments that only a node takes: flags and Redis settings.
    of_node: Vec<Assignment>,
    /// The name and location of the first key that only a node takes.
    first_of_node: Option<(String, String)>,
}

impl<'a> Keys<'a> {
    fn sort(&mut self, file: &Text<'_>, table: &'a DeTable<'a>, flags: &mut dyn NodeFlags) -> Result<()> {
        for entry in toml_entries(file.text, table) {
            let flag = if OptionField::find(entry.key).is_some() { None } else { flags.find(entry.key) };
            match (entry.value, flag) {
                #[cfg(feature = "redis")]
                (DeValue::Table(table), _) if entry.key == "redis" => {
                    self.of_node.extend(super::redis_table::read(file, table, flags)?);
                }
                (_, Some(flag)) => self.add_flag(file, &entry, flag, flags)?,
                (_, None) => {
                    check_single_value(file, &entry)?;
                    self.options.push(entry);
                    continue;
                }
            }

            if entry.key == "workdir" && table.contains_key("work_dir") {
                return Err(file.wrong(&entry, "and work_dir are the same key: keep one"));
            }
            self.first_of_node.get_or_insert_with(|| (entry.key.to_owned(), file.location_of(&entry)));
        }
        Ok(())
    }

    fn add_flag(
        &mut self,
        file: &Text<'_>,
        entry: &TomlEntry<'_>,
        name: String,
        flags: &mut dyn NodeFlags,
    ) -> Result<()> {
        if self.of_node.iter().any(|other| other.name == name && matches!(other.value, Value::NodeFlag(_))) {
            return Err(file.wrong(entry, "is already set in another spelling"));
        }
        let values = flags.values(&name, entry.value).map_err(|what| file.wrong(entry, what))?;
        let place = file.location_of(entry);
        self.of_node.push(match scalar_text(entry.value) {
            Some(dir) if name == "workdir" => {
                Assignment { name: "work_dir".to_owned(), value: Value::WorkDir(dir.into()), place }
            }
            _ => Assignment { name, value: Value::NodeFlag(values), place },
        });
        Ok(())
    }
}

fn check_single_value(file: &Text<'_>, entry: &TomlEntry<'_>) -> Result<()> {
    let is_table = |value: &DeValue<'_>| matches!(value, DeValue::Table(_));
    if is_table(entry.value) && OptionField::find(entry.key).is_none() {
        let only = if cfg!(feature = "redis") { "the only table is [redis]" } else { "this build has none" };
        return Err(file.wrong(entry, format!("is not an option, and not a table: {only}")));
    }
    let has_tables = entry.value.as_array().is_some_and(|all| all.iter().any(|one| is_table(one.get_ref())));
    if is_table(entry.value) || has_tables {
        return Err(file.wrong(entry, "must be a single value, not a table"));
    }
    Ok(())
}

/// Describes a key that is neither a flag nor an option.
fn unknown(key: &str, flags: &mut dyn NodeFlags) -> String {
    #[cfg(feature = "redis")]
    if super::redis_table::is_setting(key) {
        return format!("{key} is not an option; as a Redis setting it belongs below the line [redis]");
    }
    let of_flags = flags.names().into_iter().map(|name| name.replace('-', "_"));
    let names = of_flags.chain(OPTION_FIELDS.iter().map(|field| field.name.to_owned()));
    format!("{} is not an option; did you mean {}?", key.escape_debug(), nearest(key, names))
}

/// The text of a file and its name, for locating errors.
pub(super) struct Text<'a> {
    pub(super) text: &'a str,
    pub(super) name: &'a str,
}

impl Text<'_> {
    pub(super) fn location_of(&self, entry: &TomlEntry<'_>) -> String {
        format!("{} line {}", self.name, entry.line)
    }

    pub(super) fn wrong(&self, entry: &TomlEntry<'_>, what: impl std::fmt::Display) -> Error {
        Error::new(format!("{} {what}", entry.key.escape_debug()), self.location_of(entry), NEXT)
    }

    fn wrong_option(&self, error: TomlError, flags: &mut dyn NodeFlags) -> Error {
        let what = match error.cause {
            // The engine knows only its own names, and a flag may be nearer.
            TomlCause::UnknownKey(key) => unknown(&key, flags),
            _ => error.what,
        };
        let place =
            error.line.map_or_else(|| self.name.to_owned(), |line| format!("{} line {line}", self.name));
        Error::new(
            what,
            place,
            "nokv options lists all options; nokv options --toml prints a file with all of them",
        )
    }
}

/// Returns the name that is most like `key`.
pub(super) fn nearest(key: &str, names: impl Iterator<Item = String>) -> String {
    let key: String = key.to_lowercase().chars().take(64).collect();
    let likeness = |name: &str| strsim::jaro_winkler(&key, name) + strsim::sorensen_dice(&key, name);
    names.max_by(|a, b| likeness(a).total_cmp(&likeness(b))).unwrap_or_default()
}

/// Converts a string or a number to text.
pub fn scalar_text(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            i128::from_str_radix(number.as_str(), number.radix()).ok().map(|number| number.to_string())
        }
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        _ => None,
    }
}

/// Reads a small text file in any supported encoding.
pub(super) fn read_text(path: &Path) -> std::result::Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("the file cannot be read ({error})"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err("the file is longer than 1 MiB".to_owned());
    }
    let text = nokv_db::text::settings(&bytes).map_err(|cause| cause.to_string())?;
    String::from_utf8(text).map_err(|_| "the file is not UTF-8".to_owned())
}
