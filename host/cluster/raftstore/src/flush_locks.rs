//! The locks of prepared flushes. Each stands for a lock on every row of some Redis spaces in a key range.
//!
//! Commands see such a lock as an ordinary lock on the key that they access. So clients of every release push
//! it, wait for it and resolve it. `group/redis/flush.rs` has the protocol.

use nokv_db::core::formats::redis::SPACES;
use nokv_percolator::{Lock, MutationKind};
use nokv_proto::Bytes;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::{FlushLock, Flushes, OldLock, PeerState, Region};

use crate::tombstones::clip;

/// The flush locks of a region.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FlushLocks<'a>(pub &'a [FlushLock]);

/// The first key in `start..end` that `flush` locks. An empty `end` is no bound.
pub(crate) fn first_key(flush: &FlushLock, start: &[u8], end: &[u8]) -> Option<Vec<u8>> {
    let end = [end, &flush.range_end].into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
    let ranges = Selection::rows(flush.spaces).ranges(start.max(&flush.range_start), end);
    ranges.into_iter().next().map(|(first, _)| first)
}

/// Returns the ordinary lock that a command sees on each row that `flush` covers.
pub(crate) fn row_lock(flush: &FlushLock) -> Lock {
    Lock {
        primary: flush.primary.to_vec(),
        start: flush.start,
        ttl_ms: flush.ttl_ms,
        commit_min: flush.start.saturating_add(1),
        kind: MutationKind::Delete,
        value: Vec::new(),
        meta: 0,
        expires_at: 0,
    }
}

/// The commit timestamp of the last flush of any of `spaces` in a region, or 0.
pub fn last_flush(state: &PeerState, spaces: u32) -> u64 {
    let commits = (0..).zip(state.flushes.iter().flat_map(|flushes| &flushes.last_commits));
    let commits = commits.filter(|(space, _)| Selection::keys(spaces).has_space(*space)).map(|(_, at)| *at);
    let tombstones = state.tombstones.iter().filter(|tombstone| tombstone.spaces & spaces != 0);
    commits.chain(tombstones.map(|tombstone| tombstone.commit)).max().unwrap_or(0)
}

/// Records that `spaces` were flushed at the timestamp `commit`.
pub(crate) fn note_commit(flushes: &mut Flushes, spaces: u32, commit: u64) {
    flushes.last_commits.resize(SPACES, 0);
    for (space, last) in (0..).zip(&mut flushes.last_commits) {
        if Selection::keys(spaces).has_space(space) {
            *last = commit.max(*last);
        }
    }
}

/// Combines the flush states of two regions that merge.
pub(crate) fn merged(mut left: Flushes, right: Flushes) -> Flushes {
    left.locks.extend(right.locks);
    for (space, commit) in (0..SPACES).zip(right.last_commits) {
        note_commit(&mut left, 1 << space, commit);
    }
    left
}

impl<'a> FlushLocks<'a> {
    pub(crate) fn of(state: &'a PeerState) -> Self {
        Self(state.flushes.as_ref().map_or(&[], |flushes| &flushes.locks))
    }

    /// The lock on `key`. Only one flush at a time locks a row.
    pub(crate) fn on(self, key: &[u8]) -> Option<Lock> {
        let covers = |flush: &&FlushLock| {
            *flush.range_start <= *key
                && (flush.range_end.is_empty() || *key < *flush.range_end)
                && Selection::rows(flush.spaces).is_in_spaces(key)
        };
        self.0.iter().find(covers).map(row_lock)
    }

    /// Returns, for each flush that overlaps `start..end`, a key of the overlap and its lock. An empty `end`
    /// is no bound.
    pub(crate) fn overlapping(self, start: &[u8], end: &[u8]) -> impl Iterator<Item = (Vec<u8>, Lock)> {
        self.0.iter().filter_map(move |flush| Some((first_key(flush, start, end)?, row_lock(flush))))
    }

    /// The locks as garbage collection reports them.
    pub(crate) fn as_old_locks(self) -> impl Iterator<Item = OldLock> {
        self.overlapping(&[], &[]).map(|(key, lock)| OldLock {
            key: key.into(),
            primary: Bytes::from(lock.primary),
            start: lock.start,
        })
    }

    /// Clips the flush locks to `region`, and drops those that lock none of its rows.
    pub(crate) fn within(self, region: &Region) -> Vec<FlushLock> {
        let part = |flush: &FlushLock| {
            let (range_start, range_end) = clip((&flush.range_start, &flush.range_end), region)?;
            Some(FlushLock { range_start, range_end, ..flush.clone() })
        };
        self.0.iter().filter_map(part).filter(|part| first_key(part, &[], &[]).is_some()).collect()
    }
}
