//! Where in a table's key range its separated values are.
//!
//! The file records only their total. So a sample of blocks is read, once for each table, and refined where
//! neighbours differ. A denser sample follows only if the result misses the known total, which takes a few
//! large values among many small ones.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::vlog::record_len;
use nokv_formats::{KeyRef, Kind};

use super::{CursorOptions, Table};
use crate::error::Result;
use crate::sizes::{separated_bytes, share};
use crate::splitmix::mix;
use crate::sync::Arc;
use crate::vfs::Vfs;

/// The blocks of the first sample, and the most that a refinement adds.
const SAMPLED_BLOCKS: usize = 32;
/// A sample grows beyond this only to find values that outweigh the whole table.
const CHEAP_BLOCKS: usize = 512;
/// A sample may miss the total by this fraction of the table and its values.
const ERROR_SHARE: u64 = 16;
/// A profile resolves this fraction of the values.
const RESOLUTION: u64 = 1024;

#[derive(Clone, Copy, PartialEq)]
struct Point {
    block: usize,
    /// The value bytes of all blocks before it.
    bytes_before: u64,
}

/// Ascending points from block 0 to the end. The blocks between two have equal shares.
pub(super) struct ValueProfile(Vec<Point>);

impl ValueProfile {
    /// Interpolates the value bytes of some blocks, the first and the last among them.
    fn new(sample: &BTreeMap<usize, u64>) -> Self {
        let mut points = Vec::new();
        let mut total = 0u64;
        let mut gap_start = 0;
        let mut previous_bytes = 0u64;
        for (&block, &bytes) in sample {
            // Each block in the gap counts as the mean of the two samples around it.
            total += previous_bytes.midpoint(bytes) * (block - gap_start) as u64;
            points.push(Point { block, bytes_before: total });
            total += bytes;
            points.push(Point { block: block + 1, bytes_before: total });
            gap_start = block + 1;
            previous_bytes = bytes;
        }

        let step = |point: &Point| share(RESOLUTION, point.bytes_before, total);
        let ends = points.chunk_by(|a, b| step(a) == step(b)).flat_map(|run| [run[0], run[run.len() - 1]]);
        let mut points = Vec::from_iter(ends);
        points.dedup();
        Self(points)
    }

    fn total(&self) -> u64 {
        self.0.last().map_or(0, |point| point.bytes_before)
    }

    fn before(&self, block: usize) -> u64 {
        let (up_to, after) = self.0.split_at(self.0.partition_point(|point| point.block <= block));
        let (Some(low), Some(high)) = (up_to.last(), after.first()) else { return self.total() };
        let bytes = high.bytes_before - low.bytes_before;
        low.bytes_before + share(bytes, (block - low.block) as u64, (high.block - low.block) as u64)
    }
}

impl<V: Vfs> Table<V> {
    /// Whether its separated values are large enough that their distribution matters to a size estimate.
    pub(crate) fn has_many_values(&self) -> bool {
        self.value_bytes() > self.meta().file_bytes / ERROR_SHARE
    }

    /// Visits the keys of a block that have separated values, with the size of each record.
    pub(crate) fn visit_values(
        self: &Arc<Self>,
        block: usize,
        fill_cache: bool,
        visit: &mut dyn FnMut(KeyRef<'_>, u64),
    ) -> Result<()> {
        self.cursor(CursorOptions { fill_cache, read_ahead: 0 }).visit_block(block, &mut |key, entry| {
            if entry.kind == Kind::Pointer {
                visit(key, record_len(key.user_key.len(), 0) + separated_bytes(&entry));
            }
        })
    }

    /// Estimates the separated values of `blocks`.
    pub(crate) fn value_bytes_of(self: &Arc<Self>, blocks: Range<usize>) -> Result<u64> {
        let sample = || match self.sample_values() {
            // The read has reported the damage, and a size is still needed to move the data elsewhere.
            Err(error) if error.is_corrupt() => Ok(ValueProfile(Vec::new())),
            profile => profile,
        };
        let profile =
            (!blocks.is_empty() && self.has_many_values()).then(|| self.value_profile.get_or_try(sample));
        let (part, whole) = match profile.transpose()?.filter(|profile| profile.total() > 0) {
            Some(profile) => (profile.before(blocks.end) - profile.before(blocks.start), profile.total()),
            None => (blocks.len() as u64, self.blocks()? as u64),
        };
        Ok(share(self.value_bytes(), part, whole))
    }

    fn sample_values(self: &Arc<Self>) -> Result<ValueProfile> {
        let blocks = self.blocks()?;
        let mut sample = BTreeMap::new();
        let read = |block| {
            let mut sum = 0;
            self.visit_values(block, false, &mut |_, bytes| sum += bytes).map(|()| sum)
        };

        let mut stride = blocks.div_ceil(SAMPLED_BLOCKS);
        loop {
            let irregular = (0..blocks).step_by(stride).map(|at| at + mix(at as u64) as usize % stride);
            let wanted = Vec::from_iter(
                irregular.chain([0, blocks - 1]).filter(|at| *at < blocks && !sample.contains_key(at)),
            );
            for block in &wanted {
                self.start_read(*block..block + 1)?;
            }
            for block in wanted {
                sample.insert(block, read(block)?);
            }

            // Refine where the interpolation is least certain: between distant neighbours that differ much.
            for _ in 0..SAMPLED_BLOCKS {
                let gaps = sample.iter().zip(sample.iter().skip(1));
                let worst =
                    gaps.map(|((a, x), (b, y))| (x.abs_diff(*y) * (b - a - 1) as u64, a.midpoint(*b))).max();
                let Some((_, block)) = worst.filter(|(error, _)| *error > self.value_bytes() / RESOLUTION)
                else {
                    break;
                };
                sample.insert(block, read(block)?);
            }

            let profile = ValueProfile::new(&sample);
            let missed = profile.total().abs_diff(self.value_bytes());
            let is_dear = sample.len() >= CHEAP_BLOCKS && missed <= self.meta().file_bytes;
            let stored_bytes = self.meta().file_bytes.saturating_add(self.value_bytes());
            if stride == 1 || is_dear || missed <= stored_bytes / ERROR_SHARE {
                return Ok(profile);
            }
            stride = stride.div_ceil(4);
        }
    }
}
