//! The content of files, and wear levelling.
//!
//! Appends are programmed in place. Any other change to a block copies it, and so does the first append after
//! a mount or a truncation. The old block stays intact until the next commit.

use alloc::boxed::Box;
use alloc::vec;

use nokv_core::vfs::IoResult;

use crate::chip::{CHUNK_BYTES, Chip};
use crate::entry::{Entry, HEAD_BYTES, Head, changed};
use crate::format::{ESCAPED, MAGIC};
use crate::pool::Prefer;
use crate::volume::Volume;

/// Reads from a member of a block list.
fn read_block(chip: &mut Chip, stored: u16, offset: usize, buf: &mut [u8]) -> IoResult<()> {
    chip.read(stored & !ESCAPED, offset, buf)?;
    if offset == 0 && stored & ESCAPED != 0 {
        buf[0] = MAGIC[0];
    }
    Ok(())
}

/// Programs a member of a block list, and sets its flag if needed.
fn program_block(chip: &mut Chip, stored: &mut u16, offset: usize, bytes: &mut [u8]) -> IoResult<()> {
    if offset == 0 && bytes[0] == MAGIC[0] {
        bytes[0] = !MAGIC[0];
        *stored |= ESCAPED;
    }
    chip.program(*stored & !ESCAPED, offset, bytes)
}

/// Copies the part of `source` that overlaps `target`. Each starts at its offset.
fn overlay(target: &mut [u8], target_at: usize, source: &[u8], source_at: usize) {
    let target = target.iter_mut().skip(source_at.saturating_sub(target_at));
    target.zip(source.iter().skip(target_at.saturating_sub(source_at))).for_each(|(to, from)| *to = *from);
}

impl Volume {
    /// Fills `buf`, which must end within the file.
    pub fn read(&mut self, slot: usize, offset: usize, buf: &mut [u8]) -> IoResult<()> {
        let entry = &self.entries[slot];
        let block_bytes = self.chip.geometry.block_bytes;
        let in_blocks = entry.end.saturating_sub(offset).min(buf.len());
        let mut done = 0;
        while done < in_blocks {
            let index = (offset + done) / block_bytes;
            let within = (offset + done) % block_bytes;
            let len = (in_blocks - done).min(block_bytes - within);
            read_block(&mut self.chip, entry.blocks[index], within, &mut buf[done..done + len])?;
            done += len;
        }
        buf[in_blocks..].fill(0);
        overlay(buf, offset, &entry.tail, entry.end);
        if let Some(head) = &entry.head {
            overlay(buf, offset, &head.bytes, 0);
        }
        Ok(())
    }

    /// Writes all of `bytes`, or nothing if the space is lacking.
    pub fn write(&mut self, slot: usize, mut offset: usize, mut bytes: &[u8]) -> IoResult<()> {
        let block_bytes = self.chip.geometry.block_bytes;
        self.check_space(slot, self.in_blocks(offset + bytes.len()).div_ceil(block_bytes))?;
        self.level_wear()?;

        while !bytes.is_empty() {
            let entry = &mut self.entries[slot];
            let end = entry.end;
            let stored = entry.stored();
            let piece = |limit: usize| &bytes[..bytes.len().min(limit - offset)];
            let done = if offset > stored {
                // Fill the gap with zeros first. None of `bytes` is consumed.
                self.append(slot, &[0; HEAD_BYTES][..HEAD_BYTES.min(offset - stored)])?;
                0
            } else if offset == stored {
                self.append(slot, bytes)?
            } else if offset >= end {
                overlay(&mut entry.tail, end, bytes, offset);
                entry.changed |= changed::END;
                piece(stored).len()
            } else if offset < HEAD_BYTES {
                self.overwrite_head(slot, offset, piece(HEAD_BYTES))?
            } else {
                self.overwrite_block(
                    slot,
                    offset,
                    piece(end.min((offset + 1).next_multiple_of(block_bytes))),
                )?
            };
            offset += done;
            bytes = &bytes[done..];
        }

        Ok(())
    }

    /// How many of a file's `stored` bytes are in blocks. The others are its tail.
    fn in_blocks(&self, stored: usize) -> usize {
        if stored <= HEAD_BYTES { 0 } else { stored - stored % self.chip.geometry.unit_bytes }
    }

    /// Appends `bytes` to the stored part of the file, and returns their length.
    fn append(&mut self, slot: usize, bytes: &[u8]) -> IoResult<usize> {
        let block_bytes = self.chip.geometry.block_bytes;
        let new_end = self.in_blocks(self.entries[slot].stored() + bytes.len());
        let mut rest = bytes;
        while self.entries[slot].end < new_end {
            let Entry { end, can_append, .. } = self.entries[slot];
            let index = end / block_bytes;
            let within = end % block_bytes;

            // A torn program may have left bits behind `end`, so the block is copied before the append.
            if within > 0 && !can_append {
                self.copy_block(slot, index, Prefer::LeastWorn, 0, &[])?;
            }
            let mut stored = if within == 0 {
                self.take_block(Prefer::LeastWorn)?
            } else {
                self.entries[slot].blocks[index]
            };

            let entry = &mut self.entries[slot];
            let mut chunk = [0; CHUNK_BYTES];
            let chunk = &mut chunk[..(new_end - end).min(block_bytes - within).min(CHUNK_BYTES)];
            let (old, new) = chunk.split_at_mut(entry.tail.len());
            old.copy_from_slice(&entry.tail);
            new.copy_from_slice(&rest[..new.len()]);
            rest = &rest[new.len()..];
            program_block(&mut self.chip, &mut stored, within, chunk)?;
            if within == 0 {
                entry.set_block(index, stored);
            }

            entry.tail.clear();
            entry.end = end + chunk.len();
            entry.can_append = true;
            entry.mark_appended();
        }

        let entry = &mut self.entries[slot];
        entry.tail.extend_from_slice(rest);
        entry.mark_appended();
        Ok(bytes.len())
    }

