//! Write batches. Adding to one only copies bytes, so it keeps the GIL.

use nokv_db::WriteBatch;
use pyo3::prelude::*;

use crate::db::Db;
use crate::error::{closed, raise};

#[pyclass(module = "nokv._nokv")]
pub struct Batch {
    /// `None` after a commit or a rollback.
    batch: Option<WriteBatch>,
    sync: Option<bool>,
    #[pyo3(get)]
    pub db: Py<Db>,
}

impl Batch {
    pub fn new(db: Py<Db>, sync: Option<bool>) -> PyResult<Self> {
        db.get().check()?;
        Ok(Self { batch: Some(WriteBatch::new()), sync, db })
    }

    pub fn add(&mut self, add: impl FnOnce(&mut WriteBatch) -> nokv_db::Result<()>) -> PyResult<()> {
        self.db.get().check()?;
        add(self.batch.as_mut().ok_or_else(|| closed("batch"))?).map_err(raise)
    }
}

#[pymethods]
impl Batch {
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
