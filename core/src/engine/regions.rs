//! The catalog of regions: which ranges of keys this store holds as a member of a cluster.
//!
//! Called by the host. Each change is one manifest edit, validated in `manifest::state`.

use alloc::vec::Vec;

use nokv_formats::manifest::{Edit, RegionMeta};

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::vfs::Vfs;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The regions of this store, by number.
    pub fn regions(&self) -> Vec<RegionMeta> {
        self.catalog.regions()
    }

    /// [`Engine::set_regions`] for a single region.
    ///
    /// # Errors
    /// As [`Engine::set_regions`].
    pub fn set_region(&self, region: &RegionMeta) -> Result<()> {
        self.set_regions(core::slice::from_ref(region))
    }

    /// Inserts or replaces regions atomically and durably, as a split or merge requires.
    ///
    /// # Errors
    /// [`crate::Error::InvalidArgument`] if keys are out of order or the epoch or state regresses, in which
    /// case nothing changes; manifest write errors.
    pub fn set_regions(&self, regions: &[RegionMeta]) -> Result<()> {
        self.record_regions(regions.iter().cloned().map(Edit::Region).collect())
    }

    /// Takes a region out of the catalog; durable on return.
    ///
    /// # Errors
    /// [`crate::Error::InvalidArgument`] if the region does not exist; manifest write errors.
    pub fn remove_region(&self, id: u64) -> Result<()> {
        self.record_regions(Vec::from([Edit::RegionRemove { id }]))
    }

    fn record_regions(&self, edits: Vec<Edit>) -> Result<()> {
        self.health.check_writable()?;
        if edits.is_empty() {
            return Ok(());
        }
        let mut install = self.install.lock();
        self.check_edits(&install, &edits)?;
        self.record(&mut install, &edits, true)?;
        self.catalog.refresh_regions(install.manifest.state());
        Ok(())
    }
}
