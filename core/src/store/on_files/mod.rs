//! A store on a file system.
//!
//! It writes the files of the [`Engine`](crate::engine::Engine), with the same codecs, table builder and
//! recovery rules, so the engine opens and checks what it wrote.
//!
//! ```text
//! memtable -> runs (level 0: fewer than RUNS_MAX tables, newest first) -> base (last level: disjoint tables)
//! ```
//! 1. Every write is one synced log record.
//! 2. Opening an existing store changes no data file. The first write removes what a crash left.
//! 3. Merges run only while the memtable is empty, and use its memory.
//! 4. A full storage leaves nothing half done. After any other failure of a write the store is read-only
//!    until it is reopened.

mod export;
mod files;
mod import;
mod limits;
mod log;
mod manifest;
mod memtable;
mod merge;
mod space;
mod table;
mod work;

use alloc::string::ToString;
use alloc::vec::Vec;
use core::cell::RefCell;

use nokv_formats::Seq;

pub(super) use export::write_database;
pub use import::import;
pub(super) use merge::Scan;

use self::files::Files;
use self::limits::Limits;
use self::log::Log;
use self::manifest::Manifest;
use self::memtable::Memtable;
use self::table::Cache;
use super::Batch;
use crate::engine::{open_dir, take_lock};
use crate::error::{Error, IoOp, Result};
use crate::vfs::{Anchor, IoError, IoErrorKind, Vfs};

/// A store on files. Its methods are those of [`Store`](super::Store).
pub(super) struct FileStore<V: Vfs> {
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
    failure: Option<Error>,
    _lock: Option<V::Lock>,
    _anchor: Anchor,
}

impl<V: Vfs> FileStore<V> {
    /// Opens the store without the keys below `start`: see [`FileStore::forget_before`].
    pub fn open(fs: &V, dir: &str, limits: super::Limits, start: &[u8]) -> Result<Self> {
        let limits = Limits::new(limits);
        // With a raw store, the directory already exists, and the raw store holds its lock.
        let (fs, anchor) =
            if V::HAS_RAW_STORE { (fs.clone(), Anchor::default()) } else { open_dir(fs, dir, true)? };
        let lock = if V::HAS_RAW_STORE { None } else { Some(take_lock(&fs, dir)?) };

        let files = Files { fs, dir: dir.to_string() };
        let manifest = Manifest::open(&files, start)?;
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

    /// Logs and applies a non-empty batch, whose size counts as `bytes` against the limits.
    pub fn batch(&mut self, batch: &Batch, bytes: usize) -> Result<()> {
        let adds_data = batch.ops().any(|op| op.kind.has_value());
        let has_space = self.change(&mut |store| store.prepare_write(bytes, adds_data))?;
        if adds_data && !has_space {
            return Err(Error::io(IoOp::Write.name(), &self.files.dir, IoError::new(IoErrorKind::NoSpace)));
        }

        if bytes > self.limits.value_bytes() {
            // The log record is a copy of the batch, so free the cache's memory for it.
            self.cache.get_mut().clear();
        }
        self.change(&mut |store| store.log.append(store.last_seq, batch).map(|()| true))?;

        for op in batch.ops() {
            self.memtable.apply(&op);
        }
        self.last_seq.0 += batch.len() as u64;
        Ok(())
    }

    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> Result<Scan<'_, V>> {
        // The cursors use the cache's memory.
        self.cache.borrow_mut().clear();
        Scan::new(&self.files, &self.memtable, &self.manifest.tree, start, end)
    }

    /// Flushes a memtable or log that is 3/4 full, and runs a due merge. Returns whether it did any work.
    pub fn maintain(&mut self) -> Result<bool> {
        self.change(&mut |store| {
            store.begin_writes()?;
            let should_flush = store.memtable.bytes() > store.limits.memtable_bytes() / 4 * 3
                || store.log.bytes() > store.limits.log_bytes() / 4 * 3;
            store.work(should_flush, false)
        })
    }

    /// Frees the tables that have only keys below `key`. The manifest still lists them, so the store must not
    /// be written.
    pub fn forget_before(&mut self, key: &[u8]) -> Result<()> {
        self.manifest.tree.forget_before(key);
        self.sweep()?;
        self.files.sync_dir(&self.files.dir)
    }

    /// Runs a step that writes. Any error except a full disk makes the store read-only (rule 4).
    fn change(&mut self, step: &mut dyn FnMut(&mut Self) -> Result<bool>) -> Result<bool> {
        if let Some(cause) = &self.failure {
            return Err(cause.clone().into_read_only());
        }
        step(self).inspect_err(|error| {
            if error.is_no_space() {
                self.is_swept = false;
            } else {
                self.failure = Some(error.clone());
            }
        })
    }
}
