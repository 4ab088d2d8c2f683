//! Block cache slots, one for each block.
//!
//! A hit takes one load and writes nothing that threads share. Which slots are full is decided by
//! [`super::cache`], under the lock of the block's shard.
//!
//! Replacing or dropping a slot's content synchronizes with all readers, at a cost linear in the number of
//! threads. Slots that stayed empty therefore skip it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::ops::Range;

use super::block::{Block, KEY_END_BYTES};
use super::cache::Shards;
use crate::prefetch::{self, LINE_BYTES};
use crate::sync::{ArcSlot, AtomicU16, AtomicU32, AtomicUsize, Held, Ordering};

/// The cached blocks of one index partition, each in the slot of its number.
pub(super) struct BlockSlots {
    /// The partition's unique cache key.
    pub(super) table: u64,
    blocks: Box<[BlockSlot]>,
    /// The cache shards to which the blocks are charged.
    shards: Arc<Shards>,
}

/// One block's cache slot. Its addresses are hints for prefetching the block without dereferencing it.
#[derive(Default)]
#[cfg_attr(feature = "std", repr(align(32)))]
pub(crate) struct BlockSlot {
    block: ArcSlot<Block>,
    /// Address of the [`Block`]; 0 while there is none.
    head: AtomicUsize,
    /// Address of its bytes.
    start: AtomicUsize,
    /// Their length, and the offset of the restart that a search reads first. For a block above 64 KiB, both
    /// are truncated, which only makes the prefetch useless.
    len: AtomicU16,
    middle_restart: AtomicU16,
    /// The shard's rejection count when this block was last refused admission; 0 = never.
    pub(super) refused_at: AtomicU32,
}

impl BlockSlot {
    /// Returns the block without accessing its memory.
    #[inline]
    pub(super) fn get(&self) -> Option<Held<Block>> {
        self.block.get()
    }

    /// A racy check for whether the slot is occupied.
    #[inline]
    pub(super) fn seems_occupied(&self) -> bool {
        self.head.load(Ordering::Relaxed) != 0
    }

    /// Records a refusal, and returns true, unless the block was refused before.
    pub(super) fn note_first_miss(&self) -> bool {
        self.refused_at.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Replaces the block and returns the previous one.
    pub(super) fn replace(&self, block: Option<Arc<Block>>) -> Option<Arc<Block>> {
        self.head.store(block.as_ref().map_or(0, |block| Arc::as_ptr(block).addr()), Ordering::Relaxed);
        if let Some(block) = &block {
            self.start.store(block.as_ptr().addr(), Ordering::Relaxed);
            self.len.store(block.len() as u16, Ordering::Relaxed);
            let middle = block.view().restart(block.layout().restarts() / 2);
            self.middle_restart.store(middle.unwrap_or(0) as u16, Ordering::Relaxed);
        }
        self.block.replace(block)
    }

    /// Where the block lies at this moment. Does not count as a hit.
    #[inline]
    pub(crate) fn hint(&self) -> BlockHint {
        BlockHint {
            head: self.head.load(Ordering::Relaxed),
            start: self.start.load(Ordering::Relaxed),
            len: self.len.load(Ordering::Relaxed),
            middle_restart: self.middle_restart.load(Ordering::Relaxed),
        }
    }

    /// Prefetches the entries that a lookup of this hash reads after [`Part::End`].
    #[inline]
    pub(crate) fn prefetch_entry(&self, key_hash: u64) {
        if let Some(block) = self.block.get() {
            block.prefetch_runs(block.view().runs_of(key_hash).unwrap_or_default());
        }
    }
}

/// The addresses of a cached block, only for prefetching. The block may be gone.
#[derive(Clone, Copy)]
pub(crate) struct BlockHint {
    /// 0 if there is no block.
    head: usize,
    start: usize,
    len: u16,
    middle_restart: u16,
}

impl BlockHint {
    pub(super) const NONE: Self = Self { head: 0, start: 0, len: 0, middle_restart: 0 };

    /// Prefetches the block's struct and `part` of its bytes.
    #[inline]
    pub(crate) fn prefetch(self, part: Part) {
        if self.head == 0 {
            return;
        }
        // The `Arc` reference counts precede the struct.
        prefetch::line(self.head - 2 * size_of::<usize>());
        prefetch::line(self.head + size_of::<Block>() - 1);

        let len = usize::from(self.len);
        let prefetch_at = |from: usize, bytes| prefetch::lines(self.start.wrapping_add(from), bytes);
        match part {
            Part::Start => prefetch_at(0, len.min(START_BYTES)),
            Part::End => prefetch_at(len.saturating_sub(END_BYTES), END_BYTES),
            Part::Restarts => {
                prefetch_at(len.saturating_sub(END_BYTES), END_BYTES);
                prefetch_at(self.middle_restart.into(), KEY_END_BYTES);
                // A block usually spans two pages, and this starts the translation of the first one's
                // address.
                prefetch_at(0, 1);
            }
        }
    }
}

/// The part of a block to prefetch.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The first entries.
    Start,
    /// Restarts and hash table, where a search begins.
    End,
    /// The end, and the key that a seek compares first.
    Restarts,
}

const START_BYTES: usize = 6 * LINE_BYTES;
const END_BYTES: usize = LINE_BYTES + 1;

impl BlockSlots {
    /// Creates empty slots for a table of `blocks` blocks.
    pub(super) fn new(shards: Arc<Shards>, table: u64, blocks: usize) -> Arc<Self> {
        Arc::new(Self { table, blocks: (0..blocks).map(|_| BlockSlot::default()).collect(), shards })
    }

    /// The slot of block `number`.
    #[inline]
    pub(super) fn of(&self, number: usize) -> Option<&BlockSlot> {
        self.blocks.get(number)
    }

    /// The slots of `numbers`, clamped to the table.
    #[inline]
    pub(super) fn within(&self, numbers: Range<usize>) -> &[BlockSlot] {
        self.blocks.get(numbers.start..numbers.end.min(self.blocks.len())).unwrap_or_default()
    }

    /// Prefetches the slots of `numbers`.
    #[inline]
    pub(super) fn prefetch(&self, numbers: Range<usize>) {
        let slots = self.within(numbers);
        prefetch::lines(slots.as_ptr().addr(), size_of_val(slots));
    }

    /// Bytes of memory that the slots take, without the blocks.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.blocks)
    }
}

impl Drop for BlockSlots {
    fn drop(&mut self) {
        for (number, slot) in core::mem::take(&mut self.blocks).into_iter().enumerate() {
            match slot.seems_occupied().then(|| slot.get()).flatten() {
                Some(block) => self.shards.release(self.table, number, &block),
                None => core::mem::forget(slot),
            }
        }
    }
}
