//! The state and erase count of every block: two bytes each.

use alloc::boxed::Box;
use alloc::vec;

use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::chip::Chip;

/// Belongs to a file or to the journal.
pub(crate) const USED: u8 = 1;
/// Released since the last commit. The durable state still needs it.
pub(crate) const HELD: u8 = 2;
/// Free, but a later mount needs it if the last program before this mount was torn and then reads differently.
pub(crate) const AVOIDED: u8 = 4;
/// Erased or taken since the last commit.
pub(crate) const TOUCHED: u8 = 8;
/// Erased by this mount and not programmed since.
const CLEAN: u8 = 16;
/// Starts with the header of an older journal.
pub(crate) const OLDER: u8 = 32;
/// Starts with the header of a newer journal whose checkpoint is incomplete.
pub(crate) const NEWER: u8 = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prefer {
    LeastWorn,
    /// For data that does not change.
    MostWorn,
}

pub(crate) struct Pool {
    pub flags: Box<[u8]>,
    /// Erase counts modulo 256. Wear levelling keeps them less than 256 apart.
    pub wear: Box<[u8]>,
    /// The lowest erase count.
    pub wear_min: u32,
}

impl Pool {
    pub fn new(blocks: usize) -> Self {
        Self { flags: vec![0; blocks].into(), wear: vec![0; blocks].into(), wear_min: 0 }
    }

    pub fn blocks(&self) -> core::ops::Range<u16> {
        0..self.flags.len() as u16
    }

    /// Does the block have any of `flags`?
    pub fn has(&self, block: u16, flags: u8) -> bool {
        self.flags[usize::from(block)] & flags != 0
    }

    pub fn set(&mut self, block: u16, flags: u8) {
        self.flags[usize::from(block)] |= flags;
    }

    pub fn clear_all(&mut self, flags: u8) {
        self.flags.iter_mut().for_each(|state| *state &= !flags);
    }

    pub fn release(&mut self, block: u16) {
        let state = &mut self.flags[usize::from(block)];
        *state = *state & !USED | HELD;
    }

    /// Blocks that [`Pool::take`] can return now.
    pub fn free(&self) -> usize {
        self.blocks().filter(|block| !self.has(*block, USED | HELD)).count()
    }

    /// Erases of the block above the lowest count.
    pub fn excess(&self, block: u16) -> u8 {
        self.wear[usize::from(block)].wrapping_sub(self.wear_min as u8)
    }

    pub fn update_wear_min(&mut self) {
        while !self.wear.contains(&(self.wear_min as u8)) {
            self.wear_min = self.wear_min.wrapping_add(1);
        }
    }

    pub fn erase(&mut self, chip: &mut Chip, block: u16) -> IoResult<()> {
        chip.erase(block)?;
        let index = usize::from(block);
        self.flags[index] = self.flags[index] & !(OLDER | NEWER) | CLEAN | TOUCHED;
        self.wear[index] = self.wear[index].wrapping_add(u8::from(self.excess(block) < u8::MAX));
        self.update_wear_min();
        Ok(())
    }

    pub fn erase_all(&mut self, chip: &mut Chip, flags: u8) -> IoResult<()> {
        self.blocks()
            .try_for_each(|block| if self.has(block, flags) { self.erase(chip, block) } else { Ok(()) })
    }

    /// Returns an erased block. One that only reads as erased may hold a torn program or erase, so it is erased again.
    pub fn take(&mut self, chip: &mut Chip, prefer: Prefer) -> IoResult<u16> {
        let cost = |block: &u16| {
            let wear = i32::from(self.excess(*block)) - i32::from(self.has(*block, CLEAN));
            i32::from(self.has(*block, AVOIDED)) * 1024
                + if prefer == Prefer::LeastWorn { wear } else { -wear }
        };
        let best = self.blocks().filter(|block| !self.has(*block, USED | HELD)).min_by_key(cost);
        let block = best.ok_or(IoError::new(IoErrorKind::NoSpace))?;
        if !self.has(block, CLEAN) {
            self.erase(chip, block)?;
        }
        self.flags[usize::from(block)] = USED | TOUCHED;
        Ok(block)
    }
}
