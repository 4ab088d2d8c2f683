//! A file or directory in RAM, and its translation to and from journal ops.
//!
//! The content of a file is `end` bytes in blocks, then `tail`, then zeros up to `len`. Invariants
//! 1. `end` is a multiple of the write unit, and is 0 or at least [`HEAD_BYTES`].
//! 2. `tail` is shorter than a write unit. While `end` is 0 it may hold [`HEAD_BYTES`], so that tiny files
//!    need no block.
//! 3. A `head` exists only while `end` is not 0.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_core::vfs::IoResult;

use crate::chip::{CHUNK_BYTES, Geometry};
use crate::format::{self, ESCAPED, Op, PATH_BYTES_MAX};
use crate::pool::{AVOIDED, Pool};

/// The size of a file's head. The engine rewrites this much at the start of a log segment after every sync.
pub(crate) const HEAD_BYTES: usize = 64;
pub(crate) const FILE_BYTES_MAX: usize = i32::MAX as usize;
/// Lists are cut into ops with this much data.
pub(crate) const PIECE_BYTES: usize = 64;

/// What changed since the last commit.
pub(crate) mod changed {
    pub const NAME: u8 = 1;
    /// `len` or `reserved`.
    pub const SIZE: u8 = 2;
    /// `end` or `tail`.
    pub const END: u8 = 4;
    /// The entry is written from scratch.
    pub const ALL: u8 = 0xff;
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Vacant,
    File,
    Directory,
    /// Open, but without a name. The journal has it as vacant.
    Unlinked,
}

/// Replaces the first bytes of the first block, so that rewriting them costs no erase.
pub(crate) struct Head {
    pub bytes: [u8; HEAD_BYTES],
    /// A mask with one bit for each byte that changed since the last commit.
    pub changed: u64,
}

#[derive(Default)]
pub(crate) struct Entry {
    pub kind: Kind,
    /// The path from the root, without a leading slash.
    pub path: Box<str>,
    pub len: usize,
    /// The number of bytes that are stored in `blocks`.
    pub end: usize,
    pub tail: Vec<u8>,
    pub head: Option<Box<Head>>,
    /// Block numbers, each with the flag [`ESCAPED`].
    pub blocks: Vec<u16>,
    /// The file can grow to so many blocks without running out of space.
    pub reserved: u16,
    /// Whether the last block can be appended to in place: this mount erased it and programmed nothing behind
    /// `end`.
    pub can_append: bool,
    pub is_locked: bool,
    pub handles: u32,
    pub changed: u8,
    pub changed_blocks: core::ops::Range<u16>,
}

/// A callback that receives the tag, argument and data of each journal op.
pub(crate) type Emit<'a> = dyn FnMut(u8, usize, &[u8]) -> IoResult<()> + 'a;

impl Entry {
    pub fn has_name(&self) -> bool {
        matches!(self.kind, Kind::File | Kind::Directory)
    }

    /// Bytes before the implicit zeros.
    pub fn stored(&self) -> usize {
        self.end + self.tail.len()
    }

    /// Blocks that count against the capacity.
    pub fn claimed(&self) -> usize {
        self.blocks.len().max(self.reserved.into())
    }

    /// Replaces a block, or adds one at the end.
    pub fn set_block(&mut self, index: usize, stored: u16) -> Option<u16> {
        let range = &self.changed_blocks;
        let at = index as u16;
        self.changed_blocks =
            if range.is_empty() { at..at + 1 } else { range.start.min(at)..range.end.max(at + 1) };
        if index == self.blocks.len() {
            self.blocks.push(stored);
            return None;
        }
        Some(core::mem::replace(&mut self.blocks[index], stored) & !ESCAPED)
    }

    pub fn mark_appended(&mut self) {
        self.changed |= changed::END;
        if self.stored() > self.len {
            self.len = self.stored();
            self.changed |= changed::SIZE;
        }
    }

    /// The most that an entry takes in a checkpoint, without its list of blocks.
    pub const fn checkpoint_bytes_max(path_bytes: usize, geometry: Geometry) -> usize {
        // 24 for the ops with numbers, 10 around the head, 8 around the tail.
        42 + path_bytes + HEAD_BYTES + geometry.unit_bytes
    }

