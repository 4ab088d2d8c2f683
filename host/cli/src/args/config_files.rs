//! A repeated `--config`. The argument parser keeps only its last value.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::{Cli, Command};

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
