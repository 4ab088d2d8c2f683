//! How much of each value-log segment is dead, and which segments are worth collecting.
//!
//! Pure. Dead bytes are a segment's size minus the bytes that tables reference, so the count cannot drift.
//! The engine adds the references from memtables.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::TableMeta;
use nokv_formats::vlog::SEGMENT_HEADER_BYTES;

/// How much of a segment is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentUse {
    /// Bucket.
    pub bucket: u16,
    /// Segment in the bucket.
    pub segment: u32,
    /// Bytes of records, the segment's header not counted.
    pub bytes: u64,
    /// Bytes of referenced records.
    pub live: u64,
    /// Whether this is the bucket's head segment.
    pub head: bool,
}

impl SegmentUse {
    pub(crate) const fn id(&self) -> (u16, u32) {
        (self.bucket, self.segment)
    }

    /// Unreferenced bytes.
    pub fn dead(&self) -> u64 {
        self.bytes.saturating_sub(self.live)
    }

    /// Share of dead bytes, in thousandths; an empty segment is wholly dead.
    pub fn dead_per_mille(&self) -> u64 {
        match self.bytes {
            0 => 1000,
            bytes => (u128::from(self.dead()) * 1000 / u128::from(bytes)) as u64,
        }
    }
}

/// The use of each segment, in the order of `segments`, which are (bucket, segment, length of the file).
pub fn discard_stats<'a>(
    segments: impl IntoIterator<Item = (u16, u32, u64)>,
    tables: impl IntoIterator<Item = &'a TableMeta>,
) -> Vec<SegmentUse> {
    let mut live: BTreeMap<(u16, u32), u64> = BTreeMap::new();
    for table in tables {
        for part in &table.props.live {
            let sum = live.entry((part.bucket, part.segment)).or_default();
            *sum = sum.saturating_add(part.bytes);
        }
    }
    let use_of = |(bucket, segment, size): (u16, u32, u64)| SegmentUse {
        bucket,
        segment,
        bytes: size.saturating_sub(SEGMENT_HEADER_BYTES),
        live: live.get(&(bucket, segment)).copied().unwrap_or(0),
        head: false,
    };
    segments.into_iter().map(use_of).collect()
}

/// Segments with a garbage ratio of at least `discard_ratio` (0 to 1), highest first.
pub fn pick_victims(stats: &[SegmentUse], discard_ratio: f64) -> Vec<SegmentUse> {
    let at_least = (discard_ratio.clamp(0.0, 1.0) * 1000.0) as u64;
    let worth = |s: &&SegmentUse| s.dead_per_mille() >= at_least.max(1);
    let mut victims: Vec<_> = stats.iter().filter(worth).copied().collect();
    victims.sort_by_key(dead_order);
    victims
}

/// Sort key: highest garbage ratio first, then largest size.
pub(super) fn dead_order(s: &SegmentUse) -> impl Ord + use<> {
    (core::cmp::Reverse(s.dead_per_mille()), core::cmp::Reverse(s.bytes), s.bucket, s.segment)
}
