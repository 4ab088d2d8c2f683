//! The blocking client: each call blocks the calling thread.
//!
//! One background thread drives the connections. Any thread may make calls, including a worker of another
//! async runtime.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module implements the real threads"
)]

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use nokv_formats::CfId;
use nokv_net::Credentials;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::cluster::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::ClusterOptions;
use crate::wire::Wire;

pub(crate) mod api;
pub(crate) mod snapshot;
pub(crate) mod transaction;

/// One I/O thread is enough: it only forwards messages, and more threads would add wake-ups.
const THREADS: usize = 1;

/// A [`Net`] whose callers can block.
pub trait BlockingNet: Net {
    /// Blocks the calling thread until `work` completes. Tasks started by [`Net::spawn`] keep running.
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T;
}

/// A blocking cluster client. Clones share their state and connections, which close when the last clone is
/// dropped.
///
/// It implements [`nokv_db::CoreApi`], so the same code can run on an embedded database or on a cluster. In
/// asynchronous code, use [`AsyncClient`](crate::AsyncClient).
pub struct Client<N: Net = Wire> {
    cluster: Cluster<N>,
    closed: Arc<AtomicBool>,
    threads: Arc<Threads>,
}

impl<N: Net> Clone for Client<N> {
    fn clone(&self) -> Self {
        Self { cluster: self.cluster.clone(), closed: self.closed.clone(), threads: self.threads.clone() }
    }
}

impl<N: Net> std::fmt::Debug for Client<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.cluster.fmt(f)
    }
}

/// Owns the runtime and shuts it down without blocking, because it may be dropped in an async context.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Client {
    /// Creates a client from the `addresses` (`HOST:PORT`) of one or more stores, using
    /// [`Credentials::of_process`]. It connects on the first operation.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if `addresses` is empty or the I/O thread cannot be started.
    pub fn new<A: AsRef<str>>(addresses: &[A], options: ClusterOptions) -> Result<Self> {
        Self::with_credentials(addresses, options, Credentials::of_process())
    }

    /// Like [`Client::new`], with explicit credentials.
    ///
    /// # Errors
    /// See [`Client::new`].
    pub fn with_credentials<A: AsRef<str>>(
        addresses: &[A],
        options: ClusterOptions,
        credentials: Credentials,
    ) -> Result<Self> {
        Self::with_wire(addresses, options, |runtime| Wire::with_credentials(runtime, credentials))
    }

    /// Like [`Client::new`], with the transport that `wire` builds on the client's I/O thread.
    ///
    /// # Errors
    /// See [`Client::new`].
    #[doc(hidden)]
    pub fn with_wire<A: AsRef<str>>(
        addresses: &[A],
        options: ClusterOptions,
        wire: impl FnOnce(Handle) -> Wire,
    ) -> Result<Self> {
        if addresses.is_empty() {
            return Err(ClusterError::Invalid("a client needs the address of at least one node".to_owned()));
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("nokv-client")
            .enable_all()
            .build()
            .map_err(|error| {
                ClusterError::Invalid(format!("cannot start the client's I/O thread: {error}"))
            })?;
        let cluster = Cluster::new(wire(runtime.handle().clone()), addresses, options);
        Ok(Self { cluster, closed: Arc::default(), threads: Arc::new(Threads(Some(runtime))) })
    }
}

impl<N: BlockingNet> Client<N> {
    /// Creates a blocking client over a custom [`Net`], such as a simulated one. It starts no thread.
    pub fn on(cluster: Cluster<N>) -> Self {
        Self { cluster, closed: Arc::default(), threads: Arc::new(Threads(None)) }
    }

    /// Returns the client core, for administration and stored rows. Pass its futures to [`Client::wait`].
    pub const fn cluster(&self) -> &Cluster<N> {
        &self.cluster
    }

    /// Returns the id of the column family `name`: see [`Cluster::family`].
    ///
    /// # Errors
    /// As [`Cluster::family`].
    pub fn family(&self, name: &str) -> Result<CfId> {
        self.wait(self.cluster.family(name))
    }

    /// Returns a clone on [`Cluster::unfenced`].
    #[doc(hidden)]
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { cluster: self.cluster.unfenced(), ..self.clone() }
    }

    /// Blocks until an operation of [`Client::cluster`] completes.
    ///
    /// # Errors
    /// The operation's error, or [`ClusterError::Closed`] after [`Client::close`].
    pub fn wait<T>(&self, operation: impl Future<Output = Result<T>>) -> Result<T> {
        if self.closed.load(Ordering::Acquire) {
            return Err(ClusterError::Closed);
        }
        self.cluster.net().block_on(operation)
    }

    /// Rejects new operations, and waits for the background lock resolution of earlier writes.
    pub fn close(&self) {
        if !self.closed.swap(true, Ordering::AcqRel) {
            self.cluster.net().block_on(self.cluster.settle());
        }
    }
}

impl BlockingNet for Wire {
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let waker = Waker::from(Arc::new(ThreadWaker(std::thread::current())));
        // Disable Tokio's cooperative budget. If the caller is a task of another runtime, an exhausted budget
        // would park this thread for ever.
        let work = tokio::task::unconstrained(work);
        let mut work = pin!(work);
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut context) {
                return result;
            }
            std::thread::park();
        }
    }
}
