//! `SAVE`, `BGSAVE` and the save points: a background thread writes `dump.rdb` from a snapshot, without blocking
//! other clients.
//!
//! The dump is written and synced as `dump.rdb.tmp`, which the next save overwrites after a crash. Then
//! `install` gives it its name.
//!
//! Durability comes from the database itself, which is synced first. The file is only an export.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_core::vfs::Vfs;
use nokv_db::StdFs;
use nokv_db::internal::BulkFile;
use nokv_db::internal::create::{Readers, fresh_file};

use super::admitted::Admitted;
use super::dump::{Source, Written, not_written, write};
use super::install::{install, require_of_gateway, require_replaceable};
use super::own::OwnDump;
use super::points::{self, Since};
use crate::commands::Call;
use crate::commands::args::is;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::clients::client::Unblock;
use crate::server::clock::now_ms;
use crate::server::state::Server;
use crate::server::state::State;
use crate::store::backend::Backend;
use crate::store::keyspace::Keyspace;

const BUFFER_BYTES: usize = 256 << 10;
const RUNNING: Fail = Fail::of("ERR Background save already in progress");

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Request,
    SavePoint,
}

/// A save in progress.
struct Running {
    thread: JoinHandle<()>,
    result: Receiver<Answer<Written>>,
    path: PathBuf,
    cause: Cause,
    stop: Arc<AtomicBool>,
    since: Instant,
    /// The seq of the last write in the snapshot.
    seq: u64,
    /// [`Saver::changes`] when the snapshot was taken.
    changes: u64,
}

/// The state of `SAVE` and `BGSAVE`, and the result of the last save.
#[derive(Default)]
pub struct Saver {
    running: Option<Running>,
    /// Clients blocked in `SAVE`.
    waiting: Vec<u64>,
    /// A save is scheduled.
    is_wanted: bool,
    pub(super) own: Option<OwnDump>,
    /// The dump may lack writes that `changes` does not count: those before a start, or of other gateways.
    pub(crate) may_lack_writes: bool,
    /// When the last successful save ended, or else when the server first looked.
    saved_at: Option<Instant>,
    /// When the last save ended, and how long it took.
    tried: Option<(Instant, Duration)>,
    /// The failure of the dump that a signal has asked for, with which the server is to end.
    pub(crate) failure_at_stop: Option<String>,
    /// See [`Server::stale_dump`].
    pub(crate) stale: Option<String>,
    /// The error of the last save, if it failed.
    pub failure: Option<String>,
    /// When the last successful save ended, in Unix seconds; 0 if none.
    pub at_unix: u64,
    /// The seq of the last write in that save.
    pub seq: u64,
    /// The committed changes since the snapshot of that save, or since startup.
    pub changes: u64,
    /// The duration of the last save, in seconds.
    pub seconds: Option<u64>,
    /// The number of successful saves.
    pub saves: u64,
    /// Keys omitted from the last dump. Always 0, because every type has an RDB encoding.
    pub left_out: u64,
}

impl Saver {
    /// The start time of the running save, if any.
    pub(crate) fn running_since(&self) -> Option<Instant> {
        self.running.as_ref().map(|running| running.since)
    }

    /// Returns whether a save is running or scheduled.
    pub const fn is_busy(&self) -> bool {
        self.running.is_some() || self.is_wanted
    }

    /// Asks for a save that starts after any running one.
    pub(crate) const fn schedule(&mut self) {
        self.is_wanted = true;
    }

    /// Like [`Saver::schedule`], but does not wait for a save that nobody has asked for.
    pub(crate) fn schedule_at_once(&mut self) {
        if self.running.as_ref().is_some_and(|running| running.cause == Cause::SavePoint) {
            self.stop();
        }
        self.schedule();
    }

    /// Returns whether the directory has a dump of this server, or is about to get one.
    pub(crate) fn has_dump(&self) -> bool {
        self.is_busy() || self.own.as_ref().is_some_and(OwnDump::is_present)
    }

    /// Returns whether the dump has all writes.
    pub(crate) fn is_current(&self) -> bool {
        self.changes == 0 && !self.may_lack_writes && self.own.as_ref().is_none_or(OwnDump::is_present)
    }

    fn is_due(&mut self, save_points: &[(i64, i64)]) -> bool {
        let success = self.saved_at.get_or_insert_with(Instant::now).elapsed();
        let (attempt, took) = self.tried.map_or((success, Duration::ZERO), |(at, took)| (at.elapsed(), took));
        let since = Since { changes: self.changes.max(self.may_lack_writes.into()), success, attempt };
        points::is_due(save_points, since, took, self.failure.is_some())
    }

