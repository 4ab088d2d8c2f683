//! [`Store`]: a key-value store for one thread and a few dozen KiB of RAM.
//!
//! It writes the files of the [`Engine`](crate::engine::Engine), with the same codecs, table builder and recovery rules, so
//! the engine opens and checks what it wrote. It has none of the engine's concurrency, snapshots, value log or statistics,
//! and a program that uses only `Store` does not link them.
//!
//! ```text
//! memtable -> runs (level 0: fewer than RUNS_MAX tables, newest first) -> base (last level: disjoint tables)
//! ```
//! 1. Every write is one synced log record.
//! 2. Opening an existing store changes no data file. The first write removes what a crash left.
//! 3. Merges run only while the memtable is empty, and use its memory.
//! 4. A full storage leaves nothing half done. After any other failure of a write the store is read-only until it is reopened.

mod batch;
mod files;
mod limits;
mod log;
mod manifest;
mod memtable;
mod merge;
mod space;
mod table;
mod work;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;

use nokv_formats::Seq;

pub use batch::Batch;
pub use merge::Scan;

use self::files::Files;
use self::limits::Limits;
use self::log::Log;
use self::manifest::Manifest;
use self::memtable::Memtable;
use self::table::Cache;
use crate::engine::{open_dir, take_lock};
use crate::error::{Error, Result};
use crate::vfs::{Anchor, IoError, IoErrorKind, Vfs};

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
    files: Files<V>,
    limits: Limits,
    manifest: Manifest<V>,
    log: Log<V>,
    memtable: Memtable,
    cache: RefCell<Cache>,
    /// The seq of the last operation.
    last_seq: Seq,
    /// False after opening and after a step ran out of space: there may be files that nothing names.
    is_swept: bool,
    /// Why writes are refused.
    failure: Option<String>,
    _lock: V::Lock,
    _anchor: Anchor,
}

impl<V: Vfs> Store<V> {
    /// Opens the store in `dir`, or creates it.
    ///
    /// `ram_bytes` is the heap that the store plans with, at least 16 KiB; the stack and the heap of `fs` come on top.
    /// `storage_bytes` is the space that it may fill, at least 128 KiB. Storage above 1 MiB needs more RAM: 12 times the
    /// square root of its size, which is 24 KiB for 4 MiB. Both numbers may differ at the next open.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for numbers that are too small, [`Error::Corrupt`], [`Error::Locked`], [`Error::Io`].
    /// [`Error::Unsupported`] if the engine has stored more than plain keys and values in the database.
    pub fn open(fs: V, dir: &str, ram_bytes: usize, storage_bytes: u64) -> Result<Self> {
        let limits = Limits::new(ram_bytes, storage_bytes)?;
        let (fs, anchor) = open_dir(&fs, dir, true)?;
        let lock = take_lock(&fs, dir)?;
        let files = Files { fs, dir: dir.to_string() };
        let manifest = Manifest::open(&files)?;
        let mut memtable = Memtable::default();
        let (log, last_seq) = Log::replay(&files, &manifest, &mut memtable)?;
        Ok(Self {
            files,
            limits,
            manifest,
            log,
            memtable,
            cache: RefCell::new(Cache::new(limits.cache_bytes())),
            last_seq,
            is_swept: false,
            failure: None,
            _lock: lock,
            _anchor: anchor,
        })
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or [`Error::Io`] if a table cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if let Some(entry) = self.memtable.get(key) {
            return Ok(entry.value().map(<[u8]>::to_vec));
        }
        let tree = &self.manifest.tree;
        let runs = tree.runs.iter().filter(|run| key <= &run.largest[..]);
        for table in runs.chain(tree.base_from(key).first()) {
            if let Some(found) = self.cache.borrow_mut().get(&self.files, table.id, key)? {
                return Ok(found);
            }
        }
        Ok(None)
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
    /// - [`Error::is_no_space`]: the storage is full and nothing was written. Batches that only delete are still accepted.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) for a key above 1/128 or a value above 1/16 of the RAM, and for a
    ///   batch above 1/4, counting 20 bytes more for each operation. RAM above 1/8 of the storage does not count.
    /// - [`Error::OutcomeUnknown`] if the log could not be written. After that, or any other I/O error or corruption, writes
    ///   give [`Error::ReadOnly`] until the store is reopened.
    pub fn batch(&mut self, batch: &Batch) -> Result<()> {
        let bytes = self.limits.check_batch(batch)?;
        if batch.is_empty() {
            return Ok(());
        }
        let adds_data = batch.ops().any(|op| op.kind.has_value());
        let has_space = self.change(&mut |store| store.prepare_write(bytes, adds_data))?;
        if adds_data && !has_space {
            return Err(Error::io("write", &self.files.dir, IoError::new(IoErrorKind::NoSpace)));
        }
        if bytes > self.limits.value_bytes() {
            // The log record is a copy of the batch.
            self.cache.get_mut().clear();
        }
        self.change(&mut |store| store.log.append(store.last_seq, batch).map(|()| true))?;
        batch.ops().for_each(|op| self.memtable.apply(&op));
        self.last_seq.0 += batch.len() as u64;
        Ok(())
    }

    /// The keys from `start` up to, but not including, `end`, in ascending order with their values. `scan(b"", None)` gives
    /// all.
    ///
    /// # Errors
    /// As [`Store::get`]. The iterator ends after it has given an error.
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> Result<Scan<'_, V>> {
        // The cursors use the cache's memory.
        self.cache.borrow_mut().clear();
        Scan::new(&self.files, &self.memtable, &self.manifest.tree, start, end)
    }

    /// Does the flushes and merges that are nearly due, so that the next writes only append to the log. Returns whether
    /// there were any. Calling it is optional.
    ///
    /// # Errors
    /// As [`Store::batch`].
    pub fn maintain(&mut self) -> Result<bool> {
        self.change(&mut |store| {
            store.begin_writes()?;
            let is_due = store.memtable.bytes() > store.limits.memtable_bytes() / 4 * 3
                || store.log.bytes() > store.limits.log_bytes() / 4 * 3;
            store.work(is_due, false)
        })
    }

    /// Runs a step that writes, and keeps rule 4 of the module.
    fn change(&mut self, step: &mut dyn FnMut(&mut Self) -> Result<bool>) -> Result<bool> {
        if let Some(cause) = &self.failure {
            return Err(Error::ReadOnly(cause.clone()));
        }
        step(self).inspect_err(|error| match error.is_no_space() {
            true => self.is_swept = false,
            false => self.failure = Some(error.to_string()),
        })
    }
}
