//! [`Store`]: a key-value store for one thread and a few dozen KiB of RAM.
//!
//! On the `FlashVfs` of the crate `nokv-flash` it keeps its keys directly in erase blocks. On any other file
//! system it writes the files of the engine, which opens and checks them. It has none of the engine's
//! concurrency, snapshots, value log or statistics, and a program that uses only `Store` does not link them.
//!
//! [`Vfs::store_medium`] says which of the two it is.

mod batch;
#[doc(hidden)]
pub mod internal;
#[cfg_attr(not(target_has_atomic = "ptr"), path = "no_files.rs")]
mod on_files;
#[cfg(target_has_atomic = "ptr")]
mod paging;

use alloc::boxed::Box;
use alloc::vec::Vec;

pub use batch::Batch;

use self::on_files::FileStore;
use crate::error::{Error, IoOp, Result};
use crate::raw_store::{Cursor, Limits, PROBE_NAME, RawStore};
use crate::vfs::{IoErrorKind, StoreMedium, Vfs, join};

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
    /// [`InvalidArgument`](Error::InvalidArgument) for numbers that are too small,
    /// [`Corrupt`](Error::Corrupt), [`Locked`](Error::Locked), [`Io`](Error::Io).
    /// [`Unsupported`](Error::Unsupported) if the engine has stored more than plain keys and values in
    /// the database. [`IoErrorKind::FlashStore`] if `fs` wraps a flash chip, and does not forward
    /// [`Vfs::store_medium`].
    pub fn open(fs: V, dir: &str, ram_bytes: usize, storage_bytes: u64) -> Result<Self> {
        match fs.store_medium() {
            StoreMedium::Raw(stores) => {
                let limits = Limits::new(ram_bytes, storage_bytes, true)?;
                return Ok(Self { limits, backend: Backend::Raw(stores.open_store(dir, limits)?) });
            }
            _ if V::HAS_RAW_STORE => unreachable!(),
            StoreMedium::Unstated => refuse_hidden_chip(&fs, dir)?,
            StoreMedium::Files => {}
        }

        let limits = Limits::new(ram_bytes, storage_bytes, false)?;
        Ok(Self { limits, backend: Backend::Files(FileStore::open(&fs, dir, limits, &[])?) })
    }

    /// Do writes go to files? On flash, that wears the chip several times as much. It happens there only
    /// below a wrapper that does not forward [`Vfs::store_medium`].
    pub const fn writes_files(&self) -> bool {
        matches!(self.backend, Backend::Files(_))
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// [`Corrupt`](Error::Corrupt) or [`Io`](Error::Io) if it cannot be read.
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
    /// - [`is_no_space`](Error::is_no_space): the storage is full and nothing was written. Deletes are
    ///   still accepted, and on flash also overwrites with values that are no longer.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) for a key above 1/128 or a value above 1/16 of the RAM, and
    ///   for a batch above 1/4, counting 20 bytes more for each operation. RAM above 1/8 of the storage does
    ///   not count.
    /// - [`OutcomeUnknown`](Error::OutcomeUnknown) if the batch could not be written. After that or
    ///   any other I/O error, and on files after corruption, writes give [`ReadOnly`](Error::ReadOnly)
    ///   until the store is reopened.
    pub fn batch(&mut self, batch: &Batch) -> Result<()> {
        let bytes = batch.check(&self.limits)?;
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

    /// Copies all keys into a new database in `dir` of `fs`, durably. `Db` opens that, unlike a store on
    /// flash. The store stays as it is.
    ///
    /// After an error or a crash, `dir` holds no database. Empty it before the next attempt.
    ///
    /// # Errors
    /// As [`Store::get`]. [`InvalidArgument`](Error::InvalidArgument) if `dir` is not empty, and
    /// [`Io`](Error::Io) if it cannot be written.
    #[cfg(target_has_atomic = "ptr")]
    pub fn export(&self, fs: &impl Vfs, dir: &str) -> Result<()> {
        on_files::write_database(fs, dir, self.limits, &mut self.scan(b"", None)?)
    }
}

/// Fails if `fs` wraps a flash chip on which `dir` has, or would get, a raw store.
fn refuse_hidden_chip(fs: &impl Vfs, dir: &str) -> Result<()> {
    match fs.list(&join(dir, PROBE_NAME)) {
        Err(error) if !matches!(error.kind, IoErrorKind::NotFound | IoErrorKind::InvalidInput) => {
            Err(Error::io(IoOp::Open.name(), dir, error))
        }
        _ => Ok(()),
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
