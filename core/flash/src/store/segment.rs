//! Segments: byte streams in one block or a few, which are written once up to their base and then appended
//! to.
//!
//! | the mark after a frame or a base | meaning | what an open does |
//! |---|---|---|
//! | whole | durable | appends after it on a multiwrite chip; otherwise seals the segment |
//! | partial | the frames before it are stable, and count | rewrites the segment, since the mark may read as blank later |
//! | blank | never acknowledged | rewrites the segment without the frame, or erases the base |
//!
//! A sealed segment gets one more program, the mark that retires it. That follows the durable mark of its
//! successor, so no later open uses the segment or repeats the program.

use alloc::vec::Vec;

use nokv_core::formats::crc::extend;
use nokv_core::formats::versions::FLASH_STORE;
use nokv_core::vfs::IoResult;

use super::block::{
    BlockHeader, FRAME_BYTES, FRAME_HEAD_BYTES, Kind, Layout, MARK, Mark, correct, flipped_bit, frame_head,
    frame_len,
};
use super::{Fault, Outcome, reserve};
use crate::chip::{CHUNK_BYTES, Chip, Driver, ERASED, Geometry};
use crate::pool::{Pool, Prefer, STORE, USED};
use crate::survey::{read_header, repair_header};

/// A chip and its pool, which a store may have to share with files.
pub(super) trait Device {
    type Driver: Driver + ?Sized;

    fn with<T>(&self, work: impl FnOnce(&mut Chip<Self::Driver>, &mut Pool) -> T) -> T;
    /// How many blocks `take` can give.
    fn available(&self) -> usize;
    /// How many of the available blocks the store `id` may use only temporarily.
    fn on_loan(&self, _id: u32) -> usize {
        0
    }
    /// Takes an erased block.
    fn take(&self, prefer: Prefer) -> IoResult<u16>;
}

#[derive(Clone, Copy)]
pub(super) struct Segment {
    /// Its first block.
    pub head: u16,
    pub blocks: u16,
    /// The offset after the last valid mark, where the next append goes.
    pub end: u32,
}

/// What follows the end of a segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tail {
    Blank,
    /// It reads as blank, but may hide a torn program. The next write replaces the segment.
    Sealed,
    /// The segment takes no appends, and should be rewritten.
    Closed,
    /// Frames that were durable cannot be found.
    Lost,
}

pub(super) struct Flash<D> {
    pub device: D,
    pub geometry: Geometry,
    pub layout: Layout,
}

impl<D: Device> Flash<D> {
    pub fn new(device: D) -> Self {
        let geometry = device.with(|chip, _| chip.geometry);
        Self { device, geometry, layout: Layout::of(geometry) }
    }

    pub fn room(&self, segment: Segment) -> usize {
        usize::from(segment.blocks) * self.layout.data_bytes - segment.end as usize
    }

    /// The address of a byte in the first block; beyond that only a unique number.
    fn address(&self, head: u16, at: usize) -> u32 {
        (usize::from(head) * self.geometry.block_bytes + self.layout.data_at + at) as u32
    }

    pub fn damaged(&self, head: u16, at: usize) -> Fault {
        Fault::Damaged(self.address(head, at.min(self.layout.data_bytes)))
    }

    /// Reports a flipped bit, and asks for a rewrite of its segment.
    fn note_flip(&self, head: u16, at: usize) -> Outcome<()> {
        let (block, offset) = self.locate(head, at)?;
        self.device
            .with(|chip, pool| (pool.corrected, pool.weak) = (Some(chip.address(block, offset)), Some(head)));
        Ok(())
    }

    /// The header of a block, and whether a bit of it was corrected.
    fn read_header(&self, block: u16) -> Outcome<(BlockHeader, bool)> {
        let damaged = Fault::Damaged(self.address(block, 0) - self.layout.data_at as u32);
        let mut bytes = self.device.with(|chip, _| read_header(chip, block))?.ok_or(damaged)?;
        let flipped = repair_header(&mut bytes).ok_or(damaged)?;
        let header = BlockHeader::decode(&bytes);
        let blocks = usize::from(header.segment_blocks);
        let is_valid = bytes[4] == FLASH_STORE
            && usize::from(header.next).max(blocks) < self.geometry.blocks
            && header.base_bytes as usize / self.layout.data_bytes < blocks
            && self.layout.marked(header.base_bytes as usize) <= blocks * self.layout.data_bytes;
        if is_valid { Ok((header, flipped.is_some())) } else { Err(damaged) }
    }

