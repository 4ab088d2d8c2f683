//! A circuit breaker for the cluster. During an outage, commands fail at once. If each waited for its deadline, the
//! Redis server could not answer any client, not even a PING.

use std::sync::Arc;

use nokv_client::{BlockingNet, Client, Cluster, ClusterError, Net, NextStep};
use parking_lot::Mutex;

/// The interval between two probes during an outage.
const PAUSE_MS: u64 = 200;

/// The circuit breaker's state: the latest error while the cluster is unreachable, otherwise `None`.
#[derive(Clone, Default)]
pub(crate) struct Outage(Arc<Mutex<Option<ClusterError>>>);

impl Outage {
    /// Blocks on a cluster operation. Fails at once during a known outage.
    pub(crate) fn wait<T>(
        &self,
        client: &Client<impl BlockingNet>,
        operation: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        self.check()?;
        client.wait(operation).inspect_err(|error| self.note(error, client.cluster()))
    }

    /// Returns the latest error if the cluster is known to be unreachable.
    pub(crate) fn check(&self) -> Result<(), ClusterError> {
        self.0.lock().clone().map_or(Ok(()), Err)
    }

    /// Inspects an operation's error. If the cluster did not respond, opens the breaker and spawns a task that probes
    /// until it does.
    pub(crate) fn note(&self, error: &ClusterError, cluster: &Cluster<impl Net>) {
        let is_silent = match error {
            // Store the underlying cause: commands rejected by the breaker are never sent, so their outcome is not
            // unknown.
            ClusterError::OutcomeUnknown { why, .. } => return self.note(why, cluster),
            // A locked key, an overloaded store or a full disk is not an outage: the cluster did respond.
            ClusterError::Locked { .. } | ClusterError::Busy(_) | ClusterError::DisksFull(_) => false,
            other => other.next_step() == NextStep::TryAgain,
        };
        if !is_silent || self.0.lock().replace(error.clone()).is_some() {
            return;
        }
        let (cause, asker) = (Arc::downgrade(&self.0), cluster.clone());
        cluster.net().spawn(Box::pin(async move {
            while let Some(cause) = cause.upgrade() {
                match asker.timestamps(1).await {
                    Ok(_) => return *cause.lock() = None,
                    Err(error) => *cause.lock() = Some(error),
                }
                drop(cause);
                asker.net().sleep(PAUSE_MS).await;
            }
        }));
    }
}