    /// Emits what changed since the last commit, or with `whole` everything.
    pub fn encode(&self, slot: usize, whole: bool, emit: &mut Emit<'_>) -> IoResult<()> {
        let changes = if whole { changed::ALL } else { self.changed };
        let is_new = changes == changed::ALL;
        if !self.has_name() {
            if is_new && !whole {
                emit(format::SELECT, slot, &[])?;
                emit(format::RESET, 0, &[])?;
            }
            return Ok(());
        }

        let blocks = if is_new { 0..self.blocks.len() as u16 } else { self.changed_blocks.clone() };
        let head_mask = self.head.as_ref().map_or(0, |head| if is_new { u64::MAX } else { head.changed });
        if changes == 0 && blocks.is_empty() && head_mask == 0 {
            return Ok(());
        }

        emit(format::SELECT, slot, &[])?;
        if is_new {
            emit(format::RESET, if self.kind == Kind::File { 1 } else { 2 }, &[])?;
        }
        if changes & changed::NAME != 0 {
            emit(format::NAME, 0, self.path.as_bytes())?;
        }
        if changes & changed::SIZE != 0 {
            emit(format::LEN, self.len, &[])?;
            emit(format::RESERVED, self.reserved.into(), &[])?;
        }
        if changes & changed::END != 0 {
            emit(format::END, self.end, &[])?;
            for piece in self.tail.chunks(PIECE_BYTES) {
                emit(format::TAIL, 0, piece)?;
            }
        }

        let mut data = [0; 8 + HEAD_BYTES];
        let mut index = usize::from(blocks.start);
        for piece in self.blocks[index..blocks.end.into()].chunks(PIECE_BYTES / 2) {
            for (stored, block) in data.as_chunks_mut().0.iter_mut().zip(piece) {
                *stored = block.to_le_bytes();
            }
            emit(format::BLOCKS, index, &data[..2 * piece.len()])?;
            index += piece.len();
        }

        if head_mask != 0
            && let Some(head) = &self.head
        {
            data[..8].copy_from_slice(&head_mask.to_le_bytes());
            let mut len = 8;
            for at in (0..HEAD_BYTES).filter(|at| head_mask >> at & 1 == 1) {
                data[len] = head.bytes[at];
                len += 1;
            }
            emit(format::HEAD, 0, &data[..len])?;
        }
        Ok(())
    }

    pub fn mark_committed(&mut self) {
        self.changed = 0;
        self.changed_blocks = 0..0;
        if let Some(head) = &mut self.head {
            head.changed = 0;
        }
    }

    /// Replays one op, and marks the blocks that it releases. `None` if it is malformed.
    pub fn apply(&mut self, Op { tag, arg, data }: Op<'_>, pool: &mut Pool) -> Option<()> {
        match tag {
            format::RESET => {
                for block in &self.blocks {
                    pool.set(block & !ESCAPED, AVOIDED);
                }
                *self =
                    Self { kind: *[Kind::Vacant, Kind::File, Kind::Directory].get(arg)?, ..Self::default() };
            }
            format::NAME if data.len() <= PATH_BYTES_MAX => self.path = str::from_utf8(data).ok()?.into(),
            format::LEN if arg <= FILE_BYTES_MAX => self.len = arg,
            format::RESERVED if arg <= pool.flags.len() => self.reserved = arg as u16,
            format::END if arg <= FILE_BYTES_MAX => {
                self.end = arg;
                self.tail = Vec::new();
            }
            format::TAIL if self.tail.len() < CHUNK_BYTES => self.tail.extend_from_slice(data),
            format::BLOCKS if arg <= self.blocks.len() && arg + data.len() / 2 <= pool.flags.len() => {
                for (index, stored) in (arg..).zip(data.as_chunks().0) {
                    let stored = u16::from_le_bytes(*stored);
                    pool.flags.get(usize::from(stored & !ESCAPED))?;
                    if let Some(old) = self.set_block(index, stored) {
                        pool.set(old, AVOIDED);
                    }
                }
            }
            format::HEAD => {
                let (mask, mut bytes) = data.split_first_chunk()?;
                let mask = u64::from_le_bytes(*mask);
                let head =
                    self.head.get_or_insert_with(|| Box::new(Head { bytes: [0; HEAD_BYTES], changed: 0 }));
                for at in (0..HEAD_BYTES).filter(|at| mask >> at & 1 == 1) {
                    head.bytes[at] = *bytes.split_off_first()?;
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Do the invariants hold?
    pub fn is_valid(&self, geometry: Geometry) -> bool {
        let parts_fit = match self.end {
            0 => self.head.is_none() && self.tail.len() <= HEAD_BYTES.max(geometry.unit_bytes - 1),
            end => end >= HEAD_BYTES && self.tail.len() < geometry.unit_bytes,
        };
        parts_fit
            && self.end.is_multiple_of(geometry.unit_bytes)
            && self.blocks.len() == self.end.div_ceil(geometry.block_bytes)
            && self.stored() <= self.len
            && (self.kind == Kind::File || self.len == 0)
            && self.has_name() != self.path.is_empty()
    }
}
