//! Exposes to the driver what it needs to time and count the store's work. The store itself reads no clock.

#[cfg(feature = "server")]
use nokv_db::{MemIndex, Vfs};
#[cfg(feature = "server")]
use nokv_proto::v1::BusyKey;

#[cfg(feature = "server")]
use crate::store::Store;
#[cfg(feature = "server")]
use crate::{group::raft::LogPosition, region::covers};

/// The store's activity counters since the driver last took them.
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
            let term = group.leader_term()?;
            let index = group.raft().last_index();
            (index > group.raft().committed()).then_some((*region, LogPosition { term, index }))
        })
    }

    /// Whether an entry of [`Store::proposals`] is committed. `None` if its leader has stepped down.
    pub(crate) fn is_committed(&self, region: u64, entry: LogPosition) -> Option<bool> {
        let group = self.groups.get(&region).filter(|group| group.leader_term() == Some(entry.term))?;
        Some(group.raft().committed() >= entry.index)
    }

    /// The most requested keys, with their accesses in one second. A key can be listed twice.
    pub(crate) fn busy_keys(&self) -> Vec<BusyKey> {
        /// A longer key is named by its prefix.
        const KEY_BYTES_MAX: usize = 128;
        let locate = |(mut key, count): (Vec<u8>, u64)| {
            let mut regions = self.run_queue.in_use().filter_map(|id| Some(self.groups.get(id)?.region()));
            let region = regions.find(|region| region.is_initialized() && covers(region, &key))?.id;
            key.truncate(KEY_BYTES_MAX);
            Some(BusyKey { key: key.into(), region, count })
        };
        self.db.client_keys().rates().into_iter().filter_map(locate).collect()
    }
}
