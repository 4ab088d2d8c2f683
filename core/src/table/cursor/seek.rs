//! The seeks of a [`Walk`].
//!
//! A seek to a key is a chain of cache misses: the index, the cache slot, the block's restarts, the entries.
//! Each [`SeekStep`] prefetches what the next one reads. A scan takes a step in all of its tables before the
//! next step, so their misses overlap.

use nokv_formats::KeyRef;
use nokv_formats::block::HEADER_BYTES;

use super::walk::{BLOCK_END, Walk};
use crate::error::Result;
use crate::table::open::Table;
use crate::table::slots::Part;
use crate::vfs::Vfs;

/// A step of a seek to the first key at or after a given one. The walk must not be used between two steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SeekStep {
    EnterIndex,
    FindBlock,
    FindSlot,
    LoadBlock,
    FindRestart,
    FindKey,
}

impl SeekStep {
    /// In the order in which they must be taken.
    pub(crate) const ALL: [Self; 6] = [
        Self::EnterIndex,
        Self::FindBlock,
        Self::FindSlot,
        Self::LoadBlock,
        Self::FindRestart,
        Self::FindKey,
    ];
}

impl Walk {
    pub(crate) fn seek_first<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        self.run_move(table, |this, open| {
            if open.index.blocks() == 0 {
                return Ok(());
            }
            this.load(open, 0)?;
            this.enter_or(open, HEADER_BYTES)
        })
    }

    pub(crate) fn seek_last<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        self.run_move(table, |this, open| match open.index.blocks().checked_sub(1) {
            Some(last) => this.last_of(open, last, BLOCK_END),
            None => Ok(()),
        })
    }

    /// Takes one step of a seek to `key`.
    #[inline(always)]
    pub(crate) fn seek_step<V: Vfs>(
        &mut self,
        table: &Table<V>,
        key: KeyRef<'_>,
        step: SeekStep,
    ) -> Result<()> {
        match (step, self.sought_block) {
            (SeekStep::EnterIndex, _) => {
                if let Some(whole) = table.whole_index() {
                    whole.prefetch_search(key);
                }
                Ok(())
            }
            (SeekStep::FindBlock, _) => self.find_block(table, key),
            (_, None) => Ok(()),
            (SeekStep::FindSlot, Some(i)) => self.find_slot(table, i),
            (SeekStep::LoadBlock, Some(i)) => self.load_block(table, i),
            (SeekStep::FindRestart, Some(_)) => self.find_restart(table, key),
            (SeekStep::FindKey, Some(_)) => self.find_key(table, key),
        }
    }

    /// After a seek to `key`, moves to the last key at or before it.
    pub(crate) fn back_to<V: Vfs>(&mut self, table: &Table<V>, key: KeyRef<'_>) -> Result<()> {
        if !self.is_valid {
            return self.seek_last(table);
        }
        if self.key() == key || self.prev_in_block() { Ok(()) } else { self.prev_key(table) }
    }

    fn find_block<V: Vfs>(&mut self, table: &Table<V>, key: KeyRef<'_>) -> Result<()> {
        self.readahead.note_seek();
        self.run_move(table, |this, open| {
            let i = this.index.find(open, key)?;
            this.sought_block = (i < open.index.blocks()).then_some(i);
            Ok(())
        })
    }

    fn find_slot<V: Vfs>(&mut self, table: &Table<V>, i: usize) -> Result<()> {
        self.run_move(table, |this, open| {
            this.index.of_block(open, i)?.hint(i).prefetch(Part::Restarts);
            Ok(())
        })
    }

    fn load_block<V: Vfs>(&mut self, table: &Table<V>, i: usize) -> Result<()> {
        self.run_move(table, |this, open| this.load(open, i))?;
        // Of two restarts, a search reads only the key that the slot has named.
        if let Some(block) = self.block.as_ref().filter(|block| block.layout().restarts() > 2) {
            block.prefetch_restart_keys();
        }
        Ok(())
    }

    fn find_restart<V: Vfs>(&mut self, table: &Table<V>, key: KeyRef<'_>) -> Result<()> {
        self.run_move(table, |this, open| {
            let Some(block) = &this.block else { return Ok(()) };
            match block.view().seek_restart(key).and_then(|restart| block.view().restart(restart)) {
                Ok(at) => {
                    this.prefetcher.ahead_of(block, at);
                    this.next = at;
                    Ok(())
                }
                Err(malformed) => Err(this.damaged(open, malformed)),
            }
        })
    }

    fn find_key<V: Vfs>(&mut self, table: &Table<V>, key: KeyRef<'_>) -> Result<()> {
        self.run_move(table, |this, open| {
            this.enter_or(open, this.next)?;
            while this.is_valid && this.key() < key {
                if !this.enter_short(this.next) {
                    this.step(open)?;
                }
            }
            Ok(())
        })
    }
}
