//! The iterator over typed rows.

use std::iter::FusedIterator;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::{Key, ROW, value, wrong_type};
use crate::{Result, Value};

type StoredRow = Result<(Vec<u8>, Value)>;

/// The rows of a table in key order, as of the iterator's creation. `rev` and `next_back` start at the last
/// key.
///
/// A row that is not of the table's types yields [`WrongType`](crate::ErrorKind::WrongType), and the next row
/// follows. Any other error ends the iteration.
pub struct Range<K, T> {
    table: Arc<str>,
    /// `None` once the iteration has ended.
    rows: Option<Box<dyn DoubleEndedIterator<Item = StoredRow> + Send>>,
    types: PhantomData<fn() -> (K, T)>,
}

impl<K: Key, T: DeserializeOwned> Range<K, T> {
    pub(super) fn new(
        table: &Arc<str>,
        rows: impl DoubleEndedIterator<Item = StoredRow> + Send + 'static,
    ) -> Self {
        Self { table: table.clone(), rows: Some(Box::new(rows)), types: PhantomData }
    }

    fn advance(&mut self, reverse: bool) -> Option<Result<(K, T)>> {
        let rows = self.rows.as_mut()?;
        match if reverse { rows.next_back() } else { rows.next() } {
            Some(Ok((key, value))) => Some(decode_row(&self.table, &key, &value)),
            ended => {
                self.rows = None;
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
