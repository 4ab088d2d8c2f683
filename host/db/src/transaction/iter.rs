//! The iterator of a transaction: merges its writes into its snapshot, and records the range that it has
//! passed.
//!
//! A range is recorded before the caller learns anything about it, and only as far as the caller does. The
//! row that the merge holds ahead does not count.

use std::cmp::Ordering;
use std::iter::FusedIterator;
use std::mem::take;
use std::ops::Bound::{Excluded, Included, Unbounded};

use nokv_core::Result;
use nokv_core::formats::KeyRef;
use nokv_core::planted::{self, Bug};
use nokv_core::read::point::Value;

use super::row::{sort_key, split_sort_key};
use super::state::TransactionState;
use super::write_set::WriteSet;
use crate::{CfId, IterOptions};

/// A key of a snapshot, with its value and its expiry time.
pub type ScannedRow = (Vec<u8>, Value, Option<u64>);

/// The rows of a transaction's snapshot.
pub trait StoredRows: Iterator<Item = Result<ScannedRow>> + Send {
    /// Continues with `rest`: the original options, with the bounds of the keys that are still wanted.
    ///
    /// # Errors
    /// A read error.
    fn skip_to(&mut self, rest: &IterOptions) -> Result<()>;
}

/// A key that the transaction has written, with its value; `None` is a delete.
type OwnWrite = (Vec<u8>, Option<Vec<u8>>);

/// The number of consecutive deleted keys from which they are recorded as a gap. Fewer are passed one by one.
const GAP_DELETES_MIN: usize = 4;

/// A range of user keys: its inclusive start, and its exclusive end if it has one.
type KeySpan<'a> = (&'a [u8], Option<&'a [u8]>);

/// The [parked](Parked) iterators of a transaction, at most one for each direction.
#[derive(Default)]
pub(super) struct ParkedIters {
    forward: Option<Parked>,
    reverse: Option<Parked>,
}

impl ParkedIters {
    const fn slot_for(&mut self, options: &IterOptions) -> &mut Option<Parked> {
        if options.reverse { &mut self.reverse } else { &mut self.forward }
    }

    /// Discards the iterators that have passed `key`, because they would miss a put of it.
    pub(super) fn discard_past(&mut self, key: KeyRef<'_>) {
        for slot in [&mut self.forward, &mut self.reverse] {
            if slot.as_ref().is_some_and(|parked| parked.has_passed(key)) {
                *slot = None;
            }
        }
    }
}

/// The saved state of a dropped iterator that returned just one row. Once that row is deleted, the next
/// iterator over the same range resumes from here without a seek. A put among the keys that it has passed
/// must discard it.
struct Parked {
    /// The iterator's options, including both bounds.
    options: IterOptions,
    position: Vec<u8>,
    stored: Option<Box<dyn StoredRows>>,
    ahead: Option<ScannedRow>,
}

impl Parked {
    fn has_passed(&self, KeyRef { cf, user_key: key }: KeyRef<'_>) -> bool {
        let IterOptions { lower, upper, reverse, .. } = &self.options;
        let position = self.position.as_slice();
        let is_behind = if *reverse { key >= position } else { key < position };
        cf == self.options.cf
            && is_behind
            && lower.as_deref() <= Some(key)
            && upper.as_deref().is_none_or(|upper| key < upper)
    }

    /// Whether `asked` has the same options, and the row that this iterator returned has been deleted.
    fn continues(&self, asked: &IterOptions, writes: &WriteSet) -> bool {
        let IterOptions { cf, prefix: _, lower, upper, key_only, reverse, no_cache } = &self.options;
        // An ascending position is the returned key followed by a zero byte.
        let returned = if *reverse { &self.position[..] } else { &self.position[..self.position.len() - 1] };
        (*cf, lower, upper, *key_only, *no_cache)
            == (asked.cf, &asked.lower, &asked.upper, asked.key_only, asked.no_cache)
            && writes.get(&sort_key(*cf, returned)).is_some_and(|row| row.value().is_none())
    }
}

