//! The threads around a store.
//!
//! | name | work |
//! |---|---|
//! | `nokv-store` | the event loop; without network threads, also their work |
//! | `nokv-net` | sockets, TLS, HTTP/2, encoding, point reads that hit memory, snapshot transfers |
//! | `nokv-raft` | Raft groups, if there are several workers |
//! | `nokv-wal` | appends and syncs the log |
//! | `nokv-read` | scans, and point reads and commands that wait for the disk; started on demand |

use std::io;
use std::num::NonZero;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use super::input::Pool;
use super::read_pool::JOBS_AT_ONCE;
use crate::limits;

/// Up to this many cores, handing work to another thread costs more than it gains.
const SHARED_CORES_MAX: usize = 3;
/// Maximum size of the read pool.
const READ_THREADS_MAX: usize = 512;
/// Time for the network threads to send the last responses of a store that has stopped.
const FLUSH_GRACE: Duration = Duration::from_millis(50);
/// How long a stopped store waits for the blocking work of each runtime.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The thread counts of a node. The default suits the cores that are available to the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeThreads {
    /// Threads for sockets, TLS, encoding and point reads. With 0, the store's own thread does that work.
    pub network_threads: usize,
    /// Threads that run the Raft groups. 0 counts as 1.
    pub raft_workers: usize,
}

impl NodeThreads {
    /// Returns the counts for a machine with this many cores: half of them for the network, and a quarter for
    /// Raft. Up to three cores, one thread does both.
    pub const fn for_cores(cores: usize) -> Self {
        if cores <= SHARED_CORES_MAX {
            Self { network_threads: 0, raft_workers: 1 }
        } else {
            Self { network_threads: cores / 2, raft_workers: cores / 4 }
        }
    }
}

impl Default for NodeThreads {
    fn default() -> Self {
        Self::for_cores(std::thread::available_parallelism().map_or(1, NonZero::get))
    }
}

/// The threads to which a client stream can pass reads.
pub(super) struct Readers {
    /// The read pool, which takes only blocking tasks.
    pub blocking: Handle,
    /// One permit for each thread of the read pool. A read that waits here is cancelled with its stream.
    pub permits: Pool,
    /// A scan or a read of many keys takes one of these first. They are fewer, so some threads stay free for
    /// point reads.
    pub long_permits: Pool,
    /// The network threads, if there are several.
    pub network: Option<Handle>,
}

pub(super) struct Runtimes {
    /// Runs on the store's thread.
    pub store: Runtime,
    network: Option<Runtime>,
    reads: Runtime,
    read_threads: usize,
}

impl Runtimes {
    /// Starts the network threads. The client memory limit bounds the read pool, because each read builds a
    /// response.
    pub fn start(threads: NodeThreads, client_bytes: usize) -> io::Result<Self> {
        let network = (threads.network_threads > 0).then(|| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads.network_threads).thread_name("nokv-net").enable_all().build()
        });
        let read_threads = (client_bytes / limits::CLIENT_BYTES_PER_READ).clamp(1, READ_THREADS_MAX);
        Ok(Self {
            store: Builder::new_current_thread().enable_all().build()?,
            network: network.transpose()?,
            reads: Builder::new_current_thread()
                .thread_name("nokv-read")
                .max_blocking_threads(read_threads + JOBS_AT_ONCE)
                .build()?,
            read_threads,
        })
    }

    pub fn network(&self) -> &Runtime {
        self.network.as_ref().unwrap_or(&self.store)
    }

    pub fn readers(&self) -> Readers {
        let several = self.network.as_ref().filter(|network| network.metrics().num_workers() > 1);
        Readers {
            blocking: self.reads.handle().clone(),
            permits: Pool::new(self.read_threads),
            long_permits: Pool::new(self.read_threads - self.read_threads / 4),
            network: several.map(|network| network.handle().clone()),
        }
    }

    /// Closes all connections and ends the threads. Call it after the event loop has ended.
    pub fn stop(self) {
        if let Some(network) = self.network {
            std::thread::sleep(FLUSH_GRACE);
            network.shutdown_timeout(STOP_TIMEOUT);
        }
        self.store.shutdown_timeout(STOP_TIMEOUT);
        self.reads.shutdown_timeout(STOP_TIMEOUT);
    }
}
