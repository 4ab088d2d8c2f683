//! A merge of cursors over the keys of several sources, newest source first.
//!
//! For each key, it exposes the sources that hold it, newest first. It merges keys only; `resolve` decides which
//! entry is visible.
//!
//! Invariants
//! 1. `at` holds the sources positioned on the current key, ascending. All other valid sources are in `heap`, past
//!    that key in the direction of travel.
//! 2. The heap orders by key in the direction of travel, then by source number.

use alloc::vec::Vec;
use core::cmp::Ordering;

use nokv_formats::{CfId, KeyRef, Seq};

use crate::cursor::Cursor;
use crate::error::Result;

#[allow(deprecated, reason = "keeps the former path")]
pub use crate::compat::Room;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

/// A heap item: the first bytes of a source's key decide most comparisons.
#[derive(Debug, Clone, Copy)]
struct Slot {
    cf: CfId,
    source: u32,
    prefix: u128,
}

/// The first sixteen bytes of a key, big-endian and zero-padded. Distinct prefixes order as their keys do. Eight
/// bytes are too few, since adjacent keys share long prefixes.
#[inline]
fn prefix_of(key: &[u8]) -> u128 {
    match key.first_chunk::<16>() {
        Some(bytes) => u128::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 16];
            bytes[..key.len()].copy_from_slice(key);
            u128::from_be_bytes(bytes)
        }
    }
}

/// See [`MergeCursor::run`].
pub(super) struct Nearest<'a, C>(Option<(&'a Slot, &'a C)>);

impl<C: Cursor> Nearest<'_, C> {
    #[inline(always)]
    pub(super) fn is_after(&self, key: KeyRef<'_>) -> bool {
        let Some((slot, source)) = self.0 else { return true };
        let own = (key.cf, prefix_of(key.user_key));
        let other = (slot.cf, slot.prefix);
        own < other || own == other && key < source.key()
    }
}

/// The heap allocations of a merge cursor, which a later cursor can reuse.
#[derive(Debug, Default)]
pub struct MergeBuffers {
    heap: Vec<Slot>,
    at: Vec<u32>,
}

impl MergeBuffers {
    /// Bytes that it holds.
    pub const fn memory_bytes(&self) -> usize {
        self.heap.capacity() * size_of::<Slot>() + self.at.capacity() * size_of::<u32>()
    }
}

/// Merges cursors of one kind.
pub struct MergeCursor<C> {
    sources: Vec<C>,
    heap: Vec<Slot>,
    at: Vec<u32>,
    direction: Direction,
}

impl<C: Cursor> MergeCursor<C> {
    /// Creates an unpositioned merge of `sources`, given newest first.
    pub fn new(sources: Vec<C>) -> Self {
        Self { sources, heap: Vec::new(), at: Vec::new(), direction: Direction::Forward }
    }

    /// Reuses `buffers`. The cursor is invalid until the next seek.
    pub fn use_buffers(&mut self, mut buffers: MergeBuffers) {
        buffers.heap.clear();
        buffers.at.clear();
        self.heap = buffers.heap;
        self.at = buffers.at;
    }

    /// Takes the buffers for reuse. The cursor is invalid until the next seek.
    pub fn take_buffers(&mut self) -> MergeBuffers {
        MergeBuffers { heap: core::mem::take(&mut self.heap), at: core::mem::take(&mut self.at) }
    }

    /// All sources, newest first.
    pub(crate) fn sources(&self) -> &[C] {
        &self.sources
    }

    /// Whether the cursor is positioned.
    #[inline]
    pub fn valid(&self) -> bool {
        !self.at.is_empty()
    }