    /// Overwrites bytes in the file's head, which is kept in the journal, and returns their length.
    fn overwrite_head(&mut self, slot: usize, offset: usize, bytes: &[u8]) -> IoResult<usize> {
        if self.entries[slot].head.is_none() {
            let mut head = Box::new(Head { bytes: [0; HEAD_BYTES], changed: u64::MAX });
            self.read(slot, 0, &mut head.bytes)?;
            self.entries[slot].head = Some(head);
        }
        if let Some(head) = &mut self.entries[slot].head {
            for (at, byte) in (offset..).zip(bytes) {
                head.changed |= u64::from(head.bytes[at] != *byte) << at;
                head.bytes[at] = *byte;
            }
        }
        Ok(bytes.len())
    }

    /// Overwrites bytes of one block, and returns their length. Recovery writes bytes again that are there
    /// already, which costs no erase.
    fn overwrite_block(&mut self, slot: usize, offset: usize, bytes: &[u8]) -> IoResult<usize> {
        let mut old = [0; HEAD_BYTES];
        for (index, new) in bytes.chunks(old.len()).enumerate() {
            let old = &mut old[..new.len()];
            self.read(slot, offset + index * HEAD_BYTES, old)?;
            if old != new {
                let block_bytes = self.chip.geometry.block_bytes;
                self.copy_block(slot, offset / block_bytes, Prefer::LeastWorn, offset % block_bytes, bytes)?;
                break;
            }
        }
        Ok(bytes.len())
    }

    /// Moves a block of a file, and replaces its bytes at `patch_at` by `patch`.
    fn copy_block(
        &mut self,
        slot: usize,
        index: usize,
        prefer: Prefer,
        patch_at: usize,
        patch: &[u8],
    ) -> IoResult<()> {
        let mut new = self.take_block(prefer)?;
        let entry = &mut self.entries[slot];
        let block_bytes = self.chip.geometry.block_bytes;
        let used = (entry.end - index * block_bytes).min(block_bytes);

        let mut chunk = [0; CHUNK_BYTES];
        for offset in (0..used).step_by(CHUNK_BYTES) {
            let chunk = &mut chunk[..CHUNK_BYTES.min(used - offset)];
            read_block(&mut self.chip, entry.blocks[index], offset, chunk)?;
            overlay(chunk, offset, patch, patch_at);
            program_block(&mut self.chip, &mut new, offset, chunk)?;
        }

        if let Some(old) = entry.set_block(index, new) {
            self.pool.release(old);
        }
        entry.can_append |= index + 1 == entry.blocks.len();
        Ok(())
    }

    pub fn set_len(&mut self, slot: usize, len: usize) -> IoResult<()> {
        let block_bytes = self.chip.geometry.block_bytes;
        if len < self.entries[slot].stored() {
            let end = self.in_blocks(len);
            let mut tail = vec![0; len - end];
            self.read(slot, end, &mut tail)?;
            let entry = &mut self.entries[slot];
            for block in entry.blocks.drain(end.div_ceil(block_bytes)..) {
                self.pool.release(block & !ESCAPED);
            }
            if end == 0 {
                entry.head = None;
            }
            entry.can_append &= end == entry.end;
            entry.end = end;
            entry.tail = tail;
            entry.changed = changed::ALL;
        }
        let entry = &mut self.entries[slot];
        entry.reserved = len.div_ceil(block_bytes).min(entry.reserved.into()) as u16;
        entry.len = len;
        entry.changed |= changed::SIZE;
        Ok(())
    }

    /// Reserves blocks for the first `len` bytes. They are chosen and erased when they are written.
    pub fn allocate(&mut self, slot: usize, len: usize) -> IoResult<()> {
        let blocks = len.div_ceil(self.chip.geometry.block_bytes);
        self.check_space(slot, blocks)?;
        let entry = &mut self.entries[slot];
        entry.reserved = entry.reserved.max(blocks as u16);
        entry.len = entry.len.max(len);
        entry.changed |= changed::SIZE;
        Ok(())
    }

    /// Moves data that does not change out of the least worn blocks, once all free blocks are well ahead of
    /// them.
    pub fn level_wear(&mut self) -> IoResult<()> {
        while self.moves_allowed > 0 {
            self.moves_allowed -= 1;
            let pool = &self.pool;
            let limit = self.pool.cold_excess();
            let is_cold = |block: &u16| Some(pool.excess(block & !ESCAPED)) <= limit;
            let mut files = self.entries.iter().enumerate();
            match files.find_map(|(slot, entry)| Some((slot, entry.blocks.iter().position(is_cold)?))) {
                Some((slot, index)) => self.copy_block(slot, index, Prefer::MostWorn, 0, &[])?,
                None => self.moves_allowed = 0,
            }
        }
        Ok(())
    }
}
