//! Index of a table: which data block may hold a key.
//!
//! ```text
//! index     := blocks varint, common_len varint, common, block *
//! block     := stored_len << 1 | continues (varint), rest_len varint, rest
//! separator := common, rest
//! ```
//! The data blocks are contiguous from offset 0; `stored_len` includes the trailer. `continues` says
//! that the first key of the block is the last key of the block before.
//!
//! Separators are byte strings of the form `family (u32, big-endian), user key bytes`, cut short: the order
//! of such strings is the order of keys. The separator of a block is at or above its last key and below the
//! first key of the next block, or equal to both if that block continues the key. `common` is what all of
//! them begin with. A key's block is the first one whose separator is at or above the key.
//!
//! In memory, separators are grouped by family. A search compares the eight big-endian bytes after the
//! family's common prefix. Many separators with equal bytes there, as under one of several key prefixes, form
//! a nested run with a prefix of its own. Only the remaining ties compare whole separators.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use super::words::{GROUP, Words};
use crate::block::{TRAILER_BYTES, common_prefix};
use crate::bytes::{Malformed, Reader};
use crate::key::{CfId, KEY_BYTES_MAX, KeyBuf, KeyRef};
use crate::varint;

/// A family and a key as one string.
fn joined(key: KeyRef<'_>, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(&key.cf.0.to_be_bytes());
    out.extend_from_slice(key.user_key);
}

/// Up to eight bytes, big-endian, padded with zeros.
#[inline]
fn word(bytes: &[u8]) -> u64 {
    match bytes.first_chunk::<8>() {
        Some(word) => u64::from_be_bytes(*word),
        None => bytes.iter().zip((0..8).rev()).fold(0, |word, (b, i)| word | u64::from(*b) << (8 * i)),
    }
}

/// Shortens `a` to a string `s` with `a <= s < b`, given `a < b`.
fn shorten(a: &mut Vec<u8>, b: &[u8]) {
    let at = common_prefix(a, b);
    let (Some(x), Some(y)) = (a.get(at).copied(), b.get(at).copied()) else { return };
    if x.checked_add(1).is_some_and(|up| up < y) {
        a.truncate(at + 1);
        a[at] = x + 1;
        return;
    }
    // x + 1 == y: anything that begins like `a` up to here stays below `b`.
    if let Some(up) = (at + 1..a.len()).find(|i| a[*i] != u8::MAX)
        && up + 1 < a.len()
    {
        a.truncate(up + 1);
        a[up] += 1;
    }
}

/// Builds a table index, one block at a time.
#[derive(Debug, Default)]
pub struct IndexBuilder {
    lens: Vec<u64>,
    ends: Vec<usize>,
    separators: Vec<u8>,
    last: Vec<u8>,
    next: Vec<u8>,
}

impl IndexBuilder {
    /// Records a written block of `stored_len` bytes, trailer included, whose last key is `last`.
    pub fn block(&mut self, stored_len: u64, continues: bool, last: KeyRef<'_>) {
        debug_assert!(self.lens.len() == self.ends.len());
        self.lens.push(stored_len << 1 | u64::from(continues));
        joined(last, &mut self.last);
    }

    /// Sets the separator of the last block, given the first key of the block that follows.
    pub fn next_key(&mut self, key: KeyRef<'_>) {
        joined(key, &mut self.next);
        if self.last != self.next {
            shorten(&mut self.last, &self.next);
        }
        self.separator();
    }

    fn separator(&mut self) {
        self.separators.extend_from_slice(&self.last);
        self.ends.push(self.separators.len());
    }

    /// The approximate size of the index so far.
    pub fn bytes(&self) -> usize {
        self.separators.len() + 4 * self.lens.len()
    }

