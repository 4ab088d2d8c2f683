//! The bytes of the file system, format version 1. Numbers are little-endian, and checksums are CRC-32C.
//!
//! ```text
//! block   := data | first journal block | later journal block | anything, if it is free
//! data    := bytes of one file; a first byte of 00 is stored as FF and flagged in the block list
//! first journal block := header, pad, record*
//! later journal block := erased bytes as long as header and pad, record*
//! header  := 00 'N' 'K' 'F', version u8 = 1, journal_blocks u8, blocks u16, block_bytes u32, unit_bytes u16,
//!            generation u32, block u16 * 16, crc u32 of the 50 bytes before
//! record  := len u8 (1..=251), op* (len bytes), crc u32 of [generation u32, address u32, len, ops], pad
//! pad     := FF up to a whole write unit
//! op      := (tag | arg_len << 4 | has_data << 7) u8, arg (arg_len <= 4 bytes), [data_len u8, data]
//! ```
//! The header lists the blocks of its journal in order. Records continue in the next one when fewer than 256
//! bytes remain. The records up to the one with [`DONE`] are the checkpoint, which describes the whole
//! volume. Each later record is one atomic change.
//!
//! Only a header starts with 00, so no file content can be mistaken for one. A later version must keep the
//! magic, the version and the checksum of the header where they are.

use nokv_core::formats::crc::{crc32c, extend};
use nokv_core::formats::versions::FLASH_STORE;

use crate::MountError;
use crate::chip::{CHUNK_BYTES, ERASED, Geometry};

pub(crate) const MAGIC: [u8; 4] = *b"\0NKF";
pub(crate) const VERSION: u8 = 1;
pub(crate) const HEADER_BYTES: usize = 54;
pub(crate) const JOURNAL_BLOCKS_MAX: usize = 16;
const CRC_BYTES: usize = 4;
const LIST_AT: usize = 18;
pub(crate) const HEADER_CRC_AT: usize = HEADER_BYTES - CRC_BYTES;

/// Length and checksum of a record.
pub(crate) const FRAME_BYTES: usize = 1 + CRC_BYTES;
const OPS_BYTES_MAX: usize = CHUNK_BYTES - FRAME_BYTES;
/// The longest path, which is also the longest data of an op.
pub(crate) const PATH_BYTES_MAX: usize = 96;
/// A record that has no room for the next op holds at least this much.
pub(crate) const FULL_RECORD_OPS_BYTES_MIN: usize = OPS_BYTES_MAX - (6 + PATH_BYTES_MAX);
/// Flag in a block list: the first byte of the block is 00, and is stored as FF.
pub(crate) const ESCAPED: u16 = 1 << 15;

/// The ops up to [`HEAD`] apply to entry number `arg` from here on.
pub(crate) const SELECT: u8 = 1;
/// Empties the entry. `arg` is 0 for no entry, 1 for a file and 2 for a directory.
pub(crate) const RESET: u8 = 2;
/// `data` is the path.
pub(crate) const NAME: u8 = 3;
/// `arg` is the length of the file.
pub(crate) const LEN: u8 = 4;
/// `arg` is the number of blocks that are reserved for the file.
pub(crate) const RESERVED: u8 = 5;
/// The first `arg` bytes of the file are in its blocks. Empties the tail.
pub(crate) const END: u8 = 6;
/// Appends `data` to the tail: the bytes that follow those in the blocks. The rest of the file is zeros.
pub(crate) const TAIL: u8 = 7;
/// `data` is a u16 for each block of the file from index `arg` on.
pub(crate) const BLOCKS: u8 = 8;
/// `data` is a u64 mask and a byte for each set bit. They change the head, which replaces the first 64 bytes
/// of the file.
pub(crate) const HEAD: u8 = 9;
/// Block `arg >> 8` has the erase count `arg & 255`, and may be in use just before or after this change.
pub(crate) const HOLD: u8 = 10;
/// `data` is the erase count, modulo 256, of each block from `arg` on.
pub(crate) const WEAR: u8 = 11;
/// Ends the checkpoint. `arg` is the lowest erase count.
pub(crate) const DONE: u8 = 12;

/// A little-endian number of up to four bytes.
pub(crate) fn number(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub generation: u32,
    pub count: usize,
    pub list: [u16; JOURNAL_BLOCKS_MAX],
}

impl Header {
    pub fn blocks(&self) -> &[u16] {
        &self.list[..self.count]
    }