/// The iterator of [`Transaction::iter`](super::Transaction::iter). It yields keys and values, and ends after
/// the first error. It may outlive the transaction, but what it reads after the commit is not validated.
pub struct TransactionIter {
    state: TransactionState,
    /// The iterator sees the transaction's writes up to this stamp.
    stamp: u64,
    /// The options without the bounds, which are in `lower` and `upper`.
    options: IterOptions,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The bound between the keys that it has passed and the rest: the last key, or its successor when
    /// ascending.
    position: Vec<u8>,
    /// The rows of the snapshot; `None` once they are exhausted.
    stored: Option<Box<dyn StoredRows>>,
    /// The next row of `stored`, if it has been read.
    ahead: Option<ScannedRow>,
    has_ended: bool,
    /// The number of rows returned so far; `None` if the iterator is never to be [parked](Parked).
    returned: Option<u64>,
    /// The transaction's next write in the range.
    own: Option<OwnWrite>,
}

impl TransactionIter {
    pub(super) fn new(state: TransactionState, options: IterOptions, stored: Box<dyn StoredRows>) -> Self {
        let mut iter =
            Self::at(state, Parked { options, position: Vec::new(), stored: Some(stored), ahead: None });
        iter.own = iter.first_write((&iter.lower, iter.upper.as_deref()));
        iter
    }

    /// Continues a [parked](Parked) iterator if it can, and otherwise calls `open` for the rows of the
    /// snapshot.
    pub(super) fn resume_or_open(
        state: &TransactionState,
        mut options: IterOptions,
        open: impl FnOnce(IterOptions) -> Result<Box<dyn StoredRows>>,
    ) -> Result<Self> {
        let (lower, upper) = options.take_bounds();
        options.lower = Some(lower);
        options.upper = upper;
        let parked = {
            let state = &mut *state.lock();
            state.parked.slot_for(&options).take_if(|parked| parked.continues(&options, &state.writes))
        };
        let mut iter = if let Some(parked) = parked {
            let mut iter = Self::at(state.clone(), parked);
            iter.own = iter.first_write(iter.remaining());
            iter
        } else {
            Self::new(state.clone(), options.clone(), open(options)?)
        };
        iter.returned = Some(0);
        Ok(iter)
    }

    fn at(state: TransactionState, Parked { mut options, position, stored, ahead }: Parked) -> Self {
        let stamp = state.lock().writes.open_iterator();
        let (lower, upper) = options.take_bounds();
        Self {
            state,
            stamp,
            options,
            lower,
            upper,
            position,
            stored,
            ahead,
            has_ended: false,
            returned: None,
            own: None,
        }
    }

    /// The transaction's next write in `start..end`.
    fn first_write(&self, (start, end): KeySpan<'_>) -> Option<OwnWrite> {
        let state = self.state.lock();
        let cf = self.options.cf;
        if state.writes.size().ops == 0 || end.is_some_and(|end| end <= start) {
            return None;
        }
        let next_family = || Some(sort_key(CfId(cf.0.checked_add(1)?), &[]));
        let start = sort_key(cf, start);
        let end = end.map(|end| sort_key(cf, end)).or_else(next_family);
        let mut rows =
            state.writes.seen_by(self.stamp, (Included(&start), end.as_deref().map_or(Unbounded, Excluded)));
        let row = if self.options.reverse { rows.next_back() } else { rows.next() }?;
        let value = row.value().map(|value| if self.options.key_only { Vec::new() } else { value.to_vec() });
        Some((split_sort_key(row.sort_key()).user_key.to_vec(), value))
    }

    fn move_past(&mut self, key: &[u8]) {
        key.clone_into(&mut self.position);
        if !self.options.reverse {
            self.position.push(0);
        }
    }

