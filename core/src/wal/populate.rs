//! Decides which pages of the active segment to fault in ahead of the writers.
//!
//! A populated page is dirty, and a sync makes it fault again. So the window is no larger than what was
//! appended since the last sync, and a log that syncs often or is short-lived populates nothing.

use core::ops::Range;

/// Segments up to this size, such as the first after a start, are not populated.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
const WINDOW_BYTES_MIN: u64 = 256 << 10;
const WINDOW_BYTES_MAX: u64 = 2 << 20;

/// The range to populate, once less than half of the window is left. The arguments are offsets in the
/// segment.
pub(super) fn due(flushed: u64, end: u64, populated: u64, capacity: u64) -> Option<Range<u64>> {
    let window = end.saturating_sub(flushed).min(WINDOW_BYTES_MAX);
    let range = populated.max(end)..capacity.min(end + window);
    let pays = capacity > SMALL_SEGMENT_BYTES && window >= WINDOW_BYTES_MIN;
    (pays && !range.is_empty() && range.start < end + window / 2).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::due;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_window_follows_unsynced_appends() {
        assert_eq!(due(0, MIB, 0, 64 * MIB), Some(MIB..2 * MIB));
        assert_eq!(due(0, 8 * MIB, 9 * MIB, 64 * MIB), None);
        assert_eq!(due(0, 8 * MIB + 8, 9 * MIB, 64 * MIB), Some(9 * MIB..10 * MIB + 8));
        assert_eq!(due(0, 63 * MIB, 0, 64 * MIB), Some(63 * MIB..64 * MIB));
        assert_eq!(due(0, 63 * MIB + 8, 64 * MIB, 64 * MIB), None);
    }

    #[test]
    fn small_segments_and_frequent_syncs_populate_nothing() {
        assert_eq!(due(0, MIB / 2, 0, MIB), None);
        assert_eq!(due(8 * MIB, 8 * MIB + 4096, 0, 64 * MIB), None);
    }
}
