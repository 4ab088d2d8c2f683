//! An index of the versions that a store has recently applied, in commit order. With it, a change feed that is
//! caught up reads only the keys that have changed. It is kept only while feeds use the store.
//!
//! 1. A batch is recorded before the engine gets it. So the index has every version in an engine snapshot
//!    that was taken before the index is read. It may have more.
//! 2. It is complete for the versions whose sequence number is above `since`, and whose commit timestamp is
//!    above `evicted`. For any others, a feed scans its range.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nokv_db::{CfId, Kind, Seq, Version, WriteBatch};
use nokv_proto::Bytes;

use crate::planted::{self, Bug};

/// The memory limit of the index.
const BYTES_MAX: usize = 2 << 20;
/// The memory of an entry without its key.
const ENTRY_BYTES: usize = 96;

/// A commit timestamp and a key.
type Write = (u64, Bytes);

/// The store's index of recent writes. Any thread may use it.
#[derive(Debug, Default)]
pub struct RecentWrites(Mutex<Option<Index>>);

#[derive(Debug, Default)]
struct Index {
    since: Seq,
    evicted: u64,
    writes: BTreeSet<Write>,
    bytes: usize,
    /// The writes since the last call of [`RecentWrites::take_new`].
    new: Vec<Write>,
}

impl Index {
    fn above<'a>(&'a self, after: u64, start: &'a [u8], end: &'a [u8]) -> impl Iterator<Item = &'a Write> {
        let later = self.writes.range((after.saturating_add(1), Bytes::new())..);
        later.filter(move |(_, key)| **key >= *start && (end.is_empty() || **key < *end))
    }
}

impl RecentWrites {
    fn lock(&self) -> MutexGuard<'_, Option<Index>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the index unless it runs. `seq` is the engine's last write, and no batch may be in progress.
    pub(crate) fn start(&self, seq: Seq) {
        self.lock().get_or_insert_with(|| Index { since: seq, ..Index::default() });
    }

    /// Drops the index. Call it also when versions have reached the engine without [`RecentWrites::record`].
    pub(crate) fn stop(&self) {
        *self.lock() = None;
    }

    /// Records the versions in a batch that is about to be applied.
    pub(crate) fn record(&self, batch: &WriteBatch) {
        let mut index = self.lock();
        let Some(index) = &mut *index else { return };
        for op in batch.iter() {
            // The rows of the control region have no versions.
            if op.key.cf != CfId::DEFAULT || op.kind != Kind::Put || op.version == Version::MAX {
                continue;
            }
            let write = (op.version.0, Bytes::copy_from_slice(op.key.user_key));
            index.new.push(write.clone());
            if index.writes.insert(write) {
                index.bytes += ENTRY_BYTES + op.key.user_key.len();
            }

            while index.bytes > BYTES_MAX
                && let Some((commit, key)) = index.writes.pop_first()
            {
                index.bytes -= ENTRY_BYTES + key.len();
                index.evicted = index.evicted.max(commit);
            }
        }
    }

    /// Returns the writes that were recorded since the last call.
    pub(crate) fn take_new(&self) -> Vec<Write> {
        self.lock().as_mut().map(|index| std::mem::take(&mut index.new)).unwrap_or_default()
    }

    /// Returns the highest commit timestamp above `after` in `start..end`, or 0. Returns `None` if the index does
    /// not run, or has evicted such writes.
    pub(crate) fn newest_above(&self, after: u64, start: &[u8], end: &[u8]) -> Option<u64> {
        let index = self.lock();
        let index = index.as_ref().filter(|index| index.evicted <= after)?;
        Some(index.above(after, start, end).last().map_or(0, |(commit, _)| *commit))
    }

    /// Returns the sorted keys of `start..end` with a version above the timestamp `after`, given that all such
    /// versions have a sequence number above `seen`. Returns `None` if the index may lack some.
    pub(crate) fn keys_above(&self, after: u64, seen: Seq, start: &[u8], end: &[u8]) -> Option<Vec<Bytes>> {
        let mut keys: Vec<Bytes> = {
            let index = self.lock();
            let index = index.as_ref()?;
            let is_old_enough = index.since <= seen || planted::is(Bug::FeedsTrustANewIndex);
            if !is_old_enough || index.evicted > after {
                return None;
            }
            index.above(after, start, end).map(|(_, key)| key.clone()).collect()
        };
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(recent: &RecentWrites, commit: u64, key: &[u8]) {
        let mut batch = WriteBatch::new();
        batch.put_versioned(CfId::DEFAULT, key, Version(commit), b"", 0).expect("a small row");
        recent.record(&batch);
    }

    #[test]
    fn the_index_answers_only_for_what_it_has_seen_whole() {
        let recent = RecentWrites::default();
        record(&recent, 5, b"early");
        assert_eq!(recent.keys_above(0, Seq(9), b"", b""), None);

        recent.start(Seq(9));
        for (commit, key) in [(7, b"b"), (6, b"c"), (8, b"b"), (9, b"a")] {
            record(&recent, commit, key);
        }
        assert_eq!(recent.keys_above(5, Seq(8), b"", b""), None);
        assert_eq!(recent.keys_above(5, Seq(9), b"b", b""), Some(vec!["b".into(), "c".into()]));
        assert_eq!(recent.keys_above(6, Seq(9), b"b", b""), Some(vec!["b".into()]));
        assert_eq!(recent.newest_above(0, b"b", b"c"), Some(8));

        record(&recent, 10, &[b'x'; 60_000]);
        for commit in 11..50 {
            record(&recent, commit, &[b'y'; 60_000]);
        }
        assert_eq!(recent.keys_above(9, Seq(9), b"x", b"y"), None);
        assert_eq!(recent.newest_above(9, b"x", b"y"), None);
        assert_eq!(recent.keys_above(48, Seq(9), b"x", b"y"), Some(Vec::new()));
    }
}
