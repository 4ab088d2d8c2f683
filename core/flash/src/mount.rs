//! Finding and replaying the journal, and formatting. Mounting a formatted chip only reads.
//!
//! The newest journal with a complete checkpoint counts. Its first invalid record is a torn program if nothing follows it,
//! and damage otherwise.
//!
//! Formatting writes an empty journal of generation 1 to the middle block, and then an ordinary checkpoint. A power cut
//! can leave anything in the middle block, so a chip counts as blank if all other blocks are.

use alloc::vec::Vec;

use nokv_core::vfs::IoResult;

use crate::MountError;
use crate::chip::{CHUNK_BYTES, Chip};
use crate::entry::Entry;
use crate::format::{self, ESCAPED, HEADER_BYTES, Header, MAGIC, Op, Record};
use crate::journal::Cursor;
use crate::pool::{AVOIDED, NEWER, OLDER, Pool, USED};
use crate::volume::{ENTRIES_MAX, Volume};

const FIRST_GENERATION: u32 = 1;

/// The first bytes of a block, if they start with the magic.
fn read_header(chip: &mut Chip, block: u16) -> IoResult<Option<[u8; HEADER_BYTES]>> {
    let mut bytes = [0; HEADER_BYTES];
    chip.read(block, 0, &mut bytes[..1])?;
    if bytes[0] == MAGIC[0] {
        chip.read(block, 1, &mut bytes[1..])?;
    }
    Ok(bytes.starts_with(&MAGIC).then_some(bytes))
}

/// Reads the record at `at` once, since its bits may be unstable. Returns its length if it is intact.
fn read_record(chip: &mut Chip, header: &Header, at: Cursor, record: &mut Record) -> IoResult<Option<usize>> {
    let Some(&block) = header.blocks().get(at.index) else { return Ok(None) };
    chip.read(block, at.offset, &mut record.bytes[..1])?;
    let Some(len) = record.framed_len() else { return Ok(None) };
    chip.read(block, at.offset + 1, &mut record.bytes[1..len])?;
    Ok(record.is_intact(header.generation, chip.address(block, at.offset)).then_some(len))
}

/// Was anything written after the invalid record at `at`?
fn continues_after(chip: &mut Chip, header: &Header, at: Cursor, record: &mut Record) -> IoResult<bool> {
    let geometry = chip.geometry;
    for len in (geometry.unit_bytes..=CHUNK_BYTES).step_by(geometry.unit_bytes) {
        if read_record(chip, header, at.after(len, geometry), record)?.is_some() {
            return Ok(true);
        }
    }
    // Damage may cover more than one record.
    let behind = at.after(CHUNK_BYTES, geometry);
    let Some(&block) = header.blocks().get(behind.index) else { return Ok(false) };
    Ok(!chip.is_blank(block, behind.offset, behind.offset + CHUNK_BYTES)?)
}

impl Volume {
    // Inlined, its buffers would stay on the stack of `main` for good.
    #[inline(never)]
    pub fn mount(chip: Chip) -> Result<Self, MountError> {
        let mut volume = Self::new(chip);
        let (mut headers, mut refusal) = (Vec::new(), MountError::Foreign);
        for block in volume.pool.blocks() {
            if let Some(bytes) = read_header(&mut volume.chip, block)? {
                refusal = MountError::Damaged { offset: volume.chip.address(block, 0) };
                headers.extend(Header::decode(&bytes, block, volume.chip.geometry)?);
            }
        }
        let generation_max = headers.iter().map(|header| header.generation).max().unwrap_or(0);
        if generation_max <= FIRST_GENERATION && volume.is_blank()? {
            return volume.initialize();
        }
        let mut newer = Vec::new();
        while let Some(newest) = (0..headers.len()).max_by_key(|index| headers[*index].generation) {
            let header = headers.swap_remove(newest);
            if volume.replay(&header)? {
                headers.iter().for_each(|older| volume.pool.set(older.list[0], OLDER));
                newer.iter().for_each(|block| volume.pool.set(*block, NEWER));
                // A header whose erase was torn may be unreadable now and readable later. If a running mount wrote it, it
                // has the generation that is skipped here. If it was a mount's first, the next checkpoint takes its block.
                volume.journal.header = Header { generation: generation_max.saturating_add(1), ..header };
                let damaged = MountError::Damaged { offset: volume.chip.address(header.list[0], 0) };
                return volume.claim_blocks().map(|()| volume).ok_or(damaged);
            }
            newer.push(header.list[0]);
        }
        Err(refusal)
    }

