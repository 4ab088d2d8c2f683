//! An iterator of the database as a [`Cursor`].

use nokv_core::{Error, MemIndex, Result, Vfs};
use nokv_db::Iter;

use super::layout::TableLocation;
use crate::store::backend::{Cursor, Measure, Stored};

pub(super) struct Walk<V: Vfs, I: MemIndex> {
    iter: Iter<V, I>,
    reverse: bool,
    is_fresh: bool,
    /// The error of a failed step. It leaves the iterator invalid, which must not pass for the end of the range.
    failure: Option<Error>,
    /// Length of the table prefix to strip from each stored key.
    skip: usize,
}

impl<V: Vfs, I: MemIndex> Walk<V, I> {
    /// A cursor over `iter`, which iterates over the table at `place`.
    pub(super) fn boxed(iter: Iter<V, I>, place: TableLocation, reverse: bool) -> Box<dyn Cursor> {
        let skip = usize::from(place.prefix.is_some());
        Box::new(Self { iter, reverse, is_fresh: true, failure: None, skip })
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
        Ok(self.iter.valid())
    }

    fn key(&self) -> &[u8] {
        self.iter.key().and_then(|key| key.get(self.skip..)).unwrap_or_default()
    }

    fn entry(&self) -> Result<Stored> {
        match self.iter.entry()? {
            Some(entry) => {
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