    #[cfg(test)]
    pub(super) fn pretend_to_rest(&mut self) {
        self.saved_at = Some(Instant::now() - Duration::from_secs(1));
        self.tried = None;
    }

    /// Cancels any running or scheduled save and joins its thread.
    pub fn stop(&mut self) {
        self.is_wanted = false;
        if let Some(running) = self.running.take() {
            running.stop.store(true, Ordering::Relaxed);
            // The result of a cancelled save is irrelevant.
            let _ = running.thread.join();
        }
    }
}

/// Writes `source` to `path` atomically, through the file `temporary`.
fn write_via(
    source: &Source,
    path: &Path,
    temporary: &Path,
    cause: Cause,
    stop: &AtomicBool,
) -> Answer<Written> {
    require_replaceable(&*source.backend, path)?;
    if cause == Cause::SavePoint && source.is_saved_by_gateway {
        require_of_gateway(path)?;
    }
    let failed = |error: std::io::Error| not_written(&error);
    let written = create_file(temporary).map_err(failed).and_then(|file| {
        let dir = path.parent().unwrap_or(Path::new(""));
        let mut admitted = Admitted::new(BulkFile::new(file), &source.backend, dir, stop);
        match cause {
            Cause::Request => admitted.prepare().map_err(failed)?,
            Cause::SavePoint => admitted.yield_to_writers(),
        }
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, admitted);
        let written = write(source, &mut out, stop)?;
        // ORDER: sync the contents before the rename.
        out.get_ref().out.file.sync_all().map_err(failed)?;
        install(&source.backend, temporary, path).map(|()| written)
    });
    if written.is_err() {
        // If removal fails, the next save replaces the file.
        let _ = std::fs::remove_file(temporary);
    }
    written
}

/// The file that a standalone server writes before it becomes the dump `path`.
pub(crate) fn temporary_of(path: &Path) -> PathBuf {
    path.with_added_extension("tmp")
}

/// Creates an empty file for data, in place of one that a crash has left.
pub(crate) fn create_file(path: &Path) -> std::io::Result<File> {
    fresh_file(path, Readers::Group)
}

/// Syncs a directory as the engine does, including on file systems without directory fsync.
///
/// # Errors
/// An I/O error.
pub fn sync_dir(dir: Option<&Path>) -> std::io::Result<()> {
    let dir = dir.unwrap_or(Path::new(""));
    match dir.to_str() {
        Some(dir) => StdFs::new().sync_dir(dir).map_err(std::io::Error::other),
        // The engine accepts only UTF-8 paths.
        None => File::open(dir)?.sync_all(),
    }
}

/// Starts the save thread. Returns false if `dir` is unset or the store has no views.
fn start(keys: &mut Keyspace, state: &mut State, cause: Cause) -> Answer<bool> {
    let dir = state.dir().map_err(|error| not_written(&error))?;
    if dir.as_os_str().is_empty() {
        return Ok(false);
    }
    let path = dir.join(&state.config.dump_file);
    let now = keys.now();
    let Some(mut source) = Source::new(keys, now)? else { return Ok(false) };
    source.target = state.config.rdb_target;
    source.is_saved_by_gateway = keys.is_shared();

    // Several gateways may share one `dir`, so each uses its own temporary file. An embedded database has one
    // server.
    let temporary =
        temporary_of(&if keys.is_shared() { path.with_added_extension(&state.run_id) } else { path.clone() });

    let backend: Arc<dyn Backend> = keys.txn().backend().clone();
    let seq = backend.seq();
    let stop = Arc::new(AtomicBool::new(false));
    let stop_flag = stop.clone();
    let (sender, result) = channel();
    let done = state.jobs.done.clone();

    let target = path.clone();
    let run = move || {
        let written = backend
            .sync()
            .map_err(Fail::from)
            .and_then(|_| write_via(&source, &target, &temporary, cause, &stop_flag));
        // Release the snapshot and the backend before reporting completion.
        drop((source, backend));
        let _ = sender.send(written);
        done.notify_one();
    };

    let thread = std::thread::Builder::new()
        .name("nokv-redis-save".to_owned())
        .spawn(run)
        .map_err(|error| not_written(&error))?;
    let changes = state.persistence.saver.changes;
    state.persistence.saver.running =
        Some(Running { thread, result, path, cause, stop, since: Instant::now(), seq, changes });
    Ok(true)
}

/// `SAVE`: replies once the file is written. Other clients are not blocked.
///
/// # Errors
/// A save is already in progress, or a storage error.
pub(crate) fn save(call: &mut Call<'_>) -> Answer<Reply> {
    if call.state.persistence.saver.is_busy() {
        return Err(RUNNING);
    }
    if !start(call.keys, call.state, Cause::Request)? {
        call.keys.txn().backend().sync()?;
        sync(call);
        return Ok(Reply::Ok);
    }
    let reply = call.wait(0.0, Reply::Ok);
    let id = call.client.borrow().id;
    call.state.persistence.saver.waiting.push(id);
    Ok(reply)
}