    pub fn format(chip: Chip) -> Result<Self, MountError> {
        let mut volume = Self::new(chip);
        let chip = &mut volume.chip;
        // ORDER: journals first, so that no power cut leaves one whose files are erased.
        for block in volume.pool.blocks() {
            if read_header(chip, block)?.is_some() {
                chip.erase(block)?;
            }
        }
        for block in volume.pool.blocks() {
            if !chip.is_blank(block, 0, chip.geometry.block_bytes)? {
                chip.erase(block)?;
            }
        }
        volume.initialize()
    }

    fn middle_block(&self) -> u16 {
        self.pool.blocks().end / 2
    }

    fn is_blank(&mut self) -> IoResult<bool> {
        for block in self.pool.blocks() {
            if block != self.middle_block()
                && !self.chip.is_blank(block, 0, self.chip.geometry.block_bytes)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn initialize(mut self) -> Result<Self, MountError> {
        let block = self.middle_block();
        self.pool.erase(&mut self.chip, block)?;
        self.pool.flags[usize::from(block)] = USED;
        self.write_journal(Header { generation: FIRST_GENERATION, count: 1, list: [block; 16] })?;
        // ORDER: the first generation is complete before another block is touched.
        self.checkpoint()?;
        Ok(self)
    }

    /// Replaces the state by that of a journal. False if its checkpoint is incomplete.
    fn replay(&mut self, header: &Header) -> Result<bool, MountError> {
        let geometry = self.chip.geometry;
        (self.pool, self.entries) = (Pool::new(geometry.blocks), Vec::new());
        let (mut at, mut record) = (Cursor::at_block(0, geometry), Record::new());
        let (mut slot, mut is_complete) = (usize::MAX, false);
        while let Some(&block) = header.blocks().get(at.index) {
            let damaged = MountError::Damaged { offset: self.chip.address(block, at.offset) };
            let Some(len) = read_record(&mut self.chip, header, at, &mut record)? else {
                if is_complete && continues_after(&mut self.chip, header, at, &mut record)? {
                    return Err(damaged);
                }
                break;
            };
            if is_complete {
                // This record proves that the one before it was not torn.
                self.pool.clear_all(AVOIDED);
            }
            let mut ops = record.ops();
            while !ops.is_empty() {
                let op = Op::decode(&mut ops).ok_or(damaged)?;
                self.apply(op, &mut slot).ok_or(damaged)?;
                is_complete |= op.tag == format::DONE;
            }
            if is_complete {
                self.pool.update_wear_min();
            }
            at = at.after(len, geometry);
        }
        Ok(is_complete)
    }

    /// `None` if the op is malformed.
    fn apply(&mut self, op: Op<'_>, slot: &mut usize) -> Option<()> {
        match op.tag {
            format::SELECT if op.arg < ENTRIES_MAX => {
                *slot = op.arg;
                self.grow_entries(op.arg + 1);
            }
            format::HOLD => {
                *self.pool.wear.get_mut(op.arg >> 8)? = op.arg as u8;
                self.pool.set((op.arg >> 8) as u16, AVOIDED);
            }
            format::WEAR => {
                self.pool.wear.get_mut(op.arg..)?.get_mut(..op.data.len())?.copy_from_slice(op.data)
            }
            format::DONE => self.pool.wear_min = op.arg as u32,
            _ => self.entries.get_mut(*slot)?.apply(op, &mut self.pool)?,
        }
        Some(())
    }

    /// Marks the blocks of the replayed state as used. `None` if an entry is invalid or a block has two owners.
    fn claim_blocks(&mut self) -> Option<()> {
        let files = self.entries.iter().flat_map(|entry| &entry.blocks);
        for block in files.chain(self.journal.header.blocks()) {
            let flags = &mut self.pool.flags[usize::from(block & !ESCAPED)];
            if core::mem::replace(flags, USED) & USED != 0 {
                return None;
            }
        }
        self.entries.iter_mut().for_each(Entry::mark_committed);
        self.entries.iter().all(|entry| entry.is_valid(self.chip.geometry)).then_some(())
    }
}
