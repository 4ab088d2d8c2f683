//! Block cache: bounded in bytes, in shards, resistant to scans.
//!
//! Lookups go through the [`BlockSlots`] of an index partition. The cache itself handles only admission and
//! eviction.
//!
//! A shard with free space admits every block. A full shard rejects a block on its first miss, since most are
//! never read again and an eviction costs about as much as a read. A scan therefore evicts nothing. A block
//! that misses again soon is admitted; one that misses again late replaces only unused blocks. Eviction is
//! FIFO with reinsertion: each hit, up to a cap, earns another pass through the queue.
//!
//! 1. A shard's `bytes` are those of its blocks, and at most its share of the capacity after each insert.
//! 2. Every occupied slot is in its shard's queue. Dropping a partition frees its slots and their charge; the
//!    queue holds only weak references.
//! 3. The hash is fixed, so the cache is deterministic.
//! 4. The shards share what the [large values](large) leave of the capacity. Their lock is taken before a
//!    shard's.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::ops::Range;

use self::large::LargeValues;
pub(super) use self::large::ValueId;
use super::block::Block;
use super::slots::{BlockSlot, BlockSlots};
use crate::sync::{AtomicU64, Held, Mutex, MutexGuard, Ordering, thread_number};

mod large;

const SHARDS_MAX: usize = 64;
const SHARD_BYTES_MIN: usize = 512 << 10;
/// The number of stripes of the hit and miss counters. A thread picks one by its number.
const COUNTERS: usize = 16;
/// Time is measured in a shard's rejections. A second miss is *soon* within
/// `blocks / ADMISSION_WINDOW_DIVISOR` rejections (at least [`ADMISSION_WINDOW_MIN`]), and *late* within
/// `blocks`.
const ADMISSION_WINDOW_DIVISOR: usize = 8;
const ADMISSION_WINDOW_MIN: usize = 16;
/// Blocks that are read together, see [`BlockCache::readahead_range`].
const NEIGHBOURS: usize = 16;
/// Reading neighbours requires `1 / FREE_SHARE` of the shard to be free, and space for at least two blocks.
const FREE_SHARE: usize = 16;
/// A value of this size waits for its second miss even while there is free space. Keeping it makes the next read use
/// fresh memory, whose page faults cost several times as much as the read.
const SECOND_MISS_BYTES_MIN: usize = 64 << 10;
/// Large values age whenever misses have read about as much as the cache holds, at this many bytes each.
const MISS_BYTES: usize = 4 << 10;

/// Hits and misses of one class of reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HitCount {
    /// Blocks found.
    pub hits: u64,
    /// Blocks that had to be read.
    pub misses: u64,
}

/// Counters of a [`BlockCache`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Reads of level-0 tables.
    pub level_0: HitCount,
    /// Reads of all other tables.
    pub deeper: HitCount,
    /// Blocks in the cache.
    pub blocks: usize,
    /// Bytes they hold.
    pub bytes: usize,
    /// Blocks evicted.
    pub evictions: u64,
}

struct Queued {
    slots: Weak<BlockSlots>,
    number: usize,
}

/// What is charged for a block: its own bytes, and its slot in a queue.
fn charge(block: &Block) -> usize {
    block.memory_bytes() + size_of::<Queued>()
}

/// Dropped outside the lock: an evicted block, and its table's slots in case this is their last reference.
type Freed = (Arc<BlockSlots>, Option<Arc<Block>>);

/// Whether a block that no read has asked for may evict others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Eviction {
    Allowed,
    Forbidden,
}

#[derive(PartialEq, Eq)]
enum ClockStep {
    /// The oldest entry left the queue.
    Left,
    /// The oldest entry had a hit left, and was requeued.
    Spared,
}

#[derive(Default)]
struct Shard {
    capacity: usize,
    /// Oldest first.
    queue: VecDeque<Queued>,
    blocks: usize,
    bytes: usize,
    /// Number of rejected blocks. Wraps around.
    refusals: u32,
    evictions: u64,
}

#[repr(align(128))]
struct Padded<T>(T);

/// The cache's shards. Their number is a power of two.
pub(super) struct Shards(Box<[Padded<Mutex<Shard>>]>);

