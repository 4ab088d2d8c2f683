//! Short strings that a command changed in place, such as APPEND: Redis leaves them as they are, and OBJECT ENCODING says `raw`,
//! until they are set anew or the server starts again.
//!
//! A table of fixed size: a string that takes the place of another one is the one that is known. Longer strings are `raw` anyway.

use std::hash::{BuildHasher, RandomState};

/// Longer strings are not noted.
const BYTES_MAX: usize = 44;
/// Strings that are known, at most.
const SLOTS: usize = 1024;

/// The table. It takes no memory before its first string.
#[derive(Default, Clone)]
pub struct InPlace {
    /// Hashes of space, key and value, by the hash of space and key; 0 is free.
    slots: Vec<u64>,
    hasher: RandomState,
}

impl InPlace {
    fn place(&self, space: u8, key: &[u8]) -> usize {
        self.hasher.hash_one((space, key)) as usize % SLOTS
    }

    /// What is noted of a string, if it is short.
    pub fn tag(&self, space: u8, key: &[u8], value: &[u8]) -> Option<u64> {
        (value.len() <= BYTES_MAX).then(|| self.hasher.hash_one((space, key, value)) | 1)
    }

    /// The string with this tag was made in place.
    pub fn note(&mut self, space: u8, key: &[u8], tag: Option<u64>) {
        if let Some(tag) = tag {
            self.slots.resize(SLOTS, 0);
            let at = self.place(space, key);
            self.slots[at] = tag;
        }
    }

    /// Takes over what a clone knows of a key.
    pub fn copy_from(&mut self, clone: &Self, space: u8, key: &[u8]) {
        match clone.slots.get(clone.place(space, key)) {
            Some(tag @ 1..) => self.note(space, key, Some(*tag)),
            _ => self.forget(space, key),
        }
    }

    /// A key is set anew.
    pub fn forget(&mut self, space: u8, key: &[u8]) {
        if !self.slots.is_empty() {
            let at = self.place(space, key);
            self.slots[at] = 0;
        }
    }

    /// Was this value made in place?
    pub fn has(&self, space: u8, key: &[u8], value: &[u8]) -> bool {
        let noted = self.slots.get(self.place(space, key)).copied();
        noted.is_some() && noted == self.tag(space, key, value)
    }
}
