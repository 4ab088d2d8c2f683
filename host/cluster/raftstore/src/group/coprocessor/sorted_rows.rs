//! A compact in-memory sorted set of rows that finds a row by its key or by its rank.
//!
//! ```text
//! entry := length u8, value, key      a row with a short value
//!        | 0xff, key                  a row whose value is not held here
//! ```
//! Entries are packed into blocks. No block is empty.

use std::ops::Range;

/// The longest value that is held with its key.
const VALUE_BYTES_MAX: usize = 32;
/// The length byte of an entry whose value is not held.
const NO_VALUE: u8 = 0xff;
/// A block with more bytes than this is split, which bounds the bytes that one write moves.
const BLOCK_BYTES_MAX: usize = 8 << 10;

/// A key, and its value if that is held.
pub(super) type Row<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    /// The offset in `bytes` at which each entry starts.
    starts: Vec<u32>,
}

impl Block {
    fn start(&self, entry: usize) -> usize {
        self.starts.get(entry).map_or(self.bytes.len(), |start| *start as usize)
    }

    fn row(&self, entry: usize) -> Row<'_> {
        let bytes = &self.bytes[self.start(entry)..self.start(entry + 1)];
        if bytes[0] == NO_VALUE {
            return (&bytes[1..], None);
        }
        let (value, key) = bytes[1..].split_at(bytes[0].into());
        (key, Some(value))
    }

    /// Returns the number of entries below `key`, and whether the next one has that key.
    fn search(&self, key: &[u8]) -> (usize, bool) {
        let (mut low, mut high) = (0, self.starts.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.row(middle).0 < key { low = middle + 1 } else { high = middle }
        }
        (low, low < self.starts.len() && self.row(low).0 == key)
    }

    fn insert(&mut self, entry: usize, (key, value): Row<'_>) {
        let value = value.filter(|value| value.len() <= VALUE_BYTES_MAX);
        let start = self.start(entry);
        let before = self.bytes.len();
        self.bytes.push(value.map_or(NO_VALUE, |value| value.len() as u8));
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.bytes.extend_from_slice(key);
        let added = self.bytes.len() - before;
        self.bytes[start..].rotate_right(added);
        for start in &mut self.starts[entry..] {
            *start += added as u32;
        }
        self.starts.insert(entry, start as u32);
    }

    fn remove(&mut self, entry: usize) {
        let removed = self.bytes.drain(self.start(entry)..self.start(entry + 1)).len();
        self.starts.remove(entry);
        for start in &mut self.starts[entry..] {
            *start -= removed as u32;
        }
        if self.bytes.len() < self.bytes.capacity() / 4 {
            self.shrink();
        }
    }

    fn split(&mut self) -> Self {
        let middle = self.starts.len() / 2;
        let offset = self.start(middle);
        let starts = self.starts.drain(middle..).map(|start| start - offset as u32).collect();
        let bytes = self.bytes.split_off(offset);
        self.shrink();
        Self { bytes, starts }
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.starts.shrink_to_fit();
    }

    const fn memory(&self) -> usize {
        2 * size_of::<Self>() + self.bytes.capacity() + self.starts.capacity() * size_of::<u32>()
    }
}

/// Rows in key order.
#[derive(Debug, Default)]
pub(super) struct SortedRows {
    blocks: Vec<Block>,
    /// The number of entries in each block. A rank is a sum over this dense array.
    counts: Vec<u32>,
    memory: usize,
}

impl SortedRows {
    /// The allocated bytes.
    pub(super) const fn memory(&self) -> usize {
        self.memory
    }

    /// Returns the block in which `key` belongs, and the result of [`Block::search`] there.
    fn search(&self, key: &[u8]) -> (usize, usize, bool) {
        let block = self.blocks.partition_point(|block| block.row(0).0 <= key).saturating_sub(1);
        let (entry, is_found) = self.blocks.get(block).map_or((0, false), |block| block.search(key));
        (block, entry, is_found)
    }

