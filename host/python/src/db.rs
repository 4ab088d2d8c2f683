//! The database. Snapshots, batches, transactions and iterators hold a reference to it, which keeps it open.

use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::read::ReadBudget;
use nokv_db::{BuiltinIndex, CfId, Error, Seq, Value, WriteBatch, WriteOptions};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::arguments::{self, Key, NewValue, Start, Stop, Ttl, key_range};
use crate::error::{closed, missing, raise};
use crate::files::Files;
use crate::fork::{Access, ProcessLocal};
use crate::length::Lengths;
use crate::open::{self, Engine};
use crate::scan::{Columns, Range, Scan, Source};
use crate::wait;

/// The largest value that is read and verified without releasing the GIL.
const QUICK_VALUE_BYTES_MAX: u64 = 64 << 10;

/// The number of the default column family.
pub const DEFAULT: u32 = CfId::DEFAULT.0;

/// The arguments of `Db(path, **options)`.
type Arguments = (Py<PyAny>, Py<PyDict>);

#[pyclass(module = "nokv._nokv", frozen, subclass, mapping)]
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
            Python::attach(|py| self._open(path.bind(py), options.bind(py)))?;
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

    fn write_one(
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

    fn value(&self, py: Python<'_>, cf: CfId, key: &[u8]) -> PyResult<Option<Value>> {
        // The non-blocking reads also return expired entries.
        self.read(py, |db, mode| {
            if db.has_redis_keys(cf) {
                return if matches!(mode, ReadMode::Latest) { db.get(key) } else { Err(Error::WouldBlock) };
            }
            let entry = unexpired(db, || db.get_stored_in(mode, cf, key), |entry| entry.expires_at)?;
            Ok(entry.map(|entry| entry.value))
        })
    }

    /// `None` if `key` is absent. Otherwise its remaining milliseconds, if it expires.
    fn lifetime_ms(&self, py: Python<'_>, cf: CfId, key: &[u8]) -> PyResult<Option<Option<u64>>> {
        self.read(py, |db, mode| {
            let (cf, key) = db.stored_key(mode, cf, key)?;
            let read = || Ok(db.expiry_of_in(mode, cf, &key)?.map(|at| (at != 0).then_some(at)));
            let left_ms = |at: u64| at.saturating_sub(db.engine().now_ms()).max(1);
            Ok(unexpired(db, read, |at| *at)?.map(|at| at.map(left_ms)))
        })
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

/// The result of `mapping[key]`.
pub fn or_key_error<'py>(py: Python<'py>, value: Option<Value>, key: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    value.map(|value| PyBytes::new(py, &value)).ok_or_else(|| missing(py, key))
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

    fn _open(&self, path: &Bound<'_, PyAny>, options: &Bound<'_, PyDict>) -> PyResult<()> {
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

    /// The absolute path at which the database was opened.
    #[getter]
    fn path(&self) -> PyResult<&PathBuf> {
        Ok(&self.opened()?.path)
    }

    /// Return the options, or None before the open.
    fn _open_options(&self) -> Option<&Py<PyDict>> {
        self.opened.get().map(|opened| &opened.options)
    }

    /// Return a descriptor of the directory, or None unless it is open. Works in a forked child too.
    fn _directory_descriptor(&self) -> Option<RawFd> {
        lock(&self.opened.get()?.directory).as_ref().map(File::as_raw_fd)
    }

    fn __getitem__<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self._get(py, DEFAULT, key)
    }

    fn _get<'py>(&self, py: Python<'py>, cf: u32, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        or_key_error(py, self.value(py, CfId(cf), &key)?, &key)
    }

    /// Return the value of `key`, or `default` if it is absent.
    #[pyo3(signature = (key, default = None))]
    fn get<'py>(
        &self,
        py: Python<'py>,
        key: Key<'py>,
        default: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Ok(self.value(py, CfId::DEFAULT, &key)?.map(|value| PyBytes::new(py, &value).into_any()).or(default))
    }

    fn __contains__(&self, py: Python<'_>, key: Key<'_>) -> PyResult<bool> {
        Ok(self.lifetime_ms(py, CfId::DEFAULT, &key)?.is_some())
    }

    /// Return the seconds until `key` expires, or None if it never does. Raise KeyError if it is absent.
    fn ttl(&self, py: Python<'_>, key: Key<'_>) -> PyResult<Option<f64>> {
        self._ttl(py, DEFAULT, key)
    }

    fn _ttl(&self, py: Python<'_>, cf: u32, key: Key<'_>) -> PyResult<Option<f64>> {
        let lifetime = self.lifetime_ms(py, CfId(cf), &key)?.ok_or_else(|| missing(py, &key))?;
        Ok(lifetime.map(|ms| ms as f64 / 1000.0))
    }

    fn __setitem__(&self, py: Python<'_>, key: Key<'_>, value: NewValue<'_>) -> PyResult<()> {
        self.set(py, key, value, None)
    }

    /// Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires after that time.
    #[pyo3(signature = (key, value, *, ttl = None))]
    fn set(&self, py: Python<'_>, key: Key<'_>, value: NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        self._set(py, DEFAULT, key, value, ttl)
    }

    fn _set(
        &self,
        py: Python<'_>,
        cf: u32,
        key: Key<'_>,
        value: NewValue<'_>,
        ttl: Option<Ttl>,
    ) -> PyResult<()> {
        let key = &*key;
        let value = &*value;
        self.write_one(py, |db, batch| match ttl {
            None => batch.put(CfId(cf), key, value),
            Some(Ttl(expiry)) => batch.put_expiring(CfId(cf), key, value, db.expires_at(expiry)),
        })
    }

    fn __delitem__(&self, py: Python<'_>, key: Key<'_>) -> PyResult<()> {
        self._ttl(py, DEFAULT, key.clone())?;
        self.delete(py, key)
    }

    /// Delete `key` without reading it. An absent key is not an error.
    fn delete(&self, py: Python<'_>, key: Key<'_>) -> PyResult<()> {
        self._delete(py, DEFAULT, key)
    }

    fn _delete(&self, py: Python<'_>, cf: u32, key: Key<'_>) -> PyResult<()> {
        let key = &*key;
        self.write_one(py, |_, batch| batch.delete(CfId(cf), key))
    }

    fn _delete_range(
        &self,
        py: Python<'_>,
        cf: u32,
        start: Start<'_>,
        stop: Option<Stop<'_>>,
    ) -> PyResult<()> {
        let mut deletes = WriteBatch::new();
        deletes.del_range(CfId(cf), key_range(&start, &stop)).map_err(raise)?;
        if deletes.is_empty() {
            return self.check();
        }
        self.write(py, None, |db, options| db.write(deletes.clone(), options))
    }

    fn _scan(this: &Bound<'_, Self>, cf: u32, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        Scan::open(this, cf, range, columns, |db, options| {
            Ok(Source::Stored { reverse: options.reverse, iter: db.iter(options)?.into() })
        })
    }

    /// Return the number of keys in `range`, which is the whole column family.
    fn _len(this: &Bound<'_, Self>, cf: u32, range: Range<'_>) -> PyResult<usize> {
        let db = this.get();
        let engine = db.engine()?;
        // ORDER: before the scan, so that a write during it makes the count outdated.
        let last_write = engine.published_seq();
        let lengths = &db.opened()?.lengths;
        if let Some(keys) = lock(lengths).get(cf, last_write, engine.engine().now_ms()) {
            return Ok(keys);
        }

        let counted = Self::_scan(this, cf, range, Columns::None)?.count(this.py())?;
        lock(lengths).insert(cf, last_write, counted);
        Ok(counted.keys)
    }

    /// Return the number of a column family, which is created if it is missing.
    fn _family(&self, py: Python<'_>, name: String) -> PyResult<u32> {
        self.run(py, |db| Ok(db.family(&name)?.id().0))
    }

    /// Return the sorted names of all column families.
    fn families(&self) -> PyResult<Vec<String>> {
        Ok(self.engine()?.cfs().into_iter().map(|(name, _)| name).collect())
    }

    /// Drop a column family with all its keys. Its mappings then raise NotFoundError.
    fn drop_family(&self, py: Python<'_>, name: String) -> PyResult<()> {
        self.run(py, |db| db.drop_cf(&name))?;
        *lock(&self.opened()?.lengths) = Lengths::default();
        Ok(())
    }

    /// Make all earlier writes survive a power failure. A read-only database has none.
    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.run(py, |db| db.sync().map(drop))
    }

    /// Free the space of all overwritten, deleted and expired data now. Ctrl-C stops it.
    fn compact(&self, py: Python<'_>) -> PyResult<()> {
        // An exception drops `waiting`, which cancels the compaction.
        let engine = self.engine()?;
        let waiting = std::sync::Arc::new(());
        let caller = std::sync::Arc::downgrade(&waiting);
        wait::on_thread(py, move || engine.compact_until(|| caller.strong_count() == 0))?
            .map(drop)
            .map_err(raise)
    }

    /// Write a consistent copy of the database into `path`, a missing or empty directory.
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

    /// Wait for running writes, sync, and release the directory. Does nothing if `closed` is true.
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

    /// Whether the database is closed, or is writable and belongs to the parent of this forked process.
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
