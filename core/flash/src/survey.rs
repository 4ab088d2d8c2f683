//! The first step of a mount: what the header of each block says, and whether the chip is ours to erase.

use alloc::vec;
use alloc::vec::Vec;

use nokv_core::formats::versions::FLASH_STORE;
use nokv_core::vfs::IoResult;

use crate::chip::{Chip, Driver};
use crate::format::{HEADER_BYTES, HEADER_CRC_AT, Header, MAGIC, number};
use crate::pool::{AVOIDED, OLDER, Pool, STORE, USED};
use crate::reserve::Reserves;
use crate::store::block::{BlockHeader, Kind, Layout, Mark, correct};
use crate::{MountError, claim, erasure};

/// The number of claims at which a mount adds no more. A torn claim may read as whole at times, so the next
/// mount adds a second one.
const CLAIMS_MAX: usize = 2;

/// Do `bytes` start with the magic, but for one bit?
pub(crate) fn resembles_header(bytes: &[u8]) -> bool {
    bytes.get(..4).is_some_and(|start| (number(start) ^ number(&MAGIC)).count_ones() <= 1)
}

/// Corrects one flipped bit. `None` if there is more damage; otherwise the place of the bit, if any.
pub(crate) fn repair_header(bytes: &mut [u8; HEADER_BYTES]) -> Option<Option<usize>> {
    const _: () = assert!(HEADER_CRC_AT + 4 == HEADER_BYTES);
    correct(0, bytes)
}

/// The first bytes of a block, if they resemble a header.
pub(crate) fn read_header(
    chip: &mut Chip<impl Driver + ?Sized>,
    block: u16,
) -> IoResult<Option<[u8; HEADER_BYTES]>> {
    let mut bytes = [0; HEADER_BYTES];
    let is_header = chip.try_read(block, 0, &mut bytes[..4])?
        && resembles_header(&bytes)
        && chip.try_read(block, 4, &mut bytes[4..])?;
    Ok(is_header.then_some(bytes))
}

/// A block of a store and its sequence number. It sorts by seq first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StoreBlock {
    seq: u32,
    block: u16,
}

#[derive(Default)]
pub(crate) struct Survey {
    /// The journal headers whose generation is above `journal_floor`.
    pub journals: Vec<Header>,
    pub journal_floor: u32,
    /// For each block: flags for the pool, and the recorded erase count.
    flags: Vec<u8>,
    erases: Vec<u32>,
    erases_min: u32,
    /// The block of a store with the highest seq.
    newest: StoreBlock,
    /// The largest recorded size, without that in the claims of this size.
    known_blocks: usize,
    claims: usize,
    /// Whether a format has begun. It has claimed the chip, and another claim could take the block of its notice.
    has_notice: bool,
    reserves: Reserves,
}

impl Survey {
    /// Reads the header of every block. It writes nothing.
    pub fn of(chip: &mut Chip<impl Driver + ?Sized>) -> Result<Self, MountError> {
        let geometry = chip.geometry;
        let mut survey =
            Self { flags: vec![0; geometry.blocks], erases: vec![0; geometry.blocks], ..Self::default() };
        let mut refusal = MountError::Foreign;
        let mut repaired = Vec::new();

        for block in 0..geometry.blocks as u16 {
            let Some(mut bytes) = read_header(chip, block)? else { continue };
            if bytes.starts_with(&MAGIC) {
                refusal = MountError::Damaged { offset: chip.address(block, 0) };
            }
            let flipped = repair_header(&mut bytes).flatten();
            if erasure::is_notice(&bytes, geometry, block) {
                survey.has_notice = true;
                continue;
            }
            let Some((stored, _)) = Header::parse_location(&bytes)? else { continue };
            if !geometry.extends(stored) {
                return Err(MountError::GeometryChanged);
            }

            if bytes[4] == FLASH_STORE {
                survey.add(chip, block, &BlockHeader::decode(&bytes), stored.blocks)?;
            } else if flipped.is_some() {
                repaired.push(Header::decode(&bytes, block, geometry)?);
            } else {
                survey.journals.push(Header::decode(&bytes, block, geometry)?);
                survey.known_blocks = survey.known_blocks.max(stored.blocks);
            }
        }

        // Beside a store, a journal with a damaged header would go unnoticed. Alone, it is refused.
        if survey.newest.seq > 0 {
            survey.journals.append(&mut repaired);
        }

        for void in survey.journals.iter().filter(|header| header.generation <= survey.journal_floor) {
            for block in void.blocks() {
                survey.flags[usize::from(*block)] |= AVOIDED;
            }
        }
        survey.journals.retain(|header| header.generation > survey.journal_floor);

        if survey.claims == 0 && !claim::are_unused(chip, survey.known_blocks as u16)? {
            return Err(if survey.known_blocks == 0 { refusal } else { MountError::Foreign });
        }
        Ok(survey)
    }

    fn add(
        &mut self,
        chip: &mut Chip<impl Driver + ?Sized>,
        block: u16,
        header: &BlockHeader,
        blocks: usize,
    ) -> IoResult<()> {
        let index = usize::from(block);
        if header.kind == Kind::Claim && blocks == chip.geometry.blocks {
            self.claims += 1;
            self.flags[index] = OLDER | AVOIDED;
            return Ok(());
        }

        self.known_blocks = self.known_blocks.max(blocks);
        if header.kind == Kind::Claim {
            return Ok(());
        }

        self.erases[index] = header.erases;
        self.erases_min = self.erases_min.max(header.erases_min);
        self.journal_floor = self.journal_floor.max(header.journal_floor);
        self.newest = self.newest.max(StoreBlock { seq: header.seq, block });

        if Mark::read(chip, block, Layout::of(chip.geometry).retired_at())? != Mark::Whole {
            self.flags[index] = USED | STORE;
            self.reserves.estimate(header, chip.geometry);
        }
        Ok(())
    }

    /// Claims the new blocks, and adds what was found to `pool`, which knows the files.
    pub fn finish(self, chip: &mut Chip<impl Driver + ?Sized>, pool: &mut Pool) -> IoResult<()> {
        let floor = pool.wear_min.max(self.erases_min);
        for block in pool.blocks() {
            let index = usize::from(block);
            let excess = pool.erase_count(block).max(self.erases[index]).saturating_sub(floor).min(255);
            pool.wear[index] = floor.wrapping_add(excess) as u8;
            if !pool.has(block, USED) {
                pool.set(block, self.flags[index]);
            }
        }
        pool.wear_min = floor;
        pool.turn = self.newest.block;
        pool.journal_floor = self.journal_floor;
        pool.update_wear_min();
        pool.reserves = self.reserves;
        pool.has_notice = self.has_notice;
        if self.known_blocks < chip.geometry.blocks && self.claims < CLAIMS_MAX && !self.has_notice {
            claim::write(chip, pool, self.known_blocks as u16)?;
        }
        Ok(())
    }
}
