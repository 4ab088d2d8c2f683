//! The configuration file of a node: the flags of `nokv serve` and Redis settings, beside the engine's
//! options.
//!
//! ```text
//! zone = "a"                    a flag of `nokv serve`, with `_` or `-`
//! block_cache_bytes = "1GiB"    an option of the engine
//! [redis]
//! requirepass = "secret"        a setting of redis.conf
//! ```
//! 1. The keys come from the argument parser, which also checks their values. There is no second list.
//! 2. A key becomes an argument unless the command line has its flag, so flags override the file.
//! 3. A key of a later file replaces that of an earlier one. Each file must be valid by itself.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command};
use nokv_db::{OPTION_FIELDS, OptionField};
use toml::de::{DeTable, DeValue};

use super::{config_files, help};
use crate::commands::monitor::options::{self, Loaded};
use crate::store::{Failure, Result};

#[cfg(feature = "redis")]
mod redis;
#[cfg(all(test, feature = "redis"))]
mod tests;

const NEXT: &str = "nokv serve --help and nokv options list the keys";

/// A flag that the file sets.
#[derive(Debug)]
struct Flag {
    arg: Arg,
    /// The arguments that stand for it.
    words: Vec<String>,
}

/// The part of a file that only `nokv serve` uses.
#[derive(Debug, Default)]
pub(crate) struct NodeKeys {
    flags: Vec<Flag>,
    /// The key `workdir`.
    pub(crate) workdir: Option<PathBuf>,
    /// The settings of the table `[redis]`, if it has any.
    #[cfg(feature = "redis")]
    pub(crate) redis: Option<nokv_redis::Config>,
    /// The lines that those settings were read from.
    #[cfg(feature = "redis")]
    redis_lines: Vec<redis::Line>,
    /// The first of these keys, and its place.
    first: Option<(String, String)>,
}

/// The text of a file and its name, for locating errors.
struct Source<'a> {
    text: &'a str,
    name: &'a str,
}

/// A key of the file with its value.
struct Entry<'a> {
    key: &'a str,
    value: &'a DeValue<'a>,
    line: usize,
    /// The text from the key to the end of the value.
    text: &'a str,
}

impl<'a> Source<'a> {
    /// Returns the entries of `table` in file order.
    fn entries(&self, table: &'a DeTable<'a>) -> Vec<Entry<'a>> {
        let mut pairs: Vec<_> = table.iter().collect();
        pairs.sort_by_key(|(key, _)| key.span().start);
        let mut at = 0;
        let mut line = 1;
        let mut entries = Vec::new();
        for (key, value) in pairs {
            let start = key.span().start;
            line += self.text.get(at..start).unwrap_or_default().matches('\n').count();
            at = start;
            let text = self.text.get(start..value.span().end).unwrap_or_default();
            entries.push(Entry { key: key.get_ref(), value: value.get_ref(), line, text });
        }
        entries
    }

    fn location_of(&self, entry: &Entry<'_>) -> String {
        format!("{} line {}", self.name, entry.line)
    }

    fn wrong(&self, entry: &Entry<'_>, what: impl std::fmt::Display) -> Failure {
        Failure::new(format!("{} {what}", entry.key.escape_debug()), self.location_of(entry), NEXT)
    }
}

/// Returns the flags of `nokv serve` that a file can set. `root` must be built.
fn flags(root: &Command) -> impl Iterator<Item = &Arg> {
    let all = root.find_subcommand("serve").into_iter().flat_map(Command::get_arguments);
    all.filter(|arg| !["config", "help"].contains(&arg.get_id().as_str()))
}

fn find<'a>(root: &'a Command, key: &str) -> Option<&'a Arg> {
    let name = key.replace('_', "-");
    flags(root).find(|arg| help::long_names(arg).any(|long| long == name))
}

/// Returns the name that is most like `key`.
fn nearest(key: &str, names: impl Iterator<Item = String>) -> String {
    let key: String = key.to_lowercase().chars().take(64).collect();
    let likeness = |name: &str| strsim::jaro_winkler(&key, name) + strsim::sorensen_dice(&key, name);
    names.max_by(|a, b| likeness(a).total_cmp(&likeness(b))).unwrap_or_default()
}

