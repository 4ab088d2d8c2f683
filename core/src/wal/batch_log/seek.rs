//! A sparse index from seqs to WAL positions. It is kept in memory, and rebuilt by recovery.

use alloc::collections::VecDeque;

use nokv_formats::Seq;
use nokv_formats::walfs::Position;

/// The distance between index entries. A reader that seeks reads about this much before the batch that it
/// wants.
const STRIDE_BYTES: u64 = 64 << 10;

/// The first seq and the start of some batches, including the first of each segment.
#[derive(Default)]
pub(crate) struct SeqIndex(VecDeque<(Seq, Position)>);

impl SeqIndex {
    /// Indexes a batch unless it is near the last entry. Call it for each batch, in order.
    #[inline]
    pub(super) fn add(&mut self, first_seq: Seq, start: Position) {
        let is_near =
            |last: &Position| last.segment == start.segment && start.offset < last.offset + STRIDE_BYTES;
        if !self.0.back().is_some_and(|(_, last)| is_near(last)) {
            self.0.push_back((first_seq, start));
        }
    }

    pub(super) fn forget_below(&mut self, segment: u32) {
        self.0.retain(|(_, start)| start.segment >= segment);
    }

    /// A batch boundary before which all operations are older than `seq`. `None` if the log starts later.
    pub(super) fn seek(&self, seq: Seq) -> Option<Position> {
        self.0.iter().rfind(|(first_seq, _)| *first_seq <= seq).map(|(_, start)| *start)
    }
}
