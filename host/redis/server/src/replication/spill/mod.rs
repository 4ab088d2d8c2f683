//! The part of the backlog that is on the disk, as the connection thread sees it. A thread of its own does
//! the I/O.
//!
//! 1. Chunks are numbered in the order of their arrival. Numbers never repeat, although offsets do after a
//!    full sync.
//! 2. The thread handles requests in order, so a chunk can be read as soon as it is queued.
//! 3. It drops the oldest chunks if the disk is short, and all after an error. Their replicas then need a
//!    full sync.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use nokv_db::internal::within_budget;
use tokio::sync::oneshot;

use self::writer::Writer;
use super::backlog::CHUNK_BYTES;
use crate::store::backend::Backend;

mod writer;

/// If the disk falls this far behind, the server waits for it. Dropping the replicas would cost the disk far
/// more.
const QUEUED_BYTES_MAX: usize = 64 << 20;

enum Request {
    Append {
        number: u64,
        chunk: Vec<u8>,
    },
    /// There is no reply if the chunk is gone.
    Read {
        number: u64,
        skipped: usize,
        reply: oneshot::Sender<Vec<u8>>,
    },
    DeleteFiles {
        reply: oneshot::Sender<io::Result<()>>,
    },
}

pub(super) struct Spill {
    requests: SyncSender<Request>,
    thread: JoinHandle<()>,
    /// The number of the oldest chunk that is kept. Both threads raise it.
    first: Arc<AtomicU64>,
    /// The number of the next chunk, and the offset at which the last one ends.
    next: u64,
    end_offset: u64,
}

impl Spill {
    pub fn start(dir: PathBuf, backend: Arc<dyn Backend>) -> io::Result<Self> {
        let (requests, queue) = sync_channel(within_budget(QUEUED_BYTES_MAX) / CHUNK_BYTES);
        let first = Arc::new(AtomicU64::new(0));
        let writer = Writer::new(dir, backend, first.clone());
        let thread = std::thread::Builder::new().name("nokv-redis-backlog".to_owned());
        let thread = thread.spawn(move || writer.run(&queue))?;
        Ok(Self { requests, thread, first, next: 0, end_offset: 0 })
    }

    /// Returns once the files are deleted.
    pub fn stop(mut self) {
        self.clear();
        drop(self.requests);
        if self.thread.join().is_err() {
            tracing::error!("the thread of the replication backlog has panicked");
        }
    }

    /// The offsets that can be read.
    pub(crate) fn offsets(&self) -> Range<u64> {
        let chunks = self.next - self.first.load(Ordering::Relaxed);
        self.end_offset - chunks * CHUNK_BYTES as u64..self.end_offset
    }

    fn number_of(&self, offset: u64) -> u64 {
        self.next.saturating_sub(self.end_offset.saturating_sub(offset).div_ceil(CHUNK_BYTES as u64))
    }

    pub fn append(&mut self, offset: u64, chunk: Vec<u8>) {
        debug_assert_eq!(chunk.len(), CHUNK_BYTES);
        if offset != self.end_offset {
            self.clear();
        }
        let number = self.next;
        self.next += 1;
        self.end_offset = offset + CHUNK_BYTES as u64;
        self.send(Request::Append { number, chunk });
    }

    /// Starts to read from `offset` to the end of its chunk.
    pub fn read(&mut self, offset: u64) -> Option<oneshot::Receiver<Vec<u8>>> {
        let offsets = self.offsets();
        if !offsets.contains(&offset) {
            return None;
        }
        let skipped = ((offset - offsets.start) % CHUNK_BYTES as u64) as usize;
        let (reply, bytes) = oneshot::channel();
        self.send(Request::Read { number: self.number_of(offset), skipped, reply });
        Some(bytes)
    }

    pub(crate) fn drop_before(&mut self, offset: u64) {
        self.first.fetch_max(self.number_of(offset), Ordering::Relaxed);
    }

    pub fn clear(&mut self) {
        self.drop_before(u64::MAX);
    }

    /// Drops all chunks like [`Spill::clear`], and deletes the files. The result arrives when they are
    /// deleted.
    pub(crate) fn erase(&mut self) -> oneshot::Receiver<io::Result<()>> {
        self.clear();
        let (reply, deleted) = oneshot::channel();
        self.send(Request::DeleteFiles { reply });
        deleted
    }

    fn send(&mut self, request: Request) {
        if self.requests.send(request).is_err() {
            self.clear();
        }
    }
}
