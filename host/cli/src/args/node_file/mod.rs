//! The flags of `nokv serve` as keys of its configuration file. The argument parser checks their values.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command};
use nokv_server::settings::{NodeFlags, Source, Sources, resolve, scalar_text};
use toml::de::DeValue;

use super::{config_files, help};
use crate::store::Result;

#[cfg(all(test, feature = "redis"))]
mod tests;

/// The program's parser, which is built when a file needs it.
#[derive(Default)]
pub(crate) struct ServeFlags(Option<Command>);

impl ServeFlags {
    fn root(&mut self) -> &mut Command {
        self.0.get_or_insert_with(|| {
            let mut root = help::command();
            root.build();
            root
        })
    }
}

impl NodeFlags for ServeFlags {
    fn find(&mut self, key: &str) -> Option<String> {
        find(self.root(), key)?.get_long().map(str::to_owned)
    }

    fn names(&mut self) -> Vec<String> {
        flags(self.root()).filter_map(Arg::get_long).map(str::to_owned).collect()
    }

    fn arguments(&mut self, flag: &str, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
        let words = words(find(self.root(), flag).ok_or("is not a flag")?, value)?;
        words.iter().try_for_each(|word| check(self.root(), word))?;
        Ok(words)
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

/// Converts the value of a key to the arguments of its flag.
fn words(arg: &Arg, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
    let long = arg.get_long().unwrap_or_default();
    let word = |value: &DeValue<'_>| scalar_text(value).map(|text| format!("--{long}={text}"));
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

/// For `nokv serve --config`, reads the files, and appends the flags that they add to `args`. `typed` are the
/// arguments before any rewriting, which still have the switches that were turned off as `--NAME=false`.
pub(crate) fn apply(root: &Command, typed: &[OsString], args: &mut Vec<OsString>) -> Result<Option<Sources>> {
    if !args.iter().any(|arg| arg == "serve") {
        return Ok(None);
    }
    // A flag may require a key of the file. The caller's parse reports all errors.
    let matches = root.clone().ignore_errors(true).try_get_matches_from(&*args).unwrap_or_default();
    let Some(("serve", given)) = matches.subcommand() else { return Ok(None) };
    let Some(last) = given.get_one::<PathBuf>("config") else { return Ok(None) };

    let mut sources = Sources::default();
    let mut serve = ServeFlags::default();
    let mut files = config_files::earlier(args);
    files.retain(|file| !config_files::is_deleted_default(file));
    for (index, file) in files.iter().chain([last]).enumerate() {
        sources.read_toml(file, Source::File(index), &mut serve, false)?;
    }

    let typed = || typed.iter().filter_map(|word| word.to_str()?.strip_prefix('-')?.split_once('='));
    for arg in flags(serve.root()) {
        let Some(long) = arg.get_long() else { continue };
        let id = arg.get_id();
        let is_parsed = given.ids().any(|other| other == id)
            && given.value_source(id.as_str()) == Some(ValueSource::CommandLine);
        if is_parsed || typed().any(|(name, _)| name.trim_start_matches('-') == long) {
            sources.note_node_flag(long);
        }
    }
    args.extend(resolve(&sources)?.node_flags.into_iter().map(OsString::from));
    Ok(Some(sources))
}
