//! The flags of `nokv serve` as keys of its configuration file.
//!
//! A flag's declaration is its only descriptor: the value of a key is checked by the flag's value parser, and
//! becomes the flag's default. So the command line overrides it. A later error about the flag names the key's line.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::ContextKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use nokv_server::settings::{NodeFlag, NodeFlags, Source, Sources, resolve, scalar_text};
use toml::de::DeValue;

use super::{config_files, help};
use crate::store::{Failure, Result};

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

    fn values(&mut self, flag: &str, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
        let arg = find(self.root(), flag).ok_or("is not a flag")?;
        let texts = texts(arg, value)?;
        texts.iter().try_for_each(|text| check(arg, text))?;
        Ok(texts)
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

/// Converts the value of a key to the texts that the value parser of its flag takes.
fn texts(arg: &Arg, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
    let (texts, expected) = match (arg.get_action(), value) {
        (ArgAction::SetTrue, _) => (value.as_bool().map(|is_on| vec![is_on.to_string()]), "true or false"),
        (ArgAction::Append, DeValue::Array(values)) => {
            (values.iter().map(|value| scalar_text(value.get_ref())).collect(), "a list of strings")
        }
        _ => (scalar_text(value).map(|text| vec![text]), "a string or a number"),
    };
    texts.ok_or_else(|| format!("must be {expected}"))
}

/// Checks a text with the value parser of a flag. Only a command can run such a parser.
fn check(arg: &Arg, text: &str) -> std::result::Result<(), String> {
    let value = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let command = Command::new("key").arg(value.ignore_case(arg.is_ignore_case_set()));
    let Err(error) = command.try_get_matches_from(["key", "--", text]) else { return Ok(()) };
    let why = match (std::error::Error::source(&error), error.get(ContextKind::ValidValue)) {
        (Some(why), _) => why.to_string(),
        (None, Some(values)) if !values.to_string().is_empty() => format!("use one of {values}"),
        (None, _) => error.kind().to_string(),
    };
    Err(format!("cannot be {text:?}: {why}"))
}

/// The flags whose values come from files, by their long names.
#[derive(Debug, Default)]
pub(crate) struct FileFlags(BTreeMap<String, NodeFlag>);

impl FileFlags {
    /// Names the file and line in a failure about one of these flags.
    #[cfg(feature = "cluster")]
    pub(crate) fn locate(&self, mut failure: Failure) -> Failure {
        if let Some(flag) = failure.flag.and_then(|name| self.0.get(name)) {
            failure.place.clone_from(&flag.place);
        }
        failure
    }

    /// Makes the values the defaults of their flags.
    pub(crate) fn fill(&self, root: Command) -> Command {
        if self.0.is_empty() {
            return root;
        }
        let fill = |arg| self.with_default(arg);
        root.mut_args(fill).mut_subcommand("serve", |serve| serve.mut_args(fill))
    }

    fn with_default(&self, mut arg: Arg) -> Arg {
        // For the parser, a default does not satisfy a flag that requires it.
        if arg.get_id() == "metrics_allow_remote" && self.0.contains_key("metrics-addr") {
            arg = arg.requires(Resettable::Reset);
        }
        match arg.get_long().and_then(|long| self.0.get(long)) {
            // The parser takes only static texts. A process reads its files once.
            Some(flag) => arg.default_values(flag.values.iter().map(|text| &*text.clone().leak())),
            None => arg,
        }
    }
}

/// For `nokv serve --config`, reads the files. `typed` are the arguments before any rewriting.
pub(crate) fn read(
    root: &Command,
    typed: &[OsString],
    args: &[OsString],
) -> Result<(FileFlags, Option<Sources>)> {
    let Some((files, given)) = files_of_node(root, args) else { return Ok((FileFlags::default(), None)) };
    let mut sources = Sources::default();
    let mut serve = ServeFlags::default();
    for (index, file) in files.iter().enumerate() {
        sources.read_toml(file, Source::File(index), &mut serve, false)?;
    }

    let mut of_files = resolve(&sources)?.node_flags;
    let has_address = of_files.contains_key("metrics-addr") || given.contains_id("metrics_addr");
    let is_given = |arg: &Arg| given.value_source(arg.get_id().as_str()) > Some(ValueSource::DefaultValue);
    of_files.retain(|name, _| !find(serve.root(), name).is_some_and(is_given));
    // `--NAME=false` overrides a file too, but `go_flags` hides it from the parser.
    for (name, _) in typed.iter().filter_map(|word| word.to_str()?.strip_prefix('-')?.split_once('=')) {
        of_files.remove(name.trim_start_matches('-'));
    }

    // For the parser, a default requires no other flag.
    if let Some(remote) = of_files.get("metrics-allow-remote")
        && remote.values == ["true"]
        && !has_address
    {
        let next = "set metrics_addr too, or pass --metrics-addr";
        return Err(Failure::new("metrics_allow_remote needs an address", &remote.place, next));
    }
    Ok((FileFlags(of_files), Some(sources)))
}

/// Returns the files of `--config` and the other arguments, if the command is `nokv serve` and has such files.
fn files_of_node(root: &Command, args: &[OsString]) -> Option<(Vec<PathBuf>, ArgMatches)> {
    if !args.iter().any(|arg| arg == "serve") {
        return None;
    }
    // A flag may require a key of the file. The caller's parse reports all errors.
    let matches = root.clone().ignore_errors(true).try_get_matches_from(args).ok()?;
    let serve = matches.subcommand_matches("serve")?;
    let last = serve.get_one::<PathBuf>("config")?;
    let mut files = config_files::earlier(args);
    files.retain(|file| !config_files::is_deleted_default(file));
    files.push(last.clone());
    Some((files, serve.clone()))
}
