//! The bytes of a store, format version 2. Numbers are little-endian, and checksums are CRC-32C.
//!
//! ```text
//! block   := header, pad, a piece of one segment, mark if the segment is retired (in the last unit)
//! header  := 00 'N' 'K' 'F', version u8 = 2, kind u8, blocks u16, block_bytes u32, unit_bytes u16, seq u32,
//!            this_block u16, next_block u16, segment_blocks u16, store_id u32, base_bytes u32, erases u32, erases_min u32,
//!            journal_floor u32, is_importing u8, FF * 5, crc u32
//! segment := base, (frame, pad, mark)*
//! base    := frame*, pad, mark
//! frame   := len u24 (big-endian), crc8 of len, body, crc u32 of body, continued from the frame's address
//! mark    := 00 5A 00 A5, pad
//! pad     := FF up to a whole unit: a write unit, or 4 bytes if that is more
//!
//! bodies of a leaf := bounds, op* in each later frame; the keys of the base ascend
//! bounds  := low_len varint, low, high (empty if the range has no end)
//! op      := shared varint, rest_len varint, (0 to delete, or value_len + 1) varint, rest of the key, value
//! bodies of the log := the operations of a batch as in `nokv_formats::batch`, or nothing once they are applied
//! ```
//! An op shares the first bytes of its key with the op before it in the frame. A mark is a program of its
//! own, after all that it confirms. A frame starts with a zero byte unless it is huge, so that a torn program
//! of it leaves a trace.

use nokv_core::formats::crc::{crc32c, extend};
use nokv_core::formats::versions::FLASH_STORE;
use nokv_core::vfs::IoResult;

use crate::chip::{CHUNK_BYTES, Chip, Driver, ERASED, Geometry};
use crate::format::{HEADER_BYTES, HEADER_CRC_AT, MAGIC, number};

pub(crate) const MARK: [u8; 4] = [0x00, 0x5a, 0x00, 0xa5];
pub(super) const FRAME_HEAD_BYTES: usize = 4;
/// The overhead of a frame: its head and its checksum.
pub(super) const FRAME_BYTES: usize = FRAME_HEAD_BYTES + 4;
pub(super) const BODY_BYTES_MAX: usize = (1 << 24) - 1;

/// Where things are in a block.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub unit: usize,
    pub data_at: usize,
    /// A multiple of the unit.
    pub data_bytes: usize,
}

impl Layout {
    pub fn of(geometry: Geometry) -> Self {
        let unit = geometry.unit_bytes.max(MARK.len());
        let data_at = HEADER_BYTES.next_multiple_of(unit);
        Self { unit, data_at, data_bytes: geometry.block_bytes / unit * unit - data_at - unit }
    }

    pub const fn retired_at(self) -> usize {
        self.data_at + self.data_bytes
    }

    /// Returns the space that `bytes` of frames take, with padding and their mark.
    pub const fn marked(self, bytes: usize) -> usize {
        bytes.next_multiple_of(self.unit) + self.unit
    }

    /// The blocks of a log with one batch, and the empty frame after it.
    pub const fn log_blocks(self, frame_bytes: usize) -> usize {
        self.blocks_for(self.marked(frame_bytes) + self.marked(FRAME_BYTES))
    }