    /// Appends the stored form.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        if self.ends.len() < self.lens.len() {
            self.separator();
        }
        assert!(self.ends.len() == self.lens.len());
        let starts = core::iter::once(0).chain(self.ends.iter().copied());
        let all: Vec<&[u8]> = starts.zip(&self.ends).map(|(a, b)| &self.separators[a..*b]).collect();
        let common = match (all.first(), all.last()) {
            (Some(first), Some(last)) => common_prefix(first, last),
            _ => 0,
        };
        varint::encode(all.len() as u64, out);
        varint::encode(common as u64, out);
        out.extend_from_slice(all.first().map_or(&[], |first| &first[..common]));
        for (len, separator) in self.lens.iter().zip(&all) {
            varint::encode(*len, out);
            varint::encode((separator.len() - common) as u64, out);
            out.extend_from_slice(&separator[common..]);
        }
    }
}

/// A position in the stored form of an index. It searches linearly and needs no memory, unlike [`Index`].
#[derive(Debug, Clone)]
pub struct IndexWalk {
    common: Range<usize>,
    /// Where the next block's entry starts in the index.
    at: usize,
    /// The part of the file that holds the remaining blocks.
    blocks: Range<u64>,
}

impl IndexWalk {
    /// Starts before the first block of the index `bytes`. The blocks end at `blocks_end`.
    pub fn new(bytes: &[u8], blocks_end: u64) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        r.varint("count of blocks")?;
        let common_len = r.prefixed("common prefix")?.len();
        Ok(Self { common: r.offset() - common_len..r.offset(), at: r.offset(), blocks: 0..blocks_end })
    }

    /// Moves past the next block that may hold `key` or a later one, and returns its range in the file.
    /// `bytes` is the same index in every call.
    pub fn next_block(&mut self, bytes: &[u8], key: KeyRef<'_>) -> Result<Option<Range<u64>>, Malformed> {
        let common = bytes.get(self.common.clone()).unwrap_or_default();
        let mut r = Reader::new(bytes);
        r.take(self.at, "entry of the index")?;
        while !self.blocks.is_empty() {
            let len = r.varint("length of a block")? >> 1;
            let rest = r.prefixed("separator")?;
            if len <= TRAILER_BYTES as u64 || len > self.blocks.end - self.blocks.start {
                return Err(Malformed::new(self.at, "length of a block"));
            }
            self.at = r.offset();
            self.blocks.start += len;
            if common.iter().chain(rest).ge(key.cf.0.to_be_bytes().iter().chain(key.user_key)) {
                return Ok(Some(self.blocks.start - len..self.blocks.start));
            }
        }
        r.finish("end of the index")?;
        Ok(None)
    }
}

/// An index in memory.
#[derive(Debug, Clone, Default)]
pub struct Index {
    common: Vec<u8>,
    /// Separators by family, in order.
    runs: Vec<Run>,
    /// End of each separator in `rests`.
    ends: Vec<u32>,
    /// Separators without `common`.
    rests: Vec<u8>,
    /// Start of each block in the file, and the end of the last.
    offsets: Vec<u64>,
    /// One bit for each block: whether its first key is the last key of the block before.
    continues: Vec<u64>,
}

/// The separators of one family. Keys within a family often share a prefix, unlike keys across families.
#[derive(Debug, Clone)]
struct Run {
    /// The family id and how many of its four bytes are present. A separator shorter than four bytes forms
    /// its own run. These pairs sort like the bytes.
    family: (u32, usize),
    /// Number of the first separator.
    start: usize,
    /// The common prefix of the run's user keys.
    common: Vec<u8>,
    /// The offset, after [`Index::common`], at which the separators first differ.
    skip: usize,
    /// The eight bytes of each separator from `skip` on.
    words: Words,
    /// The long stretches of equal words, in order. Their `common` continues this one.
    nested: Box<[Self]>,
}

/// The fewest separators with equal words that form a nested run. Fewer are as quick to search by whole
/// separators.
const NESTED_SEPARATORS_MIN: usize = 32;
const NESTED_DEPTH_MAX: u32 = 2;

