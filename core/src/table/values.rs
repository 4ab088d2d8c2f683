//! Keeps values of the value log in the block cache, verified and decompressed. They compete with blocks for
//! its memory.
//!
//! A value may use a few adjacent slots, by the hash of its pointer. A slot holds it as a block without
//! entries:
//!
//! ```text
//! cached := anything, value, tag
//! tag    := pointer, hash of the key u64, version u64
//! ```
//! An engine never reuses a pointer, so a cached value cannot become stale. A large value takes no slot: the
//! cache finds it by its engine and its tag.

use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_formats::key::key_hash;
use nokv_formats::value_ptr::VALUE_PTR_BYTES;
use nokv_formats::{KeyRef, ValuePtr, Version};

use super::block_value::Value;
use super::cache::ValueId;
use super::slots::BlockSlots;
use super::{Block, TableShared};
use crate::error::Result;
use crate::sync::Lazy;

/// The size of a tag. A buffer with this much spare capacity can be cached without a copy.
pub(crate) const TAG_BYTES: usize = VALUE_PTR_BYTES + 16;
/// There is one slot for this many bytes of cache. The slots take up to 3 % of the cache's capacity, in
/// addition to it.
const CACHE_BYTES_PER_SLOT: usize = 1 << 10;
/// The slots that are allocated together, at their first use.
const CHUNK_SLOTS: usize = 256;
const CHUNKS_MAX: usize = 1 << 16;
/// The slots among which a value may choose.
const WAYS: usize = 2;
/// The largest value that takes a slot. A larger one would displace a good part of a shard, so it is cached
/// outside the shards.
const SLOT_BYTES_MAX: usize = 256 << 10;

pub(super) type Tag = [u8; TAG_BYTES];

/// The cached values of one engine.
pub(crate) struct CachedValues {
    /// The chunks of slots. The engine's first read of the value log fixes their number.
    slots: Lazy<Vec<Lazy<Arc<BlockSlots>>>>,
    large: Lazy<LargeOwner>,
}

/// Stands for an engine among the cache's large values, and evicts its values when it is dropped.
struct LargeOwner {
    number: u64,
    shared: Arc<TableShared>,
}

impl Drop for LargeOwner {
    fn drop(&mut self) {
        self.shared.cache.remove_large(self.number);
    }
}

impl CachedValues {
    pub fn new() -> Self {
        Self { slots: Lazy::new(), large: Lazy::new() }
    }

    /// The value at `ptr`. On a miss, `read` returns a buffer that ends with it.
    pub fn get_or_read(
        &self,
        shared: &Arc<TableShared>,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        version: Version,
        read: impl FnOnce() -> Result<Vec<u8>>,
    ) -> Result<Value> {
        let len = ptr.value_len as usize;
        let count = shared.cache.capacity() / CACHE_BYTES_PER_SLOT;
        if count == 0 {
            return read().map(|bytes| owned_end(bytes, len));
        }

        let tag = tag_of(ptr, key, version);
        if len > SLOT_BYTES_MAX {
            let owner = self
                .large
                .get_or_try(|| Ok(LargeOwner { number: shared.new_key(), shared: shared.clone() }))?;
            let id = ValueId { owner: owner.number, tag };
            let block = match shared.cache.get_large(&id) {
                Some(block) => Ok(block),
                None => shared.cache.offer_large(id, tagged(read()?, &tag)),
            };
            return Ok(offered_value(block, len));
        }

        let chunks = self.slots.get_or_try(|| {
            Ok((0..count.div_ceil(CHUNK_SLOTS).min(CHUNKS_MAX)).map(|_| Lazy::new()).collect())
        })?;
        let hash = key_hash(KeyRef::new(key.cf, &tag));
        let slots = chunks[(hash >> 32) as usize % chunks.len()]
            .get_or_try(|| Ok(shared.cache.slots(shared.new_key(), CHUNK_SLOTS)))?;
        let numbers: [usize; WAYS] = core::array::from_fn(|way| (hash as usize % CHUNK_SLOTS) ^ way);
        if let Some(block) =
            numbers.iter().find_map(|number| slots.of(*number)?.get().filter(|block| block.ends_with(&tag)))
        {
            block.note_use();
            return Ok(value_in(&block, len));
        }

        let is_free = |number: &usize| slots.of(*number).is_some_and(|slot| !slot.seems_occupied());
        let number = numbers.into_iter().find(is_free).unwrap_or(numbers[0]);
        let block = shared.cache.offer_shared_slot(slots, number, tagged(read()?, &tag));
        Ok(offered_value(block, len))
    }
}

fn tag_of(ptr: &ValuePtr, key: KeyRef<'_>, version: Version) -> Tag {
    let mut tag = [0; TAG_BYTES];
    tag[..VALUE_PTR_BYTES].copy_from_slice(&ptr.to_bytes());
    tag[VALUE_PTR_BYTES..][..8].copy_from_slice(&key_hash(key).to_le_bytes());
    tag[VALUE_PTR_BYTES + 8..].copy_from_slice(&version.0.to_le_bytes());
    tag
}

fn tagged(mut bytes: Vec<u8>, tag: &Tag) -> Block {
    bytes.reserve_exact(TAG_BYTES);
    bytes.extend_from_slice(tag);
    Block::without_entries(bytes)
}

fn value_in(block: &Arc<Block>, len: usize) -> Value {
    Value::of_block(&block[block.len() - TAG_BYTES - len..][..len], block)
}

/// The value in a block that the cache has taken, or has refused.
fn offered_value(block: core::result::Result<Arc<Block>, Block>, len: usize) -> Value {
    match block {
        Ok(block) => value_in(&block, len),
        Err(refused) => {
            let mut bytes = refused.into_bytes();
            bytes.truncate(bytes.len() - TAG_BYTES);
            owned_end(bytes, len)
        }
    }
}

const fn owned_end(bytes: Vec<u8>, len: usize) -> Value {
    let start = bytes.len() - len;
    Value::tail(bytes, start)
}