    pub fn header(&self, block: u16) -> Outcome<BlockHeader> {
        self.read_header(block).map(|(header, _)| header)
    }

    /// Block number `index` of a segment.
    pub fn block(&self, head: u16, index: usize) -> Outcome<u16> {
        if index == 0 {
            return Ok(head);
        }
        let first = self.header(head)?;
        let mut block = head;
        let mut header = first;
        for _ in 0..index {
            block = header.next;
            header = self.header(block)?;
            if (header.kind, header.store_id, header.seq) != (Kind::Rest, first.store_id, first.seq) {
                return Err(self.damaged(block, 0));
            }
        }
        Ok(block)
    }

    fn locate(&self, head: u16, at: usize) -> Outcome<(u16, usize)> {
        let Layout { data_at, data_bytes, .. } = self.layout;
        Ok((self.block(head, at / data_bytes)?, data_at + at % data_bytes))
    }

    /// Reads from offset `at` of the segment that starts at block `head`. Returns false if the bytes are
    /// unreadable.
    fn read(&self, head: u16, mut at: usize, mut buf: &mut [u8]) -> Outcome<bool> {
        while !buf.is_empty() {
            let (block, offset) = self.locate(head, at)?;
            let (piece, rest) = buf.split_at_mut(buf.len().min(self.layout.retired_at() - offset));
            if !self.device.with(|chip, _| chip.try_read(block, offset, piece))? {
                return Ok(false);
            }
            at += piece.len();
            buf = rest;
        }
        Ok(true)
    }

    pub fn is_blank(&self, head: u16, mut from: usize, to: usize) -> Outcome<bool> {
        while from < to {
            let (block, offset) = self.locate(head, from)?;
            let len = (to - from).min(self.layout.retired_at() - offset);
            if !self.device.with(|chip, _| chip.is_blank(block, offset, offset + len))? {
                return Ok(false);
            }
            from += len;
        }
        Ok(true)
    }

    fn mark(&self, head: u16, at: usize) -> Outcome<Mark> {
        let (block, offset) = self.locate(head, at)?;
        Ok(self.device.with(|chip, _| Mark::read(chip, block, offset))?)
    }

    /// The length of the body at `at`, if the frame ends by `end`, and whether a bit of it was corrected.
    fn body_len(&self, head: u16, at: usize, end: usize) -> Outcome<Option<(usize, bool)>> {
        let mut bytes = [0; FRAME_HEAD_BYTES];
        let is_read = at + FRAME_BYTES <= end && self.read(head, at, &mut bytes)?;
        Ok(is_read.then(|| frame_len(bytes)).flatten().filter(|(len, _)| at + FRAME_BYTES + len <= end))
    }

