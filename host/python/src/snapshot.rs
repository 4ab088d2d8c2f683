//! Snapshots. Any number of threads may share one.

use std::sync::{Arc, Mutex, PoisonError};

use nokv_db::CfId;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::arguments::Key;
use crate::db::{DEFAULT, Db, or_key_error};
use crate::error::{closed, raise};
use crate::files::Files;
use crate::fork::ProcessLocal;
use crate::scan::{Columns, Range, Scan, Source};

#[pyclass(module = "nokv._nokv", frozen, subclass, mapping)]
pub struct Snapshot {
    /// `None` after `close`. Each call works on a clone.
    snapshot: ProcessLocal<Mutex<Option<Arc<nokv_db::Snapshot<Files>>>>>,
    db: Py<Db>,
}

impl Snapshot {
    fn snapshot(&self) -> PyResult<Arc<nokv_db::Snapshot<Files>>> {
        let snapshot = self.snapshot.get()?.lock().unwrap_or_else(PoisonError::into_inner).clone();
        snapshot.ok_or_else(|| closed("snapshot"))
    }
}

#[pymethods]
impl Snapshot {
    #[new]
    fn new(db: Py<Db>) -> PyResult<Self> {
        let snapshot = db.get().engine()?.snapshot().map_err(raise)?;
        Ok(Self { snapshot: ProcessLocal::new(db.get().access()?, Mutex::new(Some(Arc::new(snapshot)))), db })
    }

    #[getter]
    fn _db(&self) -> &Py<Db> {
        &self.db
    }

    fn __getitem__<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self._get(py, DEFAULT, key)
    }

    fn _get<'py>(&self, py: Python<'py>, cf: u32, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let snapshot = self.snapshot()?;
        let key = &*key;
        or_key_error(py, self.db.get().run(py, |_| snapshot.get(CfId(cf), key))?, key)
    }

    fn _scan(&self, py: Python<'_>, cf: u32, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        let snapshot = self.snapshot()?;
        Scan::open(self.db.bind(py), cf, range, columns, |_, options| {
            Ok(Source::Stored { reverse: options.reverse, iter: snapshot.iter(options)?.into() })
        })
    }

    /// Release the snapshot. Its open iterators keep working.
    fn close(&self) {
        if let Ok(slot) = self.snapshot.get() {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}
