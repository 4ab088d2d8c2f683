//! Exposes to the driver what it needs to time and count the store's work. The store itself reads no clock.

#[cfg(feature = "server")]
use nokv_db::{MemIndex, Vfs};
#[cfg(feature = "server")]
use nokv_proto::v1::BusyKey;

#[cfg(feature = "server")]
use super::Store;
#[cfg(feature = "server")]
use crate::group::{control, raft::LogPosition};

/// Counts since the driver last took them.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Raft elections in which a replica on this store was a candidate.
    pub elections: u64,
    /// The size of the committed writes that the engine accepted.
    pub applied_bytes: u64,
}

#[cfg(feature = "server")]
impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(crate) fn take_activity(&mut self) -> Activity {
        std::mem::take(&mut self.activity)
    }

    /// The regions of this iteration whose leader has uncommitted entries, each with its last entry.
    pub(crate) fn proposals(&self) -> impl Iterator<Item = (u64, LogPosition)> {
        self.run_queue.active().filter_map(|region| {
            let group = self.groups.get(region)?;
            let (term, index) = (group.leader_term()?, group.raft().last_index());
            (index > group.raft().committed()).then_some((*region, LogPosition { term, index }))
        })
    }

    /// Whether an entry of [`Store::proposals`] is committed. `None` if its leader has stepped down.
    pub(crate) fn is_committed(&self, region: u64, entry: LogPosition) -> Option<bool> {
        let group = self.groups.get(&region).filter(|group| group.leader_term() == Some(entry.term))?;
        Some(group.raft().committed() >= entry.index)
    }

    /// Returns each data region's most requested keys since the last call.
    pub(crate) fn take_busy_keys(&mut self) -> Vec<BusyKey> {
        let mut found = Vec::new();
        for region in self.run_queue.running().copied().filter(|region| *region != control::REGION) {
            let Some(group) = self.groups.get_mut(&region) else { continue };
            found.extend(group.stats.busy_keys.take().map(|(key, count)| BusyKey {
                key: key.into(),
                region,
                count,
            }));
        }
        found
    }
}
