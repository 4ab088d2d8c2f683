//! Range deletes of one source, cut into disjoint fragments so that a lookup is one binary search.
//!
//! Invariant: fragments are sorted by (cf, start) and disjoint; the seqs of a fragment descend.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Ordering::{Equal, Greater, Less};

use nokv_formats::{CfId, KeyRef, RangeDelete, Seq};

/// A piece of key space that the same range deletes cover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fragment {
    /// Family.
    pub cf: CfId,
    /// First key covered.
    pub start: Vec<u8>,
    /// First key not covered.
    pub end: Vec<u8>,
    /// The range deletes that cover it, newest first.
    pub seqs: Vec<Seq>,
}

impl Fragment {
    fn first_key(&self) -> KeyRef<'_> {
        KeyRef::new(self.cf, &self.start)
    }

    fn end_key(&self) -> KeyRef<'_> {
        KeyRef::new(self.cf, &self.end)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.start.len() + self.end.len() + size_of_val(&*self.seqs)
    }

    /// Removes and returns the part before `key`, which lies inside.
    fn split_before(&mut self, key: &[u8]) -> Self {
        let start = core::mem::replace(&mut self.start, key.to_vec());
        Self { cf: self.cf, start, end: key.to_vec(), seqs: self.seqs.clone() }
    }
}

/// The fragments of the union of two sets.
fn overlay(a: impl Iterator<Item = Fragment>, b: impl Iterator<Item = Fragment>) -> Vec<Fragment> {
    let (mut a, mut b) = (a.peekable(), b.peekable());
    let mut all = Vec::with_capacity(a.size_hint().0 + b.size_hint().0);
    while let (Some(x), Some(y)) = (a.peek_mut(), b.peek_mut()) {
        let (piece, same_keys) = match (x.start.cmp(&y.start), x.end.cmp(&y.end)) {
            _ if x.end_key() <= y.first_key() => (a.next(), None),
            _ if y.end_key() <= x.first_key() => (b.next(), None),
            (Less, _) => (Some(x.split_before(&y.start)), None),
            (Greater, _) => (Some(y.split_before(&x.start)), None),
            (Equal, Less) => (Some(y.split_before(&x.end)), a.next()),
            (Equal, Greater) => (Some(x.split_before(&y.end)), b.next()),
            (Equal, Equal) => (a.next(), b.next()),
        };

        all.extend(piece);
        if let (Some(piece), Some(mut other)) = (all.last_mut(), same_keys) {
            if piece.seqs.len() < other.seqs.len() {
                core::mem::swap(&mut piece.seqs, &mut other.seqs);
            }
            for seq in other.seqs {
                piece.seqs.insert(piece.seqs.partition_point(|newer| *newer > seq), seq);
            }
        }
    }

    all.extend(a.chain(b));
    all
}

/// A range delete of a batch: its first key, its exclusive end, and its seq.
pub(crate) type BatchedDelete<'a> = (KeyRef<'a>, &'a [u8], Seq);

/// A set of range deletes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeSet {
    fragments: Vec<Fragment>,
    /// The sum of the fragments' memory.
    memory_bytes: usize,
    /// The total number of seqs in all fragments.
    pieces: usize,
}

impl RangeSet {
    /// An empty set.
    pub const fn new() -> Self {
        Self { fragments: Vec::new(), memory_bytes: 0, pieces: 0 }
    }

