//! Backups of one database: what the commands and a standalone server share, and the server's threads.

#[cfg(feature = "redis")]
pub(crate) mod continuous;
mod period;
mod target;

pub use period::{millis_of, now_unix_ms, period, retention_note};
pub use target::{BackupTarget, describe_rivalry, require_outside};
