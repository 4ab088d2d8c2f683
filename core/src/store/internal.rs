//! How `nokv-flash` puts its own store behind [`Store`](super::Store). Not part of the public API.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::{RefUnwindSafe, UnwindSafe};

use super::Batch;
pub use super::limits::Limits;
pub use super::on_files::import;
use crate::error::Result;

/// The directory of a database's log. The engine, which also names it, is not built for every target.
pub const WAL_DIR: &str = "wal";
/// The directory of its tables.
pub const TABLE_DIR: &str = "tables";
/// No directory has this entry. Listing it fails with `IoErrorKind::FlashStore` on a medium that would give
/// the directory a raw store, which tells such a medium from others through any wrapper.
pub const PROBE_NAME: &str = ".nokv-raw-store";

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);
/// Entries in ascending order.
pub type Pairs<'a> = dyn Iterator<Item = Result<Pair>> + 'a;
/// Receives keys in ascending order with their values, and tells whether it wants more.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;
/// Calls a visitor for each entry from a key on.
pub type Source<'a> = dyn Fn(&[u8], &mut Visit<'_>) -> Result<()> + 'a;

/// The position of a scan.
#[derive(Default)]
pub struct Cursor {
    /// Entries that were read ahead, in the store's own encoding.
    pub page: Vec<u8>,
    /// Where the next of them starts.
    pub at: usize,
    /// The first key after the page; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// The key before which the scan ends.
    pub end: Option<Vec<u8>>,
}

impl Cursor {
    /// A cursor before `start`.
    pub fn new(start: &[u8], end: Option<&[u8]>) -> Self {
        Self { next: Some(start.to_vec()), end: end.map(<[u8]>::to_vec), ..Self::default() }
    }
}

/// A medium that holds stores without files. Only `nokv-flash` implements it.
pub trait RawStores {
    /// Opens or creates the store named `dir`.
    fn open_store(&self, dir: &str, limits: Limits) -> Result<Box<dyn RawStore>>;
}

/// A store that works on its medium without files.
pub trait RawStore: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// As `Store::get`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;
    /// The next entry of a scan. There is none after an error.
    fn next(&self, cursor: &mut Cursor) -> Result<Option<Pair>>;
    /// As `Store::batch`, for the [`encoded`] form of a batch within the limits.
    fn batch(&mut self, encoded: &[u8]) -> Result<()>;
    /// As `Store::maintain`.
    fn maintain(&mut self) -> Result<bool>;
}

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

/// The operations of `batch`, as [`nokv_formats::batch::Ops`] reads them.
pub fn encoded(batch: &Batch) -> &[u8] {
    &batch.encoded
}
