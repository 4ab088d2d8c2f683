//! Chooses which small files to merge, so that few files remain and little is rewritten.
//!
//! Suppose that a file of `u` bytes arrives again and again, and is merged into a neighbour each time. When
//! that neighbour has reached `c` bytes, the merges have cost about `c * c / u`. Once this exceeds the size
//! of the next file, it pays to merge that file too, which frees a place for a small one. With `k` files and
//! `n` arrivals, each byte is then rewritten on the order of `n^(1/k)` times.

use core::ops::Range;

/// Rewriting this many bytes costs less than creating and syncing a file.
const NEGLIGIBLE_BYTES: u64 = 16 << 10;

/// Picks two or more adjacent files to merge, with at most `limit` bytes in total. Returns their indexes in
/// `sizes`, if there are any.
pub(crate) fn neighbours_to_merge(sizes: &[u64], limit: u64) -> Option<Range<usize>> {
    let pairs = sizes.iter().zip(sizes.iter().skip(1)).enumerate();
    let (mut taken, mut step, start) =
        pairs.map(|(at, (a, b))| (a.saturating_add(*b), *a.min(b), at)).min()?;
    let mut range = start..start + 2;
    loop {
        let beside = range.start.checked_sub(1).into_iter().chain([range.end]);
        let Some((next, at)) = beside.filter_map(|at| Some((*sizes.get(at)?, at))).min() else { break };
        let pays = next <= NEGLIGIBLE_BYTES || taken.saturating_mul(taken) >= next.saturating_mul(step);
        if !pays || taken.saturating_add(next) > limit {
            break;
        }
        step = taken;
        taken = taken.saturating_add(next);
        range = range.start.min(at)..range.end.max(at + 1);
    }
    (taken <= limit).then_some(range)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn merged_neighbours_stay_within_the_size_limit() {
        assert_eq!(neighbours_to_merge(&[5], 100), None);
        assert_eq!(neighbours_to_merge(&[60, 50], 100), None);
        assert_eq!(neighbours_to_merge(&[90, 10, 20, 30, 50], 100), Some(1..4));
    }

    #[test]
    fn three_files_absorb_many_arrivals_cheaply() {
        const UNIT: u64 = 1 << 16;
        let mut files = Vec::new();
        let mut rewritten = 0;
        for arrival in core::iter::repeat_n(UNIT, 8000) {
            files.push(arrival);
            if files.len() > 3 {
                let range = neighbours_to_merge(&files, u64::MAX).unwrap();
                let merged: u64 = files.drain(range.clone()).sum();
                files.insert(range.start, merged);
                rewritten += merged / UNIT;
            }
        }
        // The cube root is 20. Merging all four files would rewrite each byte over a thousand times.
        assert!(rewritten / 8000 <= 40, "{rewritten}");
    }
}
