//! [`Store`]: a key-value store for one thread and a few dozen KiB of RAM.
//!
//! On the `FlashVfs` of the crate `nokv-flash` it keeps its keys directly in erase blocks. On any other file
//! system it writes the files of the engine, which opens and checks them. It has none of the engine's
//! concurrency, snapshots, value log or statistics, and a program that uses only `Store` does not link them.
//!
//! It reaches a `FlashVfs` below a wrapper through `channel`.

mod batch;
#[doc(hidden)]
pub mod channel;
#[doc(hidden)]
pub mod internal;
mod limits;
#[cfg_attr(not(target_has_atomic = "ptr"), path = "no_files.rs")]
mod on_files;
mod paging;

use alloc::boxed::Box;
use alloc::vec::Vec;

pub use batch::Batch;

use self::internal::{Cursor, RawStore};
use self::limits::Limits;
use self::on_files::FileStore;
use crate::error::Result;
use crate::vfs::Vfs;

/// An open store. Writes are durable when they return, so there is nothing to close.
///
/// ```
/// use nokv_core::{Result, Store, Vfs};
///
/// fn count_boot(fs: impl Vfs) -> Result<u8> {
///     let mut store = Store::open(fs, "db", 24 << 10, 1 << 20)?;
///     let boots = store.get(b"boots")?.map_or(0, |value| value[0]).wrapping_add(1);
///     store.set(b"boots", &[boots])?;
///     Ok(boots)
/// }
/// ```
pub struct Store<V: Vfs> {
    limits: Limits,
    backend: Backend<V>,
}

/// Where a store keeps its keys. Each `match` on it also tests `HAS_RAW_STORE`, so that firmware on flash
/// links no code that writes files.
#[allow(clippy::large_enum_variant, reason = "a program has one store, which need not be on the heap")]
enum Backend<V: Vfs> {
    Raw(Box<dyn RawStore>),
    Files(FileStore<V>),
}

impl<V: Vfs> Store<V> {
    /// Opens the store in `dir`, or creates it.
    ///
    /// `ram_bytes` is at least 16 KiB. On flash it bounds the heap of the store and of its `FlashVfs`; on
    /// files it is what the store plans with. `storage_bytes` is the space that it may fill: at least 32 KiB
    /// on flash and 128 KiB on files. Storage above 1 MiB needs more RAM: 12 times the square root of its
    /// size, which is 24 KiB for 4 MiB. Both numbers may differ at the next open.
    ///
    /// `Store` refuses a database once the engine has stored expiry times, other column families or a value
    /// log in it, or has moved tables to intermediate levels.
    ///
    /// Avoid lowering `ram_bytes`: a 4 KiB value written with 64 KiB of RAM may not fit in 16 KiB, and calls
    /// that must read it then fail with `TooLarge`.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::Error::InvalidArgument) for numbers that are too small,
    /// [`Corrupt`](crate::Error::Corrupt), [`Locked`](crate::Error::Locked), [`Io`](crate::Error::Io).
    /// [`Unsupported`](crate::Error::Unsupported) if the engine has stored more than plain keys and values in
    /// the database.
    pub fn open(fs: V, dir: &str, ram_bytes: usize, storage_bytes: u64) -> Result<Self> {
        let limits = Limits::new(ram_bytes, storage_bytes, true);
        let raw = match limits {
            Ok(limits) if V::HAS_RAW_STORE => Some(fs.open_raw_store(dir, limits, false)?),
            Ok(_) => channel::connect(&fs, dir, ram_bytes, storage_bytes)?,
            Err(_) => None,
        };
        let limits = Limits::new(ram_bytes, storage_bytes, V::HAS_RAW_STORE || raw.is_some())?;
        let backend = match raw {
            Some(raw) => Backend::Raw(raw),
            None if V::HAS_RAW_STORE => unreachable!(),
            None => Backend::Files(FileStore::open(&fs, dir, limits, &[])?),
        };
        Ok(Self { limits, backend })
    }

