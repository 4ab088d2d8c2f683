//! Snapshots. Any number of threads may share one.

use std::sync::{Arc, Mutex, PoisonError};

use nokv_db::IterOptions;
use pyo3::prelude::*;

use crate::db::Db;
use crate::error::{closed, raise};
use crate::files::Files;
use crate::fork::ProcessLocal;
use crate::scan::{Columns, Scan, Source};

type Open = nokv_db::Snapshot<Files>;

#[pyclass(module = "nokv._nokv", frozen)]
pub struct Snapshot {
    /// `None` after `close`. Each call works on a clone.
    snapshot: ProcessLocal<Mutex<Option<Arc<Open>>>>,
    #[pyo3(get)]
    pub db: Py<Db>,
}

impl Snapshot {
    pub fn new(db: Py<Db>) -> PyResult<Self> {
        let snapshot = db.get().engine()?.snapshot().map_err(raise)?;
        Ok(Self { snapshot: ProcessLocal::new(db.get().access()?, Mutex::new(Some(Arc::new(snapshot)))), db })
    }

    fn open(&self) -> PyResult<Arc<Open>> {
        let snapshot = self.snapshot.get()?.lock().unwrap_or_else(PoisonError::into_inner).clone();
        snapshot.ok_or_else(|| closed("snapshot"))
    }

    /// Runs `read` with the GIL released.
    pub fn read<T: Send>(
        &self,
        py: Python<'_>,
        key: &[u8],
        read: impl FnOnce(&Open, &[u8]) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let snapshot = self.open()?;
        self.db.get().run(py, |_| read(&snapshot, key))
    }

    pub fn scan(&self, py: Python<'_>, options: IterOptions, columns: Columns) -> PyResult<Scan> {
        let snapshot = self.open()?;
        Scan::open(self.db.bind(py), columns, |_| {
            Ok(Source::Stored { reverse: options.reverse, iter: snapshot.iter(options)?.into() })
        })
    }
}

#[pymethods]
impl Snapshot {
    /// Release the snapshot. Its open iterators keep working.
    fn close(&self) {
        if let Ok(slot) = self.snapshot.get() {
            *slot.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }
}
