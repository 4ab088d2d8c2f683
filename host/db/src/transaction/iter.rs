//! The iterator of a transaction: merges its writes into its snapshot, and records the range that it has passed.
//!
//! A range is recorded before the caller learns anything about it, and only as far as the caller does. The row that the
//! merge holds ahead does not count.

use std::cmp::Ordering;
use std::iter::{FusedIterator, Peekable};

use nokv_core::Result;
use nokv_core::planted::{self, Bug};
use nokv_core::read::point::Value;

use super::state::{OwnWrite, TransactionState};
use crate::IterOptions;

/// A key of a snapshot, with its value and its expiry time.
pub type ScannedRow = (Vec<u8>, Value, Option<u64>);

type Rows = Box<dyn Iterator<Item = Result<ScannedRow>> + Send>;

/// The iterator of [`Transaction::iter`](super::Transaction::iter). It yields keys and values, and ends after the first
/// error. It may outlive the transaction, but what it reads after the commit is not validated.
pub struct TransactionIter {
    state: TransactionState,
    /// It sees the writes up to this stamp.
    stamp: u64,
    /// Without the bounds, which are in `lower` and `upper`.
    options: IterOptions,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The bound between the keys that it has passed and the rest: the last key, or its successor when ascending.
    position: Vec<u8>,
    /// `None` once it has ended.
    stored: Option<Peekable<Rows>>,
    /// The transaction's next write in the range.
    own: Option<OwnWrite>,
}

impl TransactionIter {
    pub(super) fn new(state: TransactionState, stamp: u64, mut options: IterOptions, stored: Rows) -> Self {
        let (lower, upper) = options.take_bounds();
        let own = state.first_write(stamp, options.cf, (&lower, upper.as_deref()), options.reverse);
        let stored = Some(stored.peekable());
        Self { state, stamp, options, lower, upper, position: Vec::new(), stored, own }
    }

    fn move_past(&mut self, key: &[u8]) {
        key.clone_into(&mut self.position);
        if !self.options.reverse {
            self.position.push(0);
        }
    }

    /// Returns the keys that it has passed and those that remain, each as inclusive start and exclusive end.
    fn halves(&self) -> [(&[u8], Option<&[u8]>); 2] {
        let below = (self.lower.as_slice(), Some(self.position.as_slice()));
        let above = (self.position.as_slice(), self.upper.as_deref());
        if self.options.reverse { [above, below] } else { [below, above] }
    }

    /// Moves past the next visible row and returns it.
    fn next_row(&mut self) -> Option<Result<ScannedRow>> {
        loop {
            let stored = self.stored.as_mut()?;
            let own_comes = match (&self.own, stored.peek()) {
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some((own, _)), Some(Ok((key, ..)))) if self.options.reverse => key.cmp(own),
                (Some((own, _)), Some(Ok((key, ..)))) => own.cmp(key),
            };
            if own_comes.is_gt() {
                return Some(stored.next()?.inspect(|(key, ..)| self.move_past(key)));
            }
            if own_comes.is_eq() {
                stored.next();
            }
            let (key, value) = self.own.take()?;
            self.move_past(&key);
            let [_, rest] = self.halves();
            self.own = self.state.first_write(self.stamp, self.options.cf, rest, self.options.reverse);
            if let Some(value) = value {
                let value = if self.options.key_only { Vec::new() } else { value };
                return Some(Ok((key, Value::owned(value), None)));
            }
        }
    }
}

impl Iterator for TransactionIter {
    type Item = Result<(Vec<u8>, Value)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.stored.as_ref()?;
        match self.next_row() {
            Some(Ok((key, value, expires_at))) => {
                let [(start, end), _] = self.halves();
                self.state.note_read(self.options.cf, start, end, expires_at);
                Some(Ok((key, value)))
            }
            Some(Err(error)) => {
                self.stored = None;
                Some(Err(error))
            }
            None => {
                self.stored = None;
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
