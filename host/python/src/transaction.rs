//! Transactions. Their writes only copy bytes, so they keep the GIL.

use nokv_db::CfId;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::arguments::{Key, NewValue, Start, Stop, Ttl, flag, key_range};
use crate::db::{DEFAULT, Db, or_key_error};
use crate::error::{closed, raise};
use crate::files::Files;
use crate::fork::ProcessLocal;
use crate::scan::{Columns, Range, Scan, Source};

type Open = nokv_db::Transaction<'static, Files>;

#[pyclass(module = "nokv._nokv", subclass, mapping)]
pub struct Transaction {
    /// `None` after a commit or a rollback.
    transaction: ProcessLocal<Option<Open>>,
    sync: Option<bool>,
    db: Py<Db>,
}

impl Transaction {
    fn open(&mut self) -> PyResult<&mut Open> {
        self.db.get().check()?;
        self.transaction.get_mut()?.as_mut().ok_or_else(|| closed("transaction"))
    }
}

#[pymethods]
impl Transaction {
    #[new]
    fn new(db: Py<Db>, sync: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        let sync = sync.map(|sync| flag("sync", sync)).transpose()?;
        let transaction = db.get().engine()?.begin().map_err(raise)?.into_owned();
        Ok(Self { transaction: ProcessLocal::new(db.get().access()?, Some(transaction)), sync, db })
    }

    #[getter]
    fn _db(&self) -> &Py<Db> {
        &self.db
    }

    fn __getitem__<'py>(&mut self, py: Python<'py>, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self._get(py, DEFAULT, key)
    }

    fn _get<'py>(&mut self, py: Python<'py>, cf: u32, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let access = self.db.get().access()?;
        let transaction = self.open()?;
        let key = &*key;
        or_key_error(py, access.detach(py, || transaction.get(CfId(cf), key)).map_err(raise)?, key)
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
        let transaction = self.open()?;
        match ttl {
            None => transaction.set(CfId(cf), &*key, &*value),
            Some(Ttl(expiry)) => transaction.set_with_ttl(CfId(cf), &*key, &*value, expiry),
        }
        .map_err(raise)
    }

    fn __delitem__<'py>(&mut self, py: Python<'py>, key: Key<'py>) -> PyResult<()> {
        self.__getitem__(py, key.clone())?;
        self.delete(key)
    }

    /// Delete `key` without reading it. An absent key is not an error.
    fn delete(&mut self, key: Key<'_>) -> PyResult<()> {
        self._delete(DEFAULT, key)
    }

    fn _delete(&mut self, cf: u32, key: Key<'_>) -> PyResult<()> {
        self.open()?.del(CfId(cf), &*key).map_err(raise)
    }

    fn _delete_range(&mut self, cf: u32, start: Start<'_>, stop: Option<Stop<'_>>) -> PyResult<()> {
        self.open()?.del_range(CfId(cf), key_range(&start, &stop)).map_err(raise)
    }

    fn _scan(&mut self, py: Python<'_>, cf: u32, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        let db = self.db.bind(py).clone();
        let transaction = self.open()?;
        Scan::open(&db, cf, range, columns, |_, options| {
            Ok(Source::Transaction(transaction.iter(options)?.into()))
        })
    }

    /// Commit and close the transaction. Raise ConflictError if something that it read has changed.
    fn commit(&mut self, py: Python<'_>) -> PyResult<()> {
        let mut transaction = self.transaction.get_mut()?.take().ok_or_else(|| closed("transaction"))?;
        self.db.get().write(py, self.sync, |_, options| transaction.try_commit(options))
    }

    /// Discard the writes, and close the transaction.
    fn rollback(&mut self) {
        if let Ok(transaction) = self.transaction.get_mut() {
            *transaction = None;
        }
    }

    /// Whether `commit` or `rollback` was called.
    #[getter]
    fn closed(&self) -> bool {
        self.transaction.get().is_ok_and(Option::is_none)
    }
}
