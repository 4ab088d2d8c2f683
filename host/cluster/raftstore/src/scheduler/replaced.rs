//! Detects stores that were replaced: a node lost its disk, and rejoined at the same address under a new
//! store id.
//!
//! 1. A store counts as gone while it is silent and another store sends heartbeats from its address. Its
//!    replicas are then rebuilt without the usual delay. This is reversible, because the two may only have
//!    swapped addresses.
//! 2. Once it has no replicas left, it is recorded as removed, so that it cannot hold back the cluster
//!    version.

use std::collections::BTreeMap;

use nokv_proto::v1::{StoreInfo, StoreState};

use super::plan::StoreView;
use super::{REPORT_MS, Scheduler};

impl Scheduler {
    pub(super) fn is_replaced(&self, store: &StoreInfo, stores: &[StoreInfo], now_ms: u64) -> bool {
        let heard_ms = |id: u64| self.stores.get(&id).map(|status| status.at_ms);
        let Some(last_ms) = heard_ms(store.id).or(self.since_ms) else { return false };
        let succeeds = |other: &StoreInfo| {
            other.address == store.address
                && heard_ms(other.id).is_some_and(|at_ms| at_ms >= last_ms + REPORT_MS)
        };
        now_ms >= last_ms + REPORT_MS && stores.iter().any(succeeds)
    }

    pub(super) fn note_replaced(
        &mut self,
        stores: &[StoreInfo],
        states: &BTreeMap<u64, StoreState>,
        views: &BTreeMap<u64, StoreView>,
        now_ms: u64,
    ) {
        let is_finished = |store: &&StoreInfo| {
            self.knew_all_regions
                && self.regions.contains_key(&crate::group::control::REGION)
                && states.get(&store.id) != Some(&StoreState::Gone)
                && views.get(&store.id).is_some_and(|view| view.bytes == 0)
                && self.is_replaced(store, stores, now_ms)
        };
        self.replaced = stores.iter().filter(is_finished).map(|store| store.id).collect();
    }

    /// Takes the ids of the stores that the last scheduling pass found to be replaced and empty.
    pub fn take_replaced(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.replaced)
    }
}
