//! The engine's retry policy, for the loop in `Db.transact`.

use std::time::Instant;

use nokv_db::Error;
use pyo3::prelude::*;

use crate::db::Db;
use crate::error::raise;
use crate::fork::ProcessLocal;
use crate::wait;

#[pyclass(module = "nokv._nokv")]
pub struct Attempts(ProcessLocal<nokv_db::internal::Attempts>);

impl Attempts {
    pub fn new(db: &Db) -> PyResult<Self> {
        Ok(Self(ProcessLocal::new(db.access()?, db.engine()?.attempts())))
    }
}

#[pymethods]
impl Attempts {
    /// Wait until the next attempt may begin.
    fn wait(&mut self, py: Python<'_>) -> PyResult<()> {
        let attempts = self.0.get_mut()?;
        loop {
            match py.detach(|| attempts.wait(Some(Instant::now() + wait::SLICE))) {
                Err(Error::DeadlineExceeded) => wait::pause(py)?,
                result => return result.map_err(raise),
            }
        }
    }

    /// End an attempt that conflicted. Return whether another one follows.
    fn retry(&mut self) -> PyResult<bool> {
        Ok(self.0.get_mut()?.retry())
    }

    /// Let other writers continue.
    fn release(&mut self) {
        if let Ok(attempts) = self.0.get_mut() {
            attempts.release();
        }
    }
}
