//! An in-memory index of the live rows in one key range. It answers ranks, and scans that would otherwise
//! step over every tombstone that awaits garbage collection.
//!
//! 1. An index shows the newest proposed state: every version that the leader proposes passes through
//!    [`RangeIndex::write`].
//! 2. It is built in steps, from the start of the range. A step reads the engine, then the overlay, so it
//!    agrees with the writes that came between the steps.
//! 3. A range with a row that expires is not indexed, because garbage collection removes such a row without a
//!    write.

use std::collections::BTreeSet;

use nokv_proto::Bytes;
use nokv_proto::v1::Value;

use super::applied::Applied;
use super::cache::Reservation;
use super::rows::{BUILD_BYTES, ROW_BYTES};
use super::sorted_rows::{Row, SortedRows};
use crate::group::writes::overlay::Overlay;

/// The fixed memory overhead of an index, in addition to its rows and bounds.
const OVERHEAD_BYTES: usize = 512;

/// How far an index is built.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The rows from this key on are not yet read.
    Building(Bytes),
    Complete,
    /// The range cannot be indexed. The empty index remains for a while, so that it is not built again and
    /// again.
    Abandoned,
}

/// Returns the bytes that one row takes from the budget for building indexes.
fn cost(key: &[u8], version: &Value) -> usize {
    ROW_BYTES + key.len() + version.value.len()
}

/// The unread parts of the indexes whose next rows were not in memory.
#[derive(Debug, Default)]
pub(crate) struct ColdRanges(Vec<(Bytes, Bytes)>);

impl ColdRanges {
    pub(super) fn insert(&mut self, range: (Bytes, Bytes)) {
        self.0.push(range);
    }

    /// Reads the rows that one request would add to these indexes, which brings them into the caches.
    pub(crate) fn read(&self, applied: &dyn Applied) -> nokv_db::Result<()> {
        let mut budget = BUILD_BYTES;
        let mut seen = BTreeSet::new();
        for (from, end) in self.0.iter().filter(|range| seen.insert(*range)) {
            if budget == 0 {
                break;
            }
            // Like a build, this stops at the first row beyond the budget.
            applied.values((from, end), false, &mut |key, version| {
                let left = budget.saturating_sub(cost(&key, &version));
                std::mem::replace(&mut budget, left) > 0
            })?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct RangeIndex {
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    /// The length of the common prefix of the bounds. `rows` holds keys without it.
    shared: usize,
    rows: SortedRows,
    pub(super) progress: Progress,
    /// The newest version in the range, including tombstones.
    pub(super) newest: u64,
    /// The monotonic time of the last use.
    pub(super) used_ms: u64,
    reservation: Reservation,
}

impl RangeIndex {
    /// Creates an index that is still to be built. Returns `None` if the store has no memory left for it.
    pub(super) fn new((start, end): (Bytes, Bytes), reservation: Reservation, now_ms: u64) -> Option<Self> {
        let mut index = Self {
            shared: start.iter().zip(&end).take_while(|(a, b)| a == b).count(),
            progress: Progress::Building(start.clone()),
            start,
            end,
            rows: SortedRows::default(),
            newest: 0,
            used_ms: now_ms,
            reservation,
        };
        index.reserve().then_some(index)
    }

    fn reserve(&mut self) -> bool {
        self.reservation.resize(OVERHEAD_BYTES + self.start.len() + self.end.len() + self.rows.memory())
    }

    fn abandon(&mut self) {
        self.rows = SortedRows::default();
        self.progress = Progress::Abandoned;
        self.reserve();
    }

    /// Records the newest version of a key in the range.
    pub(super) fn write(&mut self, key: &[u8], version: &Value) {
        if self.progress == Progress::Abandoned {
            return;
        }
        self.newest = self.newest.max(version.version);
        if version.deleted {
            self.rows.remove(&key[self.shared..]);
        } else {
            self.rows.insert((&key[self.shared..], (version.meta == 0).then_some(&version.value[..])));
        }
        if (version.expires_at != 0 && !version.deleted) || !self.reserve() {
            self.abandon();
        }
    }

    /// Reads further rows into the index, until it is complete or `budget` bytes are spent.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails. The index is then abandoned, unless a row was not in
    /// memory.
    pub(super) fn build(
        &mut self,
        applied: &dyn Applied,
        overlay: &Overlay,
        budget: &mut usize,
    ) -> nokv_db::Result<()> {
        let Progress::Building(from) = &self.progress else { return Ok(()) };
        if *budget == 0 {
            return Ok(());
        }

        let from = from.clone();
        let end = self.end.clone();
        let mut next = None;
        let read = applied.values((&from, &end), false, &mut |key, version| {
            if *budget == 0 {
                next = Some(key);
                return false;
            }
            *budget = budget.saturating_sub(cost(&key, &version));
            self.write(&key, &overlay.visible(&key, version));
            self.progress != Progress::Abandoned
        });

        if matches!(read, Err(nokv_db::Error::WouldBlock)) {
            // A later request reads this part again. Until then, the rows read so far must not hide proposed
            // ones.
            for (key, version) in overlay.versions(&from, &end) {
                self.write(key, version);
            }
            return read;
        }

        read.inspect_err(|_| self.abandon())?;
        for (key, version) in overlay.versions(&from, next.as_ref().unwrap_or(&end)) {
            self.write(key, version);
        }

        if self.progress != Progress::Abandoned {
            self.progress = next.map_or(Progress::Complete, Progress::Building);
        }
        Ok(())
    }

    /// Returns the number of rows below `key`, which is within the bounds, and whether `key` has a row.
    pub(super) fn rank(&self, key: &[u8]) -> (u64, bool) {
        self.rows.rank(&key[self.shared..])
    }

    /// The key of the row that has `rank` rows below it.
    pub(super) fn key_at(&self, rank: u64) -> Option<Bytes> {
        self.rows.key_at(rank).map(|suffix| self.key_of(suffix))
    }

    fn key_of(&self, suffix: &[u8]) -> Bytes {
        [&self.start[..self.shared], suffix].concat().into()
    }

    /// The rows in `start..end`, which is within the bounds. A value is `None` if the index does not hold it.
    /// Otherwise it carries the newest version of the whole range.
    pub(super) fn rows(
        &self,
        (start, end): (&[u8], &[u8]),
        reverse: bool,
    ) -> impl Iterator<Item = (Bytes, Option<Value>)> + use<'_> {
        let mut rows = self.rows.range(&start[self.shared..]..&end[self.shared..]);
        let value_of =
            |value| Value { value: Bytes::copy_from_slice(value), version: self.newest, ..Value::default() };
        std::iter::from_fn(move || if reverse { rows.next_back() } else { rows.next() })
            .map(move |(suffix, value): Row<'_>| (self.key_of(suffix), value.map(value_of)))
    }
}
