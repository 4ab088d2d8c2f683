//! The leaves that prefetches have found lately, so that the lookup and the insert that follow need no
//! descent.
//!
//! A key keeps its leaf for the life of the tree, so no slot is ever invalidated. Slots are written without a
//! lock, and a tag may belong to another leaf than the one beside it: only the leaf's own key decides.

use alloc::boxed::Box;
use core::ptr;

use nokv_core::sync::{AtomicUsize, Ordering};

use crate::key::TreeKey;
use crate::node::{self, LeafRef, Slot};

/// A tree gets one slot for this many bytes, up to [`SLOTS_MAX`]. Small trees get none.
const BYTES_PER_SLOT: usize = 16 << 10;
const SLOTS_MIN: usize = 64;
const SLOTS_MAX: usize = 512;

pub struct RecentLeaves(Box<[(AtomicUsize, Slot)]>);

/// Mixes the start, the middle and the end of a key. Keys that differ only elsewhere evict each other.
#[inline]
fn hash(key: TreeKey<'_>) -> u64 {
    let cf = key.to_ref().cf.0;
    let bytes = key.to_ref().user_key;
    let word = |at: usize| bytes[at..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
    let words = match bytes.len().checked_sub(8) {
        Some(last) => word(0) ^ word(last / 2).rotate_left(21) ^ word(last).rotate_left(43),
        None => bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    (words ^ words >> 29 ^ u64::from(cf) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

impl RecentLeaves {
    pub fn new(tree_bytes: usize) -> Self {
        let slots = (tree_bytes / BYTES_PER_SLOT).min(SLOTS_MAX);
        let slots = if slots < SLOTS_MIN { 0 } else { slots };
        Self((0..slots).map(|_| (AtomicUsize::new(0), Slot::new(ptr::null_mut()))).collect())
    }

    #[inline]
    fn slot(&self, hash: u64) -> Option<&(AtomicUsize, Slot)> {
        self.0.get(((hash * self.0.len() as u64) >> 32) as usize)
    }

    #[inline]
    pub fn get(&self, key: TreeKey<'_>) -> Option<LeafRef<'_>> {
        let hash = hash(key);
        let (_, slot) = self.slot(hash).filter(|(tag, _)| tag.load(Ordering::Relaxed) == hash as usize)?;
        Some(node::load(slot)?.any_leaf()).filter(|leaf| leaf.key() == key)
    }

    /// Records that a descent for `key` ended at `leaf`, which is linked in the tree that owns `self`.
    #[inline]
    pub fn put(&self, key: TreeKey<'_>, leaf: LeafRef<'_>) {
        let hash = hash(key);
        if let Some((tag, slot)) = self.slot(hash) {
            node::store(slot, leaf.node());
            tag.store(hash as usize, Ordering::Relaxed);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};

    use crate::{Art, MemIndex};

    #[test]
    fn prefetched_keys_with_equal_hashes_keep_their_own_entries() {
        let art = Art::new(&(), 1 << 20);
        let names: Vec<_> = (0..8).map(|n| format!("{:9}{n}{:40}", "", "")).collect();
        let keys: Vec<_> = names.iter().map(|name| KeyRef::new(CfId(0), name.as_bytes())).collect();
        for (seq, key) in (1..=24).map(Seq).zip(keys.iter().cycle()) {
            art.prefetch(&keys[..1 + seq.0 as usize % 5]);
            let value = key.user_key;
            art.insert(
                *key,
                &EntryRef { version: Version::MAX, seq, kind: Kind::Put, meta: 0, expires_at: 0, value },
            );
        }
        for prefetched in keys.chunks(1) {
            art.prefetch(prefetched);
            assert!(keys.iter().all(|key| art.entries(*key).map(|entry| entry.value).eq([key.user_key; 3])));
        }
    }
}
