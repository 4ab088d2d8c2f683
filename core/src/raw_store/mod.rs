//! A store that works on its medium without files, as `Vfs::store_medium` hands it out. Not part of the public
//! API.

mod limits;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::{RefUnwindSafe, UnwindSafe};

pub use limits::Limits;

use crate::error::Result;

/// No directory has this entry. Listing it fails with `IoErrorKind::FlashStore` on a medium that would give
/// the directory a raw store, which tells such a medium from others through any wrapper.
pub const PROBE_NAME: &str = ".nokv-raw-store";

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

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
    /// As `Store::batch`, for the encoded form of a batch within the limits.
    fn batch(&mut self, encoded: &[u8]) -> Result<()>;
    /// As `Store::maintain`.
    fn maintain(&mut self) -> Result<bool>;
}
