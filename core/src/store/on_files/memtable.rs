//! The last write of each key since the last flush, sorted.
//!
//! Each entry is an allocation of its own, so a small, fragmented heap never has to find one large block.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::batch::Op;

use crate::store::batch::ENTRY_OVERHEAD_BYTES;

const HEAD_BYTES: usize = 3;

/// `has_value u8, key_len u16, key, value`
pub(super) struct Entry(Box<[u8]>);

impl Entry {
    fn key_end(&self) -> usize {
        HEAD_BYTES + usize::from(u16::from_le_bytes([self.0[1], self.0[2]]))
    }

    pub fn key(&self) -> &[u8] {
        &self.0[HEAD_BYTES..self.key_end()]
    }

    /// `None` for a delete.
    pub fn value(&self) -> Option<&[u8]> {
        (self.0[0] != 0).then(|| &self.0[self.key_end()..])
    }
}

#[derive(Default)]
pub(super) struct Memtable {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Memtable {
    /// The memory that it holds, which is also more than its entries take in a table.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| entry.key().cmp(key))
    }

    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.find(key).ok().map(|at| &self.entries[at])
    }

    /// The entries at and after `key`.
    pub fn entries_from(&self, key: &[u8]) -> &[Entry] {
        let (Ok(at) | Err(at)) = self.find(key);
        &self.entries[at..]
    }

    /// Applies a put or a delete.
    pub fn apply(&mut self, op: &Op<'_>) {
        let key = op.key.user_key;
        let [low, high] = (key.len() as u16).to_le_bytes();
        let entry = Entry([&[u8::from(op.kind.has_value()), low, high], key, op.value].concat().into());
        self.bytes += entry.0.len();
        match self.find(key) {
            Ok(at) => self.bytes -= core::mem::replace(&mut self.entries[at], entry).0.len(),
            Err(at) => {
                if self.entries.len() == self.entries.capacity() {
                    // Doubling would leave more unused than the overhead covers.
                    self.entries.reserve_exact(self.entries.len() / 8 + 16);
                }
                self.entries.insert(at, entry);
                self.bytes += ENTRY_OVERHEAD_BYTES;
            }
        }
    }
}
