//! `BGREWRITEAOF`: a background thread removes deleted and overwritten data from the database's files.
//! The server's own dump is written again first.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use nokv_db::StdFs;
use nokv_db::internal::{dumps, remaining_copies};

use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::rdb::install::may_replace;
use crate::rdb::save::temporary_of;
use crate::resp::reply::Reply;
use crate::server::state::Server;

/// The thread of an erasure, and the flag that stops it.
struct ErasureRun {
    thread: JoinHandle<Answer<()>>,
    stop: Arc<AtomicBool>,
}

/// The state of `BGREWRITEAOF`.
#[derive(Default)]
pub(crate) struct Eraser {
    running: Option<ErasureRun>,
    /// Another run is to start. A running one does not cover what was deleted after its start.
    is_wanted: bool,
    pub(crate) has_failed: bool,
    /// The runs that have succeeded since the server started.
    pub(crate) completed: u64,
}

impl Eraser {
    /// Whether a run has been asked for and has not ended.
    pub(crate) const fn is_busy(&self) -> bool {
        self.running.is_some() || self.is_wanted
    }

    pub(crate) const fn is_scheduled(&self) -> bool {
        self.running.is_some() && self.is_wanted
    }

    /// Cancels the run, and joins its thread.
    pub(crate) fn stop(&mut self) {
        self.is_wanted = false;
        if let Some(ErasureRun { thread, stop }) = self.running.take() {
            stop.store(true, Ordering::Relaxed);
            drop(thread.join());
        }
    }

    fn note_end(&mut self, result: Answer<()>) {
        self.has_failed = result.is_err();
        self.completed += u64::from(result.is_ok());
        match result {
            Ok(()) => tracing::info!("deleted data has been erased from the files"),
            Err(fail) => tracing::error!(error = %fail.line(), "the erasure of deleted data has failed"),
        }
    }
}

/// Runs `BGREWRITEAOF`, which schedules an erasure. On a cluster it erases nothing: that is for
/// `nokv cluster erase`.
pub(crate) fn bgrewriteaof(call: &mut Call<'_>) -> Reply {
    crate::rdb::save::sync(call);
    let when =
        if call.in_exec || call.state.persistence.eraser.running.is_some() { "scheduled" } else { "started" };
    if !call.keys.is_shared() {
        let persistence = &mut call.state.persistence;
        persistence.eraser.is_wanted = true;
        if persistence.saver.has_dump() {
            persistence.saver.schedule_at_once();
        }
    }
    call.state.jobs.done.notify_one();
    Reply::Status(format!("Background append only file rewriting {when}").into())
}

impl Server {
    /// Completes a finished run, and starts a wanted one.
    pub(crate) fn poll_erasure(&mut self) {
        let eraser = &mut self.state.persistence.eraser;
        if let Some(ErasureRun { thread, .. }) = eraser.running.take_if(|run| run.thread.is_finished()) {
            eraser.note_end(thread.join().unwrap_or(Err(Fail::of("ERR the thread ended early"))));
        }
        if eraser.running.is_none()
            && eraser.is_wanted
            && !self.state.persistence.saver.is_busy()
            && !self.state.excludes_writers()
            && !self.are_writes_stopped()
            && std::mem::take(&mut self.state.persistence.eraser.is_wanted)
            && let Err(fail) = self.start_eraser()
        {
            self.state.persistence.eraser.note_end(Err(fail));
        }
    }

    fn start_eraser(&mut self) -> Answer<()> {
        // Popped elements and the pieces of unfinished commands must be deleted first.
        self.begin();
        let now = self.clock.unix_ms();
        self.without_blocking(|server| server.keys.sweep_all_stale_rows(now))?;
        let sweep = self.keys.take_cold_sweep();
        let backend = self.keys.txn().backend().clone();

        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let backlog = self.state.replication.erase_backlog();
        let dir = self.state.config.dir.to_string_lossy().into_owned();
        let saver = &self.state.persistence.saver;
        let is_dump_renewed = saver.failure.is_none() || !saver.has_dump();
        let dump = self.state.config.dir.join(&self.state.config.dump_file);
        let run = move || {
            if let Some(deleted) = backlog {
                let deleted =
                    deleted.blocking_recv().unwrap_or_else(|error| Err(std::io::Error::other(error)));
                deleted.map_err(|error| {
                    Fail::text(format!("ERR cannot delete the replication backlog: {error}"))
                })?;
            }
            sweep.map_or(Ok(()), |sweep| sweep())?;
            let mut copies = backend.erase(&|| stopped.load(Ordering::Relaxed))?;
            // The server's directory may be above the database's.
            if !dir.is_empty() {
                let names = Vec::from_iter(
                    copies.iter().map(|copy| Path::new(copy).file_name().map(ToOwned::to_owned)),
                );
                let is_new =
                    |dump: &String| !names.contains(&Path::new(dump).file_name().map(ToOwned::to_owned));
                copies.extend(dumps(&StdFs::new(), &dir)?.into_iter().filter(is_new));
            }
            if is_dump_renewed && may_replace(&*backend, &dump)? {
                // An unfinished one is of a save that began after the erasure.
                let own = [temporary_of(&dump), dump];
                copies.retain(|copy| own.iter().all(|own| own.file_name() != Path::new(copy).file_name()));
            }
            if copies.is_empty() {
                Ok(())
            } else {
                Err(Fail::text(format!("ERR {}", remaining_copies(&copies))))
            }
        };

        let thread = std::thread::Builder::new().name("nokv-redis-erase".to_owned()).spawn(run);
        let thread = thread.map_err(|error| Fail::text(format!("ERR {error}")))?;
        self.state.persistence.eraser.running = Some(ErasureRun { thread, stop });
        Ok(())
    }
}
