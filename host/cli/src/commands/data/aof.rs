//! `nokv import` of Redis's append-only files.
//!
//! Their commands must not meet the keys that the target already has: `INCR` would add to them, and
//! `FLUSHALL` would erase them. So they run in a temporary database, whose dump is then imported. Nothing is
//! stored from damaged files.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nokv_db::{Db, Options};
use nokv_redis::aof::{self, Replay};
use nokv_redis::fail::{Answer, Fail};
use nokv_redis::rdb::dump;
use nokv_redis::rdb::file::{Outcome, SKIP_ADVICE};
use nokv_redis::rdb::start::Progress;
use nokv_redis::store::embedded::on_files;
use nokv_redis::store::keyspace::Keyspace;
use nokv_server::memory::Budget;

use super::args;
use super::rdb::{NOTHING_STORED, Started, failed, now_ms};
use super::rereadable::Rereadable;
use crate::output::meter::Meter;
use crate::output::progress::Unit;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Whether `path` is a manifest, or a directory with a file of such a name.
pub(super) fn is_directory(path: &Path) -> bool {
    let is_manifest = |path: &Path| path.is_file() && aof::is_manifest_or_directory(path);
    is_manifest(path)
        || std::fs::read_dir(path).into_iter().flatten().flatten().any(|entry| is_manifest(&entry.path()))
}

/// Fails if a manifest beside `file` lists it with further writes, which an import of `file` would lack.
pub(super) fn refuse_part(file: &Path) -> Result<()> {
    let folder = Path::new(".").join(file.parent().unwrap_or(Path::new("")));
    if !is_directory(&folder) {
        return Ok(());
    }
    let name = file.display().to_string();
    let listed = aof::files_of(&folder).map_err(|fail| {
        Failure::new(
            fail.line().trim_start_matches("ERR "),
            &name,
            "to import this file alone, copy it elsewhere",
        )
    })?;

    let (own, others): (Vec<_>, Vec<_>) =
        listed.iter().partition(|part| part.file_name() == file.file_name());
    let is_empty = |part: &&PathBuf| part.metadata().is_ok_and(|about| about.len() == 0);
    if own.is_empty() || others.iter().all(is_empty) {
        return Ok(());
    }
    let next =
        format!("{NOTHING_STORED}; import its directory for all, or copy the file elsewhere for this part");
    Err(Failure::new("the manifest beside this file lists it as only a part of the data", name, next))
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn import_aof_directory(&mut self, dir: &Path, args: &args::Import) -> Result<()> {
        let name = args.file.display().to_string();
        let started = Started::now(&args.file)?;
        self.import_replayed(dir, args, name, &started, |replay| {
            Ok(replay.files(&aof::files_of(&args.file)?)?)
        })
    }

    pub(super) fn import_aof_file(
        &mut self,
        dir: &Path,
        args: &args::Import,
        input: &Rereadable,
        started: &Started,
    ) -> Result<()> {
        let open = || input.open().map(|source| source.reader).map_err(|failure| Fail::text(failure.what));
        self.import_replayed(dir, args, input.name.clone(), started, |replay| replay.file(&open, true))
    }

    fn import_replayed(
        &mut self,
        dir: &Path,
        args: &args::Import,
        name: String,
        started: &Started,
        read: impl FnOnce(&mut Replay<'_>) -> Outcome<()>,
    ) -> Result<()> {
        args.service.start_log()?;

        let no_space = |error: &dyn std::fmt::Display| {
            let what = format!("the temporary copy of the data cannot be written: {error}");
            Failure::new(what, &name, format!("{NOTHING_STORED}; set TMPDIR to a directory with more space"))
        };
        let scratch = crate::store::db::private_temporary_dir().map_err(|error| no_space(&error))?;
        let mut options = Options { keep_expired: true, ..Options::new(scratch.path()) };
        nokv_server::memory::fit_to_cgroup(&mut options);
        let db = Db::open(options).map_err(|error| no_space(&error))?;

        let progress = Progress::default();
        let replayed = with_meter(&progress, || {
            let keys = Keyspace::open(on_files(db.clone()).map_err(Fail::from)?, now_ms())?;
            let config = Replay::import_config(args.skip_unsupported);
            let mut replay = Replay::new(keys, &config, limits(), &progress)?;
            read(&mut replay)?;
            Ok(replay.finish())
        });
        let (mut keys, replayed) = replayed.map_err(|trouble| {
            // The replay is that of a server, but an import has no settings.
            let mut failure = failed(&trouble, &name, NOTHING_STORED);
            failure.what = failure.what.replace(SKIP_ADVICE, "--skip-unsupported skips such keys");
            failure
        })?;
        if let Some(cut) = &replayed.cut {
            self.note(cut)?;
        }

        let dump = dump_of(&mut keys).map_err(|fail| no_space(&fail.line()))?;
        drop(keys);
        db.close().map_err(|error| no_space(&error))?;
        drop(scratch);
        self.store_dump(dir, args, &Rereadable::of_file(dump, name), started)
    }
}

/// In a cgroup, a command gets a fifth of the memory: it may briefly take twice that, and the database has half.
fn limits() -> aof::Limits {
    let mut limits = aof::Limits::default();
    if let Budget::Cgroup(bytes) = Budget::new(None) {
        limits.request_bytes = limits.request_bytes.min(usize::try_from(bytes / 5).unwrap_or(usize::MAX));
    }
    limits
}

fn dump_of(keys: &mut Keyspace) -> Answer<std::fs::File> {
    let unwritten = |error: std::io::Error| Fail::text(error.to_string());
    let file = tempfile::tempfile().map_err(unwritten)?;
    let source = dump::Source::new(keys, now_ms())?.ok_or(Fail::of("ERR this store has no snapshots"))?;
    let mut out = BufWriter::new(&file);
    dump::write(&source, &mut out, &AtomicBool::new(false))?;
    out.flush().map_err(unwritten)?;
    drop(out);
    Ok(file)
}

/// Runs `work`, and shows how many bytes it has read.
fn with_meter<T>(progress: &Progress, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    std::thread::scope(|scope| {
        let (_working, ended) = channel::<()>();
        scope.spawn(move || {
            let mut meter = Meter::new("replay", Unit::Bytes);
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                meter.at(progress.bytes.load(Ordering::Relaxed), None);
            }
        });
        work()
    })
}