    /// Returns the key range that the iterator has passed.
    fn passed(&self) -> KeySpan<'_> {
        if self.options.reverse { self.above_position() } else { self.below_position() }
    }

    /// Returns the key range that the iterator has yet to pass.
    fn remaining(&self) -> KeySpan<'_> {
        if self.options.reverse { self.below_position() } else { self.above_position() }
    }

    fn below_position(&self) -> KeySpan<'_> {
        (self.lower.as_slice(), Some(self.position.as_slice()))
    }

    fn above_position(&self) -> KeySpan<'_> {
        (self.position.as_slice(), self.upper.as_deref())
    }

    /// Moves past the next visible row and returns it.
    fn next_row(&mut self) -> Result<Option<ScannedRow>> {
        let mut deletes = 0;
        // The sort keys of the first and the last delete that this call passes.
        let mut first_deleted = Vec::new();
        let mut last_deleted = Vec::new();
        let row = loop {
            if self.ahead.is_none()
                && let Some(stored) = &mut self.stored
            {
                self.ahead = stored.next().transpose()?;
                if self.ahead.is_none() {
                    self.stored = None;
                }
            }

            // On equal keys, the transaction's write hides the stored row.
            let own_order = match (&self.own, &self.ahead) {
                (Some((own, _)), Some((key, ..))) if self.options.reverse => key.cmp(own),
                (Some((own, _)), Some((key, ..))) => own.cmp(key),
                _ => Ordering::Less,
            };
            let own = if own_order.is_le() { self.own.take() } else { None };
            let Some((key, value)) = own else {
                break self.ahead.take().inspect(|(key, ..)| self.move_past(key));
            };

            if own_order.is_eq() {
                self.ahead = None;
            }
            self.move_past(&key);

            if value.is_none() {
                last_deleted = sort_key(self.options.cf, &key);
                if deletes == 0 {
                    first_deleted.clone_from(&last_deleted);
                }
                deletes += if self.jump_over_gap(&last_deleted)? { GAP_DELETES_MIN } else { 1 };
            }

            self.own = self.first_write(self.remaining());
            if let Some(value) = value {
                break Some((key, Value::owned(value), None));
            }
        };

        // Remember a long run of deletes, so that later iterators jump over it.
        if deletes >= GAP_DELETES_MIN {
            let (lowest, highest) = if first_deleted <= last_deleted {
                (first_deleted, last_deleted)
            } else {
                (last_deleted, first_deleted)
            };
            self.state.lock().writes.add_gap(self.stamp, lowest, highest);
        }
        Ok(row)
    }

    /// Moves past the known gap around the sort key `deleted`, if there is one.
    fn jump_over_gap(&mut self, deleted: &[u8]) -> Result<bool> {
        let far_end = |[lowest, highest]: [&[u8]; 2]| {
            let end = if self.options.reverse { lowest } else { highest };
            split_sort_key(end).user_key.to_vec()
        };
        let Some(key) = self.state.lock().writes.gap_around(self.stamp, deleted).map(far_end) else {
            return Ok(false);
        };
        self.move_past(&key);
        // Keep the row that was read ahead if it lies beyond the gap.
        if self
            .ahead
            .as_ref()
            .is_some_and(|(next, ..)| if self.options.reverse { *next < key } else { *next > key })
        {
            return Ok(true);
        }

        let (start, end) = self.remaining();
        let is_empty = end.is_some_and(|end| end <= start);
        let rest = IterOptions {
            lower: Some(start.to_vec()),
            upper: end.map(<[u8]>::to_vec),
            ..self.options.clone()
        };

        self.ahead = None;
        if is_empty {
            self.stored = None;
        }
        if let Some(stored) = &mut self.stored {
            stored.skip_to(&rest)?;
        }
        Ok(true)
    }
}

impl Drop for TransactionIter {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.writes.close_iterator(self.stamp);
        if self.returned == Some(1) && !self.has_ended && !state.writes.has_put_after(self.stamp) {
            let options = IterOptions {
                lower: Some(take(&mut self.lower)),
                upper: self.upper.take(),
                ..self.options.clone()
            };
            *state.parked.slot_for(&self.options) = Some(Parked {
                options,
                position: take(&mut self.position),
                stored: self.stored.take(),
                ahead: self.ahead.take(),
            });
        }
    }
}

impl Iterator for TransactionIter {
    type Item = Result<(Vec<u8>, Value)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        match self.next_row().transpose() {
            Some(Ok((key, value, expires_at))) => {
                let (start, end) = self.passed();
                self.state.note_read(self.options.cf, start, end, expires_at);
                self.returned = self.returned.map(|rows| rows + 1);
                Some(Ok((key, value)))
            }
            Some(Err(error)) => {
                self.stored = None;
                self.has_ended = true;
                Some(Err(error))
            }
            None => {
                self.has_ended = true;
                if !planted::is(Bug::PhantomAfterLastKey) {
                    self.state.note_read(self.options.cf, &self.lower, self.upper.as_deref(), None);
                }
                None
            }
        }
    }
}

impl FusedIterator for TransactionIter {}

impl std::fmt::Debug for TransactionIter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransactionIter").field("cf", &self.options.cf).finish_non_exhaustive()
    }
}
