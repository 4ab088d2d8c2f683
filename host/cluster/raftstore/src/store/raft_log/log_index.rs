//! A sparse index from each replica's log indexes to positions in the shared log. Recovery rebuilds it.
//!
//! It only says where to look: a span may hold overwritten entries, and several spans may hold the same
//! index.

use std::collections::{BTreeMap, VecDeque};

use nokv_db::Position;

/// A span ends once it has this many bytes of its replica, or covers this many bytes of the shared log.
const OWN_BYTES: u64 = 256 << 10;
const SHARED_BYTES: u64 = 1 << 20;
/// The most spans that one read scans after those with its first entry.
const SPANS_AHEAD: usize = 7;

/// Consecutive records of one replica that start in one segment.
#[derive(Debug, Clone, Copy)]
pub(in crate::store) struct Span {
    /// The position of the first record, and the offset of the last.
    pub from: Position,
    pub last_offset: u64,
    /// The lowest and the highest log index.
    low: u64,
    pub high: u64,
    pub bytes: u64,
}

/// The spans of each peer, in the order of the shared log.
#[derive(Debug, Default)]
pub(in crate::store) struct LogIndex(BTreeMap<u64, VecDeque<Span>>);

impl LogIndex {
    /// Registers a record of `bytes` with the entries `low..=high`.
    pub fn add(&mut self, peer: u64, at: Position, (low, high): (u64, u64), bytes: usize) {
        let spans = self.0.entry(peer).or_default();
        let bytes = bytes as u64;
        let is_near = |from: Position| from.segment == at.segment && at.offset < from.offset + SHARED_BYTES;
        match spans.back_mut().filter(|span| is_near(span.from) && span.bytes < OWN_BYTES) {
            Some(span) => {
                span.low = span.low.min(low);
                span.high = span.high.max(high);
                span.last_offset = at.offset;
                span.bytes += bytes;
            }
            None => spans.push_back(Span { from: at, last_offset: at.offset, low, high, bytes }),
        }
    }

    /// The spans of `peer` with entries from `index` on.
    pub fn spans(&self, peer: u64, index: u64) -> impl DoubleEndedIterator<Item = &Span> {
        self.0.get(&peer).into_iter().flatten().filter(move |span| span.high >= index)
    }

    /// All spans that may hold the entry at `index`, and then a few with later entries.
    pub fn find(&self, peer: u64, index: u64) -> Vec<Span> {
        let later = self.spans(peer, index).filter(|span| span.low > index).take(SPANS_AHEAD);
        self.spans(peer, index).filter(|span| span.low <= index).chain(later).copied().collect()
    }

    /// The oldest segment with entries from `index` on.
    pub fn first_segment(&self, peer: u64, index: u64) -> Option<u32> {
        self.spans(peer, index).next().map(|span| span.from.segment)
    }

    /// The size of the entries from `index` on, rounded up to whole spans.
    pub fn bytes_from(&self, peer: u64, index: u64) -> u64 {
        self.spans(peer, index).map(|span| span.bytes).sum()
    }

    /// The index after which the entries fit into `bytes_max`.
    pub fn fitting_after(&self, peer: u64, bytes_max: u64) -> u64 {
        let mut bytes = 0;
        let exceeds = |span: &&Span| {
            bytes += span.bytes;
            bytes > bytes_max
        };
        self.spans(peer, 0).rfind(exceeds).map_or(0, |span| span.high)
    }

    /// The highest index in the segments before `segment`; 0 if there is none.
    pub fn last_before(&self, peer: u64, segment: u32) -> u64 {
        let older = self.spans(peer, 0).take_while(|span| span.from.segment < segment);
        older.map(|span| span.high).max().unwrap_or(0)
    }

    pub fn span_count(&self) -> usize {
        self.0.values().map(VecDeque::len).sum()
    }

    pub fn forget(&mut self, peer: u64) {
        self.0.remove(&peer);
    }

    /// Forgets the segments before `segment`.
    pub fn forget_before(&mut self, segment: u32) {
        self.0.retain(|_, spans| {
            spans.drain(..spans.partition_point(|span| span.from.segment < segment));
            spans.shrink_to(2 * spans.len());
            !spans.is_empty()
        });
    }
}
