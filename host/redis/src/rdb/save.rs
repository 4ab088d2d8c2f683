//! SAVE and BGSAVE: a thread writes `dump.rdb` from a view of the store, and nobody else waits.
//!
//! ```text
//! a. `dump.rdb.tmp` written and synced     crash: the next save writes it anew
//! b. renamed to `dump.rdb`                 crash: the old file or the new one, each whole
//! c. the directory synced
//! ```
//! What is durable here is the database itself, synced before a. The file is for others.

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

use super::dump::{Source, Written, not_written, write};
use super::start::note_started;
use crate::commands::Call;
use crate::commands::args::is;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::exec::{Server, now_ms};
use crate::server::state::State;
use crate::store::backend::Backend;
use crate::store::keyspace::Keyspace;

const BUFFER_BYTES: usize = 256 << 10;
const RUNNING: Fail = Fail::of("ERR Background save already in progress");

/// A thread that writes.
struct Running {
    thread: JoinHandle<()>,
    result: Receiver<Answer<Written>>,
    stop: Arc<AtomicBool>,
    since: Instant,
    /// The last write that it sees.
    seq: u64,
}

/// What SAVE and BGSAVE are at, and what came of the last one.
#[derive(Default)]
pub struct Saver {
    running: Option<Running>,
    /// Clients that wait for it.
    waiting: Vec<u64>,
    /// Another one is to follow.
    is_wanted: bool,
    /// Why the last one failed.
    pub failure: Option<String>,
    /// When the last good one ended, in Unix seconds; 0: there was none.
    pub at_unix: u64,
    /// The last write that it has.
    pub seq: u64,
    /// How long the last one took, in seconds.
    pub seconds: Option<u64>,
    /// Good ones.
    pub saves: u64,
    /// Always 0: every type has a form in a dump.
    pub left_out: u64,
}

impl Saver {
    /// Since when one runs.
    pub fn running_since(&self) -> Option<Instant> {
        self.running.as_ref().map(|running| running.since)
    }

    /// One runs, or is about to.
    pub const fn is_busy(&self) -> bool {
        self.running.is_some() || self.is_wanted
    }

    /// Ends the thread; what it wrote is of no use.
    pub fn stop(&mut self) {
        self.is_wanted = false;
        if let Some(running) = self.running.take() {
            running.stop.store(true, Ordering::Relaxed);
            // It says that it was stopped.
            let _ = running.thread.join();
        }
    }
}

/// Writes `source` to `path`, so that there is always a whole file or none.
///
/// # Errors
/// What the store or the system says.
pub fn write_file(source: &Source, path: &Path, stop: &AtomicBool) -> Answer<Written> {
    write_via(source, path, ".tmp", stop)
}

/// As [`write_file`]. The temporary file has the name of `path` with `suffix`.
fn write_via(source: &Source, path: &Path, suffix: &str, stop: &AtomicBool) -> Answer<Written> {
    let failed = |error: std::io::Error| not_written(&error);
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    let temporary = PathBuf::from(name);
    let written = File::create(&temporary).map_err(failed).and_then(|file| {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let written = write(source, &mut out, stop)?;
        // ORDER: the bytes before the name.
        out.get_ref().sync_all().map_err(failed)?;
        std::fs::rename(&temporary, path).map_err(failed)?;
        Ok(written)
    });
    if written.is_err() {
        // What is left is written over by the next one.
        let _ = std::fs::remove_file(&temporary);
        return written;
    }
    sync_dir(path.parent()).map_err(failed)?;
    written
}

/// Makes names in a directory durable, as the engine does it: also where the file system syncs no single directory.
///
/// # Errors
/// What the system says.
pub fn sync_dir(dir: Option<&Path>) -> std::io::Result<()> {
    let dir = dir.unwrap_or(Path::new(""));
    match dir.to_str() {
        Some(dir) => StdFs::new().sync_dir(dir).map_err(std::io::Error::other),
        // The engine takes no such names.
        None => File::open(dir)?.sync_all(),
    }
}

