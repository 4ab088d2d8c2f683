//! How `nokv-flash` puts its own store behind [`Store`](super::Store). Not part of the public API.

use alloc::vec::Vec;

use super::Batch;
pub use super::on_files::import;
use crate::error::Result;
use crate::raw_store::{Cursor, Limits, Pair, RawStore};

/// The directory of a database's log. The engine, which also names it, is not built for every target.
pub const WAL_DIR: &str = "wal";
/// The directory of its tables.
pub const TABLE_DIR: &str = "tables";

/// Entries in ascending order.
pub type Pairs<'a> = dyn Iterator<Item = Result<Pair>> + 'a;
/// Receives keys in ascending order with their values, and tells whether it wants more.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;
/// Calls a visitor for each entry from a key on.
pub type Source<'a> = dyn Fn(&[u8], &mut Visit<'_>) -> Result<()> + 'a;

/// The entries of `start..end`.
pub fn pairs<'a>(
    store: &'a dyn RawStore,
    start: &[u8],
    end: Option<&[u8]>,
) -> impl Iterator<Item = Result<Pair>> + use<'a> {
    let mut cursor = Cursor::new(start, end);
    core::iter::from_fn(move || store.next(&mut cursor).transpose())
}

/// A raw store that takes over the keys of a store on files.
pub trait ImportTarget: RawStore {
    /// The first key that it has not imported; `None` if it has all.
    fn import_position(&self) -> Result<Option<Vec<u8>>>;
    /// Durably imports one more key range.
    fn import(&mut self, source: &Source<'_>) -> Result<()>;
    /// Makes the removal of the imported files durable.
    fn finish_import(&mut self) -> Result<()>;
}

/// The operations of `batch`, as [`nokv_formats::batch::Ops`] reads them. Fails if it exceeds `limits`.
pub fn encoded<'a>(batch: &'a Batch, limits: &Limits) -> Result<&'a [u8]> {
    batch.check(limits)?;
    Ok(&batch.encoded)
}
