//! The handle of a database in a directory; `nokv/_db.py` documents its methods. Snapshots, batches,
//! transactions and iterators hold a reference to it, which keeps it open.

use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::read::ReadBudget;
use nokv_db::{BuiltinIndex, CfId, Error, IterOptions, Seq, Value, WriteBatch, WriteOptions};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::arguments;
use crate::attempts::Attempts;
use crate::batch::Batch;
use crate::error::{closed, raise};
use crate::files::Files;
use crate::fork::{Access, ProcessLocal};
use crate::length::{Counted, Lengths};
use crate::open::{self, Engine};
use crate::scan::{Columns, Scan, Source};
use crate::snapshot::Snapshot;
use crate::transaction::Transaction;
use crate::wait;

/// The largest value that is read and verified without releasing the GIL.
const QUICK_VALUE_BYTES_MAX: u64 = 64 << 10;

/// The arguments of `Db(path, **options)`.
type Arguments = (Py<PyAny>, Py<PyDict>);

#[pyclass(module = "nokv._nokv", frozen, weakref)]
pub struct Db {
    /// Set by `__init__`, so that a subclass can choose the arguments.
    opened: OnceLock<Opened>,
    /// The arguments of `__new__`. They apply if a subclass uses the database without calling `__init__`.
    fallback: Mutex<Option<Arguments>>,
    is_closed: AtomicBool,
    /// Used only with the GIL held.
    budget: Arc<ReadBudget>,
}

struct Opened {
    /// `None` after `close`, which frees the caches and files although Python still has the object. Each call works on a
    /// clone, and the engine's `close` waits for the calls that write.
    engine: ProcessLocal<Mutex<Option<Engine>>>,
    access: Access,
    has_mapped_tables: bool,
    /// Locked only with the GIL held.
    lengths: Mutex<Lengths>,
    path: PathBuf,
    options: Py<PyDict>,
    /// Finds the directory after a rename. `None` after `close`. Locked only with the GIL held.
    directory: Mutex<Option<File>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Db {
    #[inline]
    fn opened(&self) -> PyResult<&Opened> {
        self.opened.get().map_or_else(|| self.open_fallback(), Ok)
    }

    #[cold]
    fn open_fallback(&self) -> PyResult<&Opened> {
        let fallback = lock(&self.fallback).take();
        if let Some((path, options)) = fallback {
            Python::attach(|py| self.open(path.bind(py), options.bind(py)))?;
        }
        self.opened.get().ok_or_else(|| closed("database"))
    }

    pub fn access(&self) -> PyResult<Access> {
        Ok(self.opened()?.access)
    }

    /// Raises `ForkError` or `ClosedError` unless the database is usable.
    #[inline]
    pub fn check(&self) -> PyResult<()> {
        self.opened()?.engine.get()?;
        if self.is_closed.load(Ordering::Relaxed) { Err(closed("database")) } else { Ok(()) }
    }

    /// The engine, for the duration of one call.
    pub fn engine(&self) -> PyResult<Engine> {
        let engine = lock(self.opened()?.engine.get()?).clone();
        engine.ok_or_else(|| closed("database"))
    }

    /// Repeats `attempt` for as long as it misses its deadline. An interrupted write has written nothing.
    pub fn write(
        &self,
        py: Python<'_>,
        sync: Option<bool>,
        mut attempt: impl FnMut(&Engine, &WriteOptions) -> nokv_db::Result<Seq> + Send,
    ) -> PyResult<()> {
        loop {
            let deadline = Some(Instant::now() + wait::SLICE);
            let options = WriteOptions { sync, deadline, ..WriteOptions::default() };
            match self.run(py, |db| Ok(attempt(db, &options)))? {
                Err(Error::DeadlineExceeded) => wait::pause(py)?,
                result => return result.map(drop).map_err(raise),
            }
        }
    }

    pub fn write_one(
        &self,
        py: Python<'_>,
        fill: impl Fn(&Engine, &mut WriteBatch) -> nokv_db::Result<()> + Sync,
    ) -> PyResult<()> {
        self.write(py, None, |db, options| {
            let mut batch = WriteBatch::new();
            fill(db, &mut batch)?;
            db.write(batch, options)
        })
    }

    /// Runs `call` with the GIL released.
    pub fn run<T: Send>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&Engine) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let engine = self.engine()?;
        self.access()?.detach(py, move || call(&engine)).map_err(raise)
    }

    /// Runs `read` with the GIL held if the data is in memory, and otherwise again with the GIL released.
    fn read<T: Send>(
        &self,
        py: Python<'_>,
        read: impl Fn(&Engine, ReadMode<'_, Files, BuiltinIndex>) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let engine = self.engine()?;
        self.budget.refill();
        // A page fault may wait for the disk, so only a read without the GIL uses the maps.
        let quick = match self.opened()?.has_mapped_tables {
            true => Err(Error::WouldBlock),
            false => read(&engine, ReadMode::NonBlocking(&self.budget)),
        };
        match quick {
            Err(Error::WouldBlock) => self.access()?.detach(py, move || read(&engine, ReadMode::Latest)),
            result => result,
        }
        .map_err(raise)
    }

    pub fn value(&self, py: Python<'_>, cf: CfId, key: &[u8]) -> PyResult<Option<Value>> {
        // The non-blocking reads also return expired entries.
        self.read(py, |db, mode| {
            if db.has_redis_keys(cf) {
                return if matches!(mode, ReadMode::Latest) { db.get(key) } else { Err(Error::WouldBlock) };
            }
            let entry = unexpired(db, || db.get_stored_in(mode, cf, key), |entry| entry.expires_at)?;
            Ok(entry.map(|entry| entry.value))
        })
    }

    /// `None` if `key` is absent. Otherwise its expiry time, if it has one.
    #[inline]
    pub fn expiry(&self, py: Python<'_>, cf: CfId, key: &[u8]) -> PyResult<Option<Option<u64>>> {
        self.read(py, |db, mode| {
            let (cf, key) = db.stored_key(mode, cf, key)?;
            let read = || Ok(db.expiry_of_in(mode, cf, &key)?.map(|at| (at != 0).then_some(at)));
            unexpired(db, read, |at| *at)
        })
    }

    pub fn scan(this: &Bound<'_, Self>, options: IterOptions, columns: Columns) -> PyResult<Scan> {
        Scan::open(this, columns, |db| {
            Ok(Source::Stored { reverse: options.reverse, iter: db.iter(options)?.into() })
        })
    }

    /// The number of keys in `cf`. It calls `count` only if that may have changed.
    pub fn remembered_count(&self, cf: CfId, count: impl FnOnce() -> PyResult<Counted>) -> PyResult<usize> {
        let engine = self.engine()?;
        // ORDER: before the scan, so that a write during it makes the count outdated.
        let last_write = engine.published_seq();
        let lengths = &self.opened()?.lengths;
        if let Some(keys) = lock(lengths).get(cf.0, last_write, engine.engine().now_ms()) {
            return Ok(keys);
        }

        let counted = count()?;
        lock(lengths).insert(cf.0, last_write, counted);
        Ok(counted.keys)
    }
}

