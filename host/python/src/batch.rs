//! Write batches. Adding to one only copies bytes, so it keeps the GIL.

use nokv_db::{CfId, WriteBatch};
use pyo3::prelude::*;

use crate::arguments::{Key, NewValue, Start, Stop, Ttl, flag, key_range};
use crate::db::{DEFAULT, Db};
use crate::error::{closed, raise};

#[pyclass(module = "nokv._nokv", subclass, mapping)]
pub struct Batch {
    /// `None` after a commit or a rollback.
    batch: Option<WriteBatch>,
    sync: Option<bool>,
    db: Py<Db>,
}

impl Batch {
    fn add(&mut self, add: impl FnOnce(&mut WriteBatch) -> nokv_db::Result<()>) -> PyResult<()> {
        self.db.get().check()?;
        add(self.batch.as_mut().ok_or_else(|| closed("batch"))?).map_err(raise)
    }
}

#[pymethods]
impl Batch {
    #[new]
    fn new(db: Py<Db>, sync: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        let sync = sync.map(|sync| flag("sync", sync)).transpose()?;
        db.get().check()?;
        Ok(Self { batch: Some(WriteBatch::new()), sync, db })
    }

    #[getter]
    fn _db(&self) -> &Py<Db> {
        &self.db
    }

    fn __setitem__(&mut self, key: Key<'_>, value: NewValue<'_>) -> PyResult<()> {
        self.set(key, value, None)
    }

    /// Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires that long after this call.
    #[pyo3(signature = (key, value, *, ttl = None))]
    fn set(&mut self, key: Key<'_>, value: NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        self._set(DEFAULT, key, value, ttl)
    }

    fn _set(&mut self, cf: u32, key: Key<'_>, value: NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        let expires_at = match ttl {
            Some(Ttl(expiry)) => self.db.get().engine()?.expires_at(expiry),
            None => 0,
        };
        self.add(|batch| batch.put_expiring(CfId(cf), &*key, &*value, expires_at))
    }

    fn __delitem__(&mut self, key: Key<'_>) -> PyResult<()> {
        self.delete(key)
    }

    /// Delete `key`. An absent key is not an error.
    fn delete(&mut self, key: Key<'_>) -> PyResult<()> {
        self._delete(DEFAULT, key)
    }

    fn _delete(&mut self, cf: u32, key: Key<'_>) -> PyResult<()> {
        self.add(|batch| batch.delete(CfId(cf), &*key))
    }

    fn _delete_range(&mut self, cf: u32, start: Start<'_>, stop: Option<Stop<'_>>) -> PyResult<()> {
        self.add(|batch| batch.del_range(CfId(cf), key_range(&start, &stop)))
    }

    /// Write the batch atomically, and close it.
    fn commit(&mut self, py: Python<'_>) -> PyResult<()> {
        let batch = self.batch.take().ok_or_else(|| closed("batch"))?;
        self.db.get().write(py, self.sync, |db, options| db.write(batch.clone(), options))
    }

    /// Discard the batch, and close it.
    fn rollback(&mut self) {
        self.batch = None;
    }

    /// Whether `commit` or `rollback` was called.
    #[getter]
    fn closed(&self) -> bool {
        self.batch.is_none()
    }
}
