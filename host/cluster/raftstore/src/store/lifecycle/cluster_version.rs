//! The cluster version, which lets stores of different releases work together during a rolling upgrade.
//!
//! Each store reports the highest version it supports. Once all support a higher one, the control region
//! records it and every Raft batch propagates it. The cluster version never decreases.
//!
//! 1. A store writes the new version to its disk before it applies anything that needs it. An older release
//!    then refuses to open that disk.
//! 2. Messages from a store that does not support the cluster version are ignored.
//! 3. A new cluster has its version before it issues a timestamp, provided that `init` has reached all of its
//!    stores.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::features::Feature;
use nokv_proto::v1::{StoreIdentity, StoreInfo};

use crate::group::control;
use crate::rows;
use crate::store::Store;

/// The highest cluster version that this build supports.
pub const CLUSTER_VERSION: u32 = nokv_proto::features::NEWEST_VERSION;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the cluster version as far as this store knows: the highest version that all stores support.
    pub const fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    pub(in crate::store) fn set_cluster_version(&mut self, version: u32) {
        self.cluster_version = version;
        self.db.engine().allow_value_compression(Feature::CompressedValues.is_in(version));
    }

    /// Returns the version at which this store founds a cluster of `stores`.
    pub(in crate::store) fn initial_cluster_version(&self, stores: &[StoreInfo]) -> u32 {
        stores.iter().map(|store| store.level).fold(self.info().level, u32::min).max(rows::FORM)
    }

    /// Adopts the control region's version. Call after applying its entries, and before raising the timestamp
    /// limit.
    pub(in crate::store) fn reload_cluster_version(&mut self) -> Result<()> {
        let mut version = control::map::cluster_version(&self.db)?;
        // A promoted database was founded offline, where the version that its node would advertise was
        // unknown.
        let is_new_and_alone = self.clock.limit() == 0 && self.others().next().is_none();
        if is_new_and_alone && control::map::stores(&self.db)?.len() == 1 {
            version = version.max(self.info().level);
        }
        self.raise_cluster_version(version).map(drop)
    }

    /// Raises the cluster version to `level`. Returns false if this build does not support it, or the engine
    /// cannot take the write now.
    pub(in crate::store) fn raise_cluster_version(&mut self, level: u32) -> Result<bool> {
        let Some(identity) = self.identity else { return Ok(true) };
        if level <= self.cluster_version {
            return Ok(true);
        }
        let mut batch = WriteBatch::new();
        rows::put_identity(&mut batch, &StoreIdentity { form: level, ..identity })?;
        if level > CLUSTER_VERSION || self.try_write(&batch)?.is_none() {
            return Ok(false);
        }
        tracing::info!(level, "raised the cluster version");
        self.set_cluster_version(level);
        self.flush_at_next_tick();
        Ok(true)
    }
}
