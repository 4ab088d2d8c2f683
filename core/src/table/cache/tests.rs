use super::*;
use crate::table::tests::small_block;

fn one() -> usize {
    charge(&small_block())
}

fn read(cache: &BlockCache, slots: &Arc<BlockSlots>, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        if cache.get(slots, number, true).is_none() {
            cache.offer(slots, number, small_block());
        }
    }
}

fn twice(numbers: Range<usize>) -> impl Iterator<Item = usize> {
    numbers.flat_map(|number| [number; 2])
}

fn cached(slots: &BlockSlots) -> Vec<usize> {
    let all = slots.within(0..usize::MAX).iter().enumerate();
    all.filter(|(_, slot)| slot.get().is_some()).map(|(number, _)| number).collect()
}

#[test]
fn bytes_stay_below_the_capacity() {
    for capacity in [0, one() - 1, one(), 10 * one(), 100 * one(), 3 << 20] {
        let cache = BlockCache::new(capacity);
        let (a, b) = (cache.slots(1, 1000), cache.slots(2, 1000));
        read(&cache, &a, 0..1000);
        read(&cache, &b, twice(0..1000));
        read(&cache, &a, twice(0..50));
        let stats = cache.stats();
        assert!(stats.bytes <= capacity, "{stats:?}");
        assert_eq!(stats.bytes, stats.blocks * one());
        assert_eq!(stats.blocks == 0, capacity < one());
        assert_eq!(cached(&a).len() + cached(&b).len(), stats.blocks);
    }
}

#[test]
fn a_scan_does_not_evict_hot_blocks() {
    let cache = BlockCache::new(100 * one());
    let (used, scanned) = (cache.slots(1, 50), cache.slots(2, 10_000));
    read(&cache, &used, 0..50);
    read(&cache, &scanned, (0..10_000).chain(0..10_000));
    assert_eq!((cached(&used).len(), cache.stats().evictions), (50, 0));
}

#[test]
fn a_full_cache_admits_blocks_on_a_second_recent_miss_and_keeps_hot_ones() {
    let cache = BlockCache::new(4 * one());
    let slots = cache.slots(1, 100);
    read(&cache, &slots, [0, 1, 2, 3, 0, 50]);
    assert_eq!(cached(&slots), [0, 1, 2, 3]);
    read(&cache, &slots, (10..10 + ADMISSION_WINDOW_MIN).chain([50]));
    assert_eq!(cached(&slots), [0, 1, 2, 3]);
    read(&cache, &slots, (30..29 + ADMISSION_WINDOW_MIN).chain([50]));
    assert_eq!(cached(&slots), [0, 2, 3, 50]);
}

#[test]
fn a_new_working_set_replaces_the_old_one_in_a_full_cache() {
    let cache = BlockCache::new(200 * one());
    let (old, new) = (cache.slots(1, 200), cache.slots(2, 150));
    (0..5).for_each(|_| read(&cache, &old, 0..200));
    let mut state = 1u64;
    let drawn = core::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % 150
    });
    read(&cache, &new, drawn.take(20 * 150));
    assert_eq!(cached(&new).len(), 150);
}

#[test]
fn blocks_that_are_read_in_a_loop_replace_those_that_are_not_used() {
    let cache = BlockCache::new(400 * one());
    let (old, looped) = (cache.slots(1, 400), cache.slots(2, 200));
    read(&cache, &old, 0..400);
    for _ in 0..4 {
        read(&cache, &old, 0..50);
        read(&cache, &looped, 0..200);
    }
    assert_eq!(cached(&looped).len(), 200);
    assert!(cached(&old).starts_with(&(0..50).collect::<Vec<_>>()));
}

#[test]
fn blocks_of_a_table_that_is_gone_free_their_memory_and_their_room() {
    let cache = BlockCache::new(10 * one());
    for table in 1..100 {
        let gone = cache.slots(table, 10);
        read(&cache, &gone, 0..10);
        assert_eq!(cached(&gone).len(), 10);
        let held = cache.get(&gone, 3, true).map(|block| Arc::downgrade(&block)).unwrap();
        drop(gone);
        assert!(held.upgrade().is_none());
        assert_eq!((cache.stats().bytes, cache.stats().blocks), (0, 0));
        assert!(cache.shards.of(0, 0).queue.len() <= 20);
    }
}

