//! The cluster interface for its single bulk writer: an import, or the gateway that replicates from a master.

use std::sync::Arc;

use nokv_core::Result;

use crate::cluster::Later;
use crate::router::Transaction;
use crate::store::backend::Backend;

/// A row of [`crate::store::backend::Table::System`], and the value that it must have for a commit to succeed.
#[derive(Debug, Clone)]
pub struct Fence {
    /// The row.
    pub key: &'static [u8],
    /// Its value.
    pub value: Vec<u8>,
}

/// The releases of a cluster's nodes and running gateways, compared with this one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Releases {
    /// The message bus is unavailable, or so new that gateways may still register.
    #[default]
    Unknown,
    /// A gateway of an earlier release is running.
    OlderGateway,
    /// All gateways are current, but the cluster version is below 5.
    OlderNodes,
    /// All are current.
    Current,
}

/// A blocking backend for one thread. The caller supplies the time, so it can read and write expired keys. With a
/// [`Fence`], every commit is conditional on it, including each step of a flush.
pub trait Loader: Backend {
    /// Begins a transaction with the same fence. It does not block until `allow_blocking` is called.
    ///
    /// # Errors
    /// No timestamp could be obtained.
    fn transaction(&self) -> Result<Arc<dyn Transaction>>;

    /// Makes a committed version of the shared state the current one, and notifies the other gateways.
    ///
    /// # Errors
    /// The control region is unavailable.
    fn announce(&self, version: u64) -> Result<()>;

    /// Blocks until a future of this cluster is done.
    fn wait(&self, work: Later<()>);
}
