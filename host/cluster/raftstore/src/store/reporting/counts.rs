//! Counts a store's replicas by state, for the statistics.

use nokv_db::stats::RegionStatsSnapshot;
use nokv_db::{MemIndex, Vfs};

use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Counts the replicas by state. A `new` replica is waiting for its data; a removed one becomes a
    /// `tombstone` once its removal is flushed.
    pub fn region_counts(&self) -> RegionStatsSnapshot {
        let regions =
            self.run_queue.running().filter_map(|id| self.groups.get(id)).map(|group| group.region());
        let new =
            regions.filter(|region| !region.is_initialized() || self.snapshots.is_paused(&region.id)).count();
        let gone = self.absent.removed_regions().filter(|region| !self.groups.contains_key(region)).count();
        let removing = self.absent.tombstoned().len().min(gone);
        let [here, new, gone, removing] = [self.groups.len(), new, gone, removing].map(|count| count as i64);
        RegionStatsSnapshot {
            total: here + gone,
            new,
            running: here - new,
            removing,
            tombstone: gone - removing,
            other: 0,
        }
    }
}
