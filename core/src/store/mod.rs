//! [`Store`]: a key-value store for one thread and a few dozen KiB of RAM.
//!
//! On the `FlashVfs` of the crate `nokv-flash` it keeps its keys directly in erase blocks. On any other file system it
//! writes the files of the engine, which opens and checks them. It has none of the engine's concurrency, snapshots, value
//! log or statistics, and a program that uses only `Store` does not link them.
//!
//! Earlier releases wrote files on flash too. Such a store is read as it is, and imported before the first write, one key
//! range at a time. The raw store has the keys below its import position, and the files have the others.
//!
//! | step of an import | a power cut after it leaves |
//! |---|---|
//! | a. unlink the tables below the position | a manifest whose missing tables no read needs |
//! | b. write the next key range, and repeat | a later position |
//! | c. unlink all files, atomically | a raw store |

mod batch;
#[doc(hidden)]
pub mod internal;
mod limits;
#[cfg_attr(not(target_has_atomic = "ptr"), path = "no_files.rs")]
mod on_files;

use alloc::boxed::Box;
use alloc::string::String;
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
    /// Has the keys below `split`, or all keys if there are no `files`.
    raw: Option<Box<dyn RawStore>>,
    files: Option<FileStore<V>>,
    split: Vec<u8>,
    /// The place of the files, until their import is finished.
    import: Option<(V, String)>,
}

impl<V: Vfs> Store<V> {
    /// Opens the store in `dir`, or creates it.
    ///
    /// `ram_bytes` is at least 16 KiB. On flash it bounds the heap of the store and of its `FlashVfs`; on files it is what
    /// the store plans with. `storage_bytes` is the space that it may fill: at least 32 KiB on flash and 128 KiB on files.
    /// Storage above 1 MiB needs more RAM: 12 times the square root of its size, which is 24 KiB for 4 MiB. Both numbers may
    /// differ at the next open.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::Error::InvalidArgument) for numbers that are too small,
    /// [`Corrupt`](crate::Error::Corrupt), [`Locked`](crate::Error::Locked), [`Io`](crate::Error::Io).
    /// [`Unsupported`](crate::Error::Unsupported) if the engine has stored more than plain keys and values in the database.
    pub fn open(fs: V, dir: &str, ram_bytes: usize, storage_bytes: u64) -> Result<Self> {
        let limits = Limits::new(ram_bytes, storage_bytes, V::HAS_RAW_STORE)?;
        let has_files = !V::HAS_RAW_STORE || on_files::exists(&fs, dir)?;
        let raw = V::HAS_RAW_STORE.then(|| fs.open_raw_store(dir, limits, has_files)).transpose()?;
        let split = match &raw {
            Some(raw) => raw.import_position()?,
            None => Some(Vec::new()),
        };
        let files = split.as_ref().map(|start| FileStore::open(&fs, dir, limits, start)).transpose()?;
        let import = (V::HAS_RAW_STORE && has_files).then(|| (fs, dir.into()));
        Ok(Self { limits, raw, files, split: split.unwrap_or_default(), import })
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// [`Corrupt`](crate::Error::Corrupt) or [`Io`](crate::Error::Io) if it cannot be read.
    /// [`TooLarge`](crate::ErrorKind::TooLarge) on flash if the heap is exhausted, or if a neighbouring entry was written with
    /// a larger RAM number and does not fit this one.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match &self.files {
            Some(files) if key >= &self.split[..] => files.get(key),
            _ => self.raw.as_ref().map_or(Ok(None), |raw| raw.get(key)),
        }
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        // Before the value is copied.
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
    /// - [`is_no_space`](crate::Error::is_no_space): the storage is full and nothing was written. Deletes are still accepted,
    ///   and on flash also overwrites with values that are no longer.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) for a key above 1/128 or a value above 1/16 of the RAM, and for a
    ///   batch above 1/4, counting 20 bytes more for each operation. RAM above 1/8 of the storage does not count.
    /// - [`OutcomeUnknown`](crate::Error::OutcomeUnknown) if the batch could not be written. After that or any other I/O
    ///   error, and on files after corruption, writes give [`ReadOnly`](crate::Error::ReadOnly) until the store is reopened.
    pub fn batch(&mut self, batch: &Batch) -> Result<()> {
        let bytes = self.limits.check_batch(batch)?;
        if batch.is_empty() {
            return Ok(());
        }
        while self.import_step()? {}
        match &mut self.files {
            Some(files) if !V::HAS_RAW_STORE => files.batch(batch, bytes),
            _ => self.raw.as_mut().map_or(Ok(()), |raw| raw.batch(batch)),
        }
    }

    /// The keys from `start` up to, but not including, `end`, in ascending order with their values. `scan(b"", None)` gives
    /// all.
    ///
    /// # Errors
    /// As [`Store::get`]. The iterator ends after it has given an error.
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> Result<Scan<'_, V>> {
        let split = &self.split[..];
        let files = self.files.as_ref().map(|files| files.scan(start.max(split), end)).transpose()?;
        let end = if files.is_some() { Some(end.map_or(split, |end| end.min(split))) } else { end };
        Ok(Scan { raw: self.raw.as_deref().map(|raw| (raw, Cursor::new(start, end))), files })
    }

    /// Does work that is nearly due, so that the next write only appends. Returns whether there was any. On flash one call
    /// rewrites one key range, so call it until it returns false. Calling it is optional.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn maintain(&mut self) -> Result<bool> {
        if self.import_step()? {
            return Ok(true);
        }
        match &mut self.files {
            Some(files) if !V::HAS_RAW_STORE => files.maintain(),
            _ => self.raw.as_mut().map_or(Ok(false), |raw| raw.maintain()),
        }
    }

    /// Does steps a and b, or c, of an import. False if there is none.
    fn import_step(&mut self) -> Result<bool> {
        let (Some(raw), Some((fs, dir))) = (&mut self.raw, &self.import) else { return Ok(false) };
        let Some(files) = &mut self.files else {
            on_files::remove(fs, dir)?;
            raw.finish_import()?;
            self.import = None;
            return Ok(true);
        };
        files.forget_before(&self.split)?;
        raw.import(&|start, visit| {
            for pair in files.scan(start, None)? {
                let (key, value) = pair?;
                if !visit(&key, &value) {
                    break;
                }
            }
            Ok(())
        })?;
        match raw.import_position()? {
            Some(split) => self.split = split,
            None => self.files = None,
        }
        Ok(true)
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
        match self.raw.as_mut().and_then(|(raw, cursor)| raw.next(cursor).transpose()) {
            Some(pair) => Some(pair.inspect_err(|_| self.files = None)),
            None => self.files.as_mut()?.next(),
        }
    }
}
