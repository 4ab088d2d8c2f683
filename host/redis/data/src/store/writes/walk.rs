//! A snapshot iterator (a walk) over a transaction's buffered writes, as they were when a cursor was opened.
//!
//! Most cursors read only a few entries, so a copy of the whole range would make a long transaction
//! quadratic. A walk shares the tree and copies it in growing batches. Before the tree changes, every open
//! walk copies all the writes that it has not fetched yet.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{Tree, Write};

const FIRST_BATCH: usize = 4;
const BATCH_MAX: usize = 1024;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A tree of writes, and the walks that share it.
#[derive(Debug, Default)]
pub(super) struct SharedTree {
    tree: Arc<Tree>,
    walks: Mutex<Vec<Weak<Mutex<Rest>>>>,
}

impl std::ops::Deref for SharedTree {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.tree
    }
}

impl SharedTree {
    /// Detaches all open walks and returns the tree for modification.
    pub(super) fn edit(&mut self) -> &mut Tree {
        let walks = self.walks.get_mut().unwrap_or_else(PoisonError::into_inner);
        for rest in walks.drain(..).filter_map(|rest| rest.upgrade()) {
            lock(&rest).copy(usize::MAX);
        }
        Arc::make_mut(&mut self.tree)
    }

    /// A walk over `lower..upper`, which must not be empty.
    pub(super) fn walk(&self, lower: &[u8], upper: Option<&[u8]>, reverse: bool) -> Walk {
        let upper = upper.map_or(Bound::Unbounded, |upper| Bound::Excluded(upper.to_vec()));
        let tree = Some(self.tree.clone());
        let bounds = (Bound::Included(lower.to_vec()), upper);
        let rest = Arc::new(Mutex::new(Rest { copied: VecDeque::new(), tree, bounds, reverse }));
        let mut walks = lock(&self.walks);
        if walks.len() == walks.capacity() {
            walks.retain(|rest| rest.strong_count() > 0);
        }
        walks.push(Arc::downgrade(&rest));
        Walk { batch: VecDeque::new(), batch_len: FIRST_BATCH, rest: Some(rest) }
    }
}

/// The writes that an iterator has not fetched yet: first `copied`, then the part of `tree` within `bounds`.
#[derive(Debug)]
struct Rest {
    copied: VecDeque<Write>,
    tree: Option<Arc<Tree>>,
    bounds: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    reverse: bool,
}

impl Rest {
    /// Copies the next `count` writes, and lets go of the tree at the end of the range.
    fn copy(&mut self, count: usize) {
        let Some(tree) = self.tree.take() else { return };
        let range = tree.range::<Vec<u8>, _>((self.bounds.0.as_ref(), self.bounds.1.as_ref()));
        let mut range = range.map(|(key, put)| (key.clone(), put.clone()));
        let next = || if self.reverse { range.next_back() } else { range.next() };
        self.copied.extend(std::iter::from_fn(next).take(count));
        if let Some((last, _)) = self.copied.back()
            && self.copied.len() == count
        {
            *(if self.reverse { &mut self.bounds.1 } else { &mut self.bounds.0 }) =
                Bound::Excluded(last.clone());
            self.tree = Some(tree);
        }
    }
}

/// A snapshot iterator over buffered writes.
pub(in crate::store) struct Walk {
    batch: VecDeque<Write>,
    batch_len: usize,
    rest: Option<Arc<Mutex<Rest>>>,
}

impl Walk {
    /// A walk over these writes.
    pub(in crate::store) fn over(writes: Vec<Write>) -> Self {
        Self { batch: writes.into(), batch_len: 0, rest: None }
    }

    /// The next write.
    pub(in crate::store) fn peek(&mut self) -> Option<&Write> {
        if let Some(rest) = self.rest.take_if(|_| self.batch.is_empty()) {
            let mut locked = lock(&rest);
            locked.copy(self.batch_len);
            self.batch = std::mem::take(&mut locked.copied);
            self.batch_len = BATCH_MAX.min(2 * self.batch_len);
            self.rest = locked.tree.is_some().then(|| rest.clone());
        }
        self.batch.front()
    }

    /// Takes the next write.
    pub(in crate::store) fn pop(&mut self) -> Option<Write> {
        self.peek()?;
        self.batch.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Writes;
    use super::*;

    #[test]
    fn a_walk_copies_only_what_it_reaches_and_sees_no_later_write() {
        for (reverse, taken) in
            [false, true].into_iter().flat_map(|reverse| [0, 1, 4, 50, 90].map(|n| (reverse, n)))
        {
            let mut writes = Writes::default();
            (0..100).for_each(|key| writes.insert(&[key], None));
            let mut walk = writes.walk(&[5], Some(&[95]), reverse);
            let mut seen: Vec<_> = std::iter::from_fn(|| walk.pop()).take(taken).collect();
            assert!(walk.batch.len() <= taken + FIRST_BATCH);
            (0..100).for_each(|key| writes.insert(&[key, 0], None));
            writes.remove(&[70]);
            seen.extend(std::iter::from_fn(|| walk.pop()));
            let mut expected: Vec<Write> = (5..95).map(|key| (vec![key], None)).collect();
            if reverse {
                expected.reverse();
            }
            assert_eq!(seen, expected);
        }
    }
}