impl Run {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.common.capacity()
            + self.words.memory_bytes()
            + self.nested.iter().map(Self::memory_bytes).sum::<usize>()
    }
}

impl Index {
    /// Reads the stored form; `bytes` must be exactly that long, and the blocks end at `blocks_end`.
    pub fn decode(bytes: &[u8], blocks_end: u64) -> Result<Self, Malformed> {
        Ok(Self::decode_grouped(bytes, blocks_end, 1, &mut |_| ())?.0)
    }

    /// Decodes an index in which each `group` consecutive blocks count as one, and returns it with the real
    /// number of blocks. `starts` gets the offset in `bytes` of each group's first entry.
    pub(super) fn decode_grouped(
        bytes: &[u8],
        blocks_end: u64,
        group: usize,
        starts: &mut dyn FnMut(usize),
    ) -> Result<(Self, usize), Malformed> {
        let mut r = Reader::new(bytes);
        let blocks = r.varint("count of blocks")?;
        let common = r.prefixed("common prefix")?;
        if blocks > r.remaining() as u64 / 2 || bytes.len() as u64 > u64::from(u32::MAX) {
            return Err(r.malformed("count of blocks"));
        }
        let blocks = blocks as usize;
        Ok((Self::decode_entries(r, common, blocks, 0..blocks_end, group, starts)?, blocks))
    }

    /// Decodes the `blocks` entries of group `n` of this grouped index.
    pub(super) fn decode_group(&self, n: usize, bytes: &[u8], blocks: usize) -> Result<Self, Malformed> {
        let (start, len) = self.block(n).ok_or(Malformed::new(0, "partition of the index"))?;
        Self::decode_entries(Reader::new(bytes), &self.common, blocks, start..start + len, 1, &mut |_| ())
    }

    /// Decodes the entries of `blocks` blocks that fill `extent` of the file.
    fn decode_entries(
        mut r: Reader<'_>,
        common: &[u8],
        blocks: usize,
        extent: Range<u64>,
        group: usize,
        starts: &mut dyn FnMut(usize),
    ) -> Result<Self, Malformed> {
        let groups = blocks.div_ceil(group);
        let mut index = Self {
            common: common.to_vec(),
            runs: Vec::new(),
            ends: Vec::with_capacity(groups),
            rests: Vec::with_capacity(r.remaining().saturating_sub(2 * blocks) / group),
            offsets: Vec::with_capacity(groups + 1),
            continues: alloc::vec![0; groups.div_ceil(64)],
        };

        let mut offset: u64 = extent.start;
        let mut last: &[u8] = &[];
        index.offsets.push(offset);
        for n in 0..groups {
            starts(r.offset());
            for i in 0..group.min(blocks - n * group) {
                let at = r.offset();
                let len = r.varint("length of a block")?;
                let rest = r.prefixed("separator")?;
                if len >> 1 <= TRAILER_BYTES as u64 || len >> 1 > extent.end - offset {
                    return Err(Malformed::new(at, "length of a block"));
                }
                if common.len() + rest.len() > 4 + KEY_BYTES_MAX {
                    return Err(Malformed::new(at, "separator of at most the longest key"));
                }
                if last > rest {
                    return Err(Malformed::new(at, "separators in order"));
                }
                if len & 1 != 0 && offset == 0 {
                    return Err(Malformed::new(at, "first block without a key before it"));
                }

                if i == 0 {
                    index.continues[n / 64] |= (len & 1) << (n % 64);
                }
                offset += len >> 1;
                last = rest;
            }

            // A group is represented by the separator of its last block.
            index.rests.extend_from_slice(last);
            index.ends.push(index.rests.len() as u32);
            index.offsets.push(offset);
        }

        r.finish("end of the index")?;
        if offset != extent.end {
            return Err(r.malformed("blocks up to the filter"));
        }

        index.rests.shrink_to_fit();
        index.runs = index.runs();
        Ok(index)
    }

