//! What the benchmark asks of a cluster.

use nokv_client::Bytes;

use crate::Result;
use crate::nodes::Process;

/// Three nodes, and one client process's connections to them.
pub trait System: 'static {
    /// Returns when a majority has the value on its disks.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// The length of a value, read linearizably.
    async fn get(&self, key: Bytes) -> Result<Option<usize>>;

    /// One more client of the one counter.
    async fn counter(&self) -> Result<impl Counter + 'static>;

    /// A new timestamp; `None` if the system has no such thing.
    async fn timestamp(&self) -> Option<Result<u64>>;

    /// The node that orders the writes of `key`.
    async fn leader(&self, key: &[u8]) -> Result<usize>;

    /// Syncs of all nodes so far.
    fn syncs(&self) -> Result<f64>;

    /// Regions with data.
    async fn regions(&self) -> Result<usize>;
}

pub trait Counter {
    /// Adds one, and gives the sum.
    async fn increment(&mut self) -> Result<u64>;
}

/// A system that runs.
pub struct Running<S> {
    pub system: std::rc::Rc<S>,
    pub nodes: Vec<Process>,
    /// What else it needs.
    pub _gateway: Option<Process>,
}

/// Tries for half a minute.
pub async fn patiently<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let end = std::time::Instant::now() + std::time::Duration::from_secs(30);
    loop {
        match attempt().await {
            Err(_) if std::time::Instant::now() < end => {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            result => return result,
        }
    }
}
