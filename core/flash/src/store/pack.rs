//! Writing leaves. The entries are read twice: once to choose the end of the leaf, and once to program it.
//!
//! | step | a power cut in it leaves |
//! |---|---|
//! | 1. erase blocks, program their headers and the base | the old leaves |
//! | 2. program the mark | either; the old leaves stay intact until an open has settled it |
//! | 3. retire the leaves that the new one hides wholly | the new leaf |

use alloc::vec::Vec;

use nokv_core::store::internal::Visit;

use super::block::{BlockHeader, FRAME_BYTES, Kind};
use super::ops::{Ops, bounds_len, common_prefix, put_varint, store, stored_len};
use super::segment::{Device, Segment, Tail, Writer};
use super::{Fault, Leaf, Outcome, Range, Tree, UNMEASURED, copy, reserve};
use crate::pool::{AVOIDED, NEWER, OLDER, Prefer, STORE, USED};

/// A frame of a base ends with the entry that reaches this size.
pub(super) const BODY_BYTES: usize = 512;

/// Calls a visitor for each entry from a key on, until it returns false.
pub(super) type Source<'a> = dyn Fn(&[u8], &mut Visit<'_>) -> Outcome<()> + 'a;

/// Where a sequence of entries is cut into leaves.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// The first `cuts` leaves end once they have `bytes`.
    pub cuts: usize,
    pub bytes: usize,
    /// A leaf ends rather than take another block if its blocks are this many eighths full. 9 is never.
    pub eighths: usize,
    /// Each leaf replaces at least one old leaf wholly, so that a join takes no blocks even if it is
    /// interrupted.
    pub is_join: bool,
}

impl Shape {
    /// One leaf.
    pub const WHOLE: Self = Self { cuts: 0, bytes: 0, eighths: 9, is_join: false };
    /// As few blocks as possible.
    pub const DENSE: Self = Self { eighths: 7, ..Self::WHOLE };
}

/// A leaf that is yet to be written.
pub(super) struct Cut {
    pub high: Option<Vec<u8>>,
    /// The length of its frames.
    pub bytes: usize,
    /// The length of its keys and values.
    pub data_bytes: usize,
    pub last_key: Vec<u8>,
}

/// Divides entries into frames.
struct Framer {
    key: Vec<u8>,
    body_bytes: usize,
}

impl Framer {
    fn new(key_bytes: usize) -> Outcome<Self> {
        let mut key = Vec::new();
        reserve(&mut key, key_bytes, usize::MAX)?;
        Ok(Self { key, body_bytes: 0 })
    }

    /// Returns the length of the prefix that `key` shares with the previous key, and the entry's stored size.
    fn peek(&self, key: &[u8], value: &[u8]) -> (usize, usize) {
        let shared = if self.body_bytes == 0 { 0 } else { common_prefix(&self.key, key) };
        (shared, stored_len(shared, (key, Some(value))))
    }

    /// Adds an entry of `len` stored bytes, and returns whether it ends its frame.
    fn push(&mut self, key: &[u8], len: usize) -> bool {
        self.key.clear();
        self.key.extend_from_slice(key);
        self.body_bytes = if self.body_bytes + len < BODY_BYTES { self.body_bytes + len } else { 0 };
        self.body_bytes == 0
    }
}

