//! The client for programs that block: each call waits in the thread that makes it.
//!
//! One thread more carries the connections. Calls may come from any thread, also from one that runs a runtime of its
//! own.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "here the client meets threads")]

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use nokv_net::Credentials;
use tokio::runtime::{Builder, Runtime};

use crate::cluster::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::ClusterOptions;
use crate::wire::Wire;

mod api;

/// More of them would wake each other for nothing: they only pass messages on.
const THREADS: usize = 1;

/// A [`Net`] whose callers can block.
pub trait BlockingNet: Net {
    /// Holds up the caller until `work` is done. The jobs of [`Net::spawn`] go on meanwhile.
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T;
}

/// A client of a cluster. Clones are the same client; its connections end with the last one.
///
/// It implements [`nokv_db::CoreApi`], so one program runs on a directory or on a cluster. For all that a cluster can do, such as
/// transactions, see [`Client::cluster`].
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

/// May end in a thread that must not wait for others.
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
    /// A client of the cluster of which some stores are at `addresses` (`HOST:PORT`). Nothing is sent before the first operation.
    /// It uses [`Credentials::of_process`].
    ///
    /// # Errors
    /// [`ClusterError::Invalid`]: no address, or the system gives no threads.
    pub fn new<A: AsRef<str>>(addresses: &[A], options: ClusterOptions) -> Result<Self> {
        Self::with_credentials(addresses, options, Credentials::of_process())
    }

    /// The same with other credentials.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn with_credentials<A: AsRef<str>>(
        addresses: &[A],
        options: ClusterOptions,
        credentials: Credentials,
    ) -> Result<Self> {
        if addresses.is_empty() {
            return Err(ClusterError::Invalid("a client needs the address of a store".to_owned()));
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("nokv-client")
            .enable_all()
            .build()
            .map_err(|error| ClusterError::Invalid(format!("the system gives no threads: {error}")))?;
        let cluster =
            Cluster::new(Wire::with_credentials(runtime.handle().clone(), credentials), addresses, options);
        Ok(Self { cluster, closed: Arc::default(), threads: Arc::new(Threads(Some(runtime))) })
    }
}

impl<N: BlockingNet> Client<N> {
    /// A client on the caller's own network, such as a simulated one. It starts no thread.
    pub fn on(cluster: Cluster<N>) -> Self {
        Self { cluster, closed: Arc::default(), threads: Arc::new(Threads(None)) }
    }

    /// All that the cluster can do; [`Client::wait`] waits for it.
    pub const fn cluster(&self) -> &Cluster<N> {
        &self.cluster
    }

    /// Waits for an operation of [`Client::cluster`].
    ///
    /// # Errors
    /// Those of the operation; [`ClusterError::Closed`].
    pub fn wait<T>(&self, operation: impl Future<Output = Result<T>>) -> Result<T> {
        if self.closed.load(Ordering::Acquire) {
            return Err(ClusterError::Closed);
        }
        self.cluster.net().block_on(operation)
    }

    /// Waits for the last steps of earlier writes, and takes no more operations.
    pub fn close(&self) {
        if !self.closed.swap(true, Ordering::AcqRel) {
            self.cluster.net().block_on(self.cluster.settle());
        }
    }
}

impl BlockingNet for Wire {
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let waker = Waker::from(Arc::new(ThreadWaker(std::thread::current())));
        // In a task of another runtime, its budget would run out: that runtime wakes nobody before this thread goes back to it.
        let work = tokio::task::unconstrained(work);
        let (mut work, mut context) = (pin!(work), Context::from_waker(&waker));
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut context) {
                return result;
            }
            std::thread::park();
        }
    }
}
