//! Fills the block cache for new tables before they are installed, so that a flush or compaction does not
//! turn cache hits into misses.
//!
//! Warming is optional work. It stops at the first block that cannot be read; the read that needs that block
//! reports the error.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::KeyBuf;

use super::cache::Eviction;
use super::index::IndexReader;
use super::open::Table;
use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::vfs::Vfs;

/// A hot block whose keys are spread over more output blocks than this does not show which of them are hot.
const SPREAD_BLOCKS_MAX: usize = 4;
/// One table warms at most this fraction of the cache.
const CACHE_SHARE: usize = 4;
/// With fewer point reads since the last flush, a flushed table is not even opened.
const FLUSH_READS_MIN: u64 = 1024;
/// Blocks that are read with one call.
const READ_BLOCKS_MAX: usize = 16;
/// Runs of blocks whose reads start together.
const OVERLAPPED_SPANS: usize = 64;

impl<V: Vfs> Table<V> {
    /// Caches the blocks of a flushed table in free cache space, if there were more `reads` since the last
    /// flush than it has blocks. Reading all blocks then costs less than the misses would.
    pub(crate) fn warm_after_flush(&self, reads: u64) {
        if reads >= FLUSH_READS_MIN
            && self.shared.cache.capacity() > 0
            && self.filter_from(ReadTier::Disk).is_ok()
            && let Ok(blocks) = self.blocks()
            && reads > blocks as u64
        {
            let _ = self.warm(core::iter::once(0..blocks), Eviction::Forbidden);
        }
    }

    /// Caches the blocks of this compaction output that replace the hot blocks of `inputs`.
    pub(crate) fn warm_after_merge(&self, inputs: &[Arc<Self>]) {
        let props = &self.meta().props;
        let mut hot =
            inputs.iter().flat_map(|input| input.hot_ranges(&props.smallest, &props.largest)).peekable();
        if hot.peek().is_none() {
            return;
        }

        let Ok(open) = self.filter_from(ReadTier::Disk).and_then(|_| self.open(ReadTier::Disk)) else {
            return;
        };
        let mut reader = IndexReader::new(ReadTier::Disk, false);
        let mut find = |key: KeyBuf| reader.find(&open, key.as_ref()).ok();
        let mut spans: Vec<Range<usize>> = hot
            .map_while(|(low, high)| Some(find(low)?..(find(high)? + 1).min(open.index.blocks())))
            .filter(|span| (1..=SPREAD_BLOCKS_MAX).contains(&span.len()))
            .collect();

        spans.sort_unstable_by_key(|span| span.start);
        spans.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });

        // When memory is short, the output has left the page cache again.
        let spans = spans.chunks(OVERLAPPED_SPANS).map_while(|spans| {
            spans.iter().try_for_each(|span| self.start_read(span.clone())).ok().map(|()| spans)
        });
        let _ = self.warm(spans.flatten().cloned(), Eviction::Allowed);
    }

    /// The key bounds of each cached block that has had a hit and may hold keys of `low..=high`.
    fn hot_ranges(&self, low: &KeyBuf, high: &KeyBuf) -> Vec<(KeyBuf, KeyBuf)> {
        let Some(loaded) = self.loaded.get() else { return Vec::new() };
        let props = &self.meta().props;
        if props.largest < *low || props.smallest > *high {
            return Vec::new();
        }
        let mut hot = Vec::new();
        for (before, partition) in loaded.index.resident() {
            let is_hot =
                |i: &usize| partition.slot(*i).and_then(|slot| slot.get()).is_some_and(|b| b.is_used());
            let bounds = |i: usize| {
                let low = match i {
                    0 => props.smallest.clone(),
                    _ if i == partition.first => before.clone()?,
                    _ => partition.key_behind(i - 1)?,
                };
                Some((low, partition.key_behind(i)?)).filter(|(low, _)| low <= high)
            };
            let blocks = partition.find(low.as_ref())..=partition.find(high.as_ref());
            hot.extend(blocks.filter(is_hot).filter_map(bounds));
        }
        hot
    }

    fn warm(&self, spans: impl Iterator<Item = Range<usize>>, eviction: Eviction) -> Result<()> {
        let open = self.open(ReadTier::Disk)?;
        let mut reader = IndexReader::new(ReadTier::Disk, true);
        let mut bytes_left = self.shared.cache.capacity() / CACHE_SHARE;

        for mut span in spans {
            while !span.is_empty() {
                let partition = reader.of_block(&open, span.start)?;
                let numbers =
                    span.start..span.end.min(span.start + READ_BLOCKS_MAX).min(partition.blocks().end);
                span.start = numbers.end;
                let Some(run) = self.read_run(&partition, numbers.clone(), ReadTier::Disk)? else {
                    continue;
                };

                for number in numbers {
                    let block = self.decode_from(&partition, &run, number)?;
                    let Some(left) = bytes_left.checked_sub(block.memory_bytes()) else { return Ok(()) };
                    bytes_left = left;
                    if !self.shared.cache.add(&partition.cached, number - partition.first, block, eviction) {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}
