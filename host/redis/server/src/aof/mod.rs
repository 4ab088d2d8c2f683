//! Reads the append-only files of Redis and Valkey. NoKV never writes or changes them.
//!
//! ```text
//! file := [ dump ], { command | annotation }        one file before Redis 7; several with a manifest since
//! ```
//! As in Redis:
//!
//! 1. Nothing expires during the load, because a later command may extend a key's life.
//! 2. The last file may end within a command or a transaction, after a crash. That end is left out.
//!    So is a damaged end, within `aof-load-corrupt-tail-max-size`.
//! 3. Any other damage, or a command that cannot be applied, fails the load.
//!
//! Unlike a master, a file is not trusted: it runs only the commands of `logged`, within [`Limits`].

pub mod commands;
mod extent;
mod logged;
pub mod manifest;
mod replay;

use std::path::{Path, PathBuf};

pub use replay::{Limits, Replay, Replayed};

use crate::config::Config;
use crate::fail::{Answer, Fail};

/// The prefix that marks the name of an append-only file in the row `load`. No dump has it, because
/// `dbfilename` cannot be a path.
const NAME_PREFIX: &str = "./";
const MANIFEST_EXTENSION: &str = "manifest";

/// Whether `name`, as [`wanted`] or the row `load` gives it, is that of an append-only file.
pub(crate) fn is_name(name: &str) -> bool {
    name.starts_with(NAME_PREFIX)
}

/// Returns whether the configuration explicitly enables append-only files. Redis reads them only with
/// `appendonly yes`, which is not its default.
pub(crate) fn is_enabled(config: &Config) -> bool {
    config.appendonly && config.is_chosen("appendonly") && !config.dir.as_os_str().is_empty()
}

/// Returns the manifest or the single file that Redis would read with these settings, relative to `dir`.
///
/// # Errors
/// It is unknown whether there is one, or the directory has files and no manifest.
pub(crate) fn wanted(dir: &Path, config: &Config) -> Answer<Option<String>> {
    let folder = config.text_of("appenddirname");
    let file = config.text_of("appendfilename");
    for name in [format!("{folder}/{file}.{MANIFEST_EXTENSION}"), file.clone()] {
        let path = dir.join(&name);
        if path.try_exists().map_err(|error| unreadable(&path, &error))? {
            return Ok(Some(format!("{NAME_PREFIX}{name}")));
        }
    }

    let folder = dir.join(folder);
    let mut entries = std::fs::read_dir(&folder).into_iter().flatten().flatten();
    if entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&file)) {
        let next = "restore the manifest, or move the directory away";
        return Err(Fail::text(format!(
            "ERR {} has append-only files, but no manifest: {next}",
            folder.display()
        )));
    }
    Ok(None)
}

/// Whether `path` names a manifest, or a directory that should have one.
pub fn is_manifest_or_directory(path: &Path) -> bool {
    path.is_dir() || path.extension().is_some_and(|extension| extension == MANIFEST_EXTENSION)
}

/// Returns the files to read, in order. `path` is a single file, a manifest, or a directory with one
/// manifest.
///
/// # Errors
/// The manifest is missing, unreadable or damaged.
pub fn files_of(path: &Path) -> Answer<Vec<PathBuf>> {
    if !is_manifest_or_directory(path) {
        return Ok(vec![path.to_owned()]);
    }
    let manifest = if path.is_dir() { only_manifest_in(path)? } else { path.to_owned() };
    let text = crate::conf_file::read_bounded(&manifest, 0).map_err(|error| unreadable(&manifest, &error))?;
    let names =
        manifest::parse(&text).map_err(|what| Fail::text(format!("ERR {}: {what}", manifest.display())))?;

    let folder = manifest.parent().unwrap_or(Path::new(""));
    let locate = |name: String| {
        // An upgrade to Redis 7 writes the manifest first, and then moves the old file into the directory.
        let is_old_file = manifest.file_stem().is_some_and(|stem| *stem == *name);
        let unmoved = folder.with_file_name(&name);
        let listed = folder.join(name);
        if is_old_file && !listed.exists() && unmoved.exists() { unmoved } else { listed }
    };
    Ok(names.into_iter().map(locate).collect())
}

fn only_manifest_in(dir: &Path) -> Answer<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(|error| unreadable(dir, &error))? {
        let entry = entry.map_err(|error| unreadable(dir, &error))?;
        let is_temporary = entry.file_name().to_string_lossy().starts_with("temp-");
        if entry.path().is_file() && is_manifest_or_directory(&entry.path()) && !is_temporary {
            found.push(entry.path());
        }
    }
    match <[PathBuf; 1]>::try_from(found) {
        Ok([manifest]) => Ok(manifest),
        Err(found) => Err(Fail::text(format!(
            "ERR {} is a directory with {} manifests of append-only files: name one file",
            dir.display(),
            found.len()
        ))),
    }
}

pub(crate) fn unreadable(path: &Path, error: &std::io::Error) -> Fail {
    Fail::text(format!("ERR {} cannot be read: {error}", path.display()))
}

#[cfg(test)]
mod tests;
