//! A repeated `--config`. The argument parser keeps only its last value.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use nokv_db::{OPTION_FIELDS, Options};

use super::{Cli, Command};
use crate::commands::monitor::options::Loaded;
use crate::store::{Failure, Result};

/// Returns the values of all `--config` flags but the last.
pub(crate) fn earlier(args: &[OsString]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut args = args.iter().take_while(|arg| *arg != "--");
    while let Some(arg) = args.next() {
        if arg == "--config" {
            files.extend(args.next().map(PathBuf::from));
        } else if let Some(file) = arg.to_str().and_then(|arg| arg.strip_prefix("--config=")) {
            files.push(file.into());
        }
    }
    let last = files.pop();
    files.retain(|file| Some(file) != last.as_ref());
    files
}

/// Returns whether a node skips this file, if it is not the last. The service `nokv-node` always names
/// `node.toml`, which an operator may have deleted after naming another file in `node.env`.
/// Any other missing file is an error: its name may be mistyped, and it may have had the password.
pub(super) fn is_deleted_default(file: &Path) -> bool {
    file.ends_with("node.toml") && matches!(file.try_exists(), Ok(false))
}

impl Cli {
    /// All files of `--config`, in order.
    pub(crate) fn config_files(&self) -> Vec<&Path> {
        self.earlier_configs.iter().chain(&self.config).map(PathBuf::as_path).collect()
    }

    /// Stores the result of [`earlier`], and reports each file that does not apply.
    pub(crate) fn with_earlier_configs(mut self, files: Vec<PathBuf>, err: &mut dyn Write) -> Self {
        for file in files {
            let (level, reason) = match self.command {
                // Topologies cannot be merged.
                Command::Pd(_) | Command::Config(_) => ("note", "a later --config replaces it"),
                Command::Serve(_) if is_deleted_default(&file) => ("warning", "it does not exist"),
                _ => {
                    self.earlier_configs.push(file);
                    continue;
                }
            };
            // Failing to print a note is not an error.
            let _ = writeln!(err, "nokv: {level}: {} is ignored, because {reason}", file.display());
        }
        self
    }
}

/// Adds the options of `earlier` that `later` does not set. `later` was read from `path`.
pub(crate) fn merge(earlier: Loaded, mut later: Loaded, path: &Path) -> Result<Loaded> {
    let mut lines = Vec::new();
    for field in OPTION_FIELDS {
        let source = if later.keys.contains(field.name) { &later } else { &earlier };
        lines.push(format!("{} = {}", field.name, field.value(&source.options)));
    }
    later.options = Options::from_toml_str(&lines.join("\n"), "the merged options").map_err(|error| {
        let next = "this file conflicts with an earlier one: set related options in one file";
        Failure::new(error.to_string(), path.display().to_string(), next)
    })?;
    later.work_dir = later.work_dir.or(earlier.work_dir);
    later.work_dir_files.extend(earlier.work_dir_files);
    later.keys.extend(earlier.keys);
    Ok(later)
}

/// Returns the TOML files of a Redis server, lowest precedence first. `named` is the value of `nokv-options`,
/// and `settings` are those of the command line.
#[cfg(feature = "redis")]
pub(crate) fn of_server<'a>(cli: &'a Cli, named: Option<&'a Path>, settings: &[String]) -> Vec<&'a Path> {
    let mut files = cli.config_files();
    files.retain(|file| crate::commands::redis::is_toml(file));
    let Some(named) = named else { return files };
    // The command line overrides a `redis.conf`.
    if settings.iter().any(|line| line.starts_with("nokv-options ")) {
        files.retain(|file| *file != named);
        files.push(named);
    } else if !files.contains(&named) {
        files.insert(0, named);
    }
    files
}
