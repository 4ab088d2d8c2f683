//! The store's copy of the [fence](crate::fence), which comes from the control region or from another store.
//!
//! The copy is written to the engine before the store applies anything that came with it, so a restart that
//! finds a loader's rows finds the fence too.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::{Fence, StoreIdentity};

use crate::group::control;
use crate::rows;
use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Whether this store leads the control region, and somebody should announce what the fence's rows say.
    pub fn doubts_fence(&self) -> bool {
        self.groups.get(&control::REGION).is_some_and(|group| group.doubts_fence())
    }

    /// Adopts the control region's fence. Call after applying its entries.
    pub(super) fn reload_fence(&mut self) -> Result<()> {
        self.adopt_fence(control::applied_fence(&self.db)?)
    }

    /// Adopts `fence` if it is newer, and tells the other stores.
    pub(super) fn adopt_fence(&mut self, fence: Fence) -> Result<()> {
        if fence.version > self.fence.version {
            tracing::debug!(mode = ?fence.mode(), "the fence has changed");
            self.fence = fence;
            for store in Vec::from_iter(self.others().map(|(id, _)| id)) {
                self.contacts.outgoing.to(store);
            }
        }
        self.save_fence()
    }

    /// Writes the fence to the engine, unless it is there. If the engine cannot take the write now, it takes no
    /// Raft entries either, so call this again before applying any.
    pub(super) fn save_fence(&mut self) -> Result<()> {
        let Some(saved) = self.identity else { return Ok(()) };
        if saved.fence.map_or(0, |fence| fence.version) == self.fence.version {
            return Ok(());
        }

        let identity = StoreIdentity { form: self.cluster_version, fence: Some(self.fence), ..saved };
        let mut batch = WriteBatch::new();
        rows::put_identity(&mut batch, &identity)?;
        if self.try_write(&batch)?.is_some() {
            self.identity = Some(identity);
            self.flush_at_next_tick();
        }
        Ok(())
    }
}
