//! The database. Snapshots, batches, transactions and iterators hold a reference to it, which keeps it open.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::core::engine::ReadMode;
use nokv_db::core::read::ReadBudget;
use nokv_db::{BuiltinIndex, CfId, Error, StdFs, Value};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::arguments::{self, Bytes, Ttl};
use crate::error::{closed, invalid, missing, raise};
use crate::fork::ProcessLocal;
use crate::scan::{Columns, Range, Scan, Source};

/// The largest value that is read and verified without releasing the GIL.
const QUICK_VALUE_BYTES_MAX: u64 = 64 << 10;

#[pyclass(module = "nokv._nokv", frozen, subclass, mapping)]
pub struct Db {
    /// `None` after `close`, which frees the caches and files although Python still has the object. Each call works on a
    /// clone, and the engine's `close` waits for the calls that write.
    engine: ProcessLocal<Mutex<Option<nokv_db::Db>>>,
    is_closed: AtomicBool,
    /// Used only with the GIL held.
    budget: Arc<ReadBudget>,
    /// The absolute path of the database's directory.
    #[pyo3(get)]
    path: PathBuf,
}

impl Db {
    fn slot(&self) -> PyResult<MutexGuard<'_, Option<nokv_db::Db>>> {
        Ok(self.engine.get()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Raises `ForkError` or `ClosedError` unless the database is usable.
    #[inline]
    pub fn check(&self) -> PyResult<()> {
        self.engine.get()?;
        if self.is_closed.load(Ordering::Relaxed) { Err(closed("database")) } else { Ok(()) }
    }

    /// The engine, for the duration of one call.
    pub fn engine(&self) -> PyResult<nokv_db::Db> {
        let engine = self.slot()?.clone();
        engine.ok_or_else(|| closed("database"))
    }

    /// Runs `call` with the GIL released.
    pub fn run<T: Send>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&nokv_db::Db) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let engine = self.engine()?;
        py.detach(move || call(&engine)).map_err(raise)
    }

    /// Runs `read` with the GIL held if the data is in memory, and otherwise again with the GIL released.
    fn read<T: Send>(
        &self,
        py: Python<'_>,
        read: impl Fn(&nokv_db::Db, ReadMode<'_, StdFs, BuiltinIndex>) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let engine = self.engine()?;
        self.budget.refill();
        match read(&engine, ReadMode::NonBlocking(&self.budget)) {
            Err(Error::WouldBlock) => py.detach(move || read(&engine, ReadMode::Latest)),
            result => result,
        }
        .map_err(raise)
    }

    fn value(&self, py: Python<'_>, key: &[u8]) -> PyResult<Option<Value>> {
        // The non-blocking reads also return expired entries.
        self.read(py, |db, mode| {
            let entry = db.get_stored_in(mode, CfId::DEFAULT, key)?;
            let is_live = |at: u64| at > db.engine().now_ms();
            Ok(entry.filter(|entry| entry.expires_at.is_none_or(is_live)).map(|entry| entry.value))
        })
    }

    /// `None` if `key` is absent. Otherwise its remaining milliseconds, if it expires.
    fn lifetime_ms(&self, py: Python<'_>, key: &[u8]) -> PyResult<Option<Option<u64>>> {
        self.read(py, |db, mode| {
            Ok(db.expiry_of_in(mode, CfId::DEFAULT, key)?.and_then(|at| match at {
                0 => Some(None),
                _ => at.checked_sub(db.engine().now_ms()).filter(|left| *left > 0).map(Some),
            }))
        })
    }
}

/// The result of `mapping[key]`.
pub fn or_key_error<'py>(py: Python<'py>, value: Option<Value>, key: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    value.map(|value| PyBytes::new(py, &value)).ok_or_else(|| missing(py, key))
}

#[pymethods]
impl Db {
    #[new]
    #[pyo3(signature = (path, **options))]
    fn new(py: Python<'_>, path: PathBuf, options: Option<&Bound<'_, PyDict>>) -> PyResult<Self> {
        let mut options = arguments::options(options)?;
        // The engine opens files by name for as long as it runs, and the program may change its directory.
        let path = std::path::absolute(&path).map_err(|error| invalid(format!("path {path:?}: {error}")))?;
        options.work_dir.clone_from(&path);
        let engine = py.detach(|| nokv_db::Db::open(options)).map_err(raise)?;
        Ok(Self {
            engine: ProcessLocal::new(Mutex::new(Some(engine))),
            is_closed: AtomicBool::new(false),
            budget: Arc::new(ReadBudget::new(u64::MAX, QUICK_VALUE_BYTES_MAX)),
            path,
        })
    }