    /// Inserts or replaces a row. A long value is left out.
    pub(super) fn insert(&mut self, row: Row<'_>) {
        let (at, entry, is_found) = self.search(row.0);
        if self.blocks.is_empty() {
            self.add_block(0, Block::default());
        }
        let block = &mut self.blocks[at];
        self.memory -= block.memory();
        if is_found {
            block.remove(entry);
        }
        block.insert(entry, row);
        let second = (block.bytes.len() > BLOCK_BYTES_MAX && block.starts.len() > 1).then(|| block.split());
        self.memory += block.memory();
        self.counts[at] = block.starts.len() as u32;
        if let Some(second) = second {
            self.add_block(at + 1, second);
        }
    }

    fn add_block(&mut self, at: usize, block: Block) {
        self.memory += block.memory();
        self.counts.insert(at, block.starts.len() as u32);
        self.blocks.insert(at, block);
    }

    /// Removes the row of `key`, if there is one.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let (at, entry, true) = self.search(key) else { return };
        let block = &mut self.blocks[at];
        self.memory -= block.memory();
        if block.starts.len() == 1 {
            self.blocks.remove(at);
            self.counts.remove(at);
        } else {
            block.remove(entry);
            self.memory += block.memory();
            self.counts[at] -= 1;
        }
    }

    /// Returns the number of rows below `key`, and whether `key` has a row.
    pub(super) fn rank(&self, key: &[u8]) -> (u64, bool) {
        let (block, entry, is_found) = self.search(key);
        (u64::from(self.counts[..block].iter().sum::<u32>()) + entry as u64, is_found)
    }

    /// The key of the row that has `rank` rows below it.
    pub(super) fn key_at(&self, mut rank: u64) -> Option<&[u8]> {
        for (block, count) in self.blocks.iter().zip(&self.counts) {
            match rank.checked_sub(u64::from(*count)) {
                Some(rest) => rank = rest,
                None => return Some(block.row(rank as usize).0),
            }
        }
        None
    }

    /// The rows whose keys are in `range`.
    pub(super) fn range(&self, range: Range<&[u8]>) -> impl DoubleEndedIterator<Item = Row<'_>> + use<'_> {
        let (first, from, _) = self.search(range.start);
        let (last, to, _) = self.search(range.end);
        (first..self.blocks.len().min(last + 1)).flat_map(move |at| {
            let block = &self.blocks[at];
            let entries =
                if at == first { from } else { 0 }..if at == last { to } else { block.starts.len() };
            entries.map(|entry| block.row(entry))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn ranks_and_ranges_match_a_model_while_the_set_grows_and_empties() {
        let mut state = 1_u64;
        let mut below = |limit: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % limit
        };
        let key_of = |n: u64| n.to_string().repeat(if n.is_multiple_of(97) { 3000 } else { 20 }).into_bytes();
        let mut rows = SortedRows::default();
        let mut model = BTreeMap::new();
        for step in 0..6000 {
            let key = key_of(below(600));
            if below(6000) > step {
                let value = vec![step as u8; below(40) as usize];
                rows.insert((&key, Some(&value)));
                model.insert(key, Some(value).filter(|value| value.len() <= VALUE_BYTES_MAX));
            } else {
                rows.remove(&key);
                model.remove(&key);
            }
            let (a, b) = (key_of(below(600)), key_of(below(600)));
            let start = a.as_slice().min(&b);
            let end = a.as_slice().max(&b);
            let rank = model.range(..start.to_vec()).count();
            assert_eq!(rows.rank(start), (rank as u64, model.contains_key(start)));
            assert_eq!(rows.key_at(rank as u64), model.keys().nth(rank).map(Vec::as_slice));
            let wanted =
                model.range(start.to_vec()..end.to_vec()).map(|(key, value)| (&key[..], value.as_deref()));
            assert!(rows.range(start..end).eq(wanted.clone()));
            assert!(rows.range(start..end).rev().eq(wanted.rev()));
        }
        model.keys().for_each(|key| rows.remove(key));
        assert_eq!((rows.memory(), rows.key_at(0)), (0, None));
    }
}
