//! A verified, decompressed data block and its layout.

use alloc::vec::Vec;
use core::ops::{Deref, Range};

use nokv_formats::block::{BlockRef, Entry, Layout, TRAILER_BYTES, find_in_prefix, split_raw_len, unseal};
use nokv_formats::{KeyRef, Malformed};

use super::compress::{self, Compression};
use super::lz4::PartialDecoder;
use crate::error::{Error, Result};
use crate::prefetch;
use crate::sync::{AtomicU8, Ordering};

/// The payload of a data block. Derefs to its bytes, which never change, so that a reader can keep the block
/// and a range in it instead of a copy of a value.
#[derive(Debug)]
pub struct Block {
    bytes: Vec<u8>,
    layout: Layout,
    /// Saturating hit counter for cache eviction.
    uses: AtomicU8,
}

/// The memory of a block besides its bytes: the struct, and the counts of its `Arc`.
const BLOCK_OVERHEAD_BYTES: usize = size_of::<Block>() + 2 * size_of::<usize>();

/// Cap on the hit counter.
const USES_MAX: u8 = 3;

/// Typical distance from an entry's start to the end of its key.
pub(super) const KEY_END_BYTES: usize = 32;

/// Where a stored block comes from.
#[derive(Clone, Copy)]
pub(crate) struct BlockOrigin<'a> {
    pub(crate) file: &'a str,
    pub(crate) uid: u128,
    pub(crate) offset: u64,
}

impl BlockOrigin<'_> {
    #[cold]
    pub(super) fn malformed(&self, malformed: Malformed) -> Error {
        Error::malformed(self.file, self.offset, malformed)
    }

    /// The codec of a block whose checksum was right.
    pub(super) fn codec(&self, tag: u8) -> Result<Compression> {
        compress::codec_of(tag, self.file)
    }
}

/// Reserves `len` bytes, rounded up to a size class so that the allocator can reuse evicted blocks' memory
/// without searching.
pub(super) fn reserve_block(bytes: &mut Vec<u8>, len: usize) {
    bytes.reserve_exact(size_class(len).saturating_sub(bytes.len()));
}

fn size_class(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 16).clamp(1, 1024))
}

/// A stored block whose checksum is right.
#[derive(Clone, Copy)]
pub(super) struct VerifiedBlock<'a> {
    codec: Compression,
    /// The payload, compressed with `codec`.
    body: &'a [u8],
    raw_len: usize,
    origin: BlockOrigin<'a>,
}

impl<'a> VerifiedBlock<'a> {
    /// Verifies the checksum of `stored`, which includes the trailer.
    #[inline]
    pub(super) fn new(stored: &'a [u8], origin: BlockOrigin<'a>) -> Result<Self> {
        let (tag, body) = unseal(stored, origin.uid, origin.offset).map_err(|m| origin.malformed(m))?;
        let codec = origin.codec(tag)?;
        let (raw_len, body) = match codec {
            Compression::None => (body.len(), body),
            _ => split_raw_len(body).map_err(|m| origin.malformed(m))?,
        };
        // Checked before anything of that length is allocated.
        if codec == Compression::Lz4 && raw_len / compress::LZ4_RATIO_MAX > body.len() {
            return Err(origin.malformed(Malformed::new(0, "compressed block")));
        }
        Ok(Self { codec, body, raw_len, origin })
    }

    /// What [`Block::memory_bytes`] will be, in a new buffer.
    pub(super) fn memory_bytes(&self) -> usize {
        size_class(self.raw_len) + BLOCK_OVERHEAD_BYTES
    }

    /// Copies or decompresses the block into `bytes`, overwriting them.
    pub(super) fn decode(self, mut bytes: Vec<u8>) -> Result<Block> {
        if self.codec == Compression::None {
            bytes.clear();
            reserve_block(&mut bytes, self.raw_len);
            bytes.extend_from_slice(self.body);
        } else if !compress::decompress(self.codec, self.body, self.raw_len, &mut bytes) {
            return Err(self.origin.malformed(Malformed::new(0, "compressed block")));
        }
        let layout = Layout::parse(&bytes).map_err(|m| self.origin.malformed(m))?;
        Ok(Block::new(bytes, layout))
    }

    /// Whether [`VerifiedBlock::decode_up_to`] can be used.
    pub(super) fn can_stop_early(&self) -> bool {
        cfg!(feature = "lz4") && self.codec == Compression::Lz4
    }