    /// Reads the frame at `at`, which ends by `end`. Gives its length, and whether `body` is intact.
    pub fn frame(
        &self,
        head: u16,
        at: usize,
        end: usize,
        body: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Outcome<(usize, bool)> {
        let (len, is_flipped) = self.body_len(head, at, end)?.ok_or(self.damaged(head, at))?;
        // A torn head can claim any length.
        if len + FRAME_BYTES - FRAME_HEAD_BYTES > bytes_max && !self.is_intact(head, at, len)? {
            return Ok((len + FRAME_BYTES, false));
        }

        reserve(body, len + FRAME_BYTES - FRAME_HEAD_BYTES, bytes_max)?;
        body.resize(len + FRAME_BYTES - FRAME_HEAD_BYTES, 0);
        let is_read = self.read(head, at + FRAME_HEAD_BYTES, body)?;
        let checked = is_read.then(|| correct(self.address(head, at), body)).flatten();

        match checked {
            Some(Some(index)) => self.note_flip(head, at + FRAME_HEAD_BYTES + index)?,
            Some(None) if is_flipped => self.note_flip(head, at)?,
            _ => {}
        }
        body.truncate(len);
        Ok((len + FRAME_BYTES, checked.is_some()))
    }

    /// Checks a frame without a buffer for it.
    fn is_intact(&self, head: u16, at: usize, len: usize) -> Outcome<bool> {
        let mut piece = [0; 64];
        let mut stored = [0; 4];
        let mut crc = self.address(head, at);
        for done in (0..len).step_by(piece.len()) {
            let piece = &mut piece[..(len - done).min(64)];
            if !self.read(head, at + FRAME_HEAD_BYTES + done, piece)? {
                return Ok(false);
            }
            crc = extend(crc, piece);
        }
        let is_read = self.read(head, at + FRAME_HEAD_BYTES + len, &mut stored)?;
        Ok(is_read && flipped_bit(crc ^ u32::from_le_bytes(stored), len + stored.len()).is_some())
    }

    /// Was the base completed? Erases one that was not, since its mark may not read as blank later.
    pub fn is_complete(&self, head: u16, header: &BlockHeader, frame_bytes_max: usize) -> Outcome<bool> {
        let end = header.base_bytes as usize;
        let mut at = 0;
        let mut body = Vec::new();
        match self.mark(head, end.next_multiple_of(self.layout.unit))? {
            Mark::Whole => return Ok(true),
            Mark::Blank => {
                self.device.with(|chip, pool| pool.erase(chip, head).map(|()| pool.next = Some(head)))?;
                return Ok(false);
            }
            Mark::Partial => {}
        }
        // A torn erase can leave such a mark too.
        while at < end {
            let (len, true) = self.frame(head, at, end, &mut body, frame_bytes_max)? else {
                return Ok(false);
            };
            at += len;
        }
        Ok(true)
    }

    /// Finds the end of a complete segment. Also gives the position of its last appended frame, or 0.
    pub fn inspect(&self, head: u16, frame_bytes_max: usize) -> Outcome<(Segment, Tail, usize)> {
        let (header, is_flipped) = self.read_header(head)?;
        let layout = self.layout;
        let capacity = usize::from(header.segment_blocks) * layout.data_bytes;
        let mut at = layout.marked(header.base_bytes as usize);
        let mut last = 0;
        let mut tail = Tail::Blank;

        if is_flipped {
            self.device.with(|chip, pool| pool.corrected = Some(chip.address(head, 0)));
        }
        if is_flipped || self.mark(head, at - layout.unit)? != Mark::Whole {
            tail = Tail::Closed;
        } else if !self.device.with(|chip, _| chip.is_multiwrite) {
            tail = Tail::Sealed;
        }

        while let Some((len, is_flipped)) = self.body_len(head, at, capacity - layout.unit)? {
            let next = at + layout.marked(len + FRAME_BYTES);
            match self.mark(head, next - layout.unit)? {
                Mark::Whole if !is_flipped => {}
                Mark::Blank => break,
                _ if self.frame(head, at, capacity, &mut Vec::new(), frame_bytes_max)?.1 => {
                    tail = Tail::Closed
                }
                _ => break,
            }
            last = at;
            at = next;
        }

        // Programmed bytes behind the last accepted frame are a torn append, unless a mark shows that it was
        // durable.
        if !self.is_blank(head, at, capacity.min(at + 16))? {
            tail = if self.has_mark(head, at, capacity)? { Tail::Lost } else { Tail::Closed };
        }
        Ok((Segment { head, blocks: header.segment_blocks, end: at as u32 }, tail, last))
    }

    /// Does a mark follow the bad frame at `at`? Then it is damaged, and not torn.
    fn has_mark(&self, head: u16, at: usize, capacity: usize) -> Outcome<bool> {
        let mut from = at;
        // The body of a torn frame may contain what looks like a mark.
        if let Some((len, false)) = self.body_len(head, at, capacity)? {
            from += (len + FRAME_BYTES).next_multiple_of(self.layout.unit);
        }
        if self.is_blank(head, from + self.layout.unit, capacity)? {
            return Ok(from < capacity && self.mark(head, from)? == Mark::Whole);
        }
        for at in (from..capacity).step_by(self.layout.unit) {
            if self.mark(head, at)? == Mark::Whole {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes the blocks of a new segment, and programs their headers. Gives the first block.
    pub fn create(&self, mut header: BlockHeader, prefer: Prefer, blocks: &mut Vec<u16>) -> Outcome<u16> {
        let count = usize::from(header.segment_blocks);
        if self.device.available() < count {
            return Err(Fault::NoSpace);
        }
        while blocks.len() < count {
            let block = self.device.take(prefer)?;
            self.device.with(|_, pool| pool.set(block, STORE));
            blocks.push(block);
        }
        for (index, &block) in blocks.iter().enumerate() {
            header.next = blocks[(index + 1) % count];
            self.device.with(|chip, pool| {
                header.erases = pool.erase_count(block);
                header.erases_min = pool.wear_min;
                header.journal_floor = pool.journal_floor;
                chip.program(block, 0, &header.encode(self.geometry, block)[..self.layout.data_at])
            })?;
            header.kind = Kind::Rest;
        }
        Ok(blocks[0])
    }

    /// Frees a segment whose successor is durable. The marks keep it from standing in for that one after
    /// damage.
    pub fn retire(&self, segment: Segment) -> Outcome<()> {
        let at = self.layout.retired_at();
        let unit = self.layout.unit;
        let mut mark = [ERASED; CHUNK_BYTES];
        mark[..MARK.len()].copy_from_slice(&MARK);
        for index in (0..segment.blocks.into()).rev() {
            let block = self.block(segment.head, index)?;
            self.device.with(|chip, pool| {
                pool.clear(block, USED | STORE);
                if pool.weak == Some(block) {
                    pool.weak = None;
                }
                if chip.is_blank(block, at, at + unit)? {
                    chip.program(block, at, &mark[..unit])
                } else {
                    Ok(())
                }
            })?;
        }
        Ok(())
    }

    /// A writer of the blank range `at..end`.
    pub fn writer(&self, head: u16, at: usize, end: usize) -> Writer<'_, D> {
        Writer { flash: self, head, at, end, chunk: [ERASED; CHUNK_BYTES], len: 0, crc: 0, outcome: Ok(()) }
    }
}

/// Programs frames and then a mark. After an error it does nothing.
pub(super) struct Writer<'a, D> {
    flash: &'a Flash<D>,
    head: u16,
    /// The offset in the segment at which `chunk` will be programmed.
    at: usize,
    end: usize,
    chunk: [u8; CHUNK_BYTES],
    len: usize,
    crc: u32,
    pub outcome: Outcome<()>,
}

impl<D: Device> Writer<'_, D> {
    pub fn begin_frame(&mut self, body_bytes: usize) {
        let seed = self.flash.address(self.head, self.at + self.len);
        self.put(&frame_head(body_bytes));
        self.crc = seed;
    }

    pub fn put(&mut self, mut bytes: &[u8]) {
        self.crc = extend(self.crc, bytes);
        while !bytes.is_empty() {
            let data_bytes = self.flash.layout.data_bytes;
            let limit = CHUNK_BYTES.min(data_bytes - self.at % data_bytes);
            let (piece, rest) = bytes.split_at(bytes.len().min(limit - self.len));
            self.chunk[self.len..][..piece.len()].copy_from_slice(piece);
            self.len += piece.len();
            bytes = rest;
            if self.len == limit {
                self.flush();
            }
        }
    }

    pub fn end_frame(&mut self) {
        self.put(&self.crc.to_le_bytes());
    }

    fn flush(&mut self) {
        let flash = self.flash;
        let len = self.len.next_multiple_of(self.flash.layout.unit);
        self.chunk[self.len..len].fill(ERASED);
        if self.at + len > self.end {
            self.outcome = self.outcome.and(Err(flash.damaged(self.head, self.at)));
        }
        if len > 0 && self.outcome.is_ok() {
            self.outcome = flash.locate(self.head, self.at).and_then(|(block, offset)| {
                Ok(flash.device.with(|chip, _| chip.program(block, offset, &self.chunk[..len]))?)
            });
        }
        self.at += len;
        self.len = 0;
    }

    /// Makes the frames durable. They must fill the range: their source may have read differently than when
    /// it was measured.
    pub fn commit(&mut self) -> Outcome<()> {
        self.flush();
        if self.at + self.flash.layout.unit != self.end {
            return self.outcome.and(Err(self.flash.damaged(self.head, self.at)));
        }
        // ORDER: after the last frame.
        self.put(&MARK);
        self.flush();
        self.outcome
    }
}
