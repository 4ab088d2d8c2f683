//! MVCC range tombstones over Redis spaces, which make `FLUSHDB` one Raft entry per region.
//!
//! A tombstone stands for a delete, at its commit timestamp, of each row that it hides. Every reader of
//! versions must apply it: point reads, scans, the change feed, coprocessor requests, conflict checks and
//! offline recovery.
//!
//! 1. Tombstones are part of the region's state, so snapshots, splits and merges carry them.
//! 2. Once a tombstone is proposed, no version up to its `up_to` is added to the rows that it covers
//!    (`group/redis/flush.rs`).
//! 3. It is removed after the safe point has passed it and the hidden versions are gone
//!    (`group/redis/purge.rs`).

use nokv_proto::Bytes;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::{FlushLock, Region, SpaceTombstone, Value};

pub(crate) const fn selection_of(tombstone: &SpaceTombstone) -> Selection {
    Selection { spaces: tombstone.spaces, of_keys: tombstone.of_keys }
}

fn covers(tombstone: &SpaceTombstone, key: &[u8]) -> bool {
    *tombstone.start <= *key
        && (tombstone.end.is_empty() || *key < *tombstone.end)
        && selection_of(tombstone).contains(key)
}

/// The tombstones that replace the lock of a flush which has committed at `commit`.
pub fn tombstones_of_flush(lock: &FlushLock, commit: u64) -> [SpaceTombstone; 2] {
    [true, false].map(|of_keys| SpaceTombstone {
        id: lock.start,
        start: lock.range_start.clone(),
        end: lock.range_end.clone(),
        spaces: lock.spaces,
        of_keys,
        up_to: commit.saturating_sub(1),
        commit,
    })
}

/// The part of a key range that lies in `region`, if any. An empty end is no bound.
pub(crate) fn clip((start, end): (&Bytes, &Bytes), region: &Region) -> Option<(Bytes, Bytes)> {
    let end = [end, &region.end].into_iter().filter(|end| !end.is_empty()).min();
    let start = start.max(&region.start);
    end.is_none_or(|end| start < end).then(|| (start.clone(), end.cloned().unwrap_or_default()))
}

/// The tombstones of a region.
#[derive(Debug, Clone, Copy)]
pub struct Tombstones<'a>(pub &'a [SpaceTombstone]);

impl Tombstones<'_> {
    /// The timestamp at which `version` of `key` was deleted, for a reader at `at` (0: latest) that sees no
    /// newer version.
    pub(crate) fn deleted_at(self, key: &[u8], version: u64, at: u64) -> Option<u64> {
        let visible = self.0.iter().filter(|tombstone| at == 0 || tombstone.commit <= at);
        let hiding = visible.filter(|tombstone| version <= tombstone.up_to && covers(tombstone, key));
        hiding.map(|tombstone| tombstone.commit).min()
    }

    /// What a reader at `at` (0: latest) sees, given the newest stored version of `key` up to that timestamp.
    #[must_use]
    pub fn apply(self, key: &[u8], stored: Value, at: u64) -> Value {
        match self.deleted_at(key, stored.version, at) {
            Some(version) if !stored.deleted => Value { version, deleted: true, ..Value::default() },
            _ => stored,
        }
    }

    /// The last commit timestamp of a tombstone over `key`, or 0. For conflicts it counts as a write, even of
    /// a missing key.
    pub(crate) fn newest(self, key: &[u8]) -> u64 {
        self.0
            .iter()
            .filter(|tombstone| covers(tombstone, key))
            .map(|tombstone| tombstone.commit)
            .max()
            .unwrap_or(0)
    }

    /// The last commit timestamp of any tombstone, or 0.
    pub(crate) fn last_commit(self) -> u64 {
        self.0.iter().map(|tombstone| tombstone.commit).max().unwrap_or(0)
    }

    /// The highest version of `key` that is hidden.
    pub(crate) fn hidden_up_to(self, key: &[u8]) -> Option<u64> {
        self.0.iter().filter(|tombstone| covers(tombstone, key)).map(|tombstone| tombstone.up_to).max()
    }

    /// Clips the tombstones to `region`, and drops those outside it.
    pub(crate) fn within(self, region: &Region) -> Vec<SpaceTombstone> {
        let part = |tombstone: &SpaceTombstone| {
            let (start, end) = clip((&tombstone.start, &tombstone.end), region)?;
            Some(SpaceTombstone { start, end, ..*tombstone })
        };
        self.0.iter().filter_map(part).collect()
    }
}
