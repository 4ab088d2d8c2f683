//! Decides what a start does about the dumps and append-only files that it finds. It changes nothing.
//!
//! 1. A new database loads the newest data. If the files do not show which that is, the start is refused.
//! 2. Any other database starts only if it [knows](super::known) every file. A file's time cannot excuse it:
//!    the final dump of a move is older than the last write of a practice move.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nokv_core::formats::redis::SYSTEM_LOAD;

use super::known::{Dump, Fingerprint, Known, files_in, fingerprint, with_data};
use super::start::{about, is_new, is_own_dump, wanted};
use crate::aof;
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::replication::follow::SYNC_FILE;
use crate::store::backend::{Backend, Table};

/// What a server does before it serves.
#[derive(Debug, Default)]
pub(crate) struct Start {
    /// The directory of `load`.
    pub dir: PathBuf,
    /// The name of the file to load.
    pub load: Option<String>,
    /// Append-only files that an earlier release has loaded or superseded without recording them.
    pub unrecorded: Vec<Fingerprint>,
}

/// The files of Redis in one directory.
pub(crate) struct Found {
    dir: PathBuf,
    dump: Option<PathBuf>,
    logs: Vec<PathBuf>,
}

impl Found {
    pub(crate) fn in_dir(dir: &Path, config: &Config) -> Answer<Self> {
        // Append-only files are in a directory since Redis 7.
        let mut logs = files_in(&dir.join(config.text_of("appenddirname")))?;
        logs.extend(with_data([dir.join(config.text_of("appendfilename"))])?);
        logs.sort();
        Ok(Self { dir: dir.to_owned(), dump: with_data([dir.join(&config.dump_file)])?.pop(), logs })
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.dump.iter().chain(&self.logs)
    }

    pub(crate) fn fingerprints(&self) -> Answer<Vec<Fingerprint>> {
        self.paths().map(|path| fingerprint(path)).collect()
    }

