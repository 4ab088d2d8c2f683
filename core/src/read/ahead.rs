//! Batched CPU cache prefetching for point lookups.
//!
//! Each step is taken for all keys before the next one, so their misses overlap. It reads no file, counts
//! nothing and changes nothing in any cache of the engine: a read that follows does the same as without it.

use nokv_formats::key::key_hash;
use nokv_formats::{CfId, KeyRef};

use crate::index::MemIndex;
use crate::prefetch::{KEYS_MAX, WORKS};
use crate::read::view::View;
use crate::table::Part;
use crate::vfs::Vfs;

/// Up to `KEYS_MAX` keys, stored on the stack.
pub(crate) struct Few<'a> {
    keys: [KeyRef<'a>; KEYS_MAX],
    len: usize,
}

impl<'a> Few<'a> {
    /// Takes as many of `keys` as fit.
    pub(crate) fn of(keys: impl Iterator<Item = KeyRef<'a>>) -> Self {
        let mut few = Self { keys: [KeyRef::new(CfId::DEFAULT, &[]); KEYS_MAX], len: 0 };
        for (slot, key) in few.keys.iter_mut().zip(keys) {
            *slot = key;
            few.len += 1;
        }
        few
    }

    pub(crate) fn keys(&self) -> &[KeyRef<'a>] {
        &self.keys[..self.len]
    }
}

/// Prefetches the first source that may hold each key. Ignores keys beyond [`KEYS_MAX`].
pub(crate) fn prefetch<V: Vfs, I: MemIndex>(view: &View<V, I>, keys: &[KeyRef<'_>]) {
    if !WORKS {
        return;
    }
    // The hash of each key that no memtable seems to hold.
    let mut hashes = [None; KEYS_MAX];
    for (key, slot) in keys.iter().zip(&mut hashes) {
        view.prefetch_filters(*key, *slot.insert(key_hash(*key)));
    }

    for memtable in view.memtables() {
        let held = keys.iter().zip(&mut hashes);
        let held = held.filter_map(|(key, hash)| hash.take_if(|hash| memtable.may_hold(*hash)).map(|_| *key));
        memtable.index().prefetch(Few::of(held).keys());
    }

    let mut blocks = [None; KEYS_MAX];
    for ((key, hash), block) in keys.iter().zip(hashes).zip(&mut blocks) {
        let Some(hash) = hash else { continue };
        let _ = view.tables_for(*key, |table| {
            *block = table.likely_slot(*key, hash).map(|slot| (slot, hash));
            Ok(block.is_none())
        });
    }

    for (slot, _) in blocks.iter().flatten() {
        slot.hint().prefetch(Part::End);
    }
    for (slot, hash) in blocks.iter().flatten() {
        slot.prefetch_entry(*hash);
    }
}