/// Runs a `read` that also returns an expired entry, and leaves that out.
fn unexpired<T>(
    db: &Engine,
    read: impl Fn() -> nokv_db::Result<Option<T>>,
    expires_at: impl Fn(&T) -> Option<u64>,
) -> nokv_db::Result<Option<T>> {
    let found = read()?;
    let Some(at) = found.as_ref().and_then(&expires_at) else { return Ok(found) };
    let time_ms = db.engine().read_time_ms();
    if at > time_ms {
        return Ok(found);
    }
    // A write may have renewed the entry between the read and that time.
    Ok(read()?.filter(|entry| expires_at(entry).is_none_or(|at| at > time_ms)))
}

#[pymethods]
impl Db {
    #[new]
    fn new(fallback: Option<Arguments>) -> Self {
        Self {
            opened: OnceLock::new(),
            fallback: Mutex::new(fallback),
            is_closed: AtomicBool::new(false),
            budget: Arc::new(ReadBudget::new(u64::MAX, QUICK_VALUE_BYTES_MAX)),
        }
    }

    fn open(&self, path: &Bound<'_, PyAny>, options: &Bound<'_, PyDict>) -> PyResult<()> {
        let _unused = lock(&self.fallback).take();
        let path = arguments::path(path)?;
        let parsed = arguments::options(options)?;
        let access = if parsed.read_only { Access::ReadOnly } else { Access::ReadWrite };
        let engine = open::engine(options.py(), arguments::file_system(options)?, &path, parsed)?;
        let opened = Opened {
            engine: ProcessLocal::new(access, Mutex::new(Some(engine))),
            access,
            has_mapped_tables: arguments::has_mapped_tables(options)?,
            lengths: Mutex::default(),
            directory: Mutex::new(Some(File::open(&path)?)),
            path: path.into(),
            options: options.clone().unbind(),
        };
        self.opened.set(opened).map_err(|_| PyTypeError::new_err("the database is already open"))
    }