/// Describes a key that is neither a flag nor an option.
pub(crate) fn unknown(key: &str) -> String {
    let mut root = help::command();
    root.build();
    #[cfg(feature = "redis")]
    if redis::is_setting(key) {
        return format!("{key} is not an option; as a Redis setting it belongs below the line [redis]");
    }
    let of_flags = flags(&root).filter_map(Arg::get_long).map(|long| long.replace('-', "_"));
    let names = of_flags.chain(OPTION_FIELDS.iter().map(|field| field.name.to_owned()));
    format!("{} is not an option; did you mean {}?", key.escape_debug(), nearest(key, names))
}

/// Converts a string or a number to the text of an argument.
fn text_of(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            i128::from_str_radix(number.as_str(), number.radix()).ok().map(|number| number.to_string())
        }
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        _ => None,
    }
}

/// Converts the value of a key to the arguments of its flag.
fn words(arg: &Arg, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
    let long = arg.get_long().unwrap_or_default();
    let word = |value: &DeValue<'_>| text_of(value).map(|text| format!("--{long}={text}"));
    let (words, expected) = match (arg.get_action(), value) {
        (ArgAction::SetTrue, DeValue::Boolean(is_on)) => {
            return Ok(is_on.then(|| format!("--{long}")).into_iter().collect());
        }
        (ArgAction::SetTrue, _) => (None, "true or false"),
        (ArgAction::Append, DeValue::Array(values)) => {
            (values.iter().map(|value| word(value.get_ref())).collect(), "a list of strings")
        }
        _ => (word(value).map(|word| vec![word]), "a string or a number"),
    };
    words.ok_or_else(|| format!("must be {expected}"))
}

/// Checks the value of one argument with the flag's own parser.
fn check(root: &mut Command, word: &str) -> std::result::Result<(), String> {
    let Err(error) = root.try_get_matches_from_mut(["nokv", "serve", word]) else { return Ok(()) };
    let why = match (std::error::Error::source(&error), error.get(ContextKind::ValidValue)) {
        // Another flag that this one requires is looked for when all arguments are together.
        _ if error.kind() == ErrorKind::MissingRequiredArgument => return Ok(()),
        (Some(why), _) => why.to_string(),
        (None, Some(values)) if !values.to_string().is_empty() => format!("use one of {values}"),
        (None, _) => error.kind().to_string(),
    };
    Err(format!("cannot be {:?}: {why}", word.split_once('=').unwrap_or_default().1))
}

/// Takes the node's keys out of a file. Returns them and the remaining text, in which each key keeps its line
/// number.
pub(crate) fn split(text: &str, name: &str) -> Result<(NodeKeys, String)> {
    // The parser of the engine's options reports syntax errors.
    let Ok(table) = DeTable::parse(text) else { return Ok((NodeKeys::default(), text.to_owned())) };
    let source = Source { text, name };
    let mut root = help::command();
    root.build();
    let mut node = NodeKeys::default();
    let mut rest = String::new();
    let mut rest_line = 1;
    for entry in source.entries(table.get_ref()) {
        match (entry.value, find(&root, entry.key).cloned()) {
            #[cfg(feature = "redis")]
            (DeValue::Table(table), _) if entry.key == "redis" => {
                node.redis = redis::read(&source, table, &root, &mut node.redis_lines)?
            }
            (_, Some(arg)) => node.add(arg, &entry, &mut root).map_err(|what| source.wrong(&entry, what))?,
            (DeValue::Table(_), None) if OptionField::find(entry.key).is_none() => {
                let only =
                    if cfg!(feature = "redis") { "the only table is [redis]" } else { "this build has none" };
                return Err(source.wrong(&entry, format!("is not an option, and not a table: {only}")));
            }
            (value, None) => {
                let is_table = |value: &DeValue<'_>| matches!(value, DeValue::Table(_));
                if is_table(value)
                    || value.as_array().is_some_and(|all| all.iter().any(|one| is_table(one.get_ref())))
                {
                    return Err(source.wrong(&entry, "must be a single value, not a table"));
                }
                rest += &"\n".repeat(entry.line - rest_line);
                rest += entry.text;
                rest_line = entry.line + entry.text.matches('\n').count();
                continue;
            }
        }
        if entry.key == "workdir" && table.get_ref().contains_key("work_dir") {
            return Err(source.wrong(&entry, "and work_dir are the same key: keep one"));
        }
        node.first.get_or_insert_with(|| (entry.key.to_owned(), source.location_of(&entry)));
    }
    Ok((node, rest))
}

