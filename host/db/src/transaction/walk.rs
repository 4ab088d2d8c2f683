//! Merges a transaction's writes into the rows of its snapshot, in one direction.

use std::cmp::Ordering;

use nokv_core::formats::KeyRef;
use nokv_core::formats::key::compare;
use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use super::row::{sort_key, split_sort_key};
use super::write_set::{KeySpan, Seen, WriteSet};
use crate::IterOptions;

/// A key of a snapshot, with its value and its expiry time. The error of a value does not end the rows, and
/// does not count if the transaction has overwritten the key.
pub type ScannedRow = (Vec<u8>, std::result::Result<Value, Box<Error>>, Option<u64>);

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

/// One end of a transaction's iterator.
pub(super) struct Walk {
    /// Its bounds and direction, without a prefix.
    options: IterOptions,
    /// The bound between the keys that it has passed and the rest: the last key, or its successor when
    /// ascending.
    position: Vec<u8>,
    /// The rows of the snapshot; `None` once they are exhausted.
    stored: Option<Box<dyn StoredRows>>,
    /// The next row of `stored`, if it has been read.
    ahead: Option<ScannedRow>,
    /// The transaction's next write in the range.
    own: Option<OwnWrite>,
}

impl Walk {
    pub(super) fn new(
        stored: Box<dyn StoredRows>,
        options: IterOptions,
        writes: &WriteSet,
        seen: &Seen,
    ) -> Box<Self> {
        let mut walk =
            Box::new(Self { options, position: Vec::new(), stored: Some(stored), ahead: None, own: None });
        walk.own = walk.first_write((walk.lower(), walk.options.upper.as_deref()), writes, seen);
        walk
    }

    fn lower(&self) -> &[u8] {
        self.options.lower.as_deref().unwrap_or_default()
    }

    /// The transaction's first write in `span`, in the walk's direction.
    fn first_write(&self, span: KeySpan<'_>, writes: &WriteSet, seen: &Seen) -> Option<OwnWrite> {
        let row = writes.first_seen(seen, self.options.cf, span, self.options.reverse)?;
        let value = row.value().map(|value| if self.options.key_only { Vec::new() } else { value.to_vec() });
        Some((row.key().user_key.to_vec(), value))
    }

    fn move_past(&mut self, key: &[u8]) {
        key.clone_into(&mut self.position);
        if !self.options.reverse {
            self.position.push(0);
        }
    }

