//! Erasing the whole chip, so that a power cut leaves all of its contents or none.
//!
//! A *notice* in a free block says that the chip is being erased, and a mount that finds one finishes the
//! work. It is the header of a claim with the version [`FLASH_ERASURE`], and a mark in the block's last unit.
//!
//! A torn program or erase can leave a notice that reads as damaged at one mount and as whole at the next, which
//! would then erase what was written in between. So a mount erases such a *faded* notice. It can always see one,
//! because the mark is a program of its own, and never reads as both blank and whole.

use nokv_core::formats::crc::crc32c;
use nokv_core::formats::versions::FLASH_ERASURE;
use nokv_core::vfs::IoResult;

use crate::chip::{CHUNK_BYTES, Chip, Driver, ERASED, Geometry};
use crate::format::{HEADER_BYTES, HEADER_CRC_AT};
use crate::pool::{AVOIDED, NEWER, OLDER, Pool, STORE, USED};
use crate::store::block::{BlockHeader, Layout, MARK, Mark};
use crate::survey::{read_header, repair_header, resembles_header};
use crate::{MountError, claim};

fn notice(geometry: Geometry, block: u16) -> [u8; CHUNK_BYTES] {
    let mut bytes = BlockHeader::CLAIM.encode(geometry, block);
    bytes[4] = FLASH_ERASURE;
    let crc = crc32c(&bytes[..HEADER_CRC_AT]);
    bytes[HEADER_CRC_AT..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Is `header`, after [`repair_header`], that of a notice?
pub(crate) fn is_notice(header: &[u8; HEADER_BYTES], geometry: Geometry, block: u16) -> bool {
    header[4] == FLASH_ERASURE && notice(geometry, block).starts_with(header)
}

fn mark(chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<Mark> {
    Mark::read(chip, block, Layout::of(chip.geometry).retired_at())
}

fn has_notice(chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<bool> {
    let Some(mut header) = read_header(chip, block)? else { return Ok(false) };
    Ok(repair_header(&mut header).is_some() && is_notice(&header, chip.geometry, block))
}

/// Has a power cut interrupted [`erase_chip`]? `pool` is that of a mount, if one has succeeded.
#[inline(never)]
pub(crate) fn is_interrupted(chip: &mut Chip<impl Driver + ?Sized>, pool: Option<&Pool>) -> IoResult<bool> {
    if pool.is_some_and(|pool| !pool.has_notice) {
        return Ok(false);
    }
    for block in 0..chip.geometry.blocks as u16 {
        if has_notice(chip, block)? && mark(chip, block)? == Mark::Whole {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Chooses the block for a notice on a chip that has mounted. An earlier notice must stay until this one is whole.
fn spare_block(chip: &mut Chip<impl Driver + ?Sized>, pool: &mut Pool) -> IoResult<u16> {
    // ORDER: a newer journal may read as complete at the next mount, and then needs blocks that are free now.
    pool.erase_all(chip, NEWER)?;
    for taken in [USED | AVOIDED, USED] {
        for block in pool.blocks().filter(|block| !pool.has(*block, taken)) {
            if !has_notice(chip, block)? {
                return Ok(block);
            }
        }
    }
    // Only interrupted writes leave no block free, so the newest block is the most likely to be garbage.
    Ok(pool.turn)
}

/// The same for a chip that was refused. Its headers stay, so that it is still refused and an earlier notice still
/// counts. Foreign data gets no notice, because a torn one would make it look like a damaged store.
fn block_without_header(chip: &mut Chip<impl Driver + ?Sized>) -> IoResult<Option<u16>> {
    let mut spare = 0;
    let mut is_foreign = true;
    for block in 0..chip.geometry.blocks as u16 {
        match read_header(chip, block)? {
            Some(_) => is_foreign = false,
            None => spare = block,
        }
    }
    Ok((!is_foreign).then_some(spare))
}

/// Erases all that is on the chip. `mounted` is the result of a mount.
#[inline(never)]
pub(crate) fn erase_chip(
    chip: &mut Chip<impl Driver + ?Sized>,
    mounted: Result<&mut Pool, MountError>,
) -> IoResult<()> {
    let geometry = chip.geometry;
    let layout = Layout::of(geometry);

    let spare = match mounted {
        Ok(pool) => Some(spare_block(chip, pool)?),
        Err(MountError::Driver(error)) => return Err(error),
        Err(_) => block_without_header(chip)?,
    };
    if let Some(spare) = spare {
        chip.erase(spare)?;
        let mut bytes = notice(geometry, spare);
        chip.program(spare, 0, &bytes[..layout.data_at])?;
        bytes.fill(ERASED);
        bytes[..MARK.len()].copy_from_slice(&MARK);
        chip.program(spare, layout.retired_at(), &bytes[..layout.unit])?;
    }

    // The next claim of a multiwrite chip goes into the last block, so an earlier, torn erase must not count.
    let last = geometry.blocks as u16 - 1;
    for block in (0..=last).filter(|block| Some(*block) != spare) {
        if block == last || !chip.is_blank(block, 0, geometry.block_bytes)? {
            chip.erase(block)?;
        }
    }

    // ORDER: a torn erase of the notice can leave anything, which only a claim tells from foreign data.
    let Some(spare) = spare else { return Ok(()) };
    claim::write_on_erased_chip(chip)?;
    chip.erase(spare)
}

/// Erases each block that has a mark, and a header with no zero bit that a notice lacks.
#[inline(never)]
pub(crate) fn erase_faded_notices(chip: &mut Chip<impl Driver + ?Sized>, pool: &mut Pool) -> IoResult<()> {
    // A notice is in a block of a file only if the chip was formatted without a mount.
    let skipped = if pool.has_notice { STORE | OLDER } else { USED | OLDER };
    for block in pool.blocks() {
        let mut found = [0; HEADER_BYTES];
        if !pool.has(block, skipped)
            && mark(chip, block)? != Mark::Blank
            && chip.try_read(block, 0, &mut found)?
            && found != [ERASED; HEADER_BYTES]
            && found.iter().zip(notice(chip.geometry, block)).all(|(found, whole)| !found & whole == 0)
            // The data of a file can be anything, except for the start of a header.
            && (resembles_header(&found) || !pool.has(block, USED | AVOIDED))
        {
            pool.erase(chip, block)?;
        }
    }
    Ok(())
}
