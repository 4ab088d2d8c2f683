//! A store as its operator sees it: durability, health, disk space and copies.

use std::sync::Arc;

use nokv_core::{Error, Result};
use nokv_db::internal::WritePace;
use nokv_db::stats::{MemorySnapshot, RedisMetrics};

/// The administration of a store.
pub trait Admin {
    /// Returns whether the store's options ask for a sync of each write. Commits leave that to the server.
    fn wants_synced_writes(&self) -> bool {
        false
    }

    /// Makes all earlier commits durable. Returns the last durable sequence number.
    ///
    /// # Errors
    /// The sync failed. The backend rejects all further writes.
    fn sync(&self) -> Result<u64>;

    /// Lets commits bypass the log, so that their rows are sorted in memory and written once, as tables. A crash
    /// keeps a prefix of them. Call it after each batch: on a disk that fills up, it logs them again.
    ///
    /// # Errors
    /// As [`Admin::end_bulk`].
    fn continue_bulk(&self) -> Result<()> {
        Ok(())
    }

    /// Makes the commits since [`Admin::continue_bulk`] durable, and logs the following ones again.
    ///
    /// # Errors
    /// The tables could not be written.
    fn end_bulk(&self) -> Result<()> {
        Ok(())
    }

    /// The reason why the backend rejects writes, if it does.
    fn failure(&self) -> Option<String>;

    /// Maximum number of files and connections that the backend keeps open.
    fn files_max(&self) -> usize {
        64
    }

    /// Whether commits should wait for the store's background work.
    fn write_pace(&self) -> WritePace {
        WritePace::Free
    }

    /// Blocks until [`Admin::write_pace`] may have changed.
    fn wait_for_write_pace(&self) {}

    /// Waits until garbage collection has freed space for `bytes` of a file in `dir`, or until `is_cancelled`
    /// returns true.
    ///
    /// # Errors
    /// The file would take the store's reserve.
    fn admit_copy(
        &self,
        _dir: &std::path::Path,
        _bytes: u64,
        _is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        Ok(())
    }

    /// The bytes of the store's disk that other files can take before its writers must wait.
    fn spare_bytes(&self) -> u64 {
        u64::MAX
    }

    /// The approximate size of a dump, if enough space for one could be freed on the store's own disk.
    fn copy_bytes_in_reach(&self) -> Option<u64> {
        None
    }

    /// The memory of each of the store's components in this process.
    fn memory(&self) -> Option<MemorySnapshot> {
        None
    }

    /// Writes a checkpoint of the whole store to a new or empty directory, while writes continue.
    ///
    /// # Errors
    /// A storage error, or [`Error::InvalidArgument`] if the directory is not empty or checkpoints are
    /// unsupported.
    fn checkpoint(&self, _target: &str) -> Result<u64> {
        Err(Error::InvalidArgument(
            "this backend does not support checkpoints; back up a cluster with nokv cluster backup"
                .to_owned(),
        ))
    }

    /// Removes what has been deleted or overwritten so far from the store's files. Blocks until that is done,
    /// or `is_cancelled` returns true. Returns the paths of the copies that it has left.
    fn erase(&self, _is_cancelled: &dyn Fn() -> bool) -> Result<Vec<String>> {
        Err(Error::InvalidArgument("this backend cannot erase deleted data".to_owned()))
    }

    /// Adds the Redis layer's metrics to the backend's statistics.
    fn attach(&self, _metrics: Arc<dyn RedisMetrics>) {}

    /// Returns memory and disk usage, where the backend tracks them.
    fn space(&self) -> Space {
        Space::default()
    }
}

/// Memory and disk usage of a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes of memory.
    pub memory: Option<u64>,
    /// Bytes of files.
    pub disk: Option<u64>,
}
