//! CLOCK eviction for the partitions of indexes and filters.
//!
//! A table owns one slot for each partition, and a hit locks only that. A [`Ring`] decides which slots are
//! full. Cold reads replace partitions all the time, which would be slow with lock-free slots.
//!
//! 1. Slots change only through `&mut Ring`, and each full slot is in its queue once.
//! 2. Evicted partitions are returned to the caller, which drops them after it has released the ring's lock.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use crate::sync::{AtomicBool, Mutex, Ordering};

/// A partition in memory.
pub(super) struct Cached<T> {
    pub(super) value: T,
    bytes: usize,
    is_used: AtomicBool,
}

impl<T> Cached<T> {
    /// Wraps a value that is charged with `bytes`.
    pub(super) fn new(value: T, bytes: usize) -> Arc<Self> {
        Arc::new(Self { value, bytes, is_used: AtomicBool::new(false) })
    }
}

type Slot<T> = Mutex<Option<Arc<Cached<T>>>>;

/// The slots of one index or filter.
pub(super) struct Slots<T>(Box<[Slot<T>]>);

impl<T> Slots<T> {
    pub(super) fn new(count: usize) -> Arc<Self> {
        Arc::new(Self((0..count).map(|_| Mutex::new(None)).collect()))
    }

    /// Partition `n`, if it is cached. Counts as a use.
    #[inline]
    pub(super) fn get(&self, n: usize) -> Option<Arc<Cached<T>>> {
        let cached = self.0.get(n)?.lock().clone()?;
        cached.is_used.store(true, Ordering::Relaxed);
        Some(cached)
    }

    /// The cached partitions, in order.
    pub(super) fn resident(&self) -> impl Iterator<Item = Arc<Cached<T>>> {
        self.0.iter().filter_map(|slot| slot.lock().clone())
    }

    pub(super) fn resident_bytes(&self) -> usize {
        self.resident().map(|cached| cached.bytes).sum()
    }

    /// The size of the slots, without their partitions.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

/// Partitions that have left their slots.
pub(super) type Evicted<T> = Vec<Arc<Cached<T>>>;

/// The cached partitions of all tables.
pub(super) struct Ring<T> {
    /// Oldest first. Entries of dropped tables are removed lazily.
    queue: VecDeque<(Weak<Slots<T>>, usize)>,
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) evictions: u64,
}

impl<T> Default for Ring<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new(), count: 0, bytes: 0, evictions: 0 }
    }
}

impl<T> Ring<T> {
    /// Fills slot `n` and keeps the total within `limit`. Does nothing if the slot is full or the partition
    /// is too large.
    pub(super) fn insert(
        &mut self,
        slots: &Arc<Slots<T>>,
        n: usize,
        cached: &Arc<Cached<T>>,
        limit: usize,
    ) -> Evicted<T> {
        let slot = slots.0.get(n).filter(|slot| slot.lock().is_none());
        let Some(slot) = slot else { return Vec::new() };
        let Some(rest) = limit.checked_sub(cached.bytes) else { return Vec::new() };
        let evicted = self.shrink_to(rest);
        if self.queue.len() > 2 * self.count {
            self.queue.retain(|(slots, _)| slots.strong_count() > 0);
        }
        self.queue.push_back((Arc::downgrade(slots), n));
        self.count += 1;
        self.bytes += cached.bytes;
        *slot.lock() = Some(cached.clone());
        evicted
    }

    /// Evicts until at most `limit` bytes remain.
    pub(super) fn shrink_to(&mut self, limit: usize) -> Evicted<T> {
        // Readers may keep setting the marks, so bound the number of second chances.
        let mut evicted = Vec::new();
        let mut chances = self.queue.len();
        while self.bytes > limit
            && let Some((weak, n)) = self.queue.pop_front()
        {
            let Some(slots) = weak.upgrade() else { continue };
            let slot = &slots.0[n];
            if chances > 0
                && slot.lock().as_ref().is_some_and(|cached| cached.is_used.swap(false, Ordering::Relaxed))
            {
                chances -= 1;
                self.queue.push_back((weak, n));
            } else {
                evicted.extend(self.take(slot));
            }
        }
        self.evictions += evicted.len() as u64;
        evicted
    }

    /// Empties the slots of a table that is being dropped.
    pub(super) fn remove(&mut self, slots: &Slots<T>) -> Evicted<T> {
        slots.0.iter().filter_map(|slot| self.take(slot)).collect()
    }

    fn take(&mut self, slot: &Slot<T>) -> Option<Arc<Cached<T>>> {
        let cached = slot.lock().take()?;
        self.count -= 1;
        self.bytes -= cached.bytes;
        Some(cached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserts_keep_the_limit_and_spare_a_used_partition() {
        let mut ring = Ring::default();
        let slots = Slots::new(100);
        for n in 0..100 {
            ring.insert(&slots, n, &Cached::new(n, 10), 45);
            assert!(slots.get(0).is_some() && ring.bytes <= 45);
            assert_eq!(ring.bytes, slots.resident_bytes());
        }
        assert_eq!((ring.count, ring.evictions), (4, 96));
        assert!(ring.insert(&slots, 1, &Cached::new(1, 46), 45).is_empty() && slots.get(1).is_none());
    }

    #[test]
    fn removed_tables_leave_no_charge_and_a_short_queue() {
        let mut ring = Ring::default();
        for _ in 0..100 {
            let slots = Slots::new(1);
            ring.insert(&slots, 0, &Cached::new((), 10), 1000);
            assert_eq!(ring.remove(&slots).len(), 1);
        }
        assert_eq!((ring.count, ring.bytes, ring.queue.len()), (0, 0, 1));
    }
}
