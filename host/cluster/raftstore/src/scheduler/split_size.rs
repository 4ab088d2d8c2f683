//! Decides how far the default split size is raised. While every store holds every region, a split spreads no
//! data, and makes the writes across it distributed transactions.
//!
//! 1. The size is 0 (not raised) once there are more data stores than replicas.
//! 2. Otherwise every disk must have room for a snapshot of that size.
//! 3. The size falls at once, but rises only after [`RISE_MS`]. A new scheduler continues from the last size.

use std::collections::BTreeMap;

use nokv_proto::v1::StoreState;

use super::plan::{SNAPSHOT_COPIES, StoreView, odd};
use super::{REPORT_MS, Scheduler};
use crate::limits::{LARGE_SPLIT_BYTES, SPLIT_BYTES};

/// The size rises once a larger one has been possible for this many milliseconds.
const RISE_MS: u64 = 300_000;

#[derive(Debug, Default)]
pub(super) struct SplitSize {
    bytes: Option<u64>,
    /// Since when a larger size has been possible, and the lowest such size.
    rising: Option<(u64, u64)>,
    /// Until this time, region reports may predate the last fall.
    falling_until: u64,
}

impl SplitSize {
    /// Continues from the size of an earlier scheduler, unless this one has decided.
    pub fn inherit(&mut self, bytes: Option<u64>) {
        self.bytes = self.bytes.or(bytes);
    }

    /// Whether a region of `bytes` may be about to ask for a split. Its parts would be cheaper to move.
    pub const fn may_split_soon(&self, bytes: u64, now_ms: u64) -> bool {
        now_ms < self.falling_until && bytes > SPLIT_BYTES
    }

    fn update(&mut self, stores: &[&StoreView], replicas: usize, now_ms: u64) {
        let Some(room) = stores.iter().map(|store| store.available_bytes / SNAPSHOT_COPIES).min() else {
            return;
        };
        // A power of two, so that most changes of the free space change nothing.
        let fitting = room.checked_ilog2().map_or(0, |bits| LARGE_SPLIT_BYTES.min(1 << bits));
        if stores.len() <= replicas {
            self.approach(fitting, now_ms);
        } else if stores.iter().filter(|store| store.is_healthy).count() > replicas {
            self.approach(0, now_ms);
        } else if let Some(bytes) = self.bytes {
            // A store is restarting or being replaced, so the size of the cluster is uncertain.
            self.approach(bytes.min(fitting), now_ms);
        }
    }

    fn approach(&mut self, wanted: u64, now_ms: u64) {
        let bytes = self.bytes.get_or_insert(wanted);
        let (since_ms, lowest) = self.rising.take().unwrap_or((now_ms, wanted));
        if wanted < *bytes {
            *bytes = wanted;
            self.falling_until = now_ms + REPORT_MS;
        } else if now_ms >= since_ms + RISE_MS {
            *bytes = lowest.min(wanted);
        } else if wanted > *bytes {
            self.rising = Some((since_ms, lowest.min(wanted)));
        }
    }
}

impl Scheduler {
    /// The size to which the stores raise their default split size. `None` if undecided.
    pub const fn raised_split_bytes(&self) -> Option<u64> {
        self.split_size.bytes
    }

    /// Updates the raised split size from the data stores that stay in the cluster. `states` lists the stores
    /// that an administrator drains or has removed.
    pub(super) fn update_split_size(
        &mut self,
        views: &BTreeMap<u64, StoreView>,
        states: &BTreeMap<u64, StoreState>,
        now_ms: u64,
    ) {
        let staying = views.iter().filter(|(id, _)| !states.contains_key(*id)).map(|(_, store)| store);
        let stores: Vec<_> =
            staying.filter(|store| !store.no_data && store.state != StoreState::Gone).collect();
        let replicas = match self.replicas {
            0 => self.in_order().iter().map(|status| odd(status.region.peers.len())).max(),
            replicas => Some(replicas as usize),
        };
        if let Some(replicas) = replicas {
            self.split_size.update(&stores, replicas, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::plan::tests::stores;

    const MIB: u64 = 1 << 20;

    /// Updates `size` for three replicas on `count` stores. The first store has the given health and space.
    fn update(size: &mut SplitSize, count: usize, first: (bool, u64), now_ms: u64) -> Option<u64> {
        let mut all = stores(&vec![0; count]);
        all.entry(1).and_modify(|store| (store.is_healthy, store.available_bytes) = first);
        size.update(&all.values().collect::<Vec<_>>(), 3, now_ms);
        size.bytes
    }

    #[test]
    fn a_fourth_store_lowers_the_size_but_a_replacement_does_not() {
        let mut size = SplitSize::default();
        let up = (true, u64::MAX);
        let down = (false, u64::MAX);
        assert_eq!(update(&mut size, 4, down, 0), None);
        assert_eq!(update(&mut size, 3, up, 0), Some(LARGE_SPLIT_BYTES));
        assert_eq!(update(&mut size, 4, down, 0), Some(LARGE_SPLIT_BYTES));
        assert_eq!(update(&mut size, 4, up, 0), Some(0));
        assert!(
            size.may_split_soon(LARGE_SPLIT_BYTES, 0) && !size.may_split_soon(LARGE_SPLIT_BYTES, REPORT_MS)
        );
        assert_eq!([0, RISE_MS].map(|now_ms| update(&mut size, 4, down, now_ms)), [Some(0); 2]);
    }

    #[test]
    fn swinging_free_space_keeps_the_size_at_its_lowest() {
        let mut size = SplitSize::default();
        for (step, mib) in (0..).zip([1100, 9000, 9000, 1500, 9000, 2100]) {
            assert_eq!(update(&mut size, 3, (true, mib * MIB), step * RISE_MS / 2), Some(512 * MIB));
        }
        assert_eq!(update(&mut size, 3, (true, 9000 * MIB), 3 * RISE_MS), Some(1024 * MIB));
        assert_eq!(update(&mut size, 3, (false, 0), 3 * RISE_MS), Some(0));
    }

    #[test]
    fn a_new_scheduler_waits_before_it_raises_an_inherited_size() {
        let mut size = SplitSize::default();
        size.inherit(Some(0));
        let sizes = [RISE_MS, 2 * RISE_MS].map(|now_ms| update(&mut size, 3, (true, u64::MAX), now_ms));
        assert_eq!(sizes, [Some(0), Some(LARGE_SPLIT_BYTES)]);
    }
}