impl NodeKeys {
    fn add(&mut self, arg: Arg, entry: &Entry<'_>, root: &mut Command) -> std::result::Result<(), String> {
        if self.flags.iter().any(|flag| flag.arg.get_id() == arg.get_id()) {
            return Err("is already set in another spelling".to_owned());
        }
        let words = words(&arg, entry.value)?;
        words.iter().try_for_each(|word| check(root, word))?;
        if entry.key == "workdir" {
            self.workdir = text_of(entry.value).map(PathBuf::from);
        }
        self.flags.push(Flag { arg, words });
        Ok(())
    }

    /// Fails if the file has any key of a node. Another kind of server would silently ignore it.
    pub(crate) fn refuse(&self) -> Result<()> {
        let Some((key, place)) = &self.first else { return Ok(()) };
        let next = "this command takes only the options of nokv options in a TOML file";
        Err(Failure::new(format!("{key} is a key for nokv serve"), place, next))
    }
}

/// Adds the keys of `earlier` that `later` does not set. `later` was read from `path`.
fn merge(mut earlier: Loaded, mut later: Loaded, path: &Path) -> Result<Loaded> {
    for flag in std::mem::take(&mut earlier.node.flags) {
        let is_replaced = match flag.arg.get_long() {
            // The option `work_dir` is the same key.
            Some("workdir") => later.work_dir.is_some(),
            #[cfg(feature = "redis")]
            Some(name) if later.node.redis_lines.iter().any(|line| line.replaces_flag(name)) => true,
            _ => later.node.flags.iter().any(|other| other.arg.get_id() == flag.arg.get_id()),
        };
        if !is_replaced {
            later.node.flags.push(flag);
        }
    }
    #[cfg(feature = "redis")]
    if earlier.node.redis.is_some() {
        let lines = std::mem::take(&mut earlier.node.redis_lines);
        later.node.redis = Some(redis::merge(lines, &mut later.node.redis_lines)?);
    }
    config_files::merge(earlier, later, path)
}

/// Loads a file on top of those before it.
fn load(earlier: Option<Loaded>, path: &Path) -> Result<Loaded> {
    let file = options::load(path)?;
    match earlier {
        Some(earlier) => merge(earlier, file, path),
        None => Ok(file),
    }
}

/// For `nokv serve --config`, loads the files and appends their flags to `args`. `typed` are the arguments
/// before any rewriting, which still have the switches that were turned off as `--NAME=false`.
pub(crate) fn apply(root: &Command, typed: &[OsString], args: &mut Vec<OsString>) -> Result<Option<Loaded>> {
    if !args.iter().any(|arg| arg == "serve") {
        return Ok(None);
    }
    // A flag may require a key of the file. The caller's parse reports all errors.
    let matches = root.clone().ignore_errors(true).try_get_matches_from(&*args).unwrap_or_default();
    let Some(("serve", given)) = matches.subcommand() else { return Ok(None) };
    let Some(path) = given.get_one::<PathBuf>("config") else { return Ok(None) };
    let mut merged = None;
    for earlier in config_files::earlier(args) {
        if !config_files::is_deleted_default(&earlier) {
            merged = Some(load(merged, &earlier)?);
        }
    }
    let file = load(merged, path)?;
    let typed = || typed.iter().filter_map(|word| word.to_str()?.strip_prefix('-')?.split_once('='));
    for Flag { arg, words } in &file.node.flags {
        let is_given = given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
            || typed().any(|(name, _)| Some(name.trim_start_matches('-')) == arg.get_long());
        if !is_given {
            args.extend(words.iter().map(OsString::from));
        }
    }
    Ok(Some(file))
}