    /// Returns whether the dump was taken after the last write to the append-only files.
    fn is_dump_newest(&self) -> bool {
        let Some(dump) = &self.dump else { return false };
        let modified = |path: &PathBuf| path.metadata().and_then(|about| about.modified()).ok();
        // A copy changes the time of a file. The dump's own time stays, but has only whole seconds.
        let seconds = about(dump, b"ctime").and_then(|text| String::from_utf8(text).ok()?.parse().ok());
        let taken_before = seconds
            .and_then(|seconds: u64| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
            .and_then(|time| time.checked_add(Duration::from_secs(1)));
        let (Some(taken_before), Some(written)) = (taken_before, modified(dump)) else { return false };
        self.logs.iter().all(|log| modified(log).is_some_and(|time| time < taken_before.min(written)))
    }
}

/// Decides what the server loads.
///
/// # Errors
/// It must not start beside the files that it has found, a file is unreadable, or a storage error.
pub(crate) fn plan(backend: &dyn Backend, config: &Config) -> Answer<Start> {
    let interrupted = backend.get(Table::System, SYSTEM_LOAD)?.map(|row| row.value.into_vec());
    let is_resync = interrupted.as_deref() == Some(SYNC_FILE.as_bytes());
    if backend.is_shared() || config.dir.as_os_str().is_empty() || is_resync {
        let load = wanted(backend, &config.dir, &config.dump_file)?;
        return Ok(Start { dir: config.dir.clone(), load, unrecorded: Vec::new() });
    }

    let known = Known::of(backend)?;
    let mut places = vec![Found::in_dir(&config.dir, config)?];
    // On a replica, that `dir` may be the master's, whose files keep changing.
    if let Some(dir) = &config.overridden_dir
        && config.replicated.master.is_none()
        && !known.has_followed
    {
        places.push(Found::in_dir(dir, config)?);
    }
    places.retain(|found| found.paths().next().is_some());

    if interrupted.is_none() && !is_new(backend)? {
        let mut unrecorded = Vec::new();
        for found in &places {
            unrecorded.extend(require_known(found, &known, config)?);
        }
        return Ok(Start { dir: config.dir.clone(), load: None, unrecorded });
    }

    let (dir, load) = match &places[..] {
        [] => (&config.dir, wanted(backend, &config.dir, &config.dump_file)?),
        [found] if interrupted.is_some() => (&found.dir, resumed_load(backend, found, config)?),
        [found] => (&found.dir, first_load(backend, found, config)?),
        [first, second, ..] => {
            return Err(Fail::text(format!(
                "ERR both {} and {} have data files of Redis: move those of one away, and the others are loaded",
                first.dir.display(),
                second.dir.display()
            )));
        }
    };
    Ok(Start { dir: dir.clone(), load, unrecorded: Vec::new() })
}

/// Returns the append-only files to load with an explicit `appendonly yes`, as Redis does.
fn chosen_logs(found: &Found, config: &Config) -> Answer<Option<String>> {
    let name = if aof::is_enabled(config) { aof::wanted(&found.dir, config)? } else { None };
    match &found.dump {
        // NoKV never updates those files, so its own dump may be months ahead of them.
        Some(dump) if name.is_some() && is_own_dump(dump) => Err(Fail::text(format!(
            "ERR {} was written by NoKV, and Redis's append-only files are beside it: move the older away",
            dump.display()
        ))),
        _ => Ok(name),
    }
}

fn first_load(backend: &dyn Backend, found: &Found, config: &Config) -> Answer<Option<String>> {
    if let Some(name) = chosen_logs(found, config)? {
        return Ok(Some(name));
    }
    let dump = wanted(backend, &found.dir, &config.dump_file)?;
    if found.logs.is_empty() || found.is_dump_newest() {
        return Ok(dump);
    }
    let Some(logs) = aof::wanted(&found.dir, config)? else { return Ok(dump) };
    if dump.is_none() && config.appendonly {
        return Ok(Some(logs));
    }

    let without = if dump.is_some() { "to load the dump" } else { "to start empty" };
    Err(Fail::text(format!(
        "ERR the append-only files of Redis in {} may have writes that no dump has: to load them, start with \
         --appendonly yes; {without}, move {} away",
        found.dir.display(),
        logs.split('/').nth(1).unwrap_or(&logs)
    )))
}

fn resumed_load(backend: &dyn Backend, found: &Found, config: &Config) -> Answer<Option<String>> {
    if let Some(name) = chosen_logs(found, config)? {
        return Ok(Some(name));
    }
    // Only the operator's explicit choice replaces an unfinished load of append-only files by the dump.
    let name = wanted(backend, &found.dir, &config.dump_file)?;
    if name.as_deref().is_some_and(aof::is_name) && !config.appendonly && found.dump.is_some() {
        return Ok(Some(config.dump_file.clone()));
    }
    Ok(name)
}

/// Refuses any file that the database does not know. Returns [`Start::unrecorded`].
fn require_known(found: &Found, known: &Known, config: &Config) -> Answer<Vec<Fingerprint>> {
    let has_had_logs =
        known.is_incomplete && (aof::is_enabled(config) || found.dump.is_none() || found.is_dump_newest());
    let mut unrecorded = Vec::new();
    for path in found.paths() {
        let file = fingerprint(path)?;
        let is_log = found.dump.as_ref() != Some(path);
        if known.has(&file) || (!is_log && known.expects(&Dump::of(path, path)?)) {
            continue;
        }
        if is_log && has_had_logs {
            unrecorded.push(file);
            continue;
        }

        let folder = path.parent().filter(|folder| *folder != found.dir);
        return Err(Fail::text(format!(
            "ERR {0} has data that this database has not read: to serve the database as it is, move {0} away; to \
             serve that data instead, move it into an empty directory, and start there with --dir",
            folder.unwrap_or(path).display()
        )));
    }
    Ok(unrecorded)
}

#[cfg(test)]
mod tests;