    /// The set of `deletes`.
    pub fn of<'a>(deletes: impl IntoIterator<Item = &'a RangeDelete>) -> Self {
        let mut set = Self::new();
        for delete in deletes {
            set.insert(delete.cf, &delete.start, &delete.end, delete.seq);
        }
        set
    }

    /// True when nothing is covered.
    pub fn is_empty(&self) -> bool {
        self.fragments.is_empty()
    }

    /// The fragments, in key order.
    pub fn fragments(&self) -> &[Fragment] {
        &self.fragments
    }

    /// Bytes of memory, roughly.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Adds a range delete; an empty range adds nothing.
    pub fn insert(&mut self, cf: CfId, start: &[u8], end: &[u8], seq: Seq) {
        if start < end {
            self.merge(Vec::from([Fragment {
                cf,
                start: start.to_vec(),
                end: end.to_vec(),
                seqs: [seq].to_vec(),
            }]));
        }
    }

    /// Adds the fragments of another set, in linear time.
    pub(crate) fn merge(&mut self, new: Vec<Fragment>) {
        let (Some(first), Some(last)) = (new.first(), new.last()) else { return };
        let from = self.reaching(first.first_key());
        let to = from + self.fragments[from..].partition_point(|f| f.first_key() < last.end_key());
        let old = self.fragments[from..to].iter_mut().map(|f| {
            self.memory_bytes -= f.memory_bytes();
            self.pieces -= f.seqs.len();
            core::mem::replace(f, Fragment { cf: f.cf, start: Vec::new(), end: Vec::new(), seqs: Vec::new() })
        });
        let merged = overlay(old, new.into_iter());
        self.memory_bytes += merged.iter().map(Fragment::memory_bytes).sum::<usize>();
        self.pieces += merged.iter().map(|f| f.seqs.len()).sum::<usize>();
        self.fragments.splice(from..to, merged);
    }

    /// The fragments of the range deletes of one batch. No read sees part of a batch, so each keeps only its
    /// newest seq.
    pub(crate) fn fragments_of_batch(mut deletes: Vec<BatchedDelete<'_>>) -> Vec<Fragment> {
        deletes.sort_unstable_by_key(|(start, ..)| *start);
        let mut fragments = Vec::<Fragment>::with_capacity(deletes.len());
        let mut open = BinaryHeap::new();
        let mut deletes = deletes.into_iter().peekable();

        // Sweep over the deletes in key order. The top of `open` is the newest one that may cover `at`.
        while let Some((mut at, end, seq)) = deletes.next() {
            open.push((seq, KeyRef::new(at.cf, end)));
            let next_start = deletes.peek().map(|(start, ..)| *start);
            while let Some(&(seq, end)) = open.peek()
                && Some(at) != next_start
            {
                if end <= at {
                    open.pop();
                    continue;
                }

                let end = next_start.map_or(end, |start| start.min(end));
                match fragments.last_mut().filter(|last| last.seqs == [seq]) {
                    Some(last) => last.end = end.user_key.to_vec(),
                    None => fragments.push(Fragment {
                        cf: at.cf,
                        start: at.user_key.to_vec(),
                        end: end.user_key.to_vec(),
                        seqs: [seq].to_vec(),
                    }),
                }
                at = end;
            }
        }
        fragments
    }

    /// The seqs of the range deletes that cover `key`, newest first.
    #[inline]
    pub fn covering(&self, key: KeyRef<'_>) -> &[Seq] {
        if self.fragments.is_empty() {
            return &[];
        }
        let at = self.fragments.partition_point(|f| (f.cf, f.end.as_slice()) <= (key.cf, key.user_key));
        match self.fragments.get(at) {
            Some(f) if f.cf == key.cf && f.start.as_slice() <= key.user_key => &f.seqs,
            _ => &[],
        }
    }

    /// The newest range delete up to `seq` that covers `key`.
    #[inline]
    pub fn newest_covering(&self, key: KeyRef<'_>, seq: Seq) -> Option<Seq> {
        let seqs = self.covering(key);
        seqs.get(seqs.partition_point(|s| *s > seq)).copied()
    }

    /// The index of the first fragment that ends after `key`.
    fn reaching(&self, key: KeyRef<'_>) -> usize {
        self.fragments.partition_point(|f| KeyRef::new(f.cf, &f.end) <= key)
    }

    /// The first key from `key` on that no range delete with a `wanted` seq covers.
    pub(crate) fn covered_until<'a>(
        &'a self,
        mut key: KeyRef<'a>,
        wanted: impl Fn(Seq) -> bool,
    ) -> KeyRef<'a> {
        for f in &self.fragments[self.reaching(key)..] {
            if KeyRef::new(f.cf, &f.start) > key || !f.seqs.iter().any(|seq| wanted(*seq)) {
                break;
            }
            key = KeyRef::new(f.cf, &f.end);
        }
        key
    }

    /// Is any key of `lower..upper` covered?
    pub(crate) fn overlaps(&self, lower: KeyRef<'_>, upper: Option<KeyRef<'_>>) -> bool {
        let first = self.fragments.get(self.reaching(lower));
        first.is_some_and(|f| upper.is_none_or(|upper| KeyRef::new(f.cf, &f.start) < upper))
    }

    /// Is any key of `lower..upper` covered by a range delete after `since`?
    pub(crate) fn overlaps_since(&self, lower: KeyRef<'_>, upper: KeyRef<'_>, since: Seq) -> bool {
        let reaching = self.fragments[self.reaching(lower)..].iter();
        reaching
            .take_while(|f| KeyRef::new(f.cf, &f.start) < upper)
            .any(|f| f.seqs.first().is_some_and(|newest| *newest > since))
    }

    /// The start and the end of the fragment or gap that `key` lies in; `None` where it is open.
    pub(crate) fn bounds_around(&self, key: KeyRef<'_>) -> (Option<KeyRef<'_>>, Option<KeyRef<'_>>) {
        let (before, rest) = self.fragments.split_at(self.reaching(key));
        let start = rest.first().map(|f| KeyRef::new(f.cf, &f.start));
        if start.is_some_and(|start| start <= key) {
            return (start, rest.first().map(|f| KeyRef::new(f.cf, &f.end)));
        }
        (before.last().map(|f| KeyRef::new(f.cf, &f.end)), start)
    }

    /// How many range deletes [`RangeSet::to_deletes`] returns.
    pub(crate) fn pieces(&self) -> usize {
        self.pieces
    }

    /// One range tombstone per fragment and seq.
    pub fn to_deletes(&self) -> impl Iterator<Item = RangeDelete> + '_ {
        self.fragments.iter().flat_map(|f| {
            f.seqs.iter().map(|seq| RangeDelete {
                cf: f.cf,
                start: f.start.clone(),
                end: f.end.clone(),
                seq: *seq,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_range_set_matches_a_naive_list(
            deletes in prop::collection::vec((0u32..2, 0u8..12, 0u8..12), 0..20),
        ) {
            let mut set = RangeSet::new();
            for (i, (cf, a, b)) in deletes.iter().enumerate() {
                set.insert(CfId(*cf), &[*a], &[*b], Seq(i as u64 + 1));
            }
            for pair in set.fragments().windows(2) {
                prop_assert!((pair[0].cf, &pair[0].end) <= (pair[1].cf, &pair[1].start));
            }
            for cf in 0..2 {
                for k in 0u8..12 {
                    let mut want: Vec<_> = deletes.iter().enumerate()
                        .filter(|(_, (c, a, b))| *c == cf && *a <= k && k < *b)
                        .map(|(i, _)| Seq(i as u64 + 1)).collect();
                    want.reverse();
                    prop_assert_eq!(set.covering(KeyRef::new(CfId(cf), &[k])), &want[..]);
                }
            }
            let again = RangeSet::of(&set.to_deletes().collect::<Vec<_>>());
            prop_assert_eq!(again, set);
        }

        #[test]
        fn merged_batches_read_like_single_deletes_between_batches(
            batches in prop::collection::vec(prop::collection::vec((0u32..2, prop::array::uniform1(0u8..12), prop::array::uniform1(0u8..12)), 0..8), 0..4),
        ) {
            let (mut batched, mut single) = (RangeSet::new(), RangeSet::new());
            for (first, batch) in (1..).step_by(10).zip(&batches) {
                let deletes: Vec<BatchedDelete<'_>> =
                    (first..).zip(batch).map(|(seq, (cf, a, b))| (KeyRef::new(CfId(*cf), a), &b[..], Seq(seq))).collect();
                deletes.iter().for_each(|(start, end, seq)| single.insert(start.cf, start.user_key, end, *seq));
                batched.merge(RangeSet::fragments_of_batch(deletes));
            }
            prop_assert_eq!(batched.pieces(), batched.to_deletes().count());
            for (cf, k, seq) in (0..96).map(|n| (CfId(n % 2), [(n / 2 % 12) as u8], Seq(u64::from(n / 24 * 10)))) {
                let key = KeyRef::new(cf, &k);
                prop_assert_eq!(batched.newest_covering(key, seq), single.newest_covering(key, seq));
            }
        }
    }
}
