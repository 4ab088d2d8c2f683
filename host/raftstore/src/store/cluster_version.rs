//! Levels: how stores of two builds work together.
//!
//! Each store says which level it knows. When all know a higher one, the control region writes that down, and every message
//! passes it on. It never falls.
//!
//! 1. A store notes the level on its disk before anything of that level is applied. An older build refuses that disk.
//! 2. A store that knows less than the cluster's level is not heard.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::StoreIdentity;

use super::Store;
use crate::rows;

/// The highest level that this build knows. `region.proto` says what each one brings.
pub const CLUSTER_VERSION: u32 = 4;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// The level that all stores know, as far as this one has heard.
    pub const fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// All stores know `level`. False if the database cannot note that now.
    pub(super) fn raise_cluster_version(&mut self, level: u32) -> Result<bool> {
        let Some(identity) = self.identity.filter(|_| level > self.cluster_version) else { return Ok(true) };
        let mut batch = WriteBatch::new();
        rows::put_identity(&mut batch, &StoreIdentity { form: level, ..identity })?;
        if level > CLUSTER_VERSION || self.try_write(&batch)?.is_none() {
            return Ok(false);
        }
        tracing::info!(level, "all stores know a higher level");
        self.cluster_version = level;
        self.flush_at = Some(self.ticks);
        Ok(true)
    }
}
