//! Cached values that are too large for a shard of the block cache. Together they take at most a share of its capacity.
//!
//! A value is admitted when it misses again soon, and replaces only values that have used up their hits. They also spend hits while
//! blocks miss, so values that are no longer read give their memory back.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::table::block::Block;
use crate::table::values::Tag;

/// The values take at most `1 / SHARE` of the cache.
const SHARE: usize = 8;
/// A miss is remembered until this many others have followed.
const MISSES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct LargeValues {
    /// The bytes that these values and the shards may hold together.
    cache_bytes: usize,
    values: BTreeMap<Tag, Arc<Block>>,
    /// The tags of `values`, oldest first.
    queue: VecDeque<Tag>,
    bytes: usize,
    missed: VecDeque<Tag>,
}

impl LargeValues {
    pub(super) fn new(cache_bytes: usize) -> Self {
        Self { cache_bytes, ..Self::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.values.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// What is left of the cache for its shards.
    pub(super) const fn bytes_left(&self) -> usize {
        self.cache_bytes - self.bytes
    }

    pub(super) fn get(&self, tag: &Tag) -> Option<Arc<Block>> {
        let value = self.values.get(tag)?;
        value.note_use();
        Some(value.clone())
    }

    /// Offers a value that was missed, and returns it as the error if it is refused. Evicted values go to `freed`.
    pub(super) fn offer(
        &mut self,
        tag: Tag,
        value: Block,
        freed: &mut Vec<Arc<Block>>,
    ) -> Result<Arc<Block>, Block> {
        let bytes = value.memory_bytes();
        if bytes > self.cache_bytes / SHARE || self.values.contains_key(&tag) {
            return Err(value);
        }

        if !self.missed.contains(&tag) {
            self.missed.truncate(MISSES_MAX - 1);
            self.missed.push_front(tag);
            return Err(value);
        }

        // Only one pass, so that values with hits outlast this miss.
        for _ in 0..self.queue.len() {
            if !self.has_space(bytes) {
                self.clock_step(freed);
            }
        }
        if !self.has_space(bytes) {
            return Err(value);
        }

        let value = Arc::new(value);
        self.bytes += bytes;
        self.queue.push_back(tag);
        self.values.insert(tag, value.clone());
        Ok(value)
    }

    /// Takes a hit from each value, and evicts those that have none.
    pub(super) fn age(&mut self, freed: &mut Vec<Arc<Block>>) {
        for _ in 0..self.queue.len() {
            self.clock_step(freed);
        }
    }

    pub(super) fn resize(&mut self, cache_bytes: usize, freed: &mut Vec<Arc<Block>>) {
        self.cache_bytes = cache_bytes;
        while !self.has_space(0) {
            self.clock_step(freed);
        }
    }

    const fn has_space(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.cache_bytes / SHARE
    }

    /// Evicts the oldest value, or requeues it if it has a hit left.
    fn clock_step(&mut self, freed: &mut Vec<Arc<Block>>) {
        let Some(tag) = self.queue.pop_front() else { return };
        if self.values.get(&tag).is_some_and(|value| value.spend_use()) {
            self.queue.push_back(tag);
        } else if let Some(value) = self.values.remove(&tag) {
            self.bytes -= value.memory_bytes();
            freed.push(value);
        }
    }
}