    #[getter]
    fn path(&self) -> PyResult<&PathBuf> {
        Ok(&self.opened()?.path)
    }

    /// Return the options, or None before the open.
    fn open_options(&self) -> Option<&Py<PyDict>> {
        self.opened.get().map(|opened| &opened.options)
    }

    /// Return a descriptor of the directory, or None unless it is open. Works in a forked child too.
    fn directory_descriptor(&self) -> Option<RawFd> {
        lock(&self.opened.get()?.directory).as_ref().map(File::as_raw_fd)
    }

    fn snapshot(this: Py<Self>) -> PyResult<Snapshot> {
        Snapshot::new(this)
    }

    fn batch(this: Py<Self>, sync: Option<&Bound<'_, PyAny>>) -> PyResult<Batch> {
        Batch::new(this, sync.map(|sync| arguments::flag("sync", sync)).transpose()?)
    }

    fn transaction(this: Py<Self>, sync: Option<&Bound<'_, PyAny>>) -> PyResult<Transaction> {
        Transaction::new(this, sync.map(|sync| arguments::flag("sync", sync)).transpose()?)
    }

    fn attempts(&self) -> PyResult<Attempts> {
        Attempts::new(self)
    }

    /// Return the number of a column family, which is created if it is missing.
    fn family(&self, py: Python<'_>, name: String) -> PyResult<u32> {
        self.run(py, |db| Ok(db.family(&name)?.id().0))
    }

    fn families(&self) -> PyResult<Vec<String>> {
        Ok(self.engine()?.cfs().into_iter().map(|(name, _)| name).collect())
    }

    fn drop_family(&self, py: Python<'_>, name: String) -> PyResult<()> {
        self.run(py, |db| db.drop_cf(&name))?;
        *lock(&self.opened()?.lengths) = Lengths::default();
        Ok(())
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.run(py, |db| db.sync().map(drop))
    }

    fn compact(&self, py: Python<'_>) -> PyResult<()> {
        // An exception drops `waiting`, which cancels the compaction.
        let engine = self.engine()?;
        let waiting = std::sync::Arc::new(());
        let caller = std::sync::Arc::downgrade(&waiting);
        wait::on_thread(py, move || engine.compact_until(|| caller.strong_count() == 0))?
            .map(drop)
            .map_err(raise)
    }

    fn checkpoint(&self, py: Python<'_>, path: &Bound<'_, PyAny>) -> PyResult<()> {
        let path = arguments::path(path)?;
        let engine = self.engine()?;
        let call = move || engine.checkpoint(&path).map(drop);
        match self.access()? {
            Access::ReadWrite => wait::on_thread(py, call)?,
            Access::ReadOnly => Access::ReadOnly.detach(py, call),
        }
        .map_err(raise)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let _unused = lock(&self.fallback).take();
        let Some(opened) = self.opened.get() else { return Ok(()) };
        let Ok(slot) = opened.engine.get() else { return Ok(()) };
        // The slot stays filled meanwhile, so that a concurrent `close` also waits for the end.
        let Some(engine) = lock(slot).clone() else { return Ok(()) };
        self.is_closed.store(true, Ordering::Relaxed);
        let result = match opened.access {
            // A close may compact. If the wait for it is interrupted, another `close` waits again.
            Access::ReadWrite => wait::on_thread(py, move || engine.close())?,
            Access::ReadOnly => Access::ReadOnly.detach(py, move || engine.close()),
        };
        opened.access.detach(py, || *lock(slot) = None);
        *lock(&opened.directory) = None;
        result.map_err(raise)
    }

    #[getter]
    fn closed(&self) -> bool {
        self.check().is_err()
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        Python::attach(|py| {
            // Objects are also freed while an exception propagates.
            let propagating = PyErr::take(py);
            if let Err(error) = self.close(py) {
                error.write_unraisable(py, None);
            }
            if let Some(error) = propagating {
                error.restore(py);
            }
        });
    }
}
