//! Relative paths. Redis changes its working directory at each `dir` line, and opens the files of its settings
//! after the last line. This server keeps its working directory, and joins the paths instead.

use std::path::{Path, PathBuf, absolute};

use super::Source;
use crate::config::Config;
use crate::settings;

/// The directory that `dir named` selects, after earlier lines have selected `current`.
///
/// Redis needs `named` to exist in `current`. If it does not, a flag names a directory in the working directory,
/// like all other flags, which the server creates if need be.
///
/// # Errors
/// A line of a file names no directory, or a flag names two. A guess could hide the user's database.
pub(super) fn next_dir(current: &Path, named: &Path, source: Source) -> Result<PathBuf, String> {
    let full = |path: &Path| absolute(path).map_err(|error| format!("dir: {error}"));
    let joined = current.join(named);
    let is_same =
        joined.canonicalize().is_ok_and(|joined| named.canonicalize().is_ok_and(|named| named == joined));
    if is_same || full(&joined)? == full(named)? {
        return Ok(joined);
    }

    let shown = joined.display();
    let what = match (source == Source::Flag, joined.is_dir()) {
        (true, false) => return Ok(named.to_owned()),
        (true, true) if named.is_dir() => format!("both {} and {shown} exist", full(named)?.display()),
        (false, true) if ["CURRENT", "nokv/CURRENT"].iter().any(|file| named.join(file).exists()) => {
            format!("{} has a database, which would not be served", full(named)?.display())
        }
        (_, true) => return Ok(joined),
        (false, false) => format!("there is no directory {shown}"),
    };
    Err(format!("dir: a relative dir starts in the one before it, and {what}: use an absolute path"))
}

/// Resolves relative paths against `dir`, as if it were the working directory. They become absolute, so
/// `CONFIG REWRITE` can write them unchanged.
pub fn resolve_paths(config: &mut Config) {
    if config.dir.as_os_str().is_empty() {
        return;
    }
    if let Ok(dir) = absolute(&config.dir) {
        // Drop a trailing slash.
        config.dir = dir.components().collect();
    }

    let dir = config.dir.clone();
    for setting in settings::all() {
        setting.resolve_path(config, &dir);
    }
}
