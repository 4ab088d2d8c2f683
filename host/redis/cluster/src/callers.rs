//! Ties the work of a gateway's other threads to the cancellation of the requests that it serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_client::internal::Presence;
use nokv_client::{Cluster, Net};
use nokv_redis::internal::gateway::Cancellation;

/// The connection thread checks its clients ten times a second. Without a check for this long, it is paused
/// or stuck.
const UNWATCHED_MS: u64 = 1000;

/// When the connection thread last checked which clients have left.
pub(crate) struct Watched(Arc<AtomicU64>);

impl Watched {
    pub(crate) fn new() -> Self {
        Self(Arc::new(u64::MAX.into()))
    }

    pub(crate) fn set(&self, now_ms: u64) {
        self.0.store(now_ms, Ordering::Release);
    }

    /// Returns `cluster` for a write that these `clients` share. If one leaves, it fails for all as after a
    /// conflict.
    pub(crate) fn guard<N: Net>(&self, cluster: Cluster<N>, clients: Vec<Cancellation>) -> Cluster<N> {
        if clients.is_empty() {
            return cluster;
        }
        let watched_ms = self.0.clone();
        cluster.on_behalf_of(move |now_ms| {
            // ORDER: the cancellations of a check are visible once its time is.
            let is_watched = now_ms.saturating_sub(watched_ms.load(Ordering::Acquire)) < UNWATCHED_MS;
            if clients.iter().any(Cancellation::is_set) {
                Presence::Left
            } else if is_watched {
                Presence::Waiting
            } else {
                Presence::Unknown
            }
        })
    }
}
