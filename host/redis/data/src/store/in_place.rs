//! Tracks short strings that were modified in place, for example by `APPEND`. In Redis, `OBJECT ENCODING`
//! reports them as `raw` until they are overwritten or the server restarts.
//!
//! The table has a fixed size, and the newer string wins a collision. Longer strings are always `raw`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The length of the longest string that is tracked.
const BYTES_MAX: usize = 44;
/// Maximum number of tracked strings.
const SLOTS: usize = 1024;

/// A direct-mapped table of strings modified in place, allocated on first use.
#[derive(Default, Clone)]
pub struct InPlace {
    /// Hashes of space, key and value, by the hash of space and key; 0 is free.
    slots: Vec<u64>,
    /// The hasher is not seeded, so that equal commands give equal replies. A collision costs no time.
    hasher: BuildHasherDefault<DefaultHasher>,
}

impl InPlace {
    fn slot_index(&self, space: u8, key: &[u8]) -> usize {
        self.hasher.hash_one((space, key)) as usize % SLOTS
    }

    /// The fingerprint of a string, if it is short enough to track.
    pub fn tag(&self, space: u8, key: &[u8], value: &[u8]) -> Option<u64> {
        (value.len() <= BYTES_MAX).then(|| self.hasher.hash_one((space, key, value)) | 1)
    }

    /// Records that the string with this tag was modified in place.
    pub fn note(&mut self, space: u8, key: &[u8], tag: Option<u64>) {
        if let Some(tag) = tag {
            self.slots.resize(SLOTS, 0);
            let at = self.slot_index(space, key);
            self.slots[at] = tag;
        }
    }

    /// Copies the slot of `key` from a clone of this table.
    pub fn copy_from(&mut self, clone: &Self, space: u8, key: &[u8]) {
        match clone.slots.get(clone.slot_index(space, key)) {
            Some(tag @ 1..) => self.note(space, key, Some(*tag)),
            _ => self.forget(space, key),
        }
    }

    /// Clears the slot of a key that is overwritten.
    pub fn forget(&mut self, space: u8, key: &[u8]) {
        if !self.slots.is_empty() {
            let at = self.slot_index(space, key);
            self.slots[at] = 0;
        }
    }

    /// Returns whether this value resulted from an in-place modification.
    pub fn has(&self, space: u8, key: &[u8], value: &[u8]) -> bool {
        let noted = self.slots.get(self.slot_index(space, key)).copied();
        noted.is_some() && noted == self.tag(space, key, value)
    }
}
