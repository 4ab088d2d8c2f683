//! Deprecated aliases of renamed public items.

use crate::{Bytes, Cluster, Net, Result, SnapshotPin};

/// Former name of [`SnapshotPin`].
#[deprecated(note = "renamed to `SnapshotPin`")]
pub type Hold<N> = SnapshotPin<N>;

impl<N: Net> Cluster<N> {
    /// Former name of [`Cluster::pin_snapshot`].
    #[deprecated(note = "renamed to `pin_snapshot`")]
    pub fn hold(&self, at: u64) -> SnapshotPin<N> {
        self.pin_snapshot(at)
    }

    /// Former name of [`Cluster::run_coprocessor`].
    ///
    /// # Errors
    /// See [`Cluster::run_coprocessor`].
    #[deprecated(note = "renamed to `run_coprocessor`")]
    pub async fn run(
        &self,
        key: Bytes,
        program: Bytes,
        writes: bool,
        timestamps: u32,
    ) -> Result<Option<Bytes>> {
        self.run_coprocessor(key, program, writes, timestamps).await
    }
}
