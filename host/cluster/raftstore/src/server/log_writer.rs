//! The thread that appends and syncs the store's log batches.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_db::{Db, Error, MemIndex, Result, Vfs};

use super::diagnostics::Timed;
use super::input::{Input, Inputs};
use crate::store::raft_log::log::LogBatch;

/// Interval between attempts to write the log on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(200);

/// A handle to the log writer thread. Dropping it waits for the write in progress, so that the database can
/// be closed afterwards.
pub(super) struct LogWriter {
    batches: Option<mpsc::Sender<LogBatch>>,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    /// Starts the thread. It reports each batch with [`Input::LogWritten`].
    pub fn start<V: Vfs, I: MemIndex>(db: Db<V, I>, inputs: Inputs) -> std::io::Result<Self> {
        // The store has at most one batch in flight.
        let (batches, receiver) = mpsc::channel();
        let run = move || {
            // After a panic the event loop must stop instead of waiting for the batch.
            let guard = EndGuard(inputs);
            while let Ok(batch) = receiver.recv() {
                let start = Instant::now();
                let written = write(&db, batch, &receiver);
                let elapsed = start.elapsed();
                guard.0.send(Input::LogWritten(written));
                guard.0.diagnostics.record(Timed::Sync, elapsed);
            }
        };
        let thread = std::thread::Builder::new().name("nokv-wal".to_owned()).spawn(run)?;
        Ok(Self { batches: Some(batches), thread: Some(thread) })
    }

    pub fn submit(&self, batch: LogBatch) -> Result<()> {
        self.batches.as_ref().and_then(|batches| batches.send(batch).ok()).ok_or(Error::Closed)
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.batches = None;
        // A panic of the thread has already been reported to the event loop.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Reports an error to the event loop when the writer thread ends, even by a panic.
struct EndGuard(Inputs);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.send(Input::LogWritten(Err(Error::Closed)));
    }
}

/// Writes one batch. On a full disk it waits for free space, until the event loop closes `batches`.
fn write<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    mut batch: LogBatch,
    batches: &mpsc::Receiver<LogBatch>,
) -> Result<LogBatch> {
    if batch.write(db)? {
        return Ok(batch);
    }
    tracing::error!("the disk is full: the node is paused until space is freed");
    while let Err(mpsc::RecvTimeoutError::Timeout) = batches.recv_timeout(FULL_DISK_PAUSE) {
        if batch.write(db)? {
            return Ok(batch);
        }
    }
    Err(Error::Closed)
}