impl Shards {
    fn of(&self, table: u64, number: usize) -> MutexGuard<'_, Shard> {
        let mixed =
            (table.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ number as u64).wrapping_mul(0xd6e8_feb8_6659_fd93);
        let hash = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        self.0[(hash >> 16) as usize & (self.0.len() - 1)].0.lock()
    }

    /// Releases the charge of a block whose table was dropped.
    pub(super) fn release(&self, table: u64, number: usize, block: &Block) {
        self.of(table, number).discharge(block);
    }
}

/// Hits and misses at level 0, then at the others.
type Counts = [AtomicU64; 4];

/// The cache. All methods may be called from any thread.
pub struct BlockCache {
    shards: Arc<Shards>,
    large: Box<Mutex<LargeValues>>,
    counts: Box<[Padded<Counts>]>,
    capacity: usize,
}

// Part of the public API. The `Arc`, which open tables share, would remove this auto trait.
impl core::panic::UnwindSafe for BlockCache {}

impl BlockCache {
    /// Holds up to `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        let shards = (capacity / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        let shards = if shards.is_power_of_two() { shards } else { shards.next_power_of_two() / 2 };
        let shard = || Shard { capacity: capacity / shards, ..Shard::default() };
        Self {
            shards: Arc::new(Shards((0..shards).map(|_| Padded(Mutex::new(shard()))).collect())),
            large: Box::new(Mutex::new(LargeValues::new(capacity))),
            counts: (0..COUNTERS).map(|_| Padded(Counts::default())).collect(),
            capacity,
        }
    }

    /// The capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Limits the blocks to `bytes`, and evicts those that no longer fit.
    pub(super) fn resize(&self, bytes: usize) {
        self.change_large(|large, freed| large.resize(bytes, freed));
    }

    /// Runs `change`, and gives the shards what the large values then leave.
    fn change_large<T>(&self, change: impl FnOnce(&mut LargeValues, &mut Vec<Arc<Block>>) -> T) -> T {
        // Declared first, so that it is dropped after the lock is released.
        let mut freed = Vec::new();
        let mut large = self.large.lock();
        let before = large.bytes_left();
        let result = change(&mut large, &mut freed);
        if large.bytes_left() != before {
            self.resize_shards(large.bytes_left());
        }
        result
    }

    fn resize_shards(&self, bytes: usize) {
        for Padded(shard) in &self.shards.0 {
            // Declared first, so that it is dropped after the lock is released.
            let mut freed = Vec::new();
            let mut shard = shard.lock();
            shard.capacity = bytes / self.shards.0.len();
            shard.evict_for(0, &mut freed);
        }
    }

    /// Empty slots for `blocks` blocks. No other slots ever have the number `table`.
    pub(super) fn slots(&self, table: u64, blocks: usize) -> Arc<BlockSlots> {
        BlockSlots::new(self.shards.clone(), table, if self.capacity == 0 { 0 } else { blocks })
    }

    /// Block `number`, if it is cached; counted for level 0 or the others.
    #[inline]
    pub(super) fn get(&self, slots: &BlockSlots, number: usize, level_0: bool) -> Option<Held<Block>> {
        let found = slots.of(number).and_then(BlockSlot::get);
        let which = 2 * usize::from(!level_0) + usize::from(found.is_none());
        let count = self.counts[thread_number() % COUNTERS].0[which].fetch_add(1, Ordering::Relaxed);
        match &found {
            Some(block) => block.note_use(),
            None => self.note_miss(count),
        }
        found
    }

    #[inline(never)]
    fn note_miss(&self, earlier_misses: u64) {
        let period = (self.capacity / MISS_BYTES) as u64;
        if period > 0 && (earlier_misses + 1).is_multiple_of(period) {
            self.change_large(LargeValues::age);
        }
    }

    /// The large value with this id, if it is cached.
    pub(super) fn get_large(&self, id: &ValueId) -> Option<Arc<Block>> {
        self.large.lock().get(id)
    }

    /// Offers a large value that was missed. Returns a refused one as the error.
    pub(super) fn offer_large(&self, id: ValueId, value: Block) -> Result<Arc<Block>, Block> {
        self.change_large(|large, freed| large.offer(id, value, freed))
    }

    /// Evicts the large values of an engine that is dropped.
    pub(super) fn remove_large(&self, owner: u64) {
        self.change_large(|large, freed| large.remove_owner(owner, freed));
    }

    /// The blocks to read because `number` is missing. While there is free space, the second miss among
    /// neighbours brings them all: one read of many blocks costs a fraction of many reads.
    pub(super) fn readahead_range(&self, slots: &BlockSlots, number: usize) -> Range<usize> {
        let first = number - number % NEIGHBOURS;
        let neighbours = slots.within(first..first + NEIGHBOURS);
        let has_space = !neighbours.is_empty() && {
            let shard = self.shards.of(slots.table, number);
            shard.has_space((shard.capacity / FREE_SHARE).max(2 * shard.bytes / shard.blocks.max(1)))
        };
        if !has_space || !neighbours.iter().any(BlockSlot::seems_occupied) {
            return number..number + 1;
        }
        let mut missing =
            (first..).zip(neighbours).filter(|(_, slot)| !slot.seems_occupied()).map(|(n, _)| n);
        let from = missing.next().map_or(number, |n| n.min(number));
        from..missing.last().unwrap_or(from).max(number) + 1
    }

    /// Offers a block that was missed. Returns it, or the one that another thread added in the meantime.
    pub(super) fn offer(&self, slots: &Arc<BlockSlots>, number: usize, block: Arc<Block>) -> Arc<Block> {
        let Some(slot) = slots.of(number) else { return block };
        // Declared first, so that it is dropped after the lock is released.
        let mut freed = Vec::new();
        let mut shard = self.shards.of(slots.table, number);
        if let Some(theirs) = slot.get() {
            return Arc::clone(&theirs);
        }
        if shard.admit(slot, charge(&block), &mut freed) {
            shard.add(slots, number, slot, block.clone());
        }
        block
    }

    /// Decides about a missed block of `memory_bytes` before it is decoded. If it returns true, it has made
    /// space, and the block is to be offered.
    pub(super) fn admits(&self, slots: &BlockSlots, number: usize, memory_bytes: usize) -> bool {
        let Some(slot) = slots.of(number) else { return false };
        // Declared first, so that it is dropped after the lock is released.
        let mut freed = Vec::new();
        let mut shard = self.shards.of(slots.table, number);
        shard.admit(slot, memory_bytes + size_of::<Queued>(), &mut freed)
    }

    /// Offers a block like [`BlockCache::offer`], for a slot that another block may occupy. That one is
    /// replaced when its hits are used up. Returns a refused block as the error.
    pub(super) fn offer_shared_slot(
        &self,
        slots: &Arc<BlockSlots>,
        number: usize,
        block: Block,
    ) -> Result<Arc<Block>, Block> {
        let Some(slot) = slots.of(number) else { return Err(block) };
        // Declared first, so that it is dropped after the lock is released.
        let mut freed = Vec::new();
        let mut shard = self.shards.of(slots.table, number);
        if block.len() >= SECOND_MISS_BYTES_MIN && shard.has_space(charge(&block)) && slot.note_first_miss() {
            return Err(block);
        }
        if slot.get().is_some_and(|other| other.spend_use()) || !shard.admit(slot, charge(&block), &mut freed)
        {
            return Err(block);
        }
        let block = Arc::new(block);
        if let Some(other) = slot.get() {
            // The new block takes over the place in the queue.
            shard.bytes = shard.bytes - charge(&other) + charge(&block);
            freed.push((slots.clone(), slot.replace(Some(block.clone()))));
        } else {
            shard.add(slots, number, slot, block.clone());
        }
        Ok(block)
    }

    /// Inserts a block ahead of its first read. Returns false if there is no space for it.
    pub(super) fn add(
        &self,
        slots: &Arc<BlockSlots>,
        number: usize,
        block: Block,
        eviction: Eviction,
    ) -> bool {
        // Declared first, so that it is dropped after the lock is released.
        let mut freed = Vec::new();
        let mut shard = self.shards.of(slots.table, number);
        if eviction == Eviction::Allowed && charge(&block) <= shard.capacity {
            shard.evict_for(charge(&block), &mut freed);
        }
        let has_space = shard.has_space(charge(&block));
        if let Some(slot) = slots.of(number).filter(|slot| has_space && slot.get().is_none()) {
            shard.add(slots, number, slot, Arc::new(block));
        }
        has_space
    }

    /// All counters, summed over the shards.
    pub fn stats(&self) -> CacheStats {
        let count = |which: usize| self.counts.iter().map(|c| c.0[which].load(Ordering::Relaxed)).sum();
        let mut stats = CacheStats {
            level_0: HitCount { hits: count(0), misses: count(1) },
            deeper: HitCount { hits: count(2), misses: count(3) },
            ..CacheStats::default()
        };

        let large = self.large.lock();
        stats.blocks = large.count();
        stats.bytes = large.bytes();
        for Padded(shard) in &self.shards.0 {
            let shard = shard.lock();
            stats.blocks += shard.blocks;
            stats.bytes += shard.bytes;
            stats.evictions += shard.evictions;
        }
        stats
    }
}

