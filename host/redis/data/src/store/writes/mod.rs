//! A table's buffered point writes in key order: a sorted vector for the few of a typical command, a B-tree
//! for more.

use std::collections::BTreeMap;
use std::ops::Bound;

use self::walk::SharedTree;
pub(super) use self::walk::Walk;
use super::changes::Put;

mod walk;

/// Maximum number of writes in the sorted vector before switching to the tree.
const FEW: usize = 32;
/// The capacity of the largest key buffer that is kept for reuse.
const SPARE_KEY_BYTES_MAX: usize = 256;

/// Overhead of a write, in addition to its key and value.
const WRITE_BYTES: usize = 160;

type Write = (Vec<u8>, Option<Put>);
type Tree = BTreeMap<Vec<u8>, Option<Put>>;

fn memory_of(key: &[u8], put: Option<&Put>) -> usize {
    WRITE_BYTES + key.len() + put.map_or(0, |put| put.value.len())
}

/// Point writes of a table; `None` is a delete.
#[derive(Debug, Default)]
pub struct Writes {
    few: Vec<Write>,
    /// The key buffers of earlier transactions, kept for reuse.
    spare: Vec<Vec<u8>>,
    /// Holds all writes once the vector has overflowed.
    many: SharedTree,
    /// The sum of [`memory_of`] over all writes.
    memory: usize,
}

impl Writes {
    /// The number of writes.
    pub fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    /// Returns whether there are no writes.
    pub fn is_empty(&self) -> bool {
        self.few.is_empty() && self.many.is_empty()
    }

    /// Approximate memory usage in bytes.
    pub(super) const fn memory(&self) -> usize {
        self.memory
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.few.binary_search_by(|(other, _)| other.as_slice().cmp(key))
    }

    /// Adds a write, in place of an earlier one of the key.
    pub fn insert(&mut self, key: &[u8], put: Option<Put>) {
        self.memory += memory_of(key, put.as_ref());
        if let Some(old) = self.replace(key, put) {
            self.memory -= memory_of(key, old.as_ref());
        }
    }

    fn replace(&mut self, key: &[u8], put: Option<Put>) -> Option<Option<Put>> {
        if !self.many.is_empty() {
            return self.many.edit().insert(key.to_vec(), put);
        }
        match self.search(key) {
            Ok(at) => return Some(std::mem::replace(&mut self.few[at].1, put)),
            Err(at) if self.few.len() < FEW => {
                let mut own =
                    self.spare.pop().filter(|spare| spare.capacity() >= key.len()).unwrap_or_default();
                key.clone_into(&mut own);
                self.few.insert(at, (own, put));
            }
            Err(_) => {
                self.many.edit().extend(self.few.drain(..));
                self.many.edit().insert(key.to_vec(), put);
            }
        }
        None
    }

    /// Adds `newer`, in place of earlier writes of the same keys. Inserts the smaller set into the larger
    /// one.
    pub(super) fn absorb(&mut self, newer: Self) {
        if newer.len() <= self.len().max(FEW) {
            for (key, put) in newer {
                self.insert(&key, put);
            }
            return;
        }
        for (key, put) in std::mem::replace(self, newer) {
            if self.get(&key).is_none() {
                self.insert(&key, put);
            }
        }
    }

    /// The write of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Option<Put>> {
        if self.many.is_empty() {
            return self.search(key).ok().map(|at| &self.few[at].1);
        }
        self.many.get(key)
    }

    /// Discards the buffered point write of `key`.
    pub fn remove(&mut self, key: &[u8]) {
        let old = if self.many.is_empty() {
            self.search(key).ok().map(|at| self.few.remove(at).1)
        } else {
            self.many.edit().remove(key)
        };
        self.memory -= old.map_or(0, |old| memory_of(key, old.as_ref()));
    }

    /// Keeps only the writes whose key satisfies `keeps`.
    pub fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        let mut keeps = |key: &[u8], put: &Option<Put>| {
            let is_kept = keeps(key);
            self.memory -= if is_kept { 0 } else { memory_of(key, put.as_ref()) };
            is_kept
        };
        self.few.retain(|(key, put)| keeps(key, put));
        self.many.edit().retain(|key, put| keeps(key, put));
    }

    /// Discards the writes in `lower..upper` without visiting the others.
    pub(super) fn remove_range(&mut self, lower: &[u8], upper: Option<&[u8]>) {
        let keys: Vec<_> = self.range(lower, upper).map(|(key, _)| key.clone()).collect();
        for key in &keys {
            self.remove(key);
        }
    }

    /// Discards all writes but keeps the vector's allocation.
    pub fn clear(&mut self) {
        while let Some((key, _)) = self.few.pop() {
            if key.capacity() <= SPARE_KEY_BYTES_MAX {
                self.spare.push(key);
            }
        }
        self.memory = 0;
        if !self.many.is_empty() {
            self.many = SharedTree::default();
        }
    }

    /// Iterates over all writes in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Option<Put>)> {
        // Either `few` or `many` is empty, so chaining them preserves key order.
        self.few.iter().map(|(key, put)| (key, put)).chain(self.many.iter())
    }

    /// Removes and returns the point writes in `lower..upper`, in key order.
    pub fn drain(&mut self, lower: &[u8], upper: &[u8]) -> Vec<Write> {
        let taken = self.split_off(lower, upper);
        self.memory -= taken.iter().map(|(key, put)| memory_of(key, put.as_ref())).sum::<usize>();
        taken
    }

    fn split_off(&mut self, lower: &[u8], upper: &[u8]) -> Vec<Write> {
        if self.many.is_empty() {
            let from = self.few.partition_point(|(key, _)| key.as_slice() < lower);
            let to = self.few.partition_point(|(key, _)| key.as_slice() < upper).max(from);
            return self.few.drain(from..to).collect();
        }
        if upper <= lower {
            return Vec::new();
        }
        let mut taken = self.many.edit().split_off(lower);
        let mut behind = taken.split_off(upper);
        self.many.edit().append(&mut behind);
        taken.into_iter().collect()
    }

    /// A snapshot of the point writes in `lower..upper`, for a cursor.
    pub(super) fn walk(&self, lower: &[u8], upper: Option<&[u8]>, reverse: bool) -> Walk {
        if !self.many.is_empty() && upper.is_none_or(|upper| lower < upper) {
            return self.many.walk(lower, upper, reverse);
        }
        let few = self.range(lower, upper).map(|(key, put)| (key.clone(), put.clone()));
        Walk::over(if reverse { few.rev().collect() } else { few.collect() })
    }

    /// Iterates over the point writes in `lower..upper`, in key order.
    pub fn range<'a>(
        &'a self,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Option<Put>)> {
        let from = self.few.partition_point(|(key, _)| key.as_slice() < lower);
        let to = upper.map_or(self.few.len(), |upper| {
            self.few.partition_point(|(key, _)| key.as_slice() < upper).max(from)
        });
        let is_empty = self.many.is_empty() || upper.is_some_and(|upper| upper <= lower);
        let bounds = (Bound::Included(lower), upper.map_or(Bound::Unbounded, Bound::Excluded));
        let many = (!is_empty).then(|| self.many.range::<[u8], _>(bounds)).into_iter().flatten();
        self.few[from..to].iter().map(|(key, put)| (key, put)).chain(many)
    }
}

