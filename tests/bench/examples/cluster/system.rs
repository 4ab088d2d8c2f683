//! What the benchmark asks of a cluster.

use nokv_client::Bytes;

use crate::Result;
use crate::nodes::Process;
use crate::threads::Thread;

/// Three nodes, and one client process's connections to them.
pub trait System: 'static {
    /// Returns when a majority has the value on its disks.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// Like [`System::put`], for several pairs in one atomic write.
    async fn put_all(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<()>;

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

    /// Says which background work is still due according to the nodes' statistics, if any.
    async fn unsettled(&self) -> Result<Option<String>>;

    /// The completed flushes of each node; empty if the system has none.
    fn flushes(&self) -> Result<Vec<f64>>;

    /// Whether the GC safe point has passed this result of [`System::timestamp`].
    async fn is_collected(&self, timestamp: u64) -> Result<bool>;

    /// `None` if the system has no flushes and compactions.
    fn background_totals(&self) -> Result<Option<BackgroundTotals>>;
}

/// The completed background work of all nodes.
#[derive(Default)]
pub struct BackgroundTotals {
    pub flushes: f64,
    /// Bytes that compactions wrote. Moving a table to another level writes none.
    pub compacted_bytes: f64,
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

impl<S> Running<S> {
    /// Of all nodes so far.
    pub fn cpu_seconds(&self) -> Result<f64> {
        self.nodes.iter().map(Process::cpu_seconds).sum()
    }

    /// Of each node.
    pub fn threads(&self) -> Result<Vec<Vec<Thread>>> {
        self.nodes.iter().map(Process::threads).collect()
    }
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