    fn runs(&self) -> Vec<Run> {
        let mut runs = Vec::with_capacity(1);
        let mut start = 0;
        while start < self.blocks() {
            let first = self.separator(start);
            let head = first.get(..4).unwrap_or(&first);
            let mut family = [0; 4];
            family[..head.len()].copy_from_slice(head);
            // The bytes of the family id that are not in `common`. Every suffix of this family starts with
            // them.
            let left = head.get(self.common.len()..).unwrap_or_default();
            let same = |i: &usize| head.len() == 4 && self.rest(*i).starts_with(left);
            let end = (start + 1..self.blocks()).find(|i| !same(i)).unwrap_or(self.blocks());
            // Separators are sorted, so the common prefix of the first and last is common to all.
            let shared = common_prefix(&first, &self.separator(end - 1));
            // All share `self.common`, so it is not longer.
            let skip = shared.saturating_sub(self.common.len());
            let common = first.get(4..shared).unwrap_or_default();
            runs.push(self.run((u32::from_be_bytes(family), head.len()), start..end, common, skip, 0));
            start = end;
        }
        runs
    }

    fn run(&self, family: (u32, usize), range: Range<usize>, common: &[u8], skip: usize, depth: u32) -> Run {
        let tail = |i: usize| self.rest(i).get(skip..).unwrap_or_default();
        let words: Vec<u64> = range.clone().map(|i| word(tail(i))).collect();
        let mut nested = Vec::new();
        let mut start = range.start;
        for ties in words.chunk_by(u64::eq).take_while(|_| depth < NESTED_DEPTH_MAX) {
            let end = start + ties.len();
            if ties.len() >= NESTED_SEPARATORS_MIN
                && let shared @ 1.. = common_prefix(tail(start), tail(end - 1))
            {
                nested.push(self.run(family, start..end, &tail(start)[..shared], skip + shared, depth + 1));
            }
            start = end;
        }
        Run {
            family,
            start: range.start,
            common: common.to_vec(),
            skip,
            words: Words::new(words),
            nested: nested.into(),
        }
    }

    #[inline]
    fn rest(&self, i: usize) -> &[u8] {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        &self.rests[start..self.ends[i] as usize]
    }

    fn separator(&self, i: usize) -> Vec<u8> {
        [&self.common, self.rest(i)].concat()
    }

    /// A key at or above the last key of block `i`, and not above the first key of the next. `None` past the
    /// last block, or if the separator is shorter than a family id, which can happen between families.
    pub fn key_behind(&self, i: usize) -> Option<KeyBuf> {
        let separator = if i < self.blocks() { self.separator(i) } else { return None };
        let (family, user_key) = separator.split_first_chunk::<4>()?;
        Some(KeyBuf { cf: CfId(u32::from_be_bytes(*family)), user_key: user_key.to_vec() })
    }

    /// How many data blocks there are.
    #[inline]
    pub fn blocks(&self) -> usize {
        self.ends.len()
    }

    /// Offset and stored length, trailer included, of block `i`.
    #[inline]
    pub fn block(&self, i: usize) -> Option<(u64, u64)> {
        let start = *self.offsets.get(i)?;
        Some((start, *self.offsets.get(i + 1)? - start))
    }

    /// Is the first key of block `i` the last one of the block before? False after the last block.
    #[inline]
    pub fn continues(&self, i: usize) -> bool {
        self.continues.get(i / 64).is_some_and(|bits| bits >> (i % 64) & 1 != 0)
    }

    /// The first block that may hold `key` or a later one; `blocks()` if there is none.
    #[inline]
    pub fn find(&self, key: KeyRef<'_>) -> usize {
        self.find_with_prefetch(key, |_| ())
    }

