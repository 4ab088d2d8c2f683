//! Taking ownership of blank blocks.
//!
//! Every header records the size of the chip. Blocks beyond all recorded sizes are new, and must be blank. A
//! torn erase can leave anything, so before they are used a mount programs a *claim*: a header without data.
//! Claims are erased once another header is durable. The traces of an interrupted claim must differ from
//! foreign data:
//!
//! | chip | steps | a power cut leaves |
//! |---|---|---|
//! | multiwrite | program the last new block that is blank | a header with no zero bit that a whole claim lacks |
//! | grown | erase a free old block, and program it | anything, in a block that is ours |
//! | blank | erase a scratch block, program its last unit, then the claim | an unreadable word, or an erase page whose end is not blank |

use core::ops::Range;

use nokv_core::vfs::IoResult;

use crate::chip::{CHUNK_BYTES, Chip, Driver, Geometry};
use crate::format::HEADER_BYTES;
use crate::pool::{AVOIDED, OLDER, Pool, USED};
use crate::store::block::{BlockHeader, Layout};

/// Used from the last one down. They avoid both ends of the chip, where foreign data usually is.
fn scratch_blocks(geometry: Geometry) -> Range<u16> {
    geometry.blocks as u16 - 5..geometry.blocks as u16 - 2
}

/// Are the blocks from `first` on blank, except for interrupted claims?
pub(crate) fn are_unused(chip: &mut Chip<impl Driver + ?Sized>, first: u16) -> IoResult<bool> {
    let geometry = chip.geometry;
    let scratch = scratch_blocks(chip.geometry);
    let mut may_be_claim = true;
    let mut may_be_scratch = first == 0;
    for block in (first..geometry.blocks as u16).rev() {
        if chip.is_blank(block, 0, geometry.block_bytes)? {
            may_be_claim = false;
            may_be_scratch &= block >= scratch.end;
        } else if !(may_be_claim && is_torn_claim(chip, block)?
            || may_be_scratch && scratch.contains(&block) && is_torn_scratch(chip, block)?)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_torn_claim(chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<bool> {
    let claim = BlockHeader::CLAIM.encode(chip.geometry, block);
    let mut found = [0; HEADER_BYTES];
    let is_foreign = chip.try_read(block, 0, &mut found)?
        && found.iter().zip(claim).any(|(found, whole)| !found & whole != 0);
    Ok(!is_foreign && chip.is_blank(block, Layout::of(chip.geometry).data_at, chip.geometry.block_bytes)?)
}

fn is_torn_scratch(chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<bool> {
    let unit = Layout::of(chip.geometry).unit;
    let mut buf = [0; CHUNK_BYTES];
    for end in (unit..=chip.geometry.block_bytes).rev().step_by(unit) {
        if !chip.try_read(block, end - unit, &mut buf[..unit])?
            || (end.is_multiple_of(chip.erase_bytes) && !chip.is_blank(block, end - unit, end)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The last of `blocks` that is blank.
fn last_blank(chip: &mut Chip<impl Driver + ?Sized>, blocks: Range<u16>) -> IoResult<Option<u16>> {
    for block in blocks.rev() {
        if chip.is_blank(block, 0, chip.geometry.block_bytes)? {
            return Ok(Some(block));
        }
    }
    Ok(None)
}

/// Claims the blocks from `first` on.
pub(crate) fn write(chip: &mut Chip<impl Driver + ?Sized>, pool: &mut Pool, first: u16) -> IoResult<()> {
    let geometry = chip.geometry;
    let is_free = |block: &u16| !pool.has(*block, USED | AVOIDED);
    let block = match first {
        _ if chip.is_multiwrite => last_blank(chip, first..pool.blocks().end)?,
        0 => last_blank(chip, scratch_blocks(geometry))?.or(scratch_blocks(geometry).find(is_free)),
        _ => pool.blocks().find(is_free),
    };
    let Some(block) = block else { return Ok(()) };
    if !chip.is_multiwrite {
        pool.erase(chip, block)?;
        // ORDER: a torn claim may be noise, which only this unit tells from foreign data.
        let unit = Layout::of(geometry).unit;
        chip.program(block, geometry.block_bytes - unit, &[0; CHUNK_BYTES][..unit])?;
    }
    pool.flags[usize::from(block)] = OLDER | AVOIDED;
    program(chip, block)
}

/// Claims a chip that is blank, except for the notice of its erasure.
pub(crate) fn write_on_erased_chip(chip: &mut Chip<impl Driver + ?Sized>) -> IoResult<()> {
    let scratch = scratch_blocks(chip.geometry);
    let block = last_blank(chip, scratch.clone())?.unwrap_or(scratch.start);
    chip.erase(block)?;
    program(chip, block)
}

fn program(chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<()> {
    let claim = BlockHeader::CLAIM.encode(chip.geometry, block);
    chip.program(block, 0, &claim[..Layout::of(chip.geometry).data_at])
}
