//! Notifications about background work and the database's lifecycle.

use std::time::Duration;

use nokv_core::{Error, Result};

/// An event delivered to an [`EventListener`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Event {
    /// A background step, such as a flush or compaction, succeeded.
    StepDone {
        /// A description of the background step that succeeded.
        what: String,
        /// How long the background step took.
        took: Duration,
    },
    /// A background step failed. The database is now read-only, unless the error is transient (a full disk,
    /// for example).
    StepFailed {
        /// A description of the background step that failed.
        what: String,
        /// The error that the background step failed with.
        error: Error,
    },
    /// The database was opened.
    Opened,
    /// The database was closed.
    Closed,
}

impl Event {
    pub(crate) fn step(what: &str, took: Duration, result: &Result<()>) -> Self {
        match result {
            Ok(()) => Self::StepDone { what: what.to_string(), took },
            Err(error) => Self::StepFailed { what: what.to_string(), error: error.clone() },
        }
    }
}

/// Receives events synchronously on the thread that caused them. A listener must return quickly and must not
/// call the database.
pub trait EventListener: Send + Sync + 'static {
    /// Called once for each event.
    fn on_event(&self, event: &Event);
}
