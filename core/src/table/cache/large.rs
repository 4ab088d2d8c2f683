//! Cached values that are too large for a shard of the block cache. Together they take at most a share of its
//! capacity.
//!
//! A value is admitted when it misses again soon, and replaces only values that have used up their hits. They
//! also spend hits while blocks miss, so values that are no longer read give their memory back.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::table::block::Block;
use crate::table::values::Tag;

/// The values take at most `1 / SHARE` of the cache.
const SHARE: usize = 8;
/// A miss is remembered until this many others have followed.
const MISSES_MAX: usize = 64;

/// The cache key of a large value. It includes the owner, because a tag is unique only within its engine, and
/// engines can share the cache.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::table) struct ValueId {
    pub(in crate::table) owner: u64,
    pub(in crate::table) tag: Tag,
}

#[derive(Default)]
pub(super) struct LargeValues {
    /// The bytes that these values and the shards may hold together.
    cache_bytes: usize,
    values: BTreeMap<ValueId, Arc<Block>>,
    /// The ids of `values`, oldest first.
    queue: VecDeque<ValueId>,
    bytes: usize,
    /// The ids of recent misses, newest first.
    missed: VecDeque<ValueId>,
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

    pub(super) fn get(&self, id: &ValueId) -> Option<Arc<Block>> {
        let value = self.values.get(id)?;
        value.note_use();
        Some(value.clone())
    }

    /// Offers a value that was missed, and returns it as the error if it is refused. Evicted values go to
    /// `freed`.
    pub(super) fn offer(
        &mut self,
        id: ValueId,
        value: Block,
        freed: &mut Vec<Arc<Block>>,
    ) -> Result<Arc<Block>, Block> {
        let bytes = value.memory_bytes();
        if bytes > self.cache_bytes / SHARE || self.values.contains_key(&id) {
            return Err(value);
        }

        if !self.missed.contains(&id) {
            self.missed.truncate(MISSES_MAX - 1);
            self.missed.push_front(id);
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
        self.queue.push_back(id);
        self.values.insert(id, value.clone());
        Ok(value)
    }

    /// Takes a hit from each value, and evicts those that have none.
    pub(super) fn age(&mut self, freed: &mut Vec<Arc<Block>>) {
        for _ in 0..self.queue.len() {
            self.clock_step(freed);
        }
    }

    pub(super) fn remove_owner(&mut self, owner: u64, freed: &mut Vec<Arc<Block>>) {
        for id in self.queue.iter().filter(|id| id.owner == owner) {
            if let Some(value) = self.values.remove(id) {
                self.bytes -= value.memory_bytes();
                freed.push(value);
            }
        }
        self.queue.retain(|id| id.owner != owner);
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
        let Some(id) = self.queue.pop_front() else { return };
        if self.values.get(&id).is_some_and(|value| value.spend_use()) {
            self.queue.push_back(id);
        } else if let Some(value) = self.values.remove(&id) {
            self.bytes -= value.memory_bytes();
            freed.push(value);
        }
    }
}