    /// Do writes go to files? On flash, that wears the chip several times as much. It happens there only
    /// below a `Vfs` wrapper: one that transforms or caches bytes, or whose directory already has the files
    /// of a database.
    pub const fn writes_files(&self) -> bool {
        matches!(self.backend, Backend::Files(_))
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// [`Corrupt`](crate::Error::Corrupt) or [`Io`](crate::Error::Io) if it cannot be read.
    /// [`TooLarge`](crate::ErrorKind::TooLarge) on flash if the heap is exhausted, or if a neighbouring entry
    /// was written with a larger RAM limit and does not fit this one.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match &self.backend {
            Backend::Raw(raw) => raw.get(key),
            Backend::Files(_) if V::HAS_RAW_STORE => unreachable!(),
            Backend::Files(files) => files.get(key),
        }
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        // Check the lengths before the value is copied.
        self.limits.check_entry(key.len(), value.len())?;
        self.batch(Batch::new().set(key, value))
    }

    /// Deletes `key`, if it exists. This also works when the storage is full.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.limits.check_entry(key.len(), 0)?;
        self.batch(Batch::new().delete(key))
    }

    /// Applies all operations of `batch`, or none. Background work that cannot wait any longer is done first.
    ///
    /// # Errors
    /// - [`is_no_space`](crate::Error::is_no_space): the storage is full and nothing was written. Deletes are
    ///   still accepted, and on flash also overwrites with values that are no longer.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) for a key above 1/128 or a value above 1/16 of the RAM, and
    ///   for a batch above 1/4, counting 20 bytes more for each operation. RAM above 1/8 of the storage does
    ///   not count.
    /// - [`OutcomeUnknown`](crate::Error::OutcomeUnknown) if the batch could not be written. After that or
    ///   any other I/O error, and on files after corruption, writes give [`ReadOnly`](crate::Error::ReadOnly)
    ///   until the store is reopened.
    pub fn batch(&mut self, batch: &Batch) -> Result<()> {
        let bytes = self.limits.check_batch(batch)?;
        if batch.is_empty() {
            return Ok(());
        }
        match &mut self.backend {
            Backend::Raw(raw) => raw.batch(&batch.encoded),
            Backend::Files(_) if V::HAS_RAW_STORE => unreachable!(),
            Backend::Files(files) => files.batch(batch, bytes),
        }
    }

    /// The keys from `start` up to, but not including, `end`, in ascending order with their values.
    /// `scan(b"", None)` gives all.
    ///
    /// # Errors
    /// As [`Store::get`]. The iterator ends after it has given an error.
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> Result<Scan<'_, V>> {
        match &self.backend {
            Backend::Raw(raw) => Ok(Scan { raw: Some((&**raw, Cursor::new(start, end))), files: None }),
            Backend::Files(_) if V::HAS_RAW_STORE => unreachable!(),
            Backend::Files(files) => Ok(Scan { raw: None, files: Some(files.scan(start, end)?) }),
        }
    }

    /// Does work that is nearly due, so that the next write only appends. Returns whether there was any. On
    /// flash one call rewrites one key range, so call it until it returns false. Calling it is optional.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn maintain(&mut self) -> Result<bool> {
        match &mut self.backend {
            Backend::Raw(raw) => raw.maintain(),
            Backend::Files(_) if V::HAS_RAW_STORE => unreachable!(),
            Backend::Files(files) => files.maintain(),
        }
    }
}

/// The keys and values of [`Store::scan`].
pub struct Scan<'a, V: Vfs> {
    raw: Option<(&'a dyn RawStore, Cursor)>,
    files: Option<on_files::Scan<'a, V>>,
}

impl<V: Vfs> Iterator for Scan<'_, V> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.raw {
            Some((raw, cursor)) => raw.next(cursor).transpose(),
            None if V::HAS_RAW_STORE => None,
            None => self.files.as_mut()?.next(),
        }
    }
}
