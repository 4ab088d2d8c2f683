//! Resolves locks on behalf of clients whose tokens do not permit them to do so.
//!
//! A node runs this task on its network's runtime. The task acts as a cluster client with the store's own
//! permissions.

use futures_util::future::join_all;
use nokv_client::{Cluster, Wire};
use nokv_proto::v1::Lock;
use tokio::sync::mpsc;

/// The capacity of the lock queue, and the maximum number of locks resolved concurrently.
pub(super) const LOCKS_MAX: usize = 64;

/// Resolves each lock received from `locks` whose transaction has committed, rolled back or expired.
pub(super) async fn run(cluster: Cluster<Wire>, mut locks: mpsc::Receiver<Lock>) {
    let mut batch = Vec::new();
    while locks.recv_many(&mut batch, LOCKS_MAX).await > 0 {
        batch.sort_by(|a, b| a.key.cmp(&b.key));
        batch.dedup();
        // Ignore failures: a lock that remains is reported again by the next request that it blocks.
        join_all(batch.drain(..).map(|lock| cluster.resolve_lock(lock))).await;
    }
}
