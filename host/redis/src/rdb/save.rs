//! `SAVE` and `BGSAVE`: a background thread writes `dump.rdb` from a snapshot, without blocking other
//! clients.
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
use std::time::Instant;

use nokv_core::vfs::Vfs;
use nokv_db::StdFs;
use nokv_db::internal::BulkFile;

use super::admitted::Admitted;
use super::dump::{Source, Written, not_written, write};
use super::install::install;
use super::outdated::Watched;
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

/// A save in progress.
struct Running {
    thread: JoinHandle<()>,
    /// The statistics and the finished file.
    result: Receiver<Answer<(Written, Watched)>>,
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
    /// The dump that is to be renamed once it is outdated.
    pub(super) watched: Option<Watched>,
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
    pub fn running_since(&self) -> Option<Instant> {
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

/// Writes `source` to `path` atomically, through a temporary file that is named `path` plus `suffix`.
fn write_via(source: &Source, path: &Path, suffix: &str, stop: &AtomicBool) -> Answer<(Written, Watched)> {
    let failed = |error: std::io::Error| not_written(&error);
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    let temporary = PathBuf::from(name);
    let written = create_private(&temporary).map_err(failed).and_then(|file| {
        let dir = path.parent().unwrap_or(Path::new(""));
        let admitted = Admitted::new(BulkFile::new(file), &source.backend, dir, stop);
        admitted.prepare().map_err(failed)?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, admitted);
        let written = write(source, &mut out, stop)?;
        // ORDER: sync the contents before the rename.
        out.get_ref().out.file.sync_all().map_err(failed)?;
        let file = install(&source.backend, &temporary, path)?;
        Ok((written, Watched::just_written(path.to_owned(), file, source.backend.is_shared())))
    });
    if written.is_err() {
        // If removal fails, the next save overwrites the file.
        let _ = std::fs::remove_file(&temporary);
    }
    written
}

/// Creates an empty file that only its owner can read.
pub(crate) fn create_private(path: &Path) -> std::io::Result<File> {
    // A file left by a crash would keep its mode. If it cannot be removed, it is overwritten.
    if path.is_file() {
        let _ = std::fs::remove_file(path);
    }
    nokv_db::internal::owner_only::file().read(true).write(true).create(true).truncate(true).open(path)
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
fn start(keys: &mut Keyspace, state: &mut State) -> Answer<bool> {
    let dir = state.dir().map_err(|error| not_written(&error))?;
    if dir.as_os_str().is_empty() {
        return Ok(false);
    }
    let path = dir.join(&state.config.dump_file);
    let now = keys.now();
    let Some(mut source) = Source::new(keys, now)? else { return Ok(false) };
    source.target = state.config.rdb_target;

    // Several gateways may share one `dir`, so each uses its own temporary file. An embedded database has one
    // server.
    let suffix = if keys.is_shared() { format!(".{}.tmp", state.run_id) } else { ".tmp".to_owned() };

    let backend: Arc<dyn Backend> = keys.txn().backend().clone();
    let seq = backend.seq();
    let stop = Arc::new(AtomicBool::new(false));
    let stop_flag = stop.clone();
    let (sender, result) = channel();
    let done = state.jobs.done.clone();

    let run = move || {
        let written =
            backend.sync().map_err(Fail::from).and_then(|_| write_via(&source, &path, &suffix, &stop_flag));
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
        Some(Running { thread, result, stop, since: Instant::now(), seq, changes });
    Ok(true)
}

/// `SAVE`: replies once the file is written. Other clients are not blocked.
///
/// # Errors
/// A save is already in progress, or a storage error.
pub fn save(call: &mut Call<'_>) -> Answer<Reply> {
    if call.state.persistence.saver.is_busy() {
        return Err(RUNNING);
    }
    if !start(call.keys, call.state)? {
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
pub fn bgsave(call: &mut Call<'_>) -> Answer<Reply> {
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
    } else if !start(call.keys, call.state)? {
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

impl Server {
    /// Completes a finished save, replies to its clients, and starts a scheduled one.
    pub fn look_at_saver(&mut self) {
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
            saver.failure = result.as_ref().err().map(|fail| fail.line().into_owned());
            match &result {
                Ok((written, _)) => {
                    saver.at_unix = now_ms() / 1000;
                    saver.seq = seq;
                    saver.changes -= running.changes;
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
            if let Ok((_, watched)) = result {
                self.state.persistence.saver.watched = Some(watched);
                self.note_overridden_dump();
            }
        }

        // A dump of a half-loaded database must not replace the last good one.
        let may_start =
            self.state.persistence.saver.running.is_none() && self.state.persistence.loading.is_none();
        if may_start && std::mem::take(&mut self.state.persistence.saver.is_wanted) {
            self.begin();
            let started = start(&mut self.keys, &mut self.state).and_then(|_| self.commit_deletions());
            if let Err(fail) = started {
                self.state.persistence.saver.failure = Some(fail.line().into_owned());
            }
        }
    }
}
