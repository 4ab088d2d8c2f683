//! The size that `maxmemory` counts for a collection: a low estimate of its memory in Redis, so that data
//! which fitted there fits here. It depends only on the head, and not on whether the elements are packed.
//!
//! Stored counters are sums of it. A change needs a new `REDIS_COUNTERS`, and a recount of a cluster's regions.

use super::counters::ENTRY_BYTES;
use super::{Head, Kind};

/// Redis's default limits for a listpack or an intset.
const COMPACT_BYTES_MAX: u32 = 64;
const COMPACT_MEMBERS_MAX: u64 = 128;
const COMPACT_FIELDS_MAX: u64 = 512;
const INTSET_MEMBERS_MAX: u64 = 512;
/// The length of the longest integer.
const INTEGER_BYTES_MAX: u32 = 20;
/// No stream is assumed to have longer entries on average.
const STREAM_ENTRY_BYTES_MAX: u64 = 128;

impl Head {
    /// The accounted size of a collection of this type, excluding its key.
    pub fn weight(&self, kind: Kind) -> u64 {
        let items = self.count.saturating_mul(if kind == Kind::Hash { 2 } else { 1 });
        // The total of packed elements includes their positions and lengths.
        let text = self.element_bytes().min(items.saturating_mul(self.longest.into()));
        // Short items may be integers, which take about half of their digits in a listpack.
        let listpack = if self.longest <= INTEGER_BYTES_MAX { text / 2 } else { text }.saturating_add(items);
        let is_compact = |count_max| self.count <= count_max && self.longest <= COMPACT_BYTES_MAX;

        let (bytes, per_element) = match kind {
            Kind::List => (listpack, 0),
            Kind::Set if !self.has(Self::NOT_INTEGERS) && self.count <= INTSET_MEMBERS_MAX => {
                match self.longest {
                    0..=5 => (0, 2),
                    6..=10 => (0, 4),
                    _ => (0, 8),
                }
            }
            Kind::Set if is_compact(COMPACT_MEMBERS_MAX) => (listpack, 0),
            Kind::Set => (text, 10),
            Kind::Hash if is_compact(COMPACT_FIELDS_MAX) => (listpack, 0),
            Kind::Hash => (text, 16),
            Kind::SortedSet if is_compact(COMPACT_MEMBERS_MAX) => (listpack, 2),
            Kind::SortedSet => (text, ENTRY_BYTES),
            // Only the longest entry is known, with its field names, which Redis does not repeat. The others
            // may be far shorter.
            Kind::Stream => (text.min(self.count.saturating_mul(STREAM_ENTRY_BYTES_MAX)) / 2, 2),
            Kind::Bloom | Kind::String | Kind::Json => (self.element_bytes(), ENTRY_BYTES),
        };
        bytes.saturating_add(self.count.saturating_mul(per_element))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_that_stored_counters_hold_do_not_change() {
        for (kind, flags, count, longest, bytes, weight) in [
            (Kind::List, 0, 2000, 4, 6890, 5445),
            (Kind::List, 0, 10, 30, 400, 310),
            (Kind::Set, 0, 500, 4, 2000, 1000),
            (Kind::Set, Head::NOT_INTEGERS, 100, 8, 1000, 500),
            (Kind::Set, Head::NOT_INTEGERS, 200, 8, 1600, 3600),
            (Kind::Hash, 0, 10, 8, 180, 100),
            (Kind::Hash, 0, 10, 100, 1080, 1240),
            (Kind::SortedSet, 0, 10, 8, 180, 70),
            (Kind::SortedSet, 0, 200, 8, 1600, 8000),
            (Kind::Stream, 0, 10, 30, 300, 170),
            (Kind::Stream, 0, 2000, 100_000, 200_000_000, 132_000),
            (Kind::Bloom, 0, 2, 100, 150, 214),
            (Kind::Hash, 0, u64::MAX, u32::MAX, u64::MAX, u64::MAX),
        ] {
            let head = Head { collection: 1, count, longest, flags, ends: None, bytes: Some(bytes) };
            assert_eq!(head.weight(kind), weight, "{kind:?} {head:?}");
        }
    }
}