    /// The current key. The cursor must be valid.
    #[inline(always)]
    pub fn key(&self) -> KeyRef<'_> {
        self.sources[self.at[0] as usize].key()
    }

    /// How many sources hold the key.
    #[inline]
    pub fn width(&self) -> usize {
        self.at.len()
    }

    /// The i-th newest source that holds the key, and its number.
    #[inline]
    pub fn source(&self, i: usize) -> (usize, &C) {
        let n = self.at[i] as usize;
        (n, &self.sources[n])
    }

    /// The i-th newest source that holds the key, to step over its entries.
    #[inline]
    pub fn source_mut(&mut self, i: usize) -> &mut C {
        &mut self.sources[self.at[i] as usize]
    }

    /// Seeks to the first key.
    pub fn seek_first(&mut self) -> Result<()> {
        self.seek_all(Direction::Forward, |c| c.seek_first())
    }

    /// Seeks to the last key.
    pub fn seek_last(&mut self) -> Result<()> {
        self.seek_all(Direction::Backward, |c| c.seek_last())
    }

    /// Seeks to the first key at or after `key`.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        if crate::prefetch::WORKS && self.sources.len() > 1 {
            for source in &mut self.sources {
                source.prepare_seek(key);
            }
        }
        self.seek_all(Direction::Forward, |c| c.seek(key))
    }

    /// Seeks to the last key at or before `key`.
    pub fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        if crate::prefetch::WORKS {
            for source in &mut self.sources {
                source.prepare_seek(key);
            }
        }
        self.seek_all(Direction::Backward, |c| c.seek_for_prev(key))
    }

    fn seek_all(&mut self, direction: Direction, mut seek: impl FnMut(&mut C) -> Result<()>) -> Result<()> {
        self.direction = direction;
        self.at.clear();
        self.heap.clear();
        self.at.reserve(self.sources.len());
        self.heap.reserve(self.sources.len());
        for n in 0..self.sources.len() {
            seek(&mut self.sources[n])?;
            self.push(n as u32);
        }
        self.gather();
        Ok(())
    }

    /// Moves to the next key. The cursor must be valid.
    #[inline]
    pub fn next_key(&mut self) -> Result<()> {
        if self.direction == Direction::Backward {
            self.change_direction(Direction::Forward)?;
        }
        self.step(C::next_key)
    }

    /// Moves to the previous key. The cursor must be valid.
    pub fn prev_key(&mut self) -> Result<()> {
        if self.direction == Direction::Forward {
            self.change_direction(Direction::Backward)?;
        }
        self.step(C::prev_key)
    }

    /// Skips tombstones to the next key that may be visible at `seq`. The current key must be deleted and held by
    /// one source only. The search may stop at `limit`.
    pub fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        if self.direction == Direction::Backward {
            self.change_direction(Direction::Forward)?;
        }
        self.step_living(limit, |source, limit| source.next_living(seq, limit))
    }

    /// As [`MergeCursor::next_living`], the other way.
    pub fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        if self.direction == Direction::Forward {
            self.change_direction(Direction::Backward)?;
        }
        self.step_living(limit, |source, limit| source.prev_living(seq, limit))
    }

    fn step_living(
        &mut self,
        limit: Option<KeyRef<'_>>,
        step: impl FnOnce(&mut C, Option<KeyRef<'_>>) -> Result<()>,
    ) -> Result<()> {
        let &[n] = &self.at[..] else { unreachable!("a key of one source") };
        // A tombstone may shadow a key of an older source, so skip only up to the nearest such key.
        let older = self.heap.iter().filter(|slot| slot.source > n);
        let nearest = older.reduce(|a, b| if self.before(b, a) { b } else { a }).map(|slot| slot.source);
        let (newer, older) = self.sources.split_at_mut(n as usize + 1);
        let nearest = nearest.map(|source| older[(source - n) as usize - 1].key());
        let is_forward = self.direction == Direction::Forward;
        let limit = match (nearest, limit) {
            (Some(a), Some(b)) => Some(if is_forward { a.min(b) } else { a.max(b) }),
            (one, other) => one.or(other),
        };
        let stepped = step(&mut newer[n as usize], limit);
        if stepped.is_err() {
            self.at.clear();
            return stepped;
        }
        self.push(n);
        self.gather();
        Ok(())
    }

    /// Advances in the current direction, seeking all sources but the newest ahead to `target`. The cursor must be
    /// valid.
    pub(crate) fn skip_older_to(&mut self, target: KeyRef<'_>) -> Result<()> {
        let direction = self.direction;
        let newest_is_at_key = self.at.first() == Some(&0);
        let mut is_newest = true;
        self.seek_all(direction, |source| match (core::mem::take(&mut is_newest), direction) {
            (true, Direction::Forward) if newest_is_at_key => source.next_key(),
            (true, Direction::Backward) if newest_is_at_key => source.prev_key(),
            (false, Direction::Forward) if source.valid() && source.key() < target => source.seek(target),
            (false, Direction::Backward) if source.valid() && source.key() > target => {
                source.seek_for_prev(target)
            }
            _ => Ok(()),
        })
    }

    /// Advances the sources on the current key and finds the next key.
    #[inline]
    fn step(&mut self, mut step: impl FnMut(&mut C) -> Result<()>) -> Result<()> {
        if let &[n] = &self.at[..] {
            let stepped = step(&mut self.sources[n as usize]);
            if stepped.is_err() {
                self.at.clear();
                return stepped;
            }
            self.reorder(n);
            return Ok(());
        }
        let at = core::mem::take(&mut self.at);
        let mut result = Ok(());
        for &n in &at {
            result = step(&mut self.sources[n as usize]);
            if result.is_err() {
                break;
            }
            self.push(n);
        }
        self.recycle(at);
        result?;
        self.gather();
        Ok(())
    }

    /// In a forward merge, the only source on the current key, and where the nearest other source is. The caller may
    /// advance the first. If that reaches the second, it must call [`MergeCursor::end_run`].
    #[inline(always)]
    pub(super) fn run(&mut self) -> Option<(&mut C, Nearest<'_, C>)> {
        let (&[n], Direction::Forward) = (&self.at[..], self.direction) else { return None };
        let Some(top) = self.heap.first() else {
            return Some((&mut self.sources[n as usize], Nearest(None)));
        };
        let [first, second] = self.sources.get_disjoint_mut([n as usize, top.source as usize]).ok()?;
        Some((first, Nearest(Some((top, second)))))
    }

    #[inline]
    pub(super) fn end_run(&mut self) {
        self.reorder(self.at[0]);
    }

    /// Finds the next key after source `n`, the only one on the current key, has moved.
    #[inline]
    fn reorder(&mut self, n: u32) {
        match (self.slot(n), self.heap.first().copied()) {
            (Some(_), None) => {}
            (Some(slot), Some(top)) => match self.order(&slot, &top) {
                // The common case: the next key is in the same source, and in no other.
                Ordering::Less => {}
                Ordering::Greater => {
                    self.sift_down(slot);
                    self.gather_from(top);
                }
                Ordering::Equal => {
                    self.push(n);
                    self.gather();
                }
            },
            (None, _) => self.gather(),
        }
    }

    /// Puts the cleared buffer back. This leaves the cursor invalid if an error follows.
    fn recycle(&mut self, mut at: Vec<u32>) {
        at.clear();
        self.at = at;
    }

    /// Moves the sources that are not on the key to the other side of it.
    fn change_direction(&mut self, direction: Direction) -> Result<()> {
        let key = self.key().to_buf();
        self.direction = direction;
        self.heap.clear();
        for n in 0..self.sources.len() as u32 {
            if self.at.contains(&n) {
                continue;
            }
            let source = &mut self.sources[n as usize];
            let moved = match direction {
                Direction::Forward => source.seek(key.as_ref()),
                Direction::Backward => source.seek_for_prev(key.as_ref()),
            };
            // A source that was skipped ahead may hold the key too.
            let moved = moved.and_then(|()| match direction {
                _ if !source.valid() || source.key() != key.as_ref() => Ok(()),
                Direction::Forward => source.next_key(),
                Direction::Backward => source.prev_key(),
            });
            if let Err(error) = moved {
                self.at.clear();
                return Err(error);
            }
            self.push(n);
        }
        Ok(())
    }

    /// Moves all sources on the heap's top key into `at`.
    #[inline]
    fn gather(&mut self) {
        match self.pop() {
            Some(first) => self.gather_from(first),
            None => self.at.clear(),
        }
    }

    /// Like `gather`, with `first` already popped.
    #[inline]
    fn gather_from(&mut self, first: Slot) {
        self.at.clear();
        self.at.push(first.source);
        while let Some(top) = self.heap.first() {
            let same = top.prefix == first.prefix
                && top.cf == first.cf
                && self.sources[top.source as usize].key().user_key
                    == self.sources[first.source as usize].key().user_key;
            if !same {
                break;
            }
            if let Some(top) = self.pop() {
                self.at.push(top.source);
            }
        }
    }

    /// By key, in the direction of travel.
    #[inline(always)]
    fn order(&self, a: &Slot, b: &Slot) -> Ordering {
        let keys = (a.cf, a.prefix).cmp(&(b.cf, b.prefix));
        let keys = if keys == Ordering::Equal { self.order_whole(a, b) } else { keys };
        if self.direction == Direction::Forward { keys } else { keys.reverse() }
    }

    /// By key, where the prefixes do not decide.
    fn order_whole(&self, a: &Slot, b: &Slot) -> Ordering {
        let x = &self.sources[a.source as usize];
        let y = &self.sources[b.source as usize];
        x.key().user_key.cmp(y.key().user_key)
    }

    /// Is `a` to be visited before `b`?
    #[inline]
    fn before(&self, a: &Slot, b: &Slot) -> bool {
        match self.order(a, b) {
            Ordering::Equal => a.source < b.source,
            order => order == Ordering::Less,
        }
    }

    /// The heap item for a source; `None` if it is exhausted.
    #[inline(always)]
    fn slot(&self, source: u32) -> Option<Slot> {
        let cursor = &self.sources[source as usize];
        cursor.valid().then(|| {
            let key = cursor.key();
            Slot { cf: key.cf, prefix: prefix_of(key.user_key), source }
        })
    }

    #[inline]
    fn push(&mut self, source: u32) {
        let Some(slot) = self.slot(source) else { return };
        self.heap.push(slot);
        let mut child = self.heap.len() - 1;
        while child > 0 {
            let parent = (child - 1) / 2;
            if !self.before(&self.heap[child], &self.heap[parent]) {
                break;
            }
            self.heap.swap(child, parent);
            child = parent;
        }
    }

    #[inline]
    fn pop(&mut self) -> Option<Slot> {
        let top = *self.heap.first()?;
        let last = self.heap.pop()?;
        if !self.heap.is_empty() {
            self.sift_down(last);
        }
        Some(top)
    }

    /// Puts `slot` into the heap in place of its top.
    #[inline]
    fn sift_down(&mut self, slot: Slot) {
        let mut parent = 0;
        loop {
            let left = 2 * parent + 1;
            if left >= self.heap.len() {
                break;
            }
            let right = left + 1;
            let mut child = left;
            if right < self.heap.len() && self.before(&self.heap[right], &self.heap[left]) {
                child = right;
            }
            if !self.before(&self.heap[child], &slot) {
                break;
            }
            self.heap[parent] = self.heap[child];
            parent = child;
        }
        self.heap[parent] = slot;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use nokv_formats::{EntryRef, KeyBuf};
    use proptest::prelude::*;

    /// Keys only.
    struct Keys {
        keys: Vec<KeyBuf>,
        at: Option<usize>,
    }

    impl Cursor for Keys {
        fn valid(&self) -> bool {
            self.at.is_some()
        }
        fn seek_first(&mut self) -> Result<()> {
            self.at = (!self.keys.is_empty()).then_some(0);
            Ok(())
        }
        fn seek_last(&mut self) -> Result<()> {
            self.at = self.keys.len().checked_sub(1);
            Ok(())
        }
        fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
            self.at = self.keys.iter().position(|k| k.as_ref() >= key);
            Ok(())
        }
        fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
            self.at = self.keys.iter().rposition(|k| k.as_ref() <= key);
            Ok(())
        }
        fn next_key(&mut self) -> Result<()> {
            self.at = self.at.map(|i| i + 1).filter(|i| *i < self.keys.len());
            Ok(())
        }
        fn prev_key(&mut self) -> Result<()> {
            self.at = self.at.and_then(|i| i.checked_sub(1));
            Ok(())
        }
        fn key(&self) -> KeyRef<'_> {
            self.keys[self.at.unwrap()].as_ref()
        }
        fn entry(&self) -> Option<EntryRef<'_>> {
            None
        }
        fn next_entry(&mut self) -> Result<()> {
            Ok(())
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        First,
        Last,
        Seek(u8),
        SeekForPrev(u8),
        Next,
        Prev,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        prop::collection::vec(
            prop_oneof![
                1 => Just(Step::First),
                1 => Just(Step::Last),
                2 => any::<u8>().prop_map(Step::Seek),
                2 => any::<u8>().prop_map(Step::SeekForPrev),
                8 => Just(Step::Next),
                8 => Just(Step::Prev),
            ],
            1..60,
        )
    }

    proptest! {
        #[test]
        fn a_merge_cursor_matches_the_union_of_its_sources(sets in prop::collection::vec(any::<BTreeSet<u8>>(), 0..5), steps in steps()) {
            let union: Vec<u8> = sets.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
            let mut merge = MergeCursor::new(sets.iter().map(|set| Keys {
                keys: set.iter().map(|k| KeyRef::new(CfId(0), &[*k]).to_buf()).collect(), at: None,
            }).collect());
            let mut model: Option<usize> = None;
            for step in steps {
                match step {
                    Step::First => { merge.seek_first().unwrap(); model = (!union.is_empty()).then_some(0); }
                    Step::Last => { merge.seek_last().unwrap(); model = union.len().checked_sub(1); }
                    Step::Seek(k) => {
                        merge.seek(KeyRef::new(CfId(0), &[k])).unwrap();
                        model = union.iter().position(|u| *u >= k);
                    }
                    Step::SeekForPrev(k) => {
                        merge.seek_for_prev(KeyRef::new(CfId(0), &[k])).unwrap();
                        model = union.iter().rposition(|u| *u <= k);
                    }
                    Step::Next if model.is_some() => {
                        merge.next_key().unwrap();
                        model = model.map(|i| i + 1).filter(|i| *i < union.len());
                    }
                    Step::Prev if model.is_some() => {
                        merge.prev_key().unwrap();
                        model = model.and_then(|i| i.checked_sub(1));
                    }
                    _ => {}
                }
                prop_assert_eq!(merge.valid(), model.is_some());
                if let Some(i) = model {
                    prop_assert_eq!(merge.key().user_key, &[union[i]][..]);
                    let holders: Vec<usize> = (0..merge.width()).map(|i| merge.source(i).0).collect();
                    let want: Vec<usize> = (0..sets.len()).filter(|n| sets[*n].contains(&union[i])).collect();
                    prop_assert_eq!(holders, want);
                }
            }
        }
    }
}
