//! The methods for single keys, which all mappings share. They are native because a Python call would take as long as
//! many of them. `nokv/_mappings.py` builds the other methods on these.

use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::arguments::{Key, NewValue, Start, Stop, Ttl};
use crate::error::missing;
use crate::handle::Handle;
use crate::scan::{Columns, Range, Scan};

/// A column family of a handle that reads.
#[pyclass(module = "nokv._nokv", frozen, subclass, mapping)]
pub struct Readable(Handle);

impl Readable {
    fn expiry(&self, py: Python<'_>, key: &Key<'_>) -> PyResult<Option<u64>> {
        self.0.expiry(py, key)?.ok_or_else(|| missing(py, key))
    }
}

#[pymethods]
impl Readable {
    #[new]
    fn new(handle: &Bound<'_, PyAny>, family: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        Handle::new(handle, family).map(Self)
    }

    #[getter]
    fn _handle(&self) -> &Py<PyAny> {
        self.0.object()
    }

    fn __getitem__<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.0.get(py, &key)?.ok_or_else(|| missing(py, &key))
    }

    /// Return the value of `key`, or `default` if it is absent.
    #[pyo3(signature = (key, default = None))]
    fn get<'py>(
        &self,
        py: Python<'py>,
        key: Key<'py>,
        default: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Ok(self.0.get(py, &key)?.map(Bound::into_any).or(default))
    }

    fn __contains__(&self, py: Python<'_>, key: Key<'_>) -> PyResult<bool> {
        Ok(self.0.expiry(py, &key)?.is_some())
    }

    /// Return the seconds until `key` expires, or None if it never does. Raise KeyError if it is absent.
    fn ttl(&self, py: Python<'_>, key: Key<'_>) -> PyResult<Option<f64>> {
        let Some(at) = self.expiry(py, &key)? else { return Ok(None) };
        // A snapshot still has the keys that have expired since.
        Ok(Some(at.saturating_sub(self.0.now_ms(py)?).max(1) as f64 / 1000.0))
    }

    fn __len__(&self, py: Python<'_>) -> PyResult<usize> {
        self.0.count(py)
    }

    fn _scan(this: &Bound<'_, Self>, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        Ok(this.get().0.scan(this.py(), range.options(columns)?, columns)?.owned_by(this))
    }
}

/// A column family of a handle that reads and writes.
#[pyclass(module = "nokv._nokv", frozen, subclass, mapping, extends = Readable)]
pub struct Writable;

fn handle_of<'a>(this: &'a Bound<'_, Writable>) -> &'a Handle {
    &this.as_super().get().0
}

#[pymethods]
impl Writable {
    #[new]
    fn new(
        handle: &Bound<'_, PyAny>,
        family: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<PyClassInitializer<Self>> {
        Ok(PyClassInitializer::from(Readable::new(handle, family)?).add_subclass(Self))
    }

    fn __setitem__(this: &Bound<'_, Self>, key: Key<'_>, value: NewValue<'_>) -> PyResult<()> {
        Self::set(this, key, value, None)
    }

    /// Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires that long after this call.
    #[pyo3(signature = (key, value, *, ttl = None))]
    fn set(this: &Bound<'_, Self>, key: Key<'_>, value: NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        handle_of(this).set(this.py(), &key, &value, ttl)
    }

    fn __delitem__(this: &Bound<'_, Self>, key: Key<'_>) -> PyResult<()> {
        this.as_super().get().expiry(this.py(), &key)?;
        Self::delete(this, key)
    }

    /// Delete `key` without reading it. An absent key is not an error.
    fn delete(this: &Bound<'_, Self>, key: Key<'_>) -> PyResult<()> {
        handle_of(this).delete(this.py(), &key)
    }

    fn _delete_range(this: &Bound<'_, Self>, start: Start<'_>, stop: Option<Stop<'_>>) -> PyResult<()> {
        handle_of(this).delete_range(this.py(), &start, &stop)
    }
}

/// A column family of a batch. It cannot read, so `del` does not know whether a key is absent.
#[pyclass(module = "nokv._nokv", frozen, subclass, mapping)]
pub struct WriteOnly(Handle);

#[pymethods]
impl WriteOnly {
    #[new]
    fn new(handle: &Bound<'_, PyAny>, family: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        Handle::new(handle, family).map(Self)
    }

    #[getter]
    fn _handle(&self) -> &Py<PyAny> {
        self.0.object()
    }

    fn __setitem__(&self, py: Python<'_>, key: Key<'_>, value: NewValue<'_>) -> PyResult<()> {
        self.set(py, key, value, None)
    }

    /// Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires that long after this call.
    #[pyo3(signature = (key, value, *, ttl = None))]
    fn set(&self, py: Python<'_>, key: Key<'_>, value: NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        self.0.set(py, &key, &value, ttl)
    }

    fn __delitem__(&self, py: Python<'_>, key: Key<'_>) -> PyResult<()> {
        self.delete(py, key)
    }

    /// Delete `key`. An absent key is not an error.
    fn delete(&self, py: Python<'_>, key: Key<'_>) -> PyResult<()> {
        self.0.delete(py, &key)
    }

    fn _delete_range(&self, py: Python<'_>, start: Start<'_>, stop: Option<Stop<'_>>) -> PyResult<()> {
        self.0.delete_range(py, &start, &stop)
    }
}
