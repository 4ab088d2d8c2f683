//! The thread that keeps the backlog's chunks as the records of a [`Log`]. No later process reads that log.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use nokv_core::Vfs;
use nokv_core::wal::{Log, LogOptions, Position};
use nokv_db::StdFs;

use super::{CHUNK_BYTES, Request};
use crate::replication::temporary::{BACKLOG, Temporary};
use crate::store::backend::Backend;

/// The log takes at most this fraction of the space that would be spare without it.
const SPARE_SHARE: u64 = 3;
/// The size of a segment is this fraction of that limit, within bounds.
const SEGMENT_SHARE: u64 = 8;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// With time to spare, the log is synced in steps of this size, so that sealing a segment does not stall the
/// disk.
const SYNC_BYTES: usize = 1 << 20;
const SPACE_POLL: Duration = Duration::from_millis(100);
/// An empty log is deleted after this time, and a failed one is replaced.
const PAUSE: Duration = Duration::from_secs(5);

struct Files {
    // ORDER: closed before its directory is deleted.
    log: Log<StdFs>,
    dir: Temporary,
    segment_bytes: u64,
}

pub(super) struct Writer {
    dir: PathBuf,
    backend: Arc<dyn Backend>,
    first: Arc<AtomicU64>,
    files: Option<Files>,
    /// The log positions of the consecutive chunks before number `next`.
    positions: VecDeque<Position>,
    next: u64,
    unsynced_bytes: usize,
    appended_at: Instant,
    failed_at: Option<Instant>,
    /// A directory that could not be deleted. No other is created meanwhile.
    undeleted: Option<Temporary>,
}

impl Writer {
    pub fn new(dir: PathBuf, backend: Arc<dyn Backend>, first: Arc<AtomicU64>) -> Self {
        Self {
            dir,
            backend,
            first,
            files: None,
            positions: VecDeque::new(),
            next: 0,
            unsynced_bytes: 0,
            appended_at: Instant::now(),
            failed_at: None,
            undeleted: None,
        }
    }

    pub fn run(mut self, queue: &Receiver<Request>) {
        loop {
            let wants_sync = self.unsynced_bytes >= SYNC_BYTES;
            let timeout = match self.files {
                Some(_) if wants_sync => Duration::ZERO,
                Some(_) => SPACE_POLL,
                None => Duration::MAX,
            };
            let result = match queue.recv_timeout(timeout) {
                Ok(request) => self.handle(request),
                Err(RecvTimeoutError::Timeout) if wants_sync => self.sync(),
                Err(RecvTimeoutError::Timeout) => self.trim(),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Err(error) = result {
                let cleanup = self.delete_files().err().map(tracing::field::display);
                tracing::error!(%error, cleanup, "the backlog on disk is lost: replicas that are behind need a full sync");
                self.failed_at = Some(Instant::now());
            }
        }
    }

    /// Handles one request. A failed reply is ignored, because its requester has left.
    fn handle(&mut self, request: Request) -> io::Result<()> {
        match request {
            Request::Append { number, chunk } => self.append(number, &chunk)?,
            Request::Read { number, skipped, reply } => {
                if let Some(mut chunk) = self.read(number)? {
                    chunk.drain(..skipped);
                    drop(reply.send(chunk));
                }
            }
            Request::DeleteFiles { reply } => drop(reply.send(self.delete_files())),
        }
        Ok(())
    }

    fn append(&mut self, number: u64, chunk: &[u8]) -> io::Result<()> {
        self.next = number + 1;
        self.appended_at = Instant::now();
        let is_wanted = number >= self.first.load(Ordering::Relaxed);
        if is_wanted && self.files.is_none() && self.failed_at.is_none_or(|at| at.elapsed() > PAUSE) {
            self.files = self.create()?;
        }
        match &self.files {
            Some(files) if is_wanted => {
                self.positions.push_back(files.log.append(chunk, 0).map_err(io::Error::other)?);
                self.unsynced_bytes += chunk.len();
            }
            _ => self.keep_newest(0),
        }
        self.trim()
    }

    fn read(&self, number: u64) -> io::Result<Option<Vec<u8>>> {
        let index = (self.positions.len() as u64).checked_sub(self.next - number);
        let (Some(files), Some(index)) = (&self.files, index) else { return Ok(None) };
        files.log.read(self.positions[index as usize]).map(Some).map_err(io::Error::other)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.files.iter().try_for_each(|files| files.log.sync().map(drop)).map_err(io::Error::other)
    }

    /// Creates the log. Returns `None` if the disk has no room for one.
    fn create(&mut self) -> io::Result<Option<Files>> {
        self.retry_deletion()?;
        let limit = self.bytes_max(0);
        if limit < 2 * SEGMENT_BYTES_MIN {
            return Ok(None);
        }
        let segment_bytes =
            (limit / SEGMENT_SHARE).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX).next_multiple_of(8);
        let dir = Temporary::new(&self.dir, BACKLOG);
        // A log refuses to open directly below a database's directory, which `dir` usually is.
        let path = dir.path().join("log");
        let path = path.to_str().ok_or_else(|| io::Error::other("dir is not UTF-8"))?;
        StdFs::new().create_dir_all(path).map_err(io::Error::other)?;
        let options = LogOptions { segment_bytes, log_index: false, ..LogOptions::default() };
        let log = Log::open(StdFs::without_maps(), path, options).map_err(io::Error::other)?;
        Ok(Some(Files { log, dir, segment_bytes }))
    }

    /// Returns the size limit of the log, which already takes `own_bytes`. It checks both disks, because
    /// `dir` need not be on that of the database.
    fn bytes_max(&self, own_bytes: u64) -> u64 {
        let free = StdFs::new().free_space(&self.dir.to_string_lossy()).unwrap_or(u64::MAX);
        free.min(self.backend.spare_bytes()).saturating_add(own_bytes) / SPARE_SHARE
    }

    /// Deletes the segments that nobody needs, and those that exceed the limit.
    fn trim(&mut self) -> io::Result<()> {
        let Some(segment_bytes) = self.files.as_ref().map(|files| files.segment_bytes) else { return Ok(()) };
        // The active segment has its full size from the start.
        let own_bytes = self.positions.len() as u64 * CHUNK_BYTES as u64 + segment_bytes;
        let fitting = self.bytes_max(own_bytes).saturating_sub(segment_bytes) / CHUNK_BYTES as u64;
        let wanted = self.next.saturating_sub(self.first.load(Ordering::Relaxed));
        if fitting == 0 || (wanted == 0 && self.appended_at.elapsed() > PAUSE) {
            return self.delete_files();
        }
        self.keep_newest(fitting.min(wanted) as usize);
        let segment = self.positions.front().map_or(u32::MAX, |position| position.segment);
        self.files
            .iter()
            .try_for_each(|files| files.log.release_below(segment).map(drop))
            .map_err(io::Error::other)
    }

    fn keep_newest(&mut self, chunks: usize) {
        self.positions.drain(..self.positions.len().saturating_sub(chunks));
        self.first.fetch_max(self.next - self.positions.len() as u64, Ordering::Relaxed);
    }

    fn delete_files(&mut self) -> io::Result<()> {
        self.keep_newest(0);
        if let Some(Files { log, dir, .. }) = self.files.take() {
            drop(log);
            self.undeleted = Some(dir);
        }
        self.retry_deletion()
    }

    fn retry_deletion(&mut self) -> io::Result<()> {
        if let Some(file) = &self.undeleted {
            file.remove()?;
        }
        self.undeleted = None;
        Ok(())
    }
}
