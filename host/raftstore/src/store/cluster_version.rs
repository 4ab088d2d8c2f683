//! The cluster version, which lets stores of different releases work together during a rolling upgrade.
//!
//! Each store reports the highest version it supports. Once all support a higher one, the control region records it and
//! every Raft batch propagates it. The cluster version never decreases.
//!
//! 1. A store writes the new version to its disk before it applies anything that needs it. An older release then
//!    refuses to open that disk.
//! 2. Messages from a store that does not support the cluster version are ignored.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::StoreIdentity;

use super::Store;
use crate::rows;

/// The highest cluster version that this build supports. `region.proto` lists the features of each version.
pub const CLUSTER_VERSION: u32 = 7;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the cluster version as far as this store knows: the highest version that all stores support.
    pub const fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Raises the cluster version to `level`. Returns false if this build does not support it, or the engine cannot
    /// take the write now.
    pub(super) fn raise_cluster_version(&mut self, level: u32) -> Result<bool> {
        let Some(identity) = self.identity.filter(|_| level > self.cluster_version) else { return Ok(true) };
        let mut batch = WriteBatch::new();
        rows::put_identity(&mut batch, &StoreIdentity { form: level, ..identity })?;
        if level > CLUSTER_VERSION || self.try_write(&batch)?.is_none() {
            return Ok(false);
        }
        tracing::info!(level, "raised the cluster version");
        self.cluster_version = level;
        self.flush_at_next_tick();
        Ok(true)
    }
}
