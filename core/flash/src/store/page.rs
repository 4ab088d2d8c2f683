//! Sorts a leaf in bounded memory. A page replays the leaf's operations, and keeps the lowest keys that fit.
//! The others need another pass. `entry := key_len u16, value_len u32, key, value`

use alloc::vec::Vec;

use super::ops::Op;
use super::{Fault, Outcome, copy, reserve};
use crate::format::number;

const HEAD_BYTES: usize = 6;

/// The first entry of `bytes`, and its length.
pub(super) fn entry(bytes: &[u8]) -> Option<(&[u8], &[u8], usize)> {
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let (key, rest) = rest.split_at(number(&head[..2]) as usize);
    let value = &rest[..number(&head[2..]) as usize];
    Some((key, value, HEAD_BYTES + key.len() + value.len()))
}

/// A sorted buffer with the lowest keys of a leaf that fit. It never reallocates its entries.
pub(super) struct Page {
    /// Entries in key order.
    pub bytes: Vec<u8>,
    starts: Vec<u32>,
    /// The page has all keys below this one.
    pub limit: Option<Vec<u8>>,
}

impl Page {
    /// A page that takes `bytes` of heap, of which an entry can have 7/8.
    pub fn new(bytes: usize, limit: Option<Vec<u8>>) -> Outcome<Self> {
        let mut page = Self { bytes: Vec::new(), starts: Vec::new(), limit };
        reserve(&mut page.bytes, bytes / 8 * 7, bytes)?;
        reserve(&mut page.starts, bytes / 32, bytes)?;
        Ok(page)
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.limit.as_deref().is_none_or(|limit| key < limit)
    }

    fn start(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.bytes.len(), |start| *start as usize)
    }

    fn key(&self, start: usize) -> &[u8] {
        entry(&self.bytes[start..]).map_or(&[], |(key, ..)| key)
    }

    /// Applies an operation on a key that the page covers.
    pub fn apply(&mut self, (key, value): Op<'_>) -> Outcome<()> {
        let found = self.starts.binary_search_by(|start| self.key(*start as usize).cmp(key));
        let (Ok(index) | Err(index)) = found;
        let at = self.start(index);

        if found.is_ok() {
            let len = self.start(index + 1) - at;
            self.bytes.drain(at..at + len);
            self.starts.remove(index);
            for start in &mut self.starts[index..] {
                *start -= len as u32;
            }
        }

        // The old entry is gone, which completes a delete.
        let Some(value) = value else { return Ok(()) };
        let len = HEAD_BYTES + key.len() + value.len();

        // Evict the highest keys until the entry fits. Lowering the limit leaves them for another pass.
        while self.bytes.len() + len > self.bytes.capacity() || self.starts.len() == self.starts.capacity() {
            match self.starts.len() {
                0 => return Err(Fault::NoMemory),
                count if count == index => return copy(key).map(|key| self.limit = Some(key)),
                count => {
                    let last = self.start(count - 1);
                    self.limit = Some(copy(self.key(last))?);
                    self.bytes.truncate(last);
                    self.starts.pop();
                }
            }
        }

        let end = self.bytes.len();
        let mut to = at;
        self.bytes.resize(end + len, 0);
        self.bytes.copy_within(at..end, at + len);
        for part in [&(key.len() as u16).to_le_bytes()[..], &(value.len() as u32).to_le_bytes(), key, value] {
            self.bytes[to..to + part.len()].copy_from_slice(part);
            to += part.len();
        }

        for start in &mut self.starts[index..] {
            *start += len as u32;
        }
        self.starts.insert(index, at as u32);
        Ok(())
    }
}
