//! Copies of the manifest's column families, Raft pointers and regions, readable while the manifest is being
//! synced.
//!
//! After an edit to one of them, refresh its copy before releasing the install lock.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::engine::Families;
use crate::manifest::{ManifestState, RaftPointer, RegionMeta};
use crate::sync::{Arc, ArcCell, ArcGuard, Mutex};

/// The manifest's metadata, for readers.
pub(crate) struct Catalog {
    families: ArcCell<Families>,
    raft: Mutex<BTreeMap<u64, RaftPointer>>,
    regions: Mutex<BTreeMap<u64, RegionMeta>>,
}

impl Catalog {
    pub(crate) fn new(state: &ManifestState) -> Self {
        Self {
            families: ArcCell::new(Arc::new(Families::of(state))),
            raft: Mutex::new(state.raft.clone()),
            regions: Mutex::new(state.regions.clone()),
        }
    }

    /// Borrows the families for a short time.
    #[inline]
    pub(crate) fn families(&self) -> ArcGuard<Families> {
        self.families.load()
    }

    #[inline]
    pub(crate) fn families_owned(&self) -> Arc<Families> {
        self.families.load_full()
    }

    pub(crate) fn refresh_families(&self, state: &ManifestState) {
        self.families.store(Arc::new(Families::of(state)));
    }

    pub(crate) fn raft_pointer(&self, group: u64) -> Option<RaftPointer> {
        self.raft.lock().get(&group).copied()
    }

    pub(crate) fn raft_pointers(&self) -> Vec<RaftPointer> {
        self.raft.lock().values().copied().collect()
    }

    pub(crate) fn raft_pointers_by_group(&self) -> BTreeMap<u64, RaftPointer> {
        self.raft.lock().clone()
    }

    pub(crate) fn refresh_raft_pointers(&self, state: &ManifestState) {
        *self.raft.lock() = state.raft.clone();
    }

    pub(crate) fn regions(&self) -> Vec<RegionMeta> {
        self.regions.lock().values().cloned().collect()
    }

    pub(crate) fn refresh_regions(&self, state: &ManifestState) {
        *self.regions.lock() = state.regions.clone();
    }
}