impl IntoIterator for Writes {
    type Item = Write;
    type IntoIter = std::iter::Chain<
        std::vec::IntoIter<Write>,
        std::collections::btree_map::IntoIter<Vec<u8>, Option<Put>>,
    >;

    fn into_iter(mut self) -> Self::IntoIter {
        self.few.into_iter().chain(std::mem::take(self.many.edit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(n: usize) -> Option<Put> {
        (!n.is_multiple_of(3)).then(|| Put { value: n.to_string().into_bytes(), kind: 0, expires_at: 0 })
    }

    #[test]
    fn absorbed_writes_win_and_the_larger_set_is_not_copied() {
        let writes = |count: usize, step: usize| {
            let mut writes = Writes::default();
            (0..count).for_each(|n| writes.insert((n * step).to_string().as_bytes(), put(n)));
            writes
        };
        let address = |writes: &Writes| writes.iter().next().map(|(key, _)| key.as_ptr());
        for (old, new) in [(0, 3), (3, 100), (3, 1000), (100, 3), (100, 1000), (1000, 100)] {
            let (mut all, newer) = (writes(old, 3), writes(new, 2));
            let mut expected = writes(old, 3);
            newer.iter().for_each(|(key, put)| expected.insert(key, put.clone()));
            let larger = address(if new > old { &newer } else { &all });

            all.absorb(newer);
            assert!(all.iter().eq(expected.iter()));
            assert_eq!(all.memory(), expected.memory());
            assert!(old.max(new) <= FEW || address(&all) == larger);
        }
    }

    /// Few and many writes are as a tree has them.
    #[test]
    fn write_set_matches_a_btree_map_at_every_size() {
        for count in [0, 1, FEW - 1, FEW, FEW + 1, 5 * FEW] {
            let mut writes = Writes::default();
            let mut tree = BTreeMap::new();
            for n in 0..count {
                // Some of them twice, in no order.
                let key = (n * 37 % (count - count / 4)).to_string().into_bytes();
                writes.insert(&key, put(n));
                tree.insert(key, put(n));
            }
            assert_eq!((writes.len(), writes.is_empty()), (tree.len(), tree.is_empty()));
            assert!(writes.iter().eq(tree.iter()));
            assert!(tree.iter().all(|(key, put)| writes.get(key) == Some(put)));
            assert_eq!(writes.get(b"x"), None);
            let bounds: [&[u8]; 5] = [b"", b"1", b"17", b"2", b"z"];
            for lower in bounds {
                assert!(writes.range(lower, None).eq(tree.iter().filter(|(key, _)| key.as_slice() >= lower)));
                for upper in bounds {
                    let within = |key: &[u8]| lower <= key && key < upper;
                    assert!(writes.range(lower, Some(upper)).eq(tree.iter().filter(|(key, _)| within(key))));
                }
            }
            for (lower, upper) in [(&b"11"[..], &b"13"[..]), (b"13", b"11"), (b"x", b"y")] {
                let within = |key: &[u8]| lower <= key && key < upper;
                let (taken, left): (Vec<_>, Vec<_>) = tree.into_iter().partition(|(key, _)| within(key));
                assert_eq!(writes.drain(lower, upper), taken);
                tree = left.into_iter().collect();
                assert!(writes.iter().eq(tree.iter()));
            }
            if let Some((key, _)) = tree.pop_first() {
                writes.remove(&key);
                writes.remove(b"none");
                assert!(writes.iter().eq(tree.iter()));
            }
            writes.retain(|key| key.len() == 1);
            tree.retain(|key, _| key.len() == 1);
            assert!(writes.iter().rev().eq(tree.iter().rev()));
            assert_eq!(
                writes.memory(),
                tree.iter().map(|(key, put)| memory_of(key, put.as_ref())).sum::<usize>()
            );
            assert!(writes.into_iter().eq(tree));
        }
    }
}
