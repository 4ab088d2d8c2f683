//! Whether the cluster answers. While it does not, commands fail at once: a server that let each of them wait for its deadline
//! would answer nobody, not even a PING.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a thread of its own looks again")]

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Client, ClusterError, NextStep};
use parking_lot::Mutex;

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(200);

/// See the module.
#[derive(Clone, Default)]
pub(super) struct Outage(Arc<Mutex<Option<ClusterError>>>);

impl Outage {
    /// Waits for an operation, unless the cluster is known to answer none.
    pub(super) fn wait<T>(
        &self,
        client: &Client,
        operation: impl Future<Output = Result<T, ClusterError>>,
    ) -> Result<T, ClusterError> {
        self.check()?;
        client.wait(operation).inspect_err(|error| self.note(error, client))
    }

    /// Fails while the cluster is known to answer nothing.
    pub(super) fn check(&self) -> Result<(), ClusterError> {
        self.0.lock().clone().map_or(Ok(()), Err)
    }

    /// Looks at an error of an operation. If the cluster did not answer it, a thread asks until it does.
    pub(super) fn note(&self, error: &ClusterError, client: &Client) {
        let is_silent = match error {
            ClusterError::OutcomeUnknown { why, .. } => !matches!(**why, ClusterError::DisksFull(_)),
            // Others hold a key, or a store has too much to do or no room: it answers.
            ClusterError::Locked { .. } | ClusterError::Busy(_) | ClusterError::DisksFull(_) => false,
            other => other.next_step() == NextStep::TryAgain,
        };
        if !is_silent || self.0.lock().replace(error.clone()).is_some() {
            return;
        }
        let (cause, asker) = (Arc::downgrade(&self.0), client.clone());
        let ask = move || {
            while let Some(cause) = cause.upgrade() {
                match asker.wait(asker.cluster().begin()) {
                    Ok(_) | Err(ClusterError::Closed) => return *cause.lock() = None,
                    Err(error) => *cause.lock() = Some(error),
                }
                drop(cause);
                std::thread::sleep(PAUSE);
            }
        };
        if std::thread::Builder::new().name("nokv-redis-ask".to_owned()).spawn(ask).is_err() {
            // The next command asks.
            *self.0.lock() = None;
        }
    }
}