    /// The header, followed by erased bytes.
    pub fn encode(&self, geometry: Geometry) -> [u8; CHUNK_BYTES] {
        let mut bytes = [ERASED; CHUNK_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[5] = self.count as u8;
        bytes[6..8].copy_from_slice(&(geometry.blocks as u16).to_le_bytes());
        bytes[8..12].copy_from_slice(&(geometry.block_bytes as u32).to_le_bytes());
        bytes[12..14].copy_from_slice(&(geometry.unit_bytes as u16).to_le_bytes());
        bytes[14..LIST_AT].copy_from_slice(&self.generation.to_le_bytes());
        for (stored, block) in bytes[LIST_AT..].as_chunks_mut().0.iter_mut().zip(self.blocks()) {
            *stored = block.to_le_bytes();
        }
        let crc = crc32c(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// The geometry that `bytes` were written for, and the block that they were written to. `None` if they
    /// are no intact header.
    pub fn parse_location(bytes: &[u8; HEADER_BYTES]) -> Result<Option<(Geometry, usize)>, MountError> {
        if bytes[..4] != MAGIC || crc32c(&bytes[..HEADER_CRC_AT]) != number(&bytes[HEADER_CRC_AT..]) {
            return Ok(None);
        }
        if ![VERSION, FLASH_STORE].contains(&bytes[4]) {
            return Err(MountError::UnsupportedVersion(bytes[4]));
        }
        let geometry = Geometry {
            blocks: number(&bytes[6..8]) as usize,
            block_bytes: number(&bytes[8..12]) as usize,
            unit_bytes: number(&bytes[12..14]) as usize,
        };
        Ok(Some((geometry, number(&bytes[LIST_AT..LIST_AT + 2]) as usize)))
    }

    /// Decodes the intact header of a journal at the start of `block`.
    pub fn decode(bytes: &[u8; HEADER_BYTES], block: u16, geometry: Geometry) -> Result<Self, MountError> {
        let mut header =
            Self { generation: number(&bytes[14..LIST_AT]), count: bytes[5].into(), ..Self::default() };
        for (block, stored) in header.list.iter_mut().zip(bytes[LIST_AT..].as_chunks().0) {
            *block = u16::from_le_bytes(*stored);
        }
        let is_valid = (1..=JOURNAL_BLOCKS_MAX).contains(&header.count)
            && header.list[0] == block
            && header.blocks().iter().all(|block| usize::from(*block) < geometry.blocks);
        let offset = (usize::from(block) * geometry.block_bytes) as u32;
        if is_valid { Ok(header) } else { Err(MountError::Damaged { offset }) }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Op<'a> {
    pub tag: u8,
    pub arg: usize,
    pub data: &'a [u8],
}

impl<'a> Op<'a> {
    /// Takes the first op off `ops`. `None` if it is malformed.
    pub fn decode(ops: &mut &'a [u8]) -> Option<Self> {
        let first = *ops.split_off_first()?;
        let arg = ops.split_off(..usize::from(first >> 4 & 7)).filter(|arg| arg.len() <= 4)?;
        let data_len = if first >> 7 == 1 { *ops.split_off_first()? } else { 0 };
        Some(Self {
            tag: first & 15,
            arg: number(arg) as usize,
            data: ops.split_off(..usize::from(data_len))?,
        })
    }
}

/// A record that is being built or was read.
pub(crate) struct Record {
    pub bytes: [u8; CHUNK_BYTES],
}

impl Record {
    pub fn new() -> Self {
        let mut bytes = [ERASED; CHUNK_BYTES];
        bytes[0] = 0;
        Self { bytes }
    }

    fn ops_len(&self) -> usize {
        self.bytes[0].into()
    }

    pub fn is_empty(&self) -> bool {
        self.ops_len() == 0
    }

    /// Length without the padding, from the first byte. `None` if no record starts with that byte.
    pub fn framed_len(&self) -> Option<usize> {
        (1..=OPS_BYTES_MAX).contains(&self.ops_len()).then(|| self.ops_len() + FRAME_BYTES)
    }

    pub fn ops(&self) -> &[u8] {
        &self.bytes[1..=self.ops_len()]
    }

    /// Adds an op. False if it does not fit.
    pub fn push(&mut self, op: Op<'_>) -> bool {
        let arg = op.arg as u32;
        let arg_len = 4 - arg.leading_zeros() as usize / 8;
        let has_data = usize::from(!op.data.is_empty());
        let mut at = 1 + self.ops_len();
        if at + arg_len + has_data + op.data.len() > OPS_BYTES_MAX {
            return false;
        }
        let first = [op.tag | (arg_len << 4 | has_data << 7) as u8];
        for part in [&first, &arg.to_le_bytes()[..arg_len], &[op.data.len() as u8][..has_data], op.data] {
            self.bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        self.bytes[0] = (at - 1) as u8;
        true
    }

    fn crc(&self, generation: u32, address: u32) -> [u8; CRC_BYTES] {
        let location = u64::from(address) << 32 | u64::from(generation);
        extend(crc32c(&location.to_le_bytes()), &self.bytes[..=self.ops_len()]).to_le_bytes()
    }

    /// Adds the checksum, and returns the bytes to program.
    pub fn seal(&mut self, generation: u32, address: u32, unit_bytes: usize) -> &[u8] {
        let crc = self.crc(generation, address);
        let len = self.ops_len() + FRAME_BYTES;
        self.bytes[len - CRC_BYTES..len].copy_from_slice(&crc);
        &self.bytes[..len.next_multiple_of(unit_bytes)]
    }

    pub fn is_intact(&self, generation: u32, address: u32) -> bool {
        self.framed_len().is_some_and(|len| self.bytes[len - CRC_BYTES..len] == self.crc(generation, address))
    }
}
