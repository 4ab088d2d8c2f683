//! Block cache: bounded in bytes, in shards, resistant to scans.
//!
//! A table has a place for each of its blocks ([`Places`]): a block that is cached is found there by its number, with one
//! load, and nothing that threads share is written. What the cache itself holds only decides who leaves.
//!
//! Each shard is an S3-FIFO (Yang et al., SOSP 2023): a new block enters a small queue of a tenth of the
//! bytes; only one that is hit there moves to the main queue, the others leave and their names stay in a ghost
//! queue for a while; a block that comes back while its name is there goes to the main queue at once. So a
//! scan pushes out at most the small queue. A hit raises a counter in the block, up to a bound, and moves nothing.
//!
//! 1. The sum of `memory_bytes` of a shard's blocks is at most its share of the capacity after each insert.
//! 2. A place is filled and emptied only under the lock of its shard, and is full as long as it stands in a queue; or its
//!    table is gone. The places go with their table: queues only know where they were.
//! 3. Filling or emptying a place makes sure that no thread is just looking at it, which costs by the threads there are. So
//!    it is done for blocks that come and go alone, and never for a place that stayed empty.
//! 4. Nothing iterates a hash table, and the hash is fixed: the same calls give the same content.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use hashbrown::HashTable;

use super::block::Block;
use crate::prefetch;
use crate::sync::{ArcSlot, AtomicU64, AtomicUsize, Held, Mutex, Ordering, thread_number};

const SHARDS_MAX: usize = 64;
const SHARD_BYTES_MIN: usize = 512 << 10;
const COUNTERS: usize = 16;
/// What a block takes beside its own bytes: its place in a queue.
const QUEUED_BYTES: usize = size_of::<Queued>();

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
    /// Blocks that had to leave.
    pub evictions: u64,
}

/// The cached blocks of one open table, each in the place of its number.
pub(super) struct Places {
    /// No other table ever has it.
    table: u64,
    blocks: Box<[BlockPlace]>,
}

/// The place of one block.
#[derive(Default)]
pub(crate) struct BlockPlace {
    block: ArcSlot<Block>,
    /// The address at which the bytes of the last block here ended. Only for asking ahead: a lookup begins there.
    end: AtomicUsize,
}

impl BlockPlace {
    /// The block, which is not touched yet. Its head and its end are on their way.
    #[inline]
    fn get(&self) -> Option<Held<Block>> {
        let end = self.end.load(Ordering::Relaxed);
        prefetch::line(end.wrapping_sub(1));
        prefetch::line(end.wrapping_sub(1 + prefetch::LINE_BYTES));
        self.block.get().inspect(|block| {
            let head = Arc::as_ptr(block).addr();
            prefetch::line(head);
            prefetch::line(head + size_of::<Block>() - 1);
        })
    }

    /// Asks for what a lookup reads first. It counts as no use.
    #[inline]
    pub(crate) fn prefetch(&self) {
        self.get();
    }

    /// Asks for what the lookup of a key with this hash reads next.
    #[inline]
    pub(crate) fn prefetch_entry(&self, key_hash: u64) {
        if let Some(block) = self.block.get() {
            block.prefetch_runs(block.view().runs_of(key_hash).unwrap_or_default());
        }
    }
}

impl Places {
    /// For a table of `blocks` blocks, none of them cached.
    pub(super) fn new(table: u64, blocks: usize) -> Arc<Self> {
        Arc::new(Self { table, blocks: (0..blocks).map(|_| BlockPlace::default()).collect() })
    }

    /// That of block `number`.
    #[inline]
    pub(super) fn of(&self, number: usize) -> Option<&BlockPlace> {
        self.blocks.get(number)
    }

    /// Bytes of memory that the places take, without the blocks.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.blocks)
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        for place in core::mem::take(&mut self.blocks) {
            if place.block.get().is_none() {
                // Nothing to free, and rule 3.
                core::mem::forget(place);
            }
        }
    }
}

struct Queued {
    places: Weak<Places>,
    table: u64,
    number: u32,
    /// What is charged for the block.
    bytes: u32,
}

/// What left, to be freed outside the lock: the block, and the places if their table went meanwhile.
type Evicted = (Arc<Places>, Option<Arc<Block>>);

#[derive(Default)]
struct Shard {
    capacity: usize,
    small: VecDeque<Queued>,
    main: VecDeque<Queued>,
    small_bytes: usize,
    main_bytes: usize,
    /// Hashes of blocks that left the small queue, oldest first, and which of them count still.
    ghosts: VecDeque<u64>,
    ghost_set: HashTable<u64>,
    evictions: u64,
}

#[repr(align(128))]
struct Padded<T>(T);

