//! Making the state in RAM durable. A commit covers all files and names at once.
//!
//! A torn program may read as erased, as complete, or differently each time. So a mount never appends to a
//! block that it found: its first commit is a checkpoint in new blocks, which also settles whether the last
//! change happened. Until then it leaves alone the blocks of both outcomes.
//!
//! | Step of a change | After a power cut in it |
//! |---|---|
//! | 1. file data, in blocks that are free or behind the file's end | the old state |
//! | 2. a record that lists the blocks taken, if any | the old state |
//! | 3. a record with the change | either state; steps 2 and 3 name the blocks to leave alone |
//!
//! | Step of a checkpoint | After a power cut in it |
//! |---|---|
//! | 1. erase newer, incomplete journals, which might read as complete later | the old journal |
//! | 2. erase the new blocks, program the header | the old journal; the next generation is above every header |
//! | 3. the records, which list the old state's blocks as well | either journal |
//! | 4. an empty change, which proves that the checkpoint is not torn | the new journal |
//! | 5. erase the old header, so that damage to the new journal cannot revive it | the new journal |

use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::chip::{CHUNK_BYTES, Chip, Geometry};
use crate::entry::{Emit, Entry, PIECE_BYTES};
use crate::format::{self, HEADER_BYTES, Header, Op, Record};
use crate::pool::{AVOIDED, HELD, NEWER, OLDER, Pool, Prefer, TOUCHED};
use crate::volume::Volume;

const FULL: IoError = IoError::new(IoErrorKind::NoSpace);

pub(crate) fn first_record_at(geometry: Geometry) -> usize {
    HEADER_BYTES.next_multiple_of(geometry.unit_bytes)
}

/// A position in the journal.
#[derive(Clone, Copy)]
pub(crate) struct Cursor {
    /// The index into the header's list of blocks.
    pub index: usize,
    pub offset: usize,
}

impl Cursor {
    pub fn at_block(index: usize, geometry: Geometry) -> Self {
        Self { index, offset: first_record_at(geometry) }
    }

    /// The position behind a record of `len` bytes.
    pub fn after(self, len: usize, geometry: Geometry) -> Self {
        let offset = self.offset + len.next_multiple_of(geometry.unit_bytes);
        if offset + CHUNK_BYTES <= geometry.block_bytes {
            Self { offset, ..self }
        } else {
            Self::at_block(self.index + 1, geometry)
        }
    }
}

#[derive(Default)]
pub(crate) struct Journal {
    /// The header of the current journal. After a mount, its generation is above all on the chip.
    pub header: Header,
    /// Where the next record goes. `None` in a journal that an earlier mount wrote.
    end: Option<Cursor>,
}

impl Journal {
    pub fn is_writable(&self) -> bool {
        self.end.is_some()
    }

    /// Programs `record`. Fails with [`FULL`] if there is no place for it.
    fn append(&mut self, chip: &mut Chip, record: &mut Record) -> IoResult<()> {
        let at = self.end.ok_or(FULL)?;
        let block = *self.header.blocks().get(at.index).ok_or(FULL)?;
        let bytes =
            record.seal(self.header.generation, chip.address(block, at.offset), chip.geometry.unit_bytes);
        self.end = Some(at.after(bytes.len(), chip.geometry));
        chip.program(block, at.offset, bytes)
    }
}

