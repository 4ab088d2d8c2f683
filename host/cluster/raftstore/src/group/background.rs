//! Scans that a leader hands to another thread, so that the Raft loop does not wait for the disk.

use std::sync::{Arc, OnceLock};
use std::task::Poll;

use nokv_db::{Db, MemIndex, Result, Vfs};
use nokv_proto::v1::SpaceTombstone;

use super::gc::{GcPage, GcPass};
use super::reads::dead_ranges::{DeadKeys, Probe};
use super::redis::purge::{PurgePage, PurgeScan};
use crate::counters::{Recounted, recount};

/// A one-shot channel for the result of a scan. The leader and the scan have one handle each.
#[derive(Debug)]
pub(crate) struct Slot<T>(Arc<OnceLock<Result<T>>>);

impl<T> Slot<T> {
    pub(crate) fn pair() -> (Self, Self) {
        let shared = Arc::new(OnceLock::new());
        (Self(shared.clone()), Self(shared))
    }

    /// Whether the other handle still exists.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) fn fill(self, result: Result<T>) {
        self.0.get_or_init(|| result);
    }

    /// Takes the result once the scan has ended. It is `None` if the driver dropped the scan.
    pub(crate) fn poll(&mut self) -> Poll<Option<Result<T>>> {
        Arc::get_mut(&mut self.0).map_or(Poll::Pending, |result| Poll::Ready(result.take()))
    }
}

/// A scan that only reads. Its result is dropped if the leadership or the region's range has changed
/// meanwhile.
#[derive(Debug)]
pub(crate) enum BackgroundScan {
    /// The next page of a GC pass, with the region's `speedup_shift`.
    Gc(Box<GcPass>, u32, Slot<GcPage>),
    DeadKeys(Probe, Vec<SpaceTombstone>, Slot<Option<DeadKeys>>),
    /// Counts the Redis keys of the replica with this peer id.
    Recount(u64, Slot<Option<Box<Recounted>>>),
    Purge(PurgeScan, Slot<PurgePage>),
}

impl BackgroundScan {
    pub(crate) fn run<V: Vfs, I: MemIndex>(self, db: &Db<V, I>) {
        match self {
            Self::Gc(pass, speedup_shift, slot) => slot.fill(pass.next_page(db, speedup_shift)),
            Self::DeadKeys(probe, tombstones, slot) => slot.fill(probe.run(db, &tombstones)),
            Self::Recount(peer, slot) => {
                let found = recount(db, peer, || slot.is_shared());
                slot.fill(found);
            }
            Self::Purge(scan, slot) => slot.fill(scan.run(db)),
        }
    }
}
