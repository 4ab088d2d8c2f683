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
//! 4. A store that starts below [`OLDEST_VERSION`] raises its own version. By 1 and 2 it is then cut off from
//!    the stores of old releases, as by a partition.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::features::OLDEST_VERSION;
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

    /// Raises the version of an old disk to [`OLDEST_VERSION`]. Call it before the first step. [`Store::open`]
    /// does not, because a recovery needs the stored version.
    ///
    /// # Errors
    /// Returns the engine's error if the write fails.
    pub fn raise_old_version(&mut self) -> Result<()> {
        let Some(identity) = self.identity else { return Ok(()) };
        if self.cluster_version >= OLDEST_VERSION {
            return Ok(());
        }

        let mut batch = WriteBatch::new();
        rows::put_identity(&mut batch, &StoreIdentity { form: OLDEST_VERSION, ..identity })?;
        self.db.apply(batch)?;
        // ORDER: durable before any record that an old release would misread.
        self.db.flush()?;

        tracing::warn!(
            from = self.cluster_version,
            "raised the cluster version to {OLDEST_VERSION}; nodes, gateways and clients of releases before 0.4.0 must be stopped"
        );
        self.cluster_version = OLDEST_VERSION;
        Ok(())
    }

    /// Returns the version at which this store founds a cluster of `stores`.
    pub(in crate::store) fn initial_cluster_version(&self, stores: &[StoreInfo]) -> u32 {
        stores.iter().map(|store| store.level).fold(self.info().level, u32::min).max(OLDEST_VERSION)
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
        self.cluster_version = level;
        self.flush_at_next_tick();
        Ok(true)
    }
}