impl<D: Device> Tree<D> {
    /// Chooses the leaf that starts at `low` and ends by `end`.
    pub(super) fn cut(
        &self,
        source: &Source<'_>,
        low: &[u8],
        end: Option<&[u8]>,
        shape: Shape,
    ) -> Outcome<Cut> {
        let layout = self.flash.layout;
        let mut framer = Framer::new(self.buffers.key_bytes)?;
        // The lowest key at which the leaf may end. A join must cover the whole old leaf at `low`.
        let high_min =
            if shape.is_join { self.find(low)?.1.or(end.map(copy).transpose()?) } else { Some(Vec::new()) };
        let high_bytes = end.map_or(0, <[u8]>::len).max(high_min.as_ref().map_or(0, Vec::len));
        // The next key is not known yet, but a separator needs at most one byte more than the last key.
        let size = |bytes, key: &[u8]| {
            layout.marked(FRAME_BYTES + bounds_len(low.len(), high_bytes.max(key.len() + 1)) + bytes)
        };

        let mut bytes = 0;
        let mut data_bytes = 0;
        let mut high = None;
        source(low, &mut |key, value| {
            let len = framer.peek(key, value).1;
            let bytes_with_entry = bytes + len + if framer.body_bytes == 0 { FRAME_BYTES } else { 0 };
            let size_before = size(bytes, &framer.key);
            let size_after = size(bytes_with_entry, key);
            let capacity = size_before.next_multiple_of(layout.data_bytes);
            let is_full = (shape.cuts > 0 && size_before >= shape.bytes)
                || (size_after > capacity && size_before >= capacity / 8 * shape.eighths);

            if let Some(high_min) = high_min.as_deref().filter(|high| is_full && bytes > 0 && key >= *high) {
                // End at the shortest prefix of `key` that is above the previous key.
                high = Some(copy(high_min.max(&key[..=common_prefix(&framer.key, key)])));
                return false;
            }

            framer.push(key, len);
            bytes = bytes_with_entry;
            data_bytes += key.len() + value.len();
            true
        })?;

        let high = high.or(end.map(copy)).transpose()?;
        let bytes = FRAME_BYTES + bounds_len(low.len(), high.as_ref().map_or(0, Vec::len)) + bytes;
        Ok(Cut { high, bytes, data_bytes, last_key: framer.key })
    }

    /// Measures `range` with `ops` applied, as one leaf.
    pub(super) fn measure(&self, range: &Range, ops: Ops<'_>) -> Outcome<Cut> {
        let end = range.high.as_deref();
        self.cut(&|start, visit| self.each(start, end, ops, visit), &range.low, end, Shape::WHOLE)
    }

    /// The blocks that [`Tree::rewrite`] would write.
    pub(super) fn count_blocks(&self, range: &Range, ops: Ops<'_>, mut shape: Shape) -> Outcome<usize> {
        let mut low = copy(&range.low)?;
        let end = range.high.as_deref();
        let mut blocks = 0;
        loop {
            let cut = self.cut(&|start, visit| self.each(start, end, ops, visit), &low, end, shape)?;
            blocks += self.flash.layout.blocks_for(self.flash.layout.marked(cut.bytes));
            let Some(high) = cut.high.filter(|high| Some(&high[..]) != end) else { return Ok(blocks) };
            low = high;
            shape.cuts = shape.cuts.saturating_sub(1);
        }
    }

    /// Replaces the leaves of `range` by ones that include `ops`.
    pub(super) fn rewrite(
        &mut self,
        range: &Range,
        ops: Ops<'_>,
        mut shape: Shape,
        prefer: Prefer,
    ) -> Outcome<()> {
        let mut low = copy(&range.low)?;
        let end = range.high.as_deref();
        loop {
            let source: &Source<'_> = &|start, visit| self.each(start, end, ops, visit);
            let cut = self.cut(source, &low, end, shape)?;
            let segment = self.write_leaf(source, &low, &cut, prefer);
            self.seq = self.seq.saturating_add(1);
            let segment = segment?;
            self.is_half_done |= !ops.order.is_empty();
            self.install(segment, &low, cut.high.as_deref())?;
            let Some(high) = cut.high.filter(|high| Some(&high[..]) != end) else { return Ok(()) };
            low = high;
            shape.cuts = shape.cuts.saturating_sub(1);
        }
    }

    /// Appends the leaf that starts at `low`, where the last one ends.
    pub(super) fn extend(&mut self, source: &Source<'_>, low: &[u8]) -> Outcome<()> {
        let cut = self.cut(source, low, None, Shape::DENSE)?;
        if self.flash.layout.blocks_for(self.flash.layout.marked(cut.bytes)) > self.free_blocks() {
            return Err(Fault::NoSpace);
        }
        let segment = self.write_leaf(source, low, &cut, Prefer::LeastWorn);
        self.seq = self.seq.saturating_add(1);
        self.install(segment?, low, cut.high.as_deref())
    }

