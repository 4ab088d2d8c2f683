//! Finding and replaying the journal.
//!
//! The newest journal with a complete checkpoint counts. Its first invalid record is a torn program if
//! nothing follows it, and damage otherwise. The first generation is never replayed: it only shows that the
//! second may be incomplete.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_core::vfs::IoResult;

use crate::MountError;
use crate::chip::{CHUNK_BYTES, Chip};
use crate::erasure::{erase_chip, erase_faded_notices, is_interrupted};
use crate::format::{self, ESCAPED, Header, Op, Record};
use crate::journal::Cursor;
use crate::pool::{AVOIDED, NEWER, OLDER, Pool, USED};
use crate::survey::Survey;
use crate::volume::{ENTRIES_MAX, Volume};

/// Reads the record at `at` once, since its bits may be unstable. Returns its length if it is intact.
fn read_record(chip: &mut Chip, header: &Header, at: Cursor, record: &mut Record) -> IoResult<Option<usize>> {
    let Some(&block) = header.blocks().get(at.index) else { return Ok(None) };
    let is_read = chip.try_read(block, at.offset, &mut record.bytes[..1])?;
    if !is_read {
        return Ok(None);
    }
    let Some(len) = record.framed_len() else { return Ok(None) };
    let is_read = chip.try_read(block, at.offset + 1, &mut record.bytes[1..len])?;
    Ok((is_read && record.is_intact(header.generation, chip.address(block, at.offset))).then_some(len))
}

