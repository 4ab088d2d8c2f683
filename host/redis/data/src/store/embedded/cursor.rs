//! An iterator of the database as a [`Cursor`].

use std::cell::Cell;

use nokv_core::{Error, MemIndex, Result, Vfs};
use nokv_db::Iter;

use super::layout::TableLocation;
use crate::store::backend::{Cursor, Measure, Stored};

/// The number of rows whose values a [`Scout`] loads together.
const SCOUTED_ROWS: usize = 128;

/// A second iterator that runs ahead of a forward walk, so that the reads of separated values overlap.
struct Scout<V: Vfs, I: MemIndex> {
    iter: Iter<V, I>,
    cf: nokv_db::CfId,
    /// The rows by which it is ahead.
    lead: usize,
    /// Whether the walk has read a large value since the last run.
    is_wanted: Cell<bool>,
}

impl<V: Vfs, I: MemIndex> Scout<V, I> {
    /// Called when the walk has moved to `key`. Starts the next reads ahead if the scout's lead is used up
    /// and a large value was read.
    fn follow(&mut self, key: &[u8]) -> Result<()> {
        self.lead = self.lead.saturating_sub(1);
        if self.lead == 0 && self.is_wanted.take() {
            self.iter.seek(key, self.cf)?;
            while self.lead < SCOUTED_ROWS && self.iter.valid() {
                self.iter.start_value_read();
                self.iter.next_entry()?;
                self.lead += 1;
            }
        }
        Ok(())
    }
}

pub(super) struct Walk<V: Vfs, I: MemIndex> {
    iter: Iter<V, I>,
    reverse: bool,
    is_fresh: bool,
    /// The error of a failed step. It leaves the iterator invalid, which must not pass for the end of the
    /// range.
    failure: Option<Error>,
    /// Length of the table prefix to strip from each stored key.
    skip: usize,
    scout: Option<Box<Scout<V, I>>>,
}

impl<V: Vfs, I: MemIndex> Walk<V, I> {
    /// A cursor over `iter`, which iterates over the table at `place`.
    pub(super) fn boxed(iter: Iter<V, I>, place: TableLocation, reverse: bool) -> Box<dyn Cursor> {
        let skip = usize::from(place.prefix.is_some());
        Box::new(Self { iter, reverse, is_fresh: true, failure: None, skip, scout: None })
    }

    /// A forward cursor that reads values ahead. Both iterators have the same snapshot and range.
    pub(super) fn scouted([iter, ahead]: [Iter<V, I>; 2], place: TableLocation) -> Box<dyn Cursor> {
        let scout = Some(Box::new(Scout { iter: ahead, cf: place.cf, lead: 0, is_wanted: Cell::new(false) }));
        let skip = usize::from(place.prefix.is_some());
        Box::new(Self { iter, reverse: false, is_fresh: true, failure: None, skip, scout })
    }
}

impl<V: Vfs, I: MemIndex> Cursor for Walk<V, I> {
    fn advance(&mut self) -> Result<bool> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        let moved = match (std::mem::take(&mut self.is_fresh), self.reverse) {
            (true, _) => self.iter.rewind(),
            (false, false) => self.iter.next_entry(),
            (false, true) => self.iter.prev_entry(),
        };
        moved.inspect_err(|error| self.failure = Some(error.clone()))?;
        // Drop the scout after an error: the walk reports that error when it gets there itself.
        if let Some(scout) = &mut self.scout
            && let Some(key) = self.iter.key()
            && scout.follow(key).is_err()
        {
            self.scout = None;
        }
        Ok(self.iter.valid())
    }

    fn key(&self) -> &[u8] {
        self.iter.key().and_then(|key| key.get(self.skip..)).unwrap_or_default()
    }

    fn entry(&self) -> Result<Stored> {
        match self.iter.entry()? {
            Some(entry) => {
                if let Some(scout) = self.scout.as_ref()
                    && entry.value.len() as u64 > super::READ_BYTES_MAX
                {
                    scout.is_wanted.set(true);
                }
                Ok(Stored { value: entry.value, kind: entry.meta, expires_at: entry.expires_at.unwrap_or(0) })
            }
            None => Err(on_nothing()),
        }
    }

    fn expires_at(&self) -> Result<u64> {
        Ok(self.iter.expires_at())
    }

    fn measure(&self) -> Result<Measure> {
        let kind = self.iter.meta().ok_or_else(on_nothing)?;
        Ok(Measure { kind, expires_at: self.iter.expires_at(), len: self.iter.value_len()? })
    }

    fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<()> {
        if self.iter.with_value(look)? { Ok(()) } else { Err(on_nothing()) }
    }
}

fn on_nothing() -> Error {
    Error::InvalidArgument("a cursor that stands on nothing".to_owned())
}