/// `BGSAVE [SCHEDULE]`.
///
/// # Errors
/// A syntax error, a save already in progress, or a storage error.
pub(crate) fn bgsave(call: &mut Call<'_>) -> Answer<Reply> {
    let is_scheduled = match call.args {
        [_] => false,
        [_, word] if is(word, "schedule") => true,
        _ => return Err(Fail::SYNTAX),
    };
    if call.state.persistence.saver.is_busy() {
        if !is_scheduled {
            return Err(RUNNING);
        }
        call.state.persistence.saver.is_wanted = true;
        return Ok(Reply::Status("Background saving scheduled".into()));
    }
    if call.in_exec {
        // Start after the commit, so that the dump includes the transaction's writes.
        call.state.persistence.saver.is_wanted = true;
    } else if !start(call.keys, call.state, Cause::Request)? {
        sync(call);
    }
    Ok(Reply::Status("Background saving started".into()))
}

/// Asks for a sync of the database.
pub fn sync(call: &Call<'_>) {
    if let Some(sync) = &call.state.persistence.sync {
        sync.now();
    }
}

impl State {
    /// Returns whether the server writes dumps by itself.
    pub(crate) fn has_save_points(&self) -> bool {
        !self.config.save.is_empty() && !self.config.dir.as_os_str().is_empty()
    }
}

impl Server {
    /// Completes a finished save, replies to its clients, and starts one that is scheduled or due.
    pub(crate) fn look_at_saver(&mut self) {
        self.complete_save();

        // A dump of a half-loaded database must not replace the last good one.
        let has_points = self.state.has_save_points() && !self.state.is_stopping();
        let saver = &mut self.state.persistence.saver;
        if saver.running.is_some() || self.state.persistence.loading.is_some() {
            return;
        }
        let cause = if std::mem::take(&mut saver.is_wanted) {
            Cause::Request
        } else if has_points && saver.is_due(&self.state.config.save) {
            Cause::SavePoint
        } else {
            return;
        };

        saver.tried = Some((Instant::now(), Duration::ZERO));
        self.begin();
        let started = start(&mut self.keys, &mut self.state, cause).and_then(|_| self.commit_deletions());
        if let Err(fail) = started {
            tracing::error!(error = self.state.access.loggable(&fail.line()), "no dump was written");
            self.state.persistence.saver.failure = Some(fail.line().into_owned());
        }
    }

    fn complete_save(&mut self) {
        let result = self.state.persistence.saver.running.as_ref().map(|running| running.result.try_recv());
        let logged = match &result {
            Some(Ok(Err(fail))) => Some(self.state.access.loggable(&fail.line()).to_owned()),
            _ => None,
        };
        let saver = &mut self.state.persistence.saver;
        if let Some(result @ (Ok(_) | Err(TryRecvError::Disconnected))) = result
            && let Some(running) = saver.running.take()
        {
            let seconds = running.since.elapsed().as_secs();
            let seq = running.seq;
            let result = result.unwrap_or(Err(Fail::of("ERR the dump ended early")));
            saver.seconds = Some(seconds);
            saver.tried = Some((Instant::now(), running.since.elapsed()));
            saver.failure = result.as_ref().err().map(|fail| fail.line().into_owned());
            match &result {
                Ok(written) => {
                    saver.at_unix = now_ms() / 1000;
                    saver.saved_at = Some(Instant::now());
                    saver.may_lack_writes = self.keys.is_shared();
                    saver.seq = seq;
                    saver.changes = saver.changes.saturating_sub(running.changes);
                    saver.saves += 1;
                    saver.left_out = written.left_out;
                    tracing::info!(keys = written.keys, bytes = written.bytes, "a dump is written");
                }
                Err(_) => tracing::error!(error = logged, "no dump was written"),
            }

            for id in std::mem::take(&mut saver.waiting) {
                let reply = match &result {
                    Ok(_) => Reply::Ok,
                    Err(fail) => Reply::Error(fail.line().into_owned().into()),
                };
                if let Some(client) = self.state.clients.by_id.get(&id).cloned() {
                    self.state.stop_waiting(&client, Unblock::With(reply));
                }
            }
            if result.is_ok() && !self.keys.is_shared() {
                self.state.persistence.saver.own = Some(OwnDump::new(running.path));
                self.state.persistence.saver.stale = self.stale_dump();
            }
        }
    }
}
