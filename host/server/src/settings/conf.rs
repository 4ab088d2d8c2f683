//! Reads the sources of `nokv redis`: `redis.conf` files, settings as arguments, and options files.

use std::path::{Path, PathBuf};

use nokv_redis::conf_file::{self, ConfError, Directive};

use super::{Assignment, Layer, NodeFlags, Source, Sources, Value};
use crate::memory::redis_defaults;
use crate::{Error, Result};

/// Returns whether `path` names a database options file (`.toml`) rather than a `redis.conf`.
fn is_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

impl Sources {
    /// Reads the `files` of `--config`, the settings among the `arguments`, and the options file that they name.
    pub fn of_redis(files: &[&Path], arguments: &[Directive], flags: &mut dyn NodeFlags) -> Result<Self> {
        let mut sources = Self::default();
        // Some lines are valid only after others, so each is checked on top of those before it.
        let mut checked = redis_defaults();
        for (index, path) in files.iter().enumerate().filter(|(_, path)| !is_toml(path)) {
            let name = path.display().to_string();
            let lines =
                conf_file::directives_of_file(path, &mut checked).map_err(|error| wrong(&name, error))?;
            let assignments = lines.into_iter().map(|line| line_of_file(line, path)).collect();
            sources.layers.push(Layer { source: Source::File(index), conf: Some(path.into()), assignments });
        }

        let mut assignments = Vec::new();
        for argument in arguments {
            let lines = conf_file::expand(argument.clone(), &mut checked)
                .map_err(|error| wrong(&shown(argument), error))?;
            let name = argument.name.clone();
            assignments.push(Assignment { place: format!("--{name}"), name, value: Value::Lines(lines) });
        }
        let is_named_by_argument = assignments.iter().any(|argument| argument.name == "nokv-options");
        if !assignments.is_empty() {
            sources.layers.push(Layer { source: Source::Arguments, conf: None, assignments });
        }

        if !sources.layers.is_empty() {
            sources.shown_options_file = files.iter().rfind(|path| is_toml(path)).map(PathBuf::from);
        }
        sources.read_options_files(files, checked.options_file.as_deref(), is_named_by_argument, flags)?;
        Ok(sources)
    }

    /// Reads the TOML files among `files`, and the file `named`, which is the value of `nokv-options`.
    fn read_options_files(
        &mut self,
        files: &[&Path],
        named: Option<&Path>,
        is_named_by_argument: bool,
        flags: &mut dyn NodeFlags,
    ) -> Result<()> {
        let source = if is_named_by_argument { Source::OptionsOfArgument } else { Source::OptionsOfConf };
        if let Some(named) = named.filter(|named| !files.contains(named)) {
            self.read_toml(named, source, flags, true)?;
        }
        for (index, path) in files.iter().enumerate().filter(|(_, path)| is_toml(path)) {
            self.read_toml(path, Source::File(index), flags, true)?;
            if is_named_by_argument && named == Some(path) {
                let again = self.layers.last().map(|layer| Layer { source, ..layer.clone() });
                self.layers.extend(again);
            }
        }
        Ok(())
    }
}

/// An argument for an error message, without its values if they may be secret.
fn shown(Directive { name, words, .. }: &Directive) -> String {
    let mut parts = vec![format!("--{name}")];
    let is_secret = name == "user" || name.ends_with("pass") || name.ends_with("auth");
    if !is_secret {
        parts.extend(words.iter().map(|word| conf_file::quoted(word)));
    }
    parts.join(" ")
}

fn line_of_file(line: Directive, path: &Path) -> Assignment {
    let place = format!("{} line {}", line.file.as_deref().unwrap_or(path).display(), line.line);
    Assignment { name: line.name.clone(), value: Value::Lines(vec![line]), place }
}

/// The first invalid setting of the source `name` with its file and line, followed by any others.
pub(super) fn wrong(name: &str, error: ConfError) -> Error {
    let place = |error: &ConfError| match (&error.file, error.line) {
        (Some(file), line) => format!("{} line {line}", file.display()),
        (None, 0) => name.to_owned(),
        (None, line) => format!("{name} line {line}"),
    };
    let other = |other: &ConfError| match &other.file {
        None => format!("\n  line {}: {}", other.line, other.what),
        Some(_) => format!("\n  {}: {}", place(other), other.what),
    };
    let others: String = error.others.iter().map(other).collect();
    let next = "docs/reference/redis-compatibility.md lists the settings; database options belong in a .toml file, named by nokv-options or another --config";
    Error::new(&*error.what, place(&error), format!("{next}{others}"))
}
