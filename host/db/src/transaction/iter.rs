//! The iterator of a transaction: a [`Walk`] for each end, and the record of what they have passed.
//!
//! A range is recorded before the caller learns anything about it, and only as far as the caller does. The
//! row that a walk holds ahead does not count.

use std::iter::FusedIterator;

use nokv_core::Result;
use nokv_core::planted::{self, Bug};
use nokv_core::read::point::Value;

use super::state::{State, TransactionState};
use super::walk::{ScannedRow, Walk};
use super::write_set::Seen;
use crate::IterOptions;

/// The iterator of [`Transaction::range`](super::Transaction::range). It yields keys and values from either
/// end. If only a value cannot be read, as that of a Redis collection, it yields the error of `get` and goes on.
/// It ends after any other error. It may outlive the transaction, but what it reads after the commit is not
/// validated.
pub struct TransactionIter {
    state: TransactionState,
    seen: Seen,
    /// The options, with the prefix turned into bounds.
    options: IterOptions,
    /// The ascending and the descending walk, each from its first row on.
    walks: [Option<Box<Walk>>; 2],
    /// The number of rows that it has returned.
    rows: u64,
    has_ended: bool,
}

impl TransactionIter {
    pub(super) fn new(state: TransactionState, mut options: IterOptions) -> Self {
        let (lower, upper) = options.take_bounds();
        options.lower = if lower.is_empty() { None } else { Some(lower) };
        options.upper = upper;
        let seen = state.lock().writes.open_iterator();
        Self { state, seen, options, walks: [None, None], rows: 0, has_ended: false }
    }

    #[inline]
    fn advance(&mut self, reverse: bool) -> Option<Result<(Vec<u8>, Value)>> {
        if self.has_ended {
            return None;
        }
        let row = self.next_row(reverse).transpose();
        self.has_ended = !matches!(row, Some(Ok(_)));
        self.rows += 1;
        Some(row?.and_then(|(key, value, _)| Ok((key, value.map_err(|error| *error)?))))
    }

    fn next_row(&mut self, reverse: bool) -> Result<Option<ScannedRow>> {
        let State { writes, parked, reads } = &mut *self.state.lock();
        let [ascending, descending] = &mut self.walks;
        let (walk, opposite) = if reverse { (descending, ascending) } else { (ascending, descending) };
        let walk = match walk {
            Some(walk) => walk,
            None => walk.insert(match parked.resume(&self.options, reverse, writes, &self.seen) {
                Some(walk) => walk,
                None => {
                    let options = IterOptions { reverse, ..self.options.clone() };
                    Walk::new(self.state.stored_rows(&options)?, options, writes, &self.seen)
                }
            }),
        };

        match walk.next_row(writes, &self.seen)? {
            Some((key, value, expires_at)) if opposite.as_ref().is_none_or(|walk| !walk.has_passed(&key)) => {
                let (start, end) = walk.passed();
                reads.ranges.add(self.options.cf, start, end);
                reads.note_expiry(expires_at);
                Ok(Some((key, value, expires_at)))
            }
            _ if planted::is(Bug::PhantomAfterLastKey) => Ok(None),
            _ => {
                let IterOptions { cf, lower, upper, .. } = &self.options;
                reads.ranges.add(*cf, lower.as_deref().unwrap_or_default(), upper.as_deref());
                Ok(None)
            }
        }
    }
}

impl Drop for TransactionIter {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.writes.close_iterator(&self.seen);
        if self.rows == 1 && !self.has_ended && state.writes.has_only_deletes_since(&self.seen) {
            self.walks.iter_mut().filter_map(Option::take).for_each(|walk| state.parked.park(walk));
        }
    }
}

impl Iterator for TransactionIter {
    type Item = Result<(Vec<u8>, Value)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance(self.options.reverse)
    }
}

impl DoubleEndedIterator for TransactionIter {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.advance(!self.options.reverse)
    }
}

impl FusedIterator for TransactionIter {}

impl std::fmt::Debug for TransactionIter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransactionIter").field("options", &self.options).finish_non_exhaustive()
    }
}
