//! How a store wants its rows: where collections go, which limits apply, and what it keeps beside the rows.

use nokv_core::Result;

use super::Table;
use crate::store::counts::CounterStore;
use crate::store::ranks::RankIndex;

/// The placement rules of a store. The defaults are those of a store in one process, without limits.
pub trait Placement {
    /// Derives the id (collection number) of a new collection at `key` from an unused `number`. A cluster
    /// uses this to co-locate the collection's rows with the key.
    fn place_collection(&self, number: u64, _key: &[u8]) -> u64 {
        number
    }

    /// Returns whether the collection is not co-located with `key`, although a new one would be.
    fn is_away(&self, _number: u64, _key: &[u8]) -> bool {
        false
    }

    /// Returns whether this element or score key is short enough to store. If not, a commit fails with
    /// `Error::KeyTooLarge`. Keys always fit if their collection number did not come from
    /// [`Placement::place_collection`].
    fn fits(&self, _row: &[u8]) -> bool {
        true
    }

    /// Returns whether other servers also write to this backend.
    fn is_shared(&self) -> bool {
        false
    }

    /// Returns whether range deletes have constant cost. If not, large collections are deleted incrementally.
    fn has_range_deletes(&self) -> bool {
        true
    }

    /// Allocates at least one unused collection number, if the backend has its own allocator. Otherwise
    /// numbers come from a counter in [`Table::System`].
    fn unused_numbers(&self) -> Result<Option<std::ops::Range<u64>>> {
        Ok(None)
    }

    /// Returns the backend's own rank index, if it has one.
    fn rank_index(&self) -> Option<&dyn RankIndex> {
        None
    }

    /// Returns the backend's stored counters, if it commits them with the data.
    fn counter_store(&self) -> Option<&dyn CounterStore> {
        None
    }

    /// The size limit of a commit. A larger one fails with `Error::BatchTooLarge` and writes nothing.
    fn batch_limit(&self) -> BatchLimit {
        BatchLimit::NONE
    }

    /// The maximum value length, if it is below Redis's string limit.
    fn value_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Returns whether a scan of a collection caches the rows that follow, so that successive pops share a
    /// round trip.
    fn reads_ahead(&self) -> bool {
        false
    }

    /// Hints that the next cursor will read about this many rows, so that one round trip can fetch them.
    fn expect_scan(&self, _rows: u64) {}

    /// Compresses a value ahead of its write, if the backend would compress it then.
    fn compress_ahead(&self, _table: Table, _value: &[u8]) -> Option<nokv_core::engine::CompressedValue> {
        None
    }
}

/// The size limit of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimit {
    /// Maximum bytes of keys and values, including a per-write overhead.
    pub bytes: u64,
    /// Maximum number of writes.
    pub writes: u64,
}

impl BatchLimit {
    /// No limit.
    pub const NONE: Self = Self { bytes: u64::MAX, writes: u64::MAX };
}