    fn __getitem__<'py>(&self, py: Python<'py>, key: Bytes<'py>) -> PyResult<Bound<'py, PyBytes>> {
        or_key_error(py, self.value(py, &key)?, &key)
    }

    /// Return the value of `key`, or `default` if it is absent.
    #[pyo3(signature = (key, default = None))]
    fn get<'py>(
        &self,
        py: Python<'py>,
        key: Bytes<'py>,
        default: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Ok(self.value(py, &key)?.map(|value| PyBytes::new(py, &value).into_any()).or(default))
    }

    fn __contains__(&self, py: Python<'_>, key: Bytes<'_>) -> PyResult<bool> {
        Ok(self.lifetime_ms(py, &key)?.is_some())
    }

    /// Return the seconds until `key` expires, or None if it never does. Raise KeyError if it is absent.
    fn ttl(&self, py: Python<'_>, key: Bytes<'_>) -> PyResult<Option<f64>> {
        let lifetime = self.lifetime_ms(py, &key)?.ok_or_else(|| missing(py, &key))?;
        Ok(lifetime.map(|ms| ms as f64 / 1000.0))
    }

    fn __setitem__(&self, py: Python<'_>, key: Bytes<'_>, value: Bytes<'_>) -> PyResult<()> {
        self.set(py, key, value, None)
    }

    /// Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires after that time.
    #[pyo3(signature = (key, value, *, ttl = None))]
    fn set(&self, py: Python<'_>, key: Bytes<'_>, value: Bytes<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        let (key, value) = (&*key, &*value);
        self.run(py, |db| match ttl {
            None => db.set(key, value),
            Some(Ttl(expiry)) => db.set_with_ttl(key, value, expiry),
        })
    }

    fn __delitem__(&self, py: Python<'_>, key: Bytes<'_>) -> PyResult<()> {
        self.lifetime_ms(py, &key)?.ok_or_else(|| missing(py, &key))?;
        self.delete(py, key)
    }

    /// Delete `key` without reading it. An absent key is not an error.
    fn delete(&self, py: Python<'_>, key: Bytes<'_>) -> PyResult<()> {
        let key = &*key;
        self.run(py, |db| db.del(key))
    }

    /// Delete the keys from `start` up to, but not including, `stop` in one write.
    fn delete_range(&self, py: Python<'_>, start: Bytes<'_>, stop: Bytes<'_>) -> PyResult<()> {
        let (start, stop) = (&*start, &*stop);
        self.run(py, |db| db.delete_range(CfId::DEFAULT, start, stop))
    }

    fn _scan(this: &Bound<'_, Self>, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        Scan::open(this, range, columns, |db, options| {
            Ok(Source::Stored { reverse: options.reverse, iter: db.iter(options)?.into() })
        })
    }

    /// Make all earlier writes survive a power failure.
    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.run(py, |db| db.sync().map(drop))
    }

    /// Compact the whole database now. Compaction also runs in the background.
    fn compact(&self, py: Python<'_>) -> PyResult<()> {
        self.run(py, |db| db.compact_range(CfId::DEFAULT, None, None))
    }

    /// Write a consistent copy of the database into `path`, a missing or empty directory.
    fn checkpoint(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let path = path.to_str().ok_or_else(|| invalid(format!("path {path:?} is not UTF-8")))?;
        self.run(py, |db| db.checkpoint(path).map(drop))
    }

    /// Wait for running writes, sync, and release the directory. Does nothing if closed, or in a forked child.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let Ok(slot) = self.engine.get() else { return Ok(()) };
        let lock = || slot.lock().unwrap_or_else(PoisonError::into_inner);
        // The slot stays filled meanwhile, so that a concurrent `close` also waits for the end.
        let Some(engine) = lock().clone() else { return Ok(()) };
        self.is_closed.store(true, Ordering::Relaxed);
        py.detach(move || {
            let result = engine.close();
            *lock() = None;
            result
        })
        .map_err(raise)
    }

    /// Whether the database is closed, or belongs to the parent of this forked process.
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
