//! Resolves locks for clients whose tokens do not let them do it themselves.
//!
//! Who may call it: a node, on the runtime of its store. It acts as a client with the rights of that store.

use futures_util::future::join_all;
use nokv_client::{Cluster, Wire};
use nokv_proto::v1::Lock;
use tokio::sync::mpsc;

/// Locks that wait, and locks that are resolved at the same time.
pub(super) const LOCKS_MAX: usize = 64;

/// Removes each of `locks` whose transaction is over.
pub(super) async fn run(cluster: Cluster<Wire>, mut locks: mpsc::Receiver<Lock>) {
    let mut batch = Vec::new();
    while locks.recv_many(&mut batch, LOCKS_MAX).await > 0 {
        batch.sort_by(|a, b| a.key.cmp(&b.key));
        batch.dedup();
        // A lock that stays is reported again.
        join_all(batch.drain(..).map(|lock| cluster.resolve_lock(lock))).await;
    }
}
