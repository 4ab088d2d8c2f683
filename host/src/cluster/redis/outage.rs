//! Whether the cluster answers. While it does not, commands fail at once: a server that let each of them wait for its deadline
//! would answer nobody, not even a PING.

use std::sync::Arc;

use nokv_client::{BlockingNet, Client, Cluster, ClusterError, Net, NextStep};
use parking_lot::Mutex;

/// Between two looks.
const PAUSE_MS: u64 = 200;

/// See the module.
#[derive(Clone, Default)]
pub(super) struct Outage(Arc<Mutex<Option<ClusterError>>>);

impl Outage {
    /// Waits for an operation, unless the cluster is known to answer none.
    pub(super) fn wait<T>(
        &self,
        client: &Client<impl BlockingNet>,
        operation: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        self.check()?;
        client.wait(operation).inspect_err(|error| self.note(error, client.cluster()))
    }

    /// Fails while the cluster is known to answer nothing.
    pub(super) fn check(&self) -> Result<(), ClusterError> {
        self.0.lock().clone().map_or(Ok(()), Err)
    }

    /// Looks at an error of an operation. If the cluster did not answer it, a task asks until it does.
    pub(super) fn note(&self, error: &ClusterError, cluster: &Cluster<impl Net>) {
        let is_silent = match error {
            // The commands that fail at once are not sent, so their outcome is known.
            ClusterError::OutcomeUnknown { why, .. } => return self.note(why, cluster),
            // Others hold a key, or a store has too much to do or no room: it answers.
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
