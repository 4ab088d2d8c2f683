//! A static, cache-friendly search tree over sorted `u64` words.
//!
//! Each level holds the maximum of every group of eight in the level below, up to a top level of one group. A
//! search reads one group, which is one cache line, per level. All levels but the lowest fit in the CPU
//! cache.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// Words of a group.
pub(super) const GROUP: usize = 8;

/// One cache line. The last group of a level is padded with `u64::MAX`, which is never below a target.
#[derive(Debug, Clone)]
#[repr(align(64))]
struct Group([u64; GROUP]);

/// Sorted words. The default has none.
#[derive(Debug, Clone, Default)]
pub(super) struct Words {
    /// The levels from the bottom up, excluding the top.
    rows: Box<[Box<[Group]>]>,
    /// The top level, at most one group. It is unpadded, because an index may have many one-word families.
    top: Box<[u64]>,
    len: usize,
}

#[inline]
fn count_below(words: &[u64], target: u64) -> usize {
    words.iter().filter(|word| **word < target).count()
}

impl Words {
    /// Builds the tree over `words`, which must ascend.
    pub(super) fn new(mut words: Vec<u64>) -> Self {
        let mut rows = Vec::new();
        let len = words.len();
        let filled = |part: &[u64]| Group(core::array::from_fn(|i| part.get(i).copied().unwrap_or(u64::MAX)));
        while words.len() > GROUP {
            rows.push(words.chunks(GROUP).map(filled).collect());
            words = words.chunks(GROUP).filter_map(|group| group.last().copied()).collect();
        }
        Self { rows: rows.into(), top: words.into(), len }
    }

    /// How many words there are.
    #[inline]
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Word number `at`.
    #[inline]
    pub(super) fn get(&self, at: usize) -> Option<u64> {
        match self.rows.first() {
            Some(_) if at >= self.len => None,
            Some(lowest) => lowest.get(at / GROUP).map(|group| group.0[at % GROUP]),
            None => self.top.get(at).copied(),
        }
    }

    /// The index of the first word `>= target`, or the length if there is none. Before reading the lowest of
    /// several levels, it passes the group's start index to `near`, for prefetching.
    #[inline]
    pub(super) fn lower_bound(&self, target: u64, near: impl FnOnce(usize)) -> usize {
        if self.rows.is_empty() {
            return count_below(&self.top, target);
        }
        let Some((first, group)) = self.lowest_group(target) else { return self.len };
        near(first);
        first + count_below(group, target)
    }

    /// The group that [`Words::lower_bound`] reads last, and the index of its first word. It reads only the
    /// levels above. `None` if there is only the top, or all words are below `target`.
    #[inline]
    pub(super) fn lowest_group(&self, target: u64) -> Option<(usize, &[u64; GROUP])> {
        let (lowest, above) = self.rows.split_first()?;
        let mut at = count_below(&self.top, target);
        for row in above.iter().rev() {
            at = at * GROUP + count_below(&row.get(at)?.0, target);
        }
        Some((at * GROUP, &lowest.get(at)?.0))
    }

    /// The index of the first word `> target`, or the length if there is none.
    pub(super) fn upper_bound(&self, target: u64) -> usize {
        target.checked_add(1).map_or(self.len, |next| self.lower_bound(next, |_| ()))
    }

    /// Bytes of memory it holds.
    pub(super) fn memory_bytes(&self) -> usize {
        let rows: usize = self.rows.iter().map(|row| size_of_val(&**row)).sum();
        rows + size_of_val(&*self.rows) + size_of_val(&*self.top)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_a_binary_search_finds() {
        for len in [0usize, 1, 2, 7, 8, 9, 63, 64, 65, 72, 511, 512, 513, 4097] {
            // Runs of equal words, and gaps.
            let words: Vec<u64> = (0..len as u64).map(|i| i / 3 * 5 + 1).collect();
            let sorted = Words::new(words.clone());
            assert!((0..=len).all(|at| sorted.get(at) == words.get(at).copied()));
            let top = words.last().copied().unwrap_or(0) + 2;
            for target in (0..top).chain([u64::MAX]) {
                let want = words.partition_point(|word| *word < target);
                let near = |from| assert!(want == len || (from..from + GROUP).contains(&want));
                assert_eq!(sorted.lower_bound(target, near), want, "{target} of {len}");
                let behind = words.partition_point(|word| *word <= target);
                assert_eq!(sorted.upper_bound(target), behind, "{target} of {len}");
            }
        }
        assert_eq!((Words::default().lower_bound(5, |_| ()), Words::default().len()), (0, 0));
    }
}
