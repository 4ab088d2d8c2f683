//! Locates the deleted rows of a large region, so that a store can compact only the part that holds them.
//!
//! The leader samples one key for every [`SAMPLE_BYTES`] that it deletes, and reports the keys through the
//! Raft log. They are hints: without them, a store waits until the whole region is worth a compaction.

use nokv_db::core::keys::prefix_end;
use nokv_proto::Bytes;
use nokv_proto::v1::Region;

use crate::limits::SPLIT_BYTES;
use crate::region::covers;

/// The bytes of garbage that one sample stands for. This size is part of the protocol.
const SAMPLE_BYTES: u64 = 4 << 20;
const SAMPLES_MAX: usize = 512;
const PREFIX_BYTES_MAX: usize = 128;
/// A compaction rewrites whole tables on every level, so a smaller subrange is priced at this size.
const SUBRANGE_BYTES_MIN: u64 = SPLIT_BYTES;

/// A leader's samples that are not yet reported.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    pub keys: Vec<Bytes>,
    unsampled_bytes: u64,
}

impl Sampler {
    /// Counts `bytes` of garbage at `key`.
    pub fn count(&mut self, key: &[u8], bytes: u64) {
        let bytes = self.unsampled_bytes + bytes;
        self.unsampled_bytes = bytes % SAMPLE_BYTES;
        let len = (self.keys.len() + (bytes / SAMPLE_BYTES) as usize).min(SAMPLES_MAX);
        self.keys.resize_with(len, || Bytes::copy_from_slice(&key[..key.len().min(PREFIX_BYTES_MAX)]));
    }
}

/// A store's samples of one region.
#[derive(Default)]
pub(crate) struct Samples {
    keys: Vec<Bytes>,
    /// The `parts` argument of the last search, if it found no dense subrange among these keys.
    searched: Option<u64>,
}

impl Samples {
    pub fn add(&mut self, keys: Vec<Bytes>) {
        self.keys.extend(keys.into_iter().take(SAMPLES_MAX - self.keys.len()));
        self.searched = None;
    }

    /// Finds a subrange of which at least one part in `parts` is garbage, and removes its samples. Returns
    /// the size of that garbage, and the subrange.
    pub fn take_dense(
        &mut self,
        region: &Region,
        parts: u64,
        size: impl Fn(&Region) -> u64,
    ) -> Option<(u64, Region)> {
        if self.searched.replace(parts) == Some(parts) {
            return None;
        }

        self.keys.retain(|key| covers(region, key));
        self.keys.sort_unstable();

        // Try overlapping windows of consecutive samples, the largest first.
        let mut len = self.keys.len();
        while len as u64 * SAMPLE_BYTES * parts >= SUBRANGE_BYTES_MIN {
            let bytes = len as u64 * SAMPLE_BYTES;
            for first in (0..=self.keys.len() - len).step_by(len.div_ceil(4)) {
                let end = prefix_end(&self.keys[first + len - 1]).filter(|end| covers(region, end));
                let end = end.map_or_else(|| region.end.clone(), Bytes::from);
                let range =
                    Region { id: region.id, start: self.keys[first].clone(), end, ..Region::default() };
                if bytes >= size(&range) / parts {
                    let before = self.keys.len();
                    self.keys.retain(|key| !covers(&range, key));
                    self.searched = None;
                    return Some(((before - self.keys.len()) as u64 * SAMPLE_BYTES, range));
                }
            }
            len = len * 3 / 4;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deletes 1 MiB at each of `keys`, in a region of 200 keys with 10 MiB each. Returns the subrange to
    /// compact.
    fn dense(keys: impl Iterator<Item = u8>) -> Option<(u8, u8)> {
        let mut sampler = Sampler::default();
        let mut samples = Samples::default();
        keys.for_each(|key| sampler.count(&[key], 1 << 20));
        samples.add(sampler.keys);
        let size = |range: &Region| u64::from(range.end[0] - range.start[0]) * (10 << 20);
        let found = samples.take_dense(&Region::default(), 4, size);
        assert_eq!(samples.take_dense(&Region::default(), 4, size), None);
        found.map(|(_, range)| (range.start[0], range.end[0]))
    }

    #[test]
    fn take_dense_finds_only_large_and_concentrated_garbage() {
        assert_eq!(dense((50..60).flat_map(|key| [key; 8])), Some((50, 60)));
        assert_eq!(dense([7; 100].into_iter().chain([190; 8])), Some((7, 8)));
        assert_eq!(dense([7; 60].into_iter()), None, "too little");
        assert_eq!(dense(0..200), None, "too sparse");
    }
}