#[test]
fn a_second_nearby_miss_triggers_readahead_while_the_cache_has_space() {
    let cache = BlockCache::new(32 * one());
    let slots = cache.slots(1, 70);
    assert_eq!(cache.readahead_range(&slots, 20), 20..21);
    read(&cache, &slots, [16, 20, 31, 65]);
    assert_eq!(cache.readahead_range(&slots, 25), 17..31);
    assert_eq!(cache.readahead_range(&slots, 69), 64..70);
    assert_eq!(cache.readahead_range(&slots, 32), 32..33);
    for number in 32..64 {
        assert_eq!(
            cache.add(&slots, number, Arc::into_inner(small_block()).unwrap(), Eviction::Forbidden),
            number < 60
        );
    }
    assert_eq!((cache.stats().blocks, cache.stats().evictions), (32, 0));
    assert_eq!(cache.readahead_range(&slots, 25), 25..26);
}

#[test]
fn cache_statistics_are_counted_by_block_class() {
    let cache = BlockCache::new(1 << 20);
    let slots = cache.slots(1, 2);
    assert!(cache.get(&slots, 0, true).is_none());
    let block = small_block();
    cache.offer(&slots, 0, block.clone());
    assert!(Arc::ptr_eq(&cache.offer(&slots, 0, small_block()), &block));
    assert!(Arc::ptr_eq(&cache.get(&slots, 0, false).unwrap(), &block));
    assert!(cache.get(&slots, 1, false).is_none() && cache.get(&slots, 2, false).is_none());
    let stats = cache.stats();
    assert_eq!(stats.level_0, HitCount { hits: 0, misses: 1 });
    assert_eq!(stats.deeper, HitCount { hits: 1, misses: 2 });
    assert_eq!(stats.blocks, 1);
}

const MIB: usize = 1 << 20;

/// Reads large values of a MiB, and returns the number of hits.
fn read_large(cache: &BlockCache, numbers: impl IntoIterator<Item = usize>) -> usize {
    let mut hits = 0;
    for number in numbers {
        let id = ValueId { owner: 1, tag: core::array::from_fn(|at| (number >> (at % 2 * 8)) as u8) };
        match cache.get_large(&id) {
            Some(_) => hits += 1,
            None => drop(cache.offer_large(id, Block::without_entries(Vec::with_capacity(MIB)))),
        }
    }
    hits
}

#[test]
fn a_large_value_is_cached_at_its_second_miss_and_a_scan_of_others_leaves_it() {
    let cache = BlockCache::new(20 * MIB);
    assert_eq!(read_large(&cache, [0; 10]), 8);
    assert_eq!(read_large(&cache, (1..100).chain(1..100)), 0);
    assert_eq!((read_large(&cache, [0]), cache.stats().blocks), (1, 1));
}

#[test]
fn large_values_take_at_most_an_eighth_of_the_cache_from_its_blocks() {
    for capacity in [MIB, 10 * MIB, 30 * MIB] {
        let cache = BlockCache::new(capacity);
        let blocks = capacity / one();
        let slots = cache.slots(1, 2 * blocks);
        read(&cache, &slots, 0..2 * blocks);
        read_large(&cache, twice(0..50));

        let stats = cache.stats();
        assert!(stats.bytes <= capacity, "{stats:?}");
        assert_eq!(stats.blocks - cached(&slots).len(), capacity / 8 / MIB);
        assert!(cached(&slots).len() >= blocks * 6 / 7, "{stats:?}");
    }
}

#[test]
fn large_values_leave_when_the_cache_shrinks_or_only_blocks_are_read() {
    let cache = BlockCache::new(20 * MIB);
    read_large(&cache, [0, 0, 1, 1]);
    assert_eq!(cache.stats().blocks, 2);
    cache.resize(10 * MIB);
    assert_eq!(cache.stats().blocks, 1);

    let slots = cache.slots(1, 1);
    for _ in 0..20 * MIB / MISS_BYTES {
        assert!(cache.get(&slots, 0, true).is_none());
    }
    assert_eq!(cache.stats().bytes, 0);
}
