//! The state and erase count of every block: two bytes each.

use alloc::boxed::Box;
use alloc::vec;

use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::chip::{Chip, Driver};
use crate::reserve::Reserves;

/// Belongs to a file, the journal or a store.
pub(crate) const USED: u8 = 1;
/// Released since the last commit. The durable state still needs it.
pub(crate) const HELD: u8 = 2;
/// Free, but a later mount needs it if the last program before this mount was torn and then reads
/// differently.
pub(crate) const AVOIDED: u8 = 4;
/// Erased or taken since the last commit.
pub(crate) const TOUCHED: u8 = 8;
/// Erased by this mount and not programmed since.
const CLEAN: u8 = 16;
/// Starts with a claim, or the header of an older journal.
pub(crate) const OLDER: u8 = 32;
/// Starts with the header of a newer journal whose checkpoint is incomplete.
pub(crate) const NEWER: u8 = 64;
/// Belongs to a store.
pub(crate) const STORE: u8 = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prefer {
    LeastWorn,
    /// The most worn block, for data that does not change.
    MostWorn,
}

pub(crate) struct Pool {
    pub flags: Box<[u8]>,
    /// Erase counts modulo 256. Wear levelling keeps them less than 256 apart.
    pub wear: Box<[u8]>,
    /// The lowest erase count.
    pub wear_min: u32,
    /// Blocks of equal wear are taken in turn, from this one on.
    pub turn: u16,
    /// A block that an open has already erased. It is taken first, so that a write after a reset needs no
    /// more erases than before.
    pub next: Option<u16>,
    /// Journals up to this generation are void. Every block of a store records it.
    pub journal_floor: u32,
    /// The address of the last flipped bit that a store has corrected.
    pub corrected: Option<u32>,
    /// The first block of the segment with that bit, until it is rewritten.
    pub weak: Option<u16>,
    pub reserves: Reserves,
    /// Whether the mount has found the notice of an erasure.
    pub has_notice: bool,
}

impl Pool {
    pub fn new(blocks: usize) -> Self {
        let flags = vec![0; blocks].into();
        let wear = vec![0; blocks].into();
        Self {
            flags,
            wear,
            wear_min: 0,
            turn: 0,
            next: None,
            journal_floor: 0,
            corrected: None,
            weak: None,
            reserves: Reserves::default(),
            has_notice: false,
        }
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

    pub fn clear(&mut self, block: u16, flags: u8) {
        self.flags[usize::from(block)] &= !flags;
    }

    pub fn count(&self, flags: u8) -> usize {
        self.blocks().filter(|block| self.has(*block, flags)).count()
    }

    pub fn clear_all(&mut self, flags: u8) {
        for state in self.flags.iter_mut() {
            *state &= !flags;
        }
    }

    pub fn release(&mut self, block: u16) {
        let state = &mut self.flags[usize::from(block)];
        *state = *state & !USED | HELD;
    }

    /// Blocks that [`Pool::take`] can return now.
    pub fn free(&self) -> usize {
        self.flags.len() - self.count(USED | HELD)
    }

    /// Erases of the block above the lowest count.
    pub fn excess(&self, block: u16) -> u8 {
        self.wear[usize::from(block)].wrapping_sub(self.wear_min as u8)
    }

    pub fn erase_count(&self, block: u16) -> u32 {
        self.wear_min.saturating_add(self.excess(block).into())
    }

    /// Returns the excess wear up to which static data should be moved out of a block, because all free
    /// blocks are worn much more. `None` if no block qualifies.
    pub fn cold_excess(&self) -> Option<u8> {
        // A quarter keeps the most worn block within 1.3 times the mean, and makes moves rarer as the chip
        // ages.
        let lead = (self.wear_min / 4).clamp(4, 64) as u8;
        let free = self.blocks().filter(|block| !self.has(*block, USED));
        free.map(|block| self.excess(block)).min()?.checked_sub(lead)
    }

    pub fn update_wear_min(&mut self) {
        while !self.wear.contains(&(self.wear_min as u8)) {
            self.wear_min = self.wear_min.wrapping_add(1);
        }
    }

    pub fn erase(&mut self, chip: &mut Chip<impl Driver + ?Sized>, block: u16) -> IoResult<()> {
        chip.erase(block)?;
        let index = usize::from(block);
        self.flags[index] = self.flags[index] & !(OLDER | NEWER) | CLEAN | TOUCHED;
        self.wear[index] = self.wear[index].wrapping_add(u8::from(self.excess(block) < u8::MAX));
        self.update_wear_min();
        Ok(())
    }

    pub fn erase_all(&mut self, chip: &mut Chip<impl Driver + ?Sized>, flags: u8) -> IoResult<()> {
        self.blocks()
            .try_for_each(|block| if self.has(block, flags) { self.erase(chip, block) } else { Ok(()) })
    }

    /// Returns an erased block. One that only reads as erased may hold a torn program or erase, so it is
    /// erased again.
    pub fn take(&mut self, chip: &mut Chip<impl Driver + ?Sized>, prefer: Prefer) -> IoResult<u16> {
        let cost = |block: &u16| {
            let wear = i32::from(self.excess(*block)) - i32::from(self.has(*block, CLEAN));
            i32::from(self.has(*block, AVOIDED)) * 1024
                + if prefer == Prefer::LeastWorn { wear } else { -wear }
        };
        let in_turn = (self.turn..self.blocks().end).chain(0..self.turn);
        let best = in_turn.filter(|block| !self.has(*block, USED | HELD)).min_by_key(cost);
        let next = self.next.take().filter(|block| !self.has(*block, USED | HELD));
        let block = next.or(best).ok_or(IoError::new(IoErrorKind::NoSpace))?;
        if !self.has(block, CLEAN) {
            self.erase(chip, block)?;
        }
        self.flags[usize::from(block)] = USED | TOUCHED;
        self.turn = block;
        Ok(block)
    }
}