impl Shard {
    const fn has_space(&self, bytes: usize) -> bool {
        self.bytes.saturating_add(bytes) <= self.capacity
    }

    /// Decides whether to admit a block of `bytes`, evicting as needed. Records a rejection in the slot.
    fn admit(&mut self, slot: &BlockSlot, bytes: usize, freed: &mut Vec<Freed>) -> bool {
        let refused_at = slot.refused_at.swap(0, Ordering::Relaxed);
        if refused_at != 0 && bytes <= self.capacity {
            let since = self.refusals.wrapping_sub(refused_at) as usize;
            if since < (self.blocks / ADMISSION_WINDOW_DIVISOR).max(ADMISSION_WINDOW_MIN) {
                self.evict_for(bytes, freed);
            } else if since < self.blocks {
                while !self.has_space(bytes) && self.clock_step(true, freed) == Some(ClockStep::Left) {}
            }
        }
        if !self.has_space(bytes) {
            self.refusals = self.refusals.wrapping_add(1).max(1);
            slot.refused_at.store(self.refusals, Ordering::Relaxed);
        }
        self.has_space(bytes)
    }

    /// Evicts blocks until `bytes` are free.
    fn evict_for(&mut self, bytes: usize, freed: &mut Vec<Freed>) {
        // Readers may keep raising hit counters, so bound the number of second chances.
        let mut spared = 4 * self.queue.len();
        while !self.has_space(bytes) && self.clock_step(spared > 0, freed).is_some() {
            spared = spared.saturating_sub(1);
        }
    }