/// Does an intact record follow the invalid one at `at`?
fn has_record_after(chip: &mut Chip, header: &Header, at: Cursor, record: &mut Record) -> IoResult<bool> {
    let geometry = chip.geometry;
    for len in (geometry.unit_bytes..=CHUNK_BYTES).step_by(geometry.unit_bytes) {
        if read_record(chip, header, at.after(len, geometry), record)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Is the journal blank behind the longest record at `at`? Damage may cover more than one record.
fn is_blank_after(chip: &mut Chip, header: &Header, at: Cursor) -> IoResult<bool> {
    let behind = at.after(CHUNK_BYTES, chip.geometry);
    let Some(&block) = header.blocks().get(behind.index) else { return Ok(true) };
    chip.is_blank(block, behind.offset, behind.offset + CHUNK_BYTES)
}

impl Volume {
    /// Mounts the chip. If `should_erase` accepts the result of that, it erases the chip and mounts it again.
    // Inlined, its buffers would stay on the stack of `main` for good.
    #[inline(never)]
    pub fn mount(
        chip: Box<Chip>,
        should_erase: &mut dyn FnMut(Result<(), MountError>) -> bool,
    ) -> Result<Self, MountError> {
        let mut volume = Self::new(chip);
        let mut loaded = volume.load();
        if is_interrupted(&mut volume.chip, loaded.is_ok().then_some(&volume.pool))? || should_erase(loaded) {
            erase_chip(&mut volume.chip, loaded.map(|()| &mut volume.pool))?;
            volume = Self::new(volume.chip);
            loaded = volume.load();
        }
        loaded?;
        erase_faded_notices(&mut volume.chip, &mut volume.pool)?;
        Ok(volume)
    }

    /// Reads the chip into a new volume.
    fn load(&mut self) -> Result<(), MountError> {
        let mut survey = Survey::of(&mut self.chip)?;
        let headers = core::mem::take(&mut survey.journals);
        self.open_journal(headers.clone(), survey.journal_floor)?;
        survey.finish(&mut self.chip, &mut self.pool)?;
        self.release_unproven(&headers);
        Ok(())
    }

    /// Frees the newest unproven journal if the next checkpoint lacks blocks. Each checkpoint that may be
    /// torn keeps all blocks of its predecessors, so repeated power cuts can leave none for the next one.
    /// Only the oldest of those journals was acknowledged, so another one is released, and not the blocks of
    /// files.
    fn release_unproven(&mut self, headers: &[Header]) {
        let pool = &self.pool;
        let kept = headers
            .iter()
            .filter(|header| pool.has(header.list[0], OLDER) && pool.has(header.list[0], AVOIDED));
        let is_short = pool.flags.len() - pool.count(USED | AVOIDED) < self.journal_blocks(0);
        if is_short
            && kept.clone().count() > 1
            && let Some(newest) = kept.max_by_key(|header| header.generation)
        {
            for block in newest.blocks() {
                self.pool.clear(*block, AVOIDED);
            }
        }
    }

    /// Replays the newest journal that has a complete checkpoint. All `headers` have generations above
    /// `floor`.
    fn open_journal(&mut self, mut headers: Vec<Header>, floor: u32) -> Result<(), MountError> {
        let generation_max = headers.iter().map(|header| header.generation).max().unwrap_or(floor);
        let mut newer = Vec::new();
        while let Some(newest) = (0..headers.len()).max_by_key(|index| headers[*index].generation) {
            let header = headers.swap_remove(newest);
            if header.generation - floor == 1 {
                headers.push(header);
                break;
            }

            if self.replay(&header, !headers.is_empty())? {
                for older in &headers {
                    self.pool.set(older.list[0], OLDER);
                }
                for block in &newer {
                    self.pool.set(*block, NEWER);
                }

                // A header whose erase was torn may be unreadable now and readable later. If a running mount
                // wrote it, it has the generation that is skipped here. If it was a mount's first, the next
                // checkpoint takes its block.
                self.journal.header = Header { generation: generation_max.saturating_add(1), ..header };
                let damaged = MountError::Damaged { offset: self.chip.address(header.list[0], 0) };
                return self.claim_blocks().ok_or(damaged);
            }
            newer.push(header.list[0]);
        }

        // A journal is incomplete, and no first generation shows that it may be.
        if headers.is_empty()
            && let Some(block) = newer.first()
        {
            return Err(MountError::Damaged { offset: self.chip.address(*block, 0) });
        }

        self.pool = Pool::new(self.chip.geometry.blocks);
        self.entries = Vec::new();
        for block in &newer {
            self.pool.set(*block, NEWER);
        }
        for first in &headers {
            self.pool.set(first.list[0], OLDER | AVOIDED);
        }
        self.journal.header.generation = floor;
        Ok(())
    }

    /// Replaces the state by that of a journal. False if its checkpoint is incomplete.
    fn replay(&mut self, header: &Header, has_older: bool) -> Result<bool, MountError> {
        let geometry = self.chip.geometry;
        self.pool = Pool::new(geometry.blocks);
        self.entries = Vec::new();
        let mut at = Cursor::at_block(0, geometry);
        let mut record = Record::new();
        let mut slot = usize::MAX;
        let mut is_complete = false;
        // Until a record proves the checkpoint, an earlier mount may have read it as incomplete and begun to
        // erase it.
        let mut may_be_half_erased = has_older;

        while let Some(&block) = header.blocks().get(at.index) {
            let damaged = MountError::Damaged { offset: self.chip.address(block, at.offset) };
            let Some(len) = read_record(&mut self.chip, header, at, &mut record)? else {
                if is_complete
                    && (has_record_after(&mut self.chip, header, at, &mut record)?
                        || !(may_be_half_erased || is_blank_after(&mut self.chip, header, at)?))
                {
                    return Err(damaged);
                }
                break;
            };

            if is_complete {
                // This record proves that the one before it was not torn.
                self.pool.clear_all(AVOIDED);
                may_be_half_erased = false;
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

    /// Replays one op. `slot` is the selected entry. Returns `None` if the op is malformed.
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

    /// Marks the blocks of the replayed state as used. `None` if an entry is invalid or a block has two
    /// owners.
    fn claim_blocks(&mut self) -> Option<()> {
        let files = self.entries.iter().flat_map(|entry| &entry.blocks);
        for block in files.chain(self.journal.header.blocks()) {
            let flags = &mut self.pool.flags[usize::from(block & !ESCAPED)];
            if core::mem::replace(flags, USED) & USED != 0 {
                return None;
            }
        }
        for entry in &mut self.entries {
            entry.mark_committed();
        }
        self.entries.iter().all(|entry| entry.is_valid(self.chip.geometry)).then_some(())
    }
}