    /// Returns the key range that it has passed.
    pub(super) fn passed(&self) -> KeySpan<'_> {
        if self.options.reverse { self.above_position() } else { self.below_position() }
    }

    pub(super) fn has_passed(&self, key: &[u8]) -> bool {
        let (start, end) = self.passed();
        compare(start, key).is_le() && end.is_none_or(|end| compare(key, end).is_lt())
    }

    /// Returns the key range that it has yet to pass.
    fn remaining(&self) -> KeySpan<'_> {
        if self.options.reverse { self.below_position() } else { self.above_position() }
    }

    fn below_position(&self) -> KeySpan<'_> {
        (self.lower(), Some(self.position.as_slice()))
    }

    fn above_position(&self) -> KeySpan<'_> {
        (self.position.as_slice(), self.options.upper.as_deref())
    }

    /// Moves past the next visible row and returns it.
    pub(super) fn next_row(&mut self, writes: &mut WriteSet, seen: &Seen) -> Result<Option<ScannedRow>> {
        let mut deletes = 0;
        // The sort keys of the first and the last delete that this call passes.
        let mut first_deleted = Vec::new();
        let mut last_deleted = Vec::new();
        let row = loop {
            self.read_ahead(writes, seen)?;

            // On equal keys, the transaction's write hides the stored row.
            let own_order = match (&self.own, &self.ahead) {
                (Some((own, _)), Some((key, ..))) if self.options.reverse => compare(key, own),
                (Some((own, _)), Some((key, ..))) => compare(own, key),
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
                deletes += if self.jump_over_gap(&last_deleted, writes, seen)? { GAP_DELETES_MIN } else { 1 };
            }

            self.own = self.first_write(self.remaining(), writes, seen);
            if let Some(value) = value {
                break Some((key, Ok(Value::owned(value)), None));
            }
        };

        // Remember a long run of deletes, so that later iterators jump over it.
        if deletes >= GAP_DELETES_MIN {
            let (lowest, highest) = if first_deleted <= last_deleted {
                (first_deleted, last_deleted)
            } else {
                (last_deleted, first_deleted)
            };
            writes.add_gap(seen, lowest, highest);
        }
        Ok(row)
    }

    /// Fills `ahead` with the next stored row that no range delete hides.
    #[inline]
    fn read_ahead(&mut self, writes: &WriteSet, seen: &Seen) -> Result<()> {
        while self.ahead.is_none()
            && let Some(stored) = &mut self.stored
        {
            let Some(row) = stored.next().transpose()? else {
                self.stored = None;
                break;
            };
            match writes.cleared_around(seen, self.options.cf, &row.0) {
                None => self.ahead = Some(row),
                Some((start, _)) if self.options.reverse => {
                    self.skip_stored(self.lower().to_vec(), Some(start.to_vec()))?;
                }
                Some((_, Some(end))) => self.skip_stored(end.to_vec(), self.options.upper.clone())?,
                Some((_, None)) => self.stored = None,
            }
        }
        Ok(())
    }

    /// Continues the stored rows with those in `lower..upper`.
    fn skip_stored(&mut self, lower: Vec<u8>, upper: Option<Vec<u8>>) -> Result<()> {
        self.ahead = None;
        if upper.as_ref().is_some_and(|upper| *upper <= lower) {
            self.stored = None;
        }
        let rest = IterOptions { lower: Some(lower), upper, ..self.options.clone() };
        self.stored.as_mut().map_or(Ok(()), |stored| stored.skip_to(&rest))
    }

    /// Moves past the known gap around the sort key `deleted`, if there is one.
    fn jump_over_gap(&mut self, deleted: &[u8], writes: &WriteSet, seen: &Seen) -> Result<bool> {
        let Some([lowest, highest]) = writes.gap_around(seen, deleted) else { return Ok(false) };
        self.move_past(split_sort_key(if self.options.reverse { lowest } else { highest }).user_key);

        // Keep the row that was read ahead if it lies beyond the gap.
        if self.ahead.as_ref().is_none_or(|(next, ..)| self.has_passed(next)) {
            let (start, end) = self.remaining();
            self.skip_stored(start.to_vec(), end.map(<[u8]>::to_vec))?;
        }
        Ok(true)
    }

    /// The key of the row that it has returned last.
    fn last_key(&self) -> &[u8] {
        // An ascending position is that key followed by a zero byte.
        if self.options.reverse { &self.position } else { &self.position[..self.position.len() - 1] }
    }
}

/// The walks of dropped iterators that returned just one row, at most one for each direction. Once that row is
/// deleted, the next iterator over the same range resumes the walk without a seek. So a loop that takes the
/// first row again and again costs what one scan does.
#[derive(Default)]
pub(super) struct ParkedWalks([Option<Box<Walk>>; 2]);

impl ParkedWalks {
    pub(super) fn park(&mut self, walk: Box<Walk>) {
        let direction = usize::from(walk.options.reverse);
        self.0[direction] = Some(walk);
    }

    /// Takes the walk that an iterator with `asked` can continue.
    pub(super) fn resume(
        &mut self,
        asked: &IterOptions,
        reverse: bool,
        writes: &WriteSet,
        seen: &Seen,
    ) -> Option<Box<Walk>> {
        let mut walk = self.0[usize::from(reverse)].take_if(|walk| {
            let IterOptions { cf, prefix: _, lower, upper, key_only, reverse: _, no_cache } = &walk.options;
            // An iterator that is older than a write may see rows that the walk has passed.
            (*cf, lower, upper, *key_only, *no_cache)
                == (asked.cf, &asked.lower, &asked.upper, asked.key_only, asked.no_cache)
                && writes.is_unchanged_since(seen)
                && writes.get(KeyRef::new(*cf, walk.last_key())).is_some_and(|row| row.value().is_none())
        })?;
        walk.own = walk.first_write(walk.remaining(), writes, seen);
        Some(walk)
    }

    /// Discards the walks that have passed `key`, because they would miss a put of it.
    pub(super) fn discard_past(&mut self, key: KeyRef<'_>) {
        for slot in &mut self.0 {
            slot.take_if(|walk| walk.options.cf == key.cf && walk.has_passed(key.user_key));
        }
    }
}