/// Starts the thread; false if there is nothing that it could do.
fn start(keys: &mut Keyspace, state: &mut State) -> Answer<bool> {
    let dir = &state.config.dir;
    // Without a directory there is no place for a file.
    if dir.as_os_str().is_empty() {
        return Ok(false);
    }
    let path = dir.join(&state.config.dump_file);
    let now = keys.now();
    let Some(mut source) = Source::new(keys, now)? else { return Ok(false) };
    source.target = state.config.rdb_target();
    // The directory of a database has one server, but gateways may share theirs.
    let suffix = if keys.is_remote() { format!(".{}.tmp", state.run_id) } else { ".tmp".to_owned() };
    if !keys.is_remote() {
        note_started(keys)?;
    }
    let backend: Arc<dyn Backend> = keys.txn().backend().clone();
    let (seq, stop) = (backend.seq(), Arc::new(AtomicBool::new(false)));
    let told = stop.clone();
    let (sender, result) = channel();
    let done = state.jobs.done.clone();
    let run = move || {
        let written =
            backend.sync().map_err(Fail::from).and_then(|_| write_via(&source, &path, &suffix, &told));
        // What the store gave goes before anybody hears of it.
        drop((source, backend));
        let _ = sender.send(written);
        done.notify_one();
    };
    let thread = std::thread::Builder::new()
        .name("nokv-redis-save".to_owned())
        .spawn(run)
        .map_err(|error| not_written(&error))?;
    state.saver.running = Some(Running { thread, result, stop, since: Instant::now(), seq });
    Ok(true)
}

/// `SAVE`: answers when the file is there. Other clients go on.
///
/// # Errors
/// One runs already; what the store says.
pub fn save(call: &mut Call<'_>) -> Answer<Reply> {
    if call.state.saver.is_busy() {
        return Err(RUNNING);
    }
    if !start(call.keys, call.state)? {
        call.keys.txn().backend().sync()?;
        sync(call);
        return Ok(Reply::Ok);
    }
    let reply = call.wait_for(&[], 0.0, Reply::Ok);
    let id = call.client.borrow().id;
    call.state.saver.waiting.push(id);
    Ok(reply)
}

/// `BGSAVE [SCHEDULE]`.
///
/// # Errors
/// One runs already; what the store says.
pub fn bgsave(call: &mut Call<'_>) -> Answer<Reply> {
    let is_scheduled = match call.args {
        [_] => false,
        [_, word] if is(word, "schedule") => true,
        _ => return Err(Fail::SYNTAX),
    };
    if call.state.saver.is_busy() {
        if !is_scheduled {
            return Err(RUNNING);
        }
        call.state.saver.is_wanted = true;
        return Ok(Reply::Status("Background saving scheduled".into()));
    }
    if call.in_exec {
        // What the transaction writes is to be in it.
        call.state.saver.is_wanted = true;
    } else if !start(call.keys, call.state)? {
        sync(call);
    }
    Ok(Reply::Status("Background saving started".into()))
}

/// Asks for a sync of the database.
pub fn sync(call: &Call<'_>) {
    if let Some(sync) = &call.state.sync {
        sync.now();
    }
}

impl Server {
    /// Looks whether a file is written, tells those who wait, and starts the one that is to follow.
    pub fn look_at_saver(&mut self) {
        let saver = &mut self.state.saver;
        let result = saver.running.as_ref().map(|running| running.result.try_recv());
        if let Some(result @ (Ok(_) | Err(TryRecvError::Disconnected))) = result
            && let Some(running) = saver.running.take()
        {
            let (seconds, seq) = (running.since.elapsed().as_secs(), running.seq);
            let result = result.unwrap_or(Err(Fail::of("ERR the dump ended early")));
            saver.seconds = Some(seconds);
            saver.failure = result.as_ref().err().map(|fail| fail.line().into_owned());
            match &result {
                Ok(written) => {
                    (saver.at_unix, saver.seq) = (now_ms() / 1000, seq);
                    saver.saves += 1;
                    saver.left_out = written.left_out;
                    tracing::info!(keys = written.keys, bytes = written.bytes, "a dump is written");
                }
                Err(fail) => tracing::error!(error = %fail.line(), "no dump was written"),
            }
            for id in std::mem::take(&mut saver.waiting) {
                let reply = match &result {
                    Ok(_) => Reply::Ok,
                    Err(fail) => Reply::Error(fail.line().into_owned().into()),
                };
                if let Some(client) = self.state.clients.get(&id).cloned() {
                    self.state.stop_waiting(&client, Some(reply));
                }
            }
        }
        // A dump of a half-loaded database must not replace the last good one.
        let may_start = self.state.saver.running.is_none() && self.state.loading.is_none();
        if may_start && std::mem::take(&mut self.state.saver.is_wanted) {
            self.begin();
            let started = start(&mut self.keys, &mut self.state).and_then(|_| self.took_out());
            if let Err(fail) = started {
                self.state.saver.failure = Some(fail.line().into_owned());
            }
        }
    }
}
