//! A repeated `--config`. The argument parser keeps only its last value.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::Cli;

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

impl Cli {
    /// All files of `--config`, in order.
    pub(crate) fn config_files(&self) -> Vec<&Path> {
        self.earlier_configs.iter().chain(&self.config).map(PathBuf::as_path).collect()
    }

    /// The files that a later one replaces. A Redis server reads every `redis.conf`, so none of those is among them.
    pub(crate) fn replaced_configs(&self) -> Vec<&Path> {
        let mut files = self.config_files();
        #[cfg(feature = "redis")]
        if matches!(self.command, super::Command::Redis(_)) {
            files.retain(|file| crate::commands::redis::is_toml(file));
        }
        files.pop();
        files
    }
}