/// One record with the ops of `encode`. Fails with [`FULL`] if they do not fit.
fn single_record(encode: &dyn Fn(&mut Emit<'_>) -> IoResult<()>) -> IoResult<Record> {
    let mut record = Record::new();
    encode(&mut |tag, arg, data| if record.push(Op { tag, arg, data }) { Ok(()) } else { Err(FULL) })?;
    Ok(record)
}

fn encode_entries(entries: &[Entry], whole: bool, emit: &mut Emit<'_>) -> IoResult<()> {
    for (slot, entry) in entries.iter().enumerate() {
        entry.encode(slot, whole, emit)?;
    }
    Ok(())
}

fn encode_holds(pool: &Pool, flags: u8, emit: &mut Emit<'_>) -> IoResult<()> {
    let mut blocks = pool.blocks().filter(|block| pool.has(*block, flags)).map(usize::from);
    blocks.try_for_each(|block| emit(format::HOLD, block << 8 | usize::from(pool.wear[block]), &[]))
}

impl Volume {
    /// Makes everything durable, and frees the blocks that were released.
    pub fn commit(&mut self) -> IoResult<()> {
        if !self.has_files() {
            return Ok(());
        }
        if self.journal.header.count == 0 {
            // ORDER: a mount ignores the first generation, and takes an incomplete journal without it for
            // damage.
            self.checkpoint()?;
            return self.checkpoint();
        }
        match self.append_change() {
            Err(FULL) => self.checkpoint(),
            done => done,
        }
    }

    fn append_change(&mut self) -> IoResult<()> {
        if !self.journal.is_writable() {
            return Err(FULL);
        }
        let mut change = single_record(&|emit| encode_entries(&self.entries, false, emit))?;
        if !change.is_empty() {
            let mut taken = single_record(&|emit| encode_holds(&self.pool, TOUCHED, emit))?;
            if !taken.is_empty() {
                // ORDER: if the change can ever be read, the list of its blocks can always be read.
                self.journal.append(&mut self.chip, &mut taken)?;
            }
            self.journal.append(&mut self.chip, &mut change)?;
        }
        self.mark_committed(if change.is_empty() { HELD } else { HELD | TOUCHED });
        Ok(())
    }

    fn mark_committed(&mut self, flags: u8) {
        self.pool.clear_all(flags);
        for entry in &mut self.entries {
            entry.mark_committed();
        }
    }

    /// Replaces the journal by one that starts with the whole state.
    fn checkpoint(&mut self) -> IoResult<()> {
        // ORDER: before any of the blocks that they refer to.
        self.pool.erase_all(&mut self.chip, NEWER)?;

        let old = self.journal.header;
        let count = self.journal_blocks(0).min(old.list.len());
        let mut header = Header { generation: old.generation.saturating_add(1), count, ..old };
        for block in &mut header.list[..count] {
            *block = self.pool.take(&mut self.chip, Prefer::LeastWorn)?;
        }
        self.moves_allowed += count;

        for block in old.blocks() {
            self.pool.release(*block);
        }
        for block in old.blocks().iter().take(1) {
            self.pool.set(*block, OLDER);
        }

        self.write_journal(header)?;
        match self.journal.append(&mut self.chip, &mut single_record(&|emit| emit(format::WEAR, 0, &[]))?) {
            // Without the proof, a mount only avoids more blocks.
            Ok(()) | Err(FULL) => {}
            Err(error) => return Err(error),
        }
        // ORDER: after the last record of the checkpoint.
        self.pool.erase_all(&mut self.chip, OLDER)
    }

    /// Writes a header and a checkpoint to the erased blocks of `header`.
    fn write_journal(&mut self, header: Header) -> IoResult<()> {
        let Self { chip, pool, journal, entries, .. } = self;
        let geometry = chip.geometry;
        // ORDER: a checkpoint that can ever be read has a header that can always be read.
        chip.program(header.list[0], 0, &header.encode(geometry)[..first_record_at(geometry)])?;
        *journal = Journal { header, end: Some(Cursor::at_block(0, geometry)) };
        let mut record = Record::new();
        let emit: &mut Emit<'_> = &mut |tag, arg, data| {
            while !record.push(Op { tag, arg, data }) {
                journal.append(chip, &mut record)?;
                record = Record::new();
            }
            Ok(())
        };
        for (index, piece) in pool.wear.chunks(PIECE_BYTES).enumerate() {
            emit(format::WEAR, index * PIECE_BYTES, piece)?;
        }
        encode_entries(entries, true, emit)?;
        encode_holds(pool, HELD | AVOIDED, emit)?;
        emit(format::DONE, pool.wear_min as usize, &[])?;
        journal.append(chip, &mut record)?;
        self.mark_committed(HELD | AVOIDED | TOUCHED);
        Ok(())
    }
}