    fn write_leaf(&self, source: &Source<'_>, low: &[u8], cut: &Cut, prefer: Prefer) -> Outcome<Segment> {
        let mut framer = Framer::new(self.buffers.key_bytes)?;
        let mut body = Vec::new();
        reserve(&mut body, BODY_BYTES, BODY_BYTES)?;
        self.write_segment(Kind::Leaf, cut.bytes, 0, prefer, &mut |writer| {
            let high = cut.high.as_deref();
            writer.begin_frame(bounds_len(low.len(), high.map_or(0, <[u8]>::len)));
            put_varint(low.len(), &mut |bytes| writer.put(bytes));
            writer.put(low);
            writer.put(high.unwrap_or_default());
            writer.end_frame();

            source(low, &mut |key, value| {
                if high.is_some_and(|high| key >= high) {
                    return false;
                }

                let (shared, len) = framer.peek(key, value);
                if framer.push(key, len) {
                    writer.begin_frame(body.len() + len);
                    writer.put(&body);
                    store(shared, (key, Some(value)), &mut |bytes| writer.put(bytes));
                    writer.end_frame();
                    body.clear();
                } else {
                    store(shared, (key, Some(value)), &mut |bytes| body.extend_from_slice(bytes));
                }
                writer.outcome.is_ok()
            })?;

            if !body.is_empty() {
                writer.begin_frame(body.len());
                writer.put(&body);
                writer.end_frame();
            }
            Ok(())
        })
    }

    /// Writes a segment with `base_bytes` of frames, and `room` for appends. The caller increments `seq`,
    /// even after an error.
    pub(super) fn write_segment(
        &self,
        kind: Kind,
        base_bytes: usize,
        room: usize,
        prefer: Prefer,
        fill: &mut dyn FnMut(&mut Writer<'_, D>) -> Outcome<()>,
    ) -> Outcome<Segment> {
        let flash = &self.flash;
        let end = self.flash.layout.marked(base_bytes);
        let header = BlockHeader {
            kind,
            seq: self.seq.checked_add(1).ok_or(Fault::NoSpace)?,
            segment_blocks: u16::try_from(flash.layout.blocks_for(end + room)).map_err(|_| Fault::NoSpace)?,
            store_id: self.id,
            base_bytes: base_bytes as u32,
            is_importing: self.is_importing,
            ..BlockHeader::default()
        };

        let mut blocks = Vec::new();
        reserve(&mut blocks, header.segment_blocks.into(), usize::MAX)?;
        let written = flash.create(header, prefer, &mut blocks).and_then(|head| {
            let mut writer = flash.writer(head, 0, end);
            fill(&mut writer)?;
            writer.commit().map(|()| head)
        });
        // Free the blocks after an error. After a driver error the segment may be complete, so they stay.
        if written.is_err_and(|fault| !matches!(fault, Fault::Io(_))) {
            flash.device.with(|_, pool| blocks.iter().for_each(|block| pool.clear(*block, USED | STORE)));
        }
        let head = written?;

        // ORDER: the mark is durable, and with it what the claims and the avoided blocks were kept for.
        flash.device.with(|chip, pool| {
            pool.clear_all(AVOIDED);
            pool.erase_all(chip, NEWER).and_then(|()| pool.erase_all(chip, OLDER))
        })?;
        Ok(Segment { head, blocks: header.segment_blocks, end: end as u32 })
    }

    /// Puts a written leaf into `leaves`, and retires those that it hides. The chip has the leaf already, so
    /// a failure makes the store read-only.
    fn install(&mut self, segment: Segment, low: &[u8], high: Option<&[u8]>) -> Outcome<()> {
        self.taken += usize::from(segment.blocks);
        let mut install = || {
            let first = self.search(low)?.0;
            let last = high.map_or(Ok(self.leaves.len()), |high| self.search(high).map(|found| found.0))?;
            let leaf = Leaf { segment, live: UNMEASURED, tail: Tail::Blank, is_left_alone: false };
            self.leaves.try_reserve_exact(1).map_err(|_| Fault::NoMemory)?;
            self.leaves.insert(first, leaf);
            (first..last).try_for_each(|_| self.flash.retire(self.leaves.remove(first + 1).segment))
        };
        install().inspect_err(|fault| self.failure = Some(*fault))
    }
}