    /// Decompresses the block only as far as it holds `key`, and returns the key's first entry. The block is
    /// good only for reading that key's entries.
    pub(super) fn decode_up_to(self, key: KeyRef<'_>) -> Result<(Block, Option<Entry>)> {
        let mut decoder = PartialDecoder::new(self.body, self.raw_len);
        let prefix = find_in_prefix(&mut decoder, key).map_err(|m| self.origin.malformed(m))?;
        Ok((Block::new(decoder.into_output(), prefix.layout), prefix.entry))
    }
}

impl Block {
    fn new(bytes: Vec<u8>, layout: Layout) -> Self {
        Self { bytes, layout, uses: AtomicU8::new(0) }
    }

    /// Wraps bytes that are not a data block, so that the cache can hold them. The result must not be
    /// searched.
    pub(super) fn without_entries(bytes: Vec<u8>) -> Self {
        Self::new(bytes, Layout::NO_ENTRIES)
    }

    /// Counts a cache hit. Skips the write once saturated. Concurrent hits may count as one.
    #[inline]
    pub(super) fn note_use(&self) {
        let uses = self.uses.load(Ordering::Relaxed);
        if uses < USES_MAX {
            self.uses.store(uses + 1, Ordering::Relaxed);
        }
    }

    /// Whether it has hits left.
    pub(super) fn is_used(&self) -> bool {
        self.uses.load(Ordering::Relaxed) > 0
    }

    /// Decrements the hit counter and returns whether it was non-zero.
    pub(super) fn spend_use(&self) -> bool {
        let uses = self.uses.load(Ordering::Relaxed);
        self.uses.store(uses.saturating_sub(1), Ordering::Relaxed);
        uses > 0
    }

    /// Verifies a stored block, trailer included, and takes its bytes over.
    pub(crate) fn load(mut stored: Vec<u8>, origin: BlockOrigin<'_>) -> Result<Self> {
        if stored.len().checked_sub(TRAILER_BYTES).is_none_or(|at| stored[at] != Compression::None as u8) {
            return Self::copy(&stored, Vec::new(), origin);
        }
        let (_, body) = unseal(&stored, origin.uid, origin.offset).map_err(|m| origin.malformed(m))?;
        stored.truncate(body.len());
        let layout = Layout::parse(&stored).map_err(|m| origin.malformed(m))?;
        Ok(Self::new(stored, layout))
    }

    /// Verifies a stored block and copies or decompresses it into `bytes`, overwriting them.
    pub(super) fn copy(stored: &[u8], bytes: Vec<u8>, origin: BlockOrigin<'_>) -> Result<Self> {
        VerifiedBlock::new(stored, origin)?.decode(bytes)
    }

    /// Returns the buffer for reuse.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    #[inline]
    pub(crate) fn view(&self) -> BlockRef<'_> {
        BlockRef::new(&self.bytes, &self.layout)
    }

    #[inline]
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// [`BlockRef::find`] with prefetching.
    #[inline]
    pub(super) fn find(&self, key: KeyRef<'_>, hash: u64) -> core::result::Result<Option<Entry>, Malformed> {
        self.view().find_with_prefetch(key, hash, |runs| self.prefetch_runs(runs))
    }

    /// Prefetches one restart interval, or the first keys of several.
    #[inline]
    pub(super) fn prefetch_runs(&self, runs: Range<usize>) {
        if runs.len() == 1 {
            prefetch::bytes(self.view().run(runs.start));
        } else if !runs.is_empty() {
            self.prefetch_restart_keys();
        }
    }

    /// Prefetches what [`BlockRef::seek_restart`] reads, unless that is a small part of many keys.
    #[inline]
    pub(super) fn prefetch_restart_keys(&self) {
        if self.layout.restarts() > prefetch::KEYS_MAX {
            return;
        }
        for at in (0..self.layout.restarts()).filter_map(|run| self.view().restart(run).ok()) {
            let start = self.bytes.as_ptr().addr() + at;
            prefetch::line(start);
            prefetch::line(start + KEY_END_BYTES);
        }
    }

    /// The range of `part` within the block, if it is a subslice, such as an entry's value.
    #[inline]
    pub fn range_of(&self, part: &[u8]) -> Option<Range<usize>> {
        let start = (part.as_ptr() as usize).checked_sub(self.bytes.as_ptr() as usize)?;
        let end = start.checked_add(part.len())?;
        (end <= self.bytes.len()).then_some(start..end)
    }

    /// Bytes of memory it holds.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + BLOCK_OVERHEAD_BYTES
    }
}

impl Deref for Block {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