    fn add(&mut self, slots: &Arc<BlockSlots>, number: usize, slot: &BlockSlot, block: Arc<Block>) {
        if self.queue.len() > 2 * self.blocks {
            self.queue.retain(|queued| queued.slots.strong_count() > 0);
        }
        self.blocks += 1;
        self.bytes += charge(&block);
        self.queue.push_back(Queued { slots: Arc::downgrade(slots), number });
        slot.replace(Some(block));
    }

    fn discharge(&mut self, block: &Block) {
        self.blocks -= 1;
        self.bytes -= charge(block);
    }

    /// Evicts the oldest block, or requeues it if `may_spare` and it has a hit left. `None` if the queue is
    /// empty.
    fn clock_step(&mut self, may_spare: bool, freed: &mut Vec<Freed>) -> Option<ClockStep> {
        let queued = self.queue.pop_front()?;
        let Some(slots) = queued.slots.upgrade() else { return Some(ClockStep::Left) };
        let slot = slots.of(queued.number);
        if may_spare && slot.and_then(BlockSlot::get).is_some_and(|block| block.spend_use()) {
            self.queue.push_back(queued);
            freed.push((slots, None));
            return Some(ClockStep::Spared);
        }
        let left = slot.and_then(|slot| slot.replace(None));
        if let Some(block) = &left {
            self.discharge(block);
            self.evictions += 1;
        }
        freed.push((slots, left));
        Some(ClockStep::Left)
    }
}

#[cfg(test)]
mod tests;