    pub const fn blocks_for(self, bytes: usize) -> usize {
        bytes.div_ceil(self.data_bytes)
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// No data: see `survey.rs`.
    #[default]
    Claim = 0,
    /// The first block of a leaf.
    Leaf = 1,
    /// The first block of a log.
    Log = 2,
    /// A later block of either.
    Rest = 3,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct BlockHeader {
    pub kind: Kind,
    /// Counts the segments of a store, from 1.
    pub seq: u32,
    pub next: u16,
    pub segment_blocks: u16,
    pub store_id: u32,
    /// The length of the base's frames.
    pub base_bytes: u32,
    pub erases: u32,
    /// The lowest erase count on the chip.
    pub erases_min: u32,
    pub journal_floor: u32,
    /// Whether the store is still importing the files of flash format 1, which were not removed yet.
    pub is_importing: bool,
}

impl BlockHeader {
    /// The header of a claim. Its unused fields stay erased, so that little foreign data resembles a torn
    /// claim.
    pub const CLAIM: Self = Self {
        kind: Kind::Claim,
        seq: u32::MAX,
        next: u16::MAX,
        segment_blocks: u16::MAX,
        store_id: u32::MAX,
        base_bytes: u32::MAX,
        erases: u32::MAX,
        erases_min: u32::MAX,
        journal_floor: u32::MAX,
        is_importing: false,
    };

    /// The header, followed by erased bytes.
    pub fn encode(&self, geometry: Geometry, block: u16) -> [u8; CHUNK_BYTES] {
        let fields = [
            (number(&MAGIC), 4),
            (FLASH_STORE.into(), 1),
            (self.kind as u32, 1),
            (geometry.blocks as u32, 2),
            (geometry.block_bytes as u32, 4),
            (geometry.unit_bytes as u32, 2),
            (self.seq, 4),
            (block.into(), 2),
            (self.next.into(), 2),
            (self.segment_blocks.into(), 2),
            (self.store_id, 4),
            (self.base_bytes, 4),
            (self.erases, 4),
            (self.erases_min, 4),
            (self.journal_floor, 4),
            (self.is_importing.into(), 1),
        ];

        let mut bytes = [ERASED; CHUNK_BYTES];
        let mut at = 0;
        for (field, len) in fields {
            bytes[at..at + len].copy_from_slice(&field.to_le_bytes()[..len]);
            at += len;
        }

        let crc = crc32c(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes an intact header.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        Self {
            kind: [Kind::Claim, Kind::Leaf, Kind::Log, Kind::Rest][usize::from(bytes[5].min(3))],
            seq: number(&bytes[14..18]),
            next: number(&bytes[20..22]) as u16,
            segment_blocks: number(&bytes[22..24]) as u16,
            store_id: number(&bytes[24..28]),
            base_bytes: number(&bytes[28..32]),
            erases: number(&bytes[32..36]),
            erases_min: number(&bytes[36..40]),
            journal_floor: number(&bytes[40..44]),
            is_importing: bytes[44] != 0,
        }
    }
}

/// How a mark reads. Unstable bits can make it change to a neighbouring state, but never between blank and
/// whole.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    Blank,
    /// Torn, damaged or unreadable.
    Partial,
    Whole,
}

impl Mark {
    pub fn read(chip: &mut Chip<impl Driver + ?Sized>, block: u16, offset: usize) -> IoResult<Self> {
        let mut bytes = [0; 4];
        Ok(match (chip.try_read(block, offset, &mut bytes)?, bytes) {
            (true, MARK) => Self::Whole,
            (true, [ERASED, ERASED, ERASED, ERASED]) => Self::Blank,
            _ => Self::Partial,
        })
    }
}

/// The first bytes of a frame. Any two heads differ in at least four bits.
pub(super) fn frame_head(len: usize) -> [u8; FRAME_HEAD_BYTES] {
    let [_, high, middle, low] = (len as u32).to_be_bytes();
    let mut crc = 0xffu8;
    for byte in [high, middle, low] {
        crc = (0..8).fold(crc ^ byte, |crc, _| crc << 1 ^ if crc >> 7 == 1 { 0x07 } else { 0 });
    }
    [high, middle, low, crc]
}

/// The length of a body, and whether a bit of `head` had to be corrected.
pub(super) fn frame_len(head: [u8; FRAME_HEAD_BYTES]) -> Option<(usize, bool)> {
    let flips = core::iter::once(0).chain((0..32).map(|bit| 1 << bit));
    flips.map(|flip| (u32::from_be_bytes(head) ^ flip, flip != 0)).find_map(|(word, is_flipped)| {
        let len = (word >> 8) as usize;
        (frame_head(len) == word.to_be_bytes()).then_some((len, is_flipped))
    })
}

/// Checks `bytes`, which end with their checksum continued from `seed`, and corrects one flipped bit. `None`
/// if there is more damage; otherwise the index of the corrected byte, if any.
pub(crate) fn correct(seed: u32, bytes: &mut [u8]) -> Option<Option<usize>> {
    let (data, crc) = bytes.split_last_chunk::<4>()?;
    let bit = flipped_bit(extend(seed, data) ^ u32::from_le_bytes(*crc), bytes.len())?;
    Some(bit.inspect(|bit| bytes[bit / 8] ^= 1 << (bit % 8)).map(|bit| bit / 8))
}

/// The bit among `len` bytes that explains the `difference` between their computed and their stored checksum.
///
/// A CRC is linear, so the difference depends only on the distance of the bit from the end. CRC-32C has a
/// Hamming distance of 4 at these lengths, so two flipped bits are never taken for one.
pub(super) fn flipped_bit(difference: u32, len: usize) -> Option<Option<usize>> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    if difference == 0 {
        return Some(None);
    }
    let mut effect = 1 << 31;
    for bit in (0..len * 8).rev() {
        if effect == difference {
            return Some(Some(bit));
        }
        effect = effect >> 1 ^ if effect & 1 == 1 { POLYNOMIAL } else { 0 };
    }
    None
}
