//! Key spans in which tables and sealed memtables hold nothing visible. A queue is scanned from its head
//! again and again, and would otherwise step over all its tombstones until a compaction drops them.
//!
//! 1. The spans belong to the active memtable, and say nothing about its own entries. So no write invalidates
//!    them. While a memtable is active, the other sources gain no entries: flushes and compactions only move
//!    or drop them.
//! 2. A span is recorded by a scan that sees all versions and all entries of those sources. What is hidden at
//!    a seq and a time stays hidden, so the span holds for all scans at that seq and time, or later. It does
//!    not hold for an earlier view, which may still have expired entries that a compaction has dropped since.
//! 3. Spans are sorted and disjoint, and include both their ends.

use alloc::vec::Vec;

use nokv_formats::{KeyBuf, KeyRef, Seq};

/// Memory limit for one memtable's spans. Exceeding it clears them all, and scans rediscover them.
const BYTES_MAX: usize = 256 << 10;

/// A span of keys that are invisible to every scan whose view, seq and time are at least the recorded ones.
#[derive(Debug)]
pub(crate) struct DeadSpan {
    pub(crate) low: KeyBuf,
    pub(crate) high: KeyBuf,
    pub(crate) view_id: u64,
    pub(crate) seq: Seq,
    pub(crate) now_ms: u64,
}

impl DeadSpan {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.low.as_ref().user_key.len() + self.high.as_ref().user_key.len()
    }
}

/// The spans that scans have found.
#[derive(Debug, Default)]
pub(crate) struct DeadSpans {
    spans: Vec<DeadSpan>,
    bytes: usize,
}

impl DeadSpans {
    /// The span around `key`, if it holds for a scan of the view `view_id` at `seq` and `now_ms`.
    pub(crate) fn around(&self, key: KeyRef<'_>, view_id: u64, seq: Seq, now_ms: u64) -> Option<&DeadSpan> {
        let span = self.spans.get(self.spans.partition_point(|span| span.high.as_ref() < key))?;
        let holds = span.view_id <= view_id && span.seq <= seq && span.now_ms <= now_ms;
        (holds && span.low.as_ref() <= key).then_some(span)
    }

    /// Adds a span, joined with those that it overlaps.
    pub(crate) fn add(&mut self, mut new: DeadSpan) {
        if self.bytes + new.bytes() > BYTES_MAX {
            *self = Self::default();
        }
        let from = self.spans.partition_point(|span| span.high.as_ref() < new.low.as_ref());
        let to = self.spans.partition_point(|span| span.low.as_ref() <= new.high.as_ref());
        for old in self.spans.drain(from..to) {
            self.bytes -= old.bytes();
            new = DeadSpan {
                low: new.low.min(old.low),
                high: new.high.max(old.high),
                view_id: new.view_id.max(old.view_id),
                seq: new.seq.max(old.seq),
                now_ms: new.now_ms.max(old.now_ms),
            };
        }
        self.bytes += new.bytes();
        self.spans.insert(from, new);
    }
}