    /// Finds a block like [`Index::find`]. Before the last step it may pass the likely block numbers to
    /// `near`, for prefetching.
    #[inline]
    pub fn find_with_prefetch(&self, key: KeyRef<'_>, near: impl FnOnce(Range<usize>)) -> usize {
        let family = (key.cf.0, 4);
        let run = self.runs.partition_point(|run| run.family < family);
        let Some(run) = self.runs.get(run) else { return self.blocks() };
        if run.family != family {
            return run.start;
        }
        self.find_in(run, key.user_key, near)
    }

    /// The part of the index that a search for `key` will probably miss in the CPU cache, for prefetching.
    /// For a key of another family or prefix, it is merely useless.
    #[inline]
    pub fn words_near(&self, key: KeyRef<'_>) -> Option<&[u64]> {
        let family = (key.cf.0, 4);
        let run = self.runs.get(self.runs.partition_point(|run| run.family < family))?;
        let (_, words) = run.words.lowest_group(word(key.user_key.get(run.common.len()..)?))?;
        Some(words)
    }

    #[inline(never)]
    fn find_nested(&self, run: &Run, key: &[u8]) -> usize {
        self.find_in(run, key, |_| ())
    }

    /// Searches a run. `key` lacks the prefixes of the runs around it.
    #[inline]
    fn find_in(&self, run: &Run, key: &[u8], near: impl FnOnce(Range<usize>)) -> usize {
        let rest = match key.split_at_checked(run.common.len()) {
            Some((head, rest)) if head == run.common => rest,
            _ if key < &run.common[..] => return run.start,
            _ => return run.start + run.words.len(),
        };

        let target = word(rest);
        // Equal words are ambiguous because of zero padding and longer shared prefixes, so compare whole
        // separators.
        let mut from = run.words.lower_bound(target, |at| near(run.start + at..run.start + at + GROUP));
        let mut to = match run.words.get(from) {
            Some(word) if word == target => {
                match run.nested.binary_search_by_key(&(run.start + from), |nested| nested.start) {
                    Ok(at) => return self.find_nested(&run.nested[at], rest),
                    Err(_) => run.words.upper_bound(target),
                }
            }
            _ => from,
        };

        while from < to {
            let middle = from.midpoint(to);
            if self.rest(run.start + middle).get(run.skip..).unwrap_or_default() < rest {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        run.start + from
    }

    /// Bytes of memory it holds.
    pub fn memory_bytes(&self) -> usize {
        self.common.capacity()
            + self.rests.capacity()
            + self.runs.iter().map(Run::memory_bytes).sum::<usize>()
            + 8 * (self.offsets.capacity() + self.continues.capacity())
            + 4 * self.ends.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::CfId;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = (u32, Vec<u8>)> {
        let byte = prop_oneof![Just(0u8), Just(1), Just(2), Just(0xfe), Just(0xff), any::<u8>()];
        let cf = prop_oneof![3 => Just(0u32), 1 => 0u32..3, 1 => any::<u32>()];
        (cf, prop::collection::vec(byte, 0..14))
    }

    fn as_ref(key: &(u32, Vec<u8>)) -> KeyRef<'_> {
        KeyRef::new(CfId(key.0), &key.1)
    }

    proptest! {
        #[test]
        fn a_key_is_found_in_its_block(
            keys in prop::collection::btree_set(key(), 1..60),
            prefix: Vec<u8>,
            sizes in prop::collection::vec(1usize..4, 60),
            probes in prop::collection::vec(key(), 20),
        ) {
            let with = |(cf, k): &(u32, Vec<u8>)| (*cf, [&prefix[..], k].concat());
            let keys: Vec<_> = keys.iter().map(with).collect();
            let mut blocks: Vec<&[(u32, Vec<u8>)]> = Vec::new();
            let mut left = &keys[..];
            for size in sizes {
                let (block, rest) = left.split_at(size.min(left.len()));
                if !block.is_empty() { blocks.push(block) }
                left = rest;
            }
            let mut builder = IndexBuilder::default();
            for (i, block) in blocks.iter().enumerate() {
                if i > 0 { builder.next_key(as_ref(&block[0])) }
                builder.block(100, false, as_ref(block.last().unwrap()));
            }
            let mut out = Vec::new();
            builder.finish(&mut out);
            let index = Index::decode(&out, 100 * blocks.len() as u64).unwrap();
            for (i, block) in blocks.iter().enumerate() {
                for key in *block {
                    prop_assert_eq!(index.find(as_ref(key)), i);
                }
                prop_assert_eq!(index.block(i), Some((100 * i as u64, 100)));
            }
            for probe in probes.iter().map(with).chain(probes.iter().cloned()) {
                // The block found must not be behind the first key at or above the probe, nor more than one
                // before it.
                let first = blocks.iter().position(|b| b.last().unwrap() >= &probe).unwrap_or(blocks.len());
                let found = index.find(as_ref(&probe));
                prop_assert!(found <= first && first <= found + 1, "{} {}", found, first);
            }
        }

        #[test]
        fn shortened_separators_lie_between(a: Vec<u8>, b: Vec<u8>) {
            prop_assume!(a != b);
            let (a, b) = if a < b { (a, b) } else { (b, a) };
            let mut s = a.clone();
            shorten(&mut s, &b);
            prop_assert!(a <= s && s < b && s.len() <= a.len());
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>, end: u64, probe in key()) {
            if let Ok(index) = Index::decode(&bytes, end) {
                prop_assert!(index.find(as_ref(&probe)) <= index.blocks());
            }
        }
    }

    #[test]
    fn a_key_that_straddles_blocks_is_found_in_the_first() {
        let mut builder = IndexBuilder::default();
        let key = KeyRef::new(CfId(7), b"many versions");
        builder.block(10, false, key);
        builder.next_key(key);
        builder.block(10, true, key);
        builder.next_key(key);
        builder.block(10, true, KeyRef::new(CfId(7), b"z"));
        let mut out = Vec::new();
        builder.finish(&mut out);
        let index = Index::decode(&out, 30).unwrap();
        assert_eq!(index.find(key), 0);
        assert_eq!(index.find(KeyRef::new(CfId(7), b"many versionsa")), 2);
        assert_eq!(index.find(KeyRef::new(CfId(8), b"")), 3);
        assert!(!index.continues(0) && index.continues(1) && index.continues(2) && !index.continues(3));
    }

    #[test]
    fn find_under_several_long_prefixes_equals_a_linear_search() {
        let names =
            ["cart:0000000:", "user:profile:de:0000000", "user:profile:fr:0000000", "z\0\0\0\0\0\0\0\0"];
        let keys: Vec<Vec<u8>> = names
            .iter()
            .flat_map(|name| (100..150).map(move |n| alloc::format!("{name}{n}").into_bytes()))
            .collect();
        let mut builder = IndexBuilder::default();
        let mut stored = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            if at > 0 {
                builder.next_key(KeyRef::new(CfId(0), key));
            }
            builder.block(100, false, KeyRef::new(CfId(0), key));
        }
        builder.finish(&mut stored);
        let index = Index::decode(&stored, 100 * keys.len() as u64).unwrap();
        assert_eq!(Vec::from_iter(index.runs[0].nested.iter().map(|run| run.nested.len())), [0, 2, 0]);
        let separators = Vec::from_iter((0..index.blocks()).map(|at| index.separator(at)));
        for head in keys.iter().flat_map(|key| (0..=key.len()).map(|len| &key[..len])) {
            for probe in [&[][..], &[0], &[255]].map(|tail| [head, tail].concat()) {
                let expected = separators.iter().take_while(|separator| separator[4..] < probe[..]).count();
                assert_eq!(index.find(KeyRef::new(CfId(0), &probe)), expected, "{probe:?}");
            }
        }
    }
}
