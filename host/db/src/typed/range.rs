//! The iterator over typed rows. It holds one untyped iterator for each direction, and ends where the two
//! meet.

use std::iter::FusedIterator;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::bounds::Bounds;
use super::{Key, ROW, value, wrong_type};
use crate::{BoxedIter, CfId, IterOptions, Result};

/// The rows of a table in key order, as of the iterator's creation. `rev` and `next_back` start at the last
/// key.
///
/// A row that is not of the table's types yields [`WrongType`](crate::ErrorKind::WrongType), and the next row
/// follows. Any other error ends the iteration.
pub struct Range<K, T> {
    table: Arc<str>,
    /// The ascending and the descending end. `None` once the iteration has ended.
    ends: Option<[End; 2]>,
    types: PhantomData<fn() -> (K, T)>,
}

struct End {
    rows: BoxedIter,
    /// The stored key of the last row that this end returned.
    last: Option<Vec<u8>>,
}

impl<K: Key, T: DeserializeOwned> Range<K, T> {
    /// Creates an iterator over `bounds`. `open` must give both of its iterators the same view. They read
    /// nothing until they are advanced.
    pub(super) fn new(
        table: &Arc<str>,
        cf: CfId,
        bounds: Bounds,
        open: impl Fn(IterOptions) -> Result<BoxedIter>,
    ) -> Result<Self> {
        let lower = Some(bounds.start);
        let upper = Some(bounds.end);
        let ascending = IterOptions { cf, lower, upper, ..IterOptions::default() };
        let descending = IterOptions { reverse: true, ..ascending.clone() };
        let ends = [open(ascending)?, open(descending)?].map(|rows| End { rows, last: None });
        Ok(Self { table: table.clone(), ends: Some(ends), types: PhantomData })
    }

    fn advance(&mut self, reverse: bool) -> Option<Result<(K, T)>> {
        let [front, back] = self.ends.as_mut()?;
        let (this, other) = if reverse { (back, front) } else { (front, back) };
        match this.rows.next() {
            // Both ends see the same rows, so this end cannot pass the other without reaching its last key.
            Some(Ok((key, value))) if other.last.as_ref() != Some(&key) => {
                let key = this.last.insert(key);
                Some(decode_row(&self.table, key, &value))
            }
            ended => {
                self.ends = None;
                ended?.err().map(Err)
            }
        }
    }
}

fn decode_row<K: Key, T: DeserializeOwned>(table: &str, stored: &[u8], value: &[u8]) -> Result<(K, T)> {
    let key = stored.strip_prefix(&[ROW]).and_then(|mut rest| {
        let key = K::decode(&mut rest)?;
        rest.is_empty().then_some(key)
    });
    let Some(key) = key else {
        let key = value::shown(stored);
        let name = K::type_name();
        return Err(wrong_type(table, format_args!("key \"{key}\" is not of type {name}")));
    };
    Ok((key, value::decode(table, stored, value)?))
}

impl<K: Key, T: DeserializeOwned> Iterator for Range<K, T> {
    type Item = Result<(K, T)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance(false)
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl<K: Key, T: DeserializeOwned> DoubleEndedIterator for Range<K, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.advance(true)
    }
}

impl<K: Key, T: DeserializeOwned> FusedIterator for Range<K, T> {}

impl<K, T> std::fmt::Debug for Range<K, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Range").field("table", &self.table).finish_non_exhaustive()
    }
}