/// Hits and misses at level 0, then at the others.
type Counts = [AtomicU64; 4];

/// The cache. All methods may be called from any thread.
pub struct BlockCache {
    shards: Box<[Padded<Mutex<Shard>>]>,
    counts: Box<[Padded<Counts>]>,
    capacity: usize,
}

#[inline]
fn hash(table: u64, number: u32) -> u64 {
    let mixed =
        (table.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ u64::from(number)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

impl BlockCache {
    /// Holds up to `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        let shards = (capacity / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        let shards = if shards.is_power_of_two() { shards } else { shards.next_power_of_two() / 2 };
        let shard = || Shard { capacity: capacity / shards, ..Shard::default() };
        Self {
            shards: (0..shards).map(|_| Padded(Mutex::new(shard()))).collect(),
            counts: (0..COUNTERS).map(|_| Padded(Counts::default())).collect(),
            capacity,
        }
    }

    /// The bound, in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Block `number`, if it is cached; counted for level 0 or the others.
    #[inline]
    pub(super) fn get(&self, places: &Places, number: usize, level_0: bool) -> Option<Held<Block>> {
        let found = places.of(number).and_then(BlockPlace::get);
        if let Some(block) = &found {
            block.note_use();
        }
        let which = 2 * usize::from(!level_0) + usize::from(found.is_none());
        self.counts[thread_number() % COUNTERS].0[which].fetch_add(1, Ordering::Relaxed);
        found
    }

    /// Adds a block and gives it back, or the one that another thread added in the meantime.
    pub(super) fn insert(&self, places: &Arc<Places>, number: usize, block: Arc<Block>) -> Arc<Block> {
        let (Some(place), Ok(n)) = (places.blocks.get(number), u32::try_from(number)) else { return block };
        let bytes = block.memory_bytes() + QUEUED_BYTES;
        let hash = hash(places.table, n);
        let mut evicted = Vec::new();
        // The number of shards is a power of two and at least one.
        let mut guard = self.shards[(hash >> 16) as usize & (self.shards.len() - 1)].0.lock();
        let shard = &mut *guard;
        let (false, Ok(charged)) = (bytes > shard.capacity, u32::try_from(bytes)) else { return block };
        if let Some(theirs) = place.block.get() {
            return Arc::clone(&theirs);
        }
        place.end.store(block.as_ptr_range().end.addr(), Ordering::Relaxed);
        place.block.replace(Some(block.clone()));
        let queued =
            Queued { places: Arc::downgrade(places), table: places.table, number: n, bytes: charged };
        let in_main = shard.take_ghost(hash);
        shard.enqueue(queued, in_main);
        // Readers may raise counters meanwhile: after so many turns nobody is spared.
        let mut spared = 4 * (shard.small.len() + shard.main.len());
        while shard.small_bytes + shard.main_bytes > shard.capacity && shard.evict(&mut spared, &mut evicted)
        {
        }
        drop(guard);
        // Freed outside the lock.
        drop(evicted);
        block
    }

    /// All counters, summed over the shards.
    pub fn stats(&self) -> CacheStats {
        let count = |which: usize| self.counts.iter().map(|c| c.0[which].load(Ordering::Relaxed)).sum();
        let mut stats = CacheStats {
            level_0: HitCount { hits: count(0), misses: count(1) },
            deeper: HitCount { hits: count(2), misses: count(3) },
            ..CacheStats::default()
        };
        for Padded(shard) in &self.shards {
            let shard = shard.lock();
            stats.blocks += shard.small.len() + shard.main.len();
            stats.bytes += shard.small_bytes + shard.main_bytes;
            stats.evictions += shard.evictions;
        }
        stats
    }
}

impl Shard {
    fn enqueue(&mut self, queued: Queued, in_main: bool) {
        let (queue, bytes) = if in_main {
            (&mut self.main, &mut self.main_bytes)
        } else {
            (&mut self.small, &mut self.small_bytes)
        };
        *bytes += queued.bytes as usize;
        queue.push_back(queued);
    }

    /// Takes one block out, or moves one on while there are blocks to be `spared`; false when there is none.
    fn evict(&mut self, spared: &mut usize, evicted: &mut Vec<Evicted>) -> bool {
        let from_small = self.small_bytes > self.capacity / 10 || self.main.is_empty();
        let (queue, bytes) = if from_small {
            (&mut self.small, &mut self.small_bytes)
        } else {
            (&mut self.main, &mut self.main_bytes)
        };
        let Some(queued) = queue.pop_front() else { return false };
        *bytes -= queued.bytes as usize;
        self.evictions += 1;
        let Some(places) = queued.places.upgrade() else { return true };
        let Some(BlockPlace { block: place, .. }) = places.of(queued.number as usize) else { return true };
        // In the small queue any hit counts; in the main one each is worth a round.
        let was_used = place.get().is_some_and(|b| if from_small { b.forget_uses() } else { b.spend_use() });
        if was_used && *spared > 0 {
            *spared -= 1;
            self.evictions -= 1;
            self.enqueue(queued, true);
            evicted.push((places, None));
            return true;
        }
        if from_small {
            self.remember_ghost(hash(queued.table, queued.number));
        }
        let block = place.replace(None);
        evicted.push((places, block));
        true
    }

    fn remember_ghost(&mut self, hash: u64) {
        // As many names as there are blocks.
        while self.ghosts.len() > self.small.len() + self.main.len() {
            if let Some(oldest) = self.ghosts.pop_front() {
                self.take_ghost(oldest);
            }
        }
        if self.ghost_set.find(hash, |h| *h == hash).is_none() {
            self.ghost_set.insert_unique(hash, hash, |h| *h);
            self.ghosts.push_back(hash);
        }
    }

    /// Was this name in the ghost queue? It is forgotten; its place in the queue runs out by itself.
    fn take_ghost(&mut self, hash: u64) -> bool {
        match self.ghost_set.find_entry(hash, |h| *h == hash) {
            Ok(entry) => {
                entry.remove();
                true
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::tests::small_block;

    fn fill(cache: &BlockCache, places: &Arc<Places>, numbers: core::ops::Range<usize>) {
        for number in numbers {
            if cache.get(places, number, true).is_none() {
                cache.insert(places, number, small_block());
            }
        }
    }

    #[test]
    fn bytes_stay_below_the_capacity() {
        let one = small_block().memory_bytes() + QUEUED_BYTES;
        for capacity in [0, one - 1, one, 10 * one, 100 * one, 3 << 20] {
            let cache = BlockCache::new(capacity);
            let (a, b) = (Places::new(1, 1000), Places::new(2, 1000));
            fill(&cache, &a, 0..1000);
            fill(&cache, &b, 0..1000);
            fill(&cache, &a, 0..50);
            let stats = cache.stats();
            assert!(stats.bytes <= capacity, "{stats:?}");
            assert_eq!(stats.bytes, stats.blocks * one);
            assert_eq!(stats.blocks == 0, capacity < one);
            let found = [&a, &b].into_iter().flat_map(|places| &places.blocks);
            assert_eq!(found.filter(|place| place.get().is_some()).count(), stats.blocks);
        }
    }

    #[test]
    fn a_scan_does_not_push_out_what_is_used() {
        let one = small_block().memory_bytes() + QUEUED_BYTES;
        let cache = BlockCache::new(100 * one);
        let (used, scanned) = (Places::new(1, 50), Places::new(2, 10_000));
        for _ in 0..3 {
            fill(&cache, &used, 0..50);
        }
        for number in 0..10_000 {
            cache.insert(&scanned, number, small_block());
        }
        let kept = (0..50).filter(|number| cache.get(&used, *number, false).is_some()).count();
        assert_eq!(kept, 50);
    }

    #[test]
    fn blocks_of_a_table_that_is_gone_free_their_memory_and_then_their_room() {
        let one = small_block().memory_bytes() + QUEUED_BYTES;
        let cache = BlockCache::new(10 * one);
        let (gone, other) = (Places::new(1, 10), Places::new(2, 20));
        fill(&cache, &gone, 0..10);
        let held = gone.blocks[3].get().map(|block| Arc::downgrade(&block)).unwrap();
        fill(&cache, &gone, 0..10);
        drop(gone);
        assert!(held.upgrade().is_none());
        fill(&cache, &other, 0..20);
        assert_eq!(other.blocks.iter().filter(|place| place.get().is_some()).count(), 10);
    }

    #[test]
    fn counts_by_class() {
        let cache = BlockCache::new(1 << 20);
        let places = Places::new(1, 2);
        assert!(cache.get(&places, 0, true).is_none());
        let block = small_block();
        cache.insert(&places, 0, block.clone());
        assert!(Arc::ptr_eq(&cache.insert(&places, 0, small_block()), &block));
        assert!(Arc::ptr_eq(&cache.get(&places, 0, false).unwrap(), &block));
        assert!(cache.get(&places, 1, false).is_none() && cache.get(&places, 2, false).is_none());
        let stats = cache.stats();
        assert_eq!(stats.level_0, HitCount { hits: 0, misses: 1 });
        assert_eq!(stats.deeper, HitCount { hits: 1, misses: 2 });
        assert_eq!(stats.blocks, 1);
    }
}
