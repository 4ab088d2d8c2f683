//! Snapshots. Any number of threads may share one.

use std::sync::{Arc, Mutex, PoisonError};

use nokv_db::{CfId, Version};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::arguments::Key;
use crate::db::{Db, or_key_error};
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

    fn __getitem__<'py>(&self, py: Python<'py>, key: Key<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let snapshot = self.snapshot()?;
        let key = &*key;
        let entry = self.db.get().run(py, |db| db.get_at(&snapshot, CfId::DEFAULT, key, Version::MAX))?;
        or_key_error(py, entry.map(|entry| entry.value), key)
    }

    fn _scan(&self, py: Python<'_>, range: Range<'_>, columns: Columns) -> PyResult<Scan> {
        let snapshot = self.snapshot()?;
        Scan::open(self.db.bind(py), range, columns, |db, options| {
            Ok(Source::Stored { reverse: options.reverse, iter: db.iter_at(&snapshot, options)?.into() })
        })
    }

    /// Release the snapshot. Its open iterators keep working.
    fn close(&self) {
        if let Ok(slot) = self.snapshot.get() {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}
