//! Transactions. Their writes only copy bytes, so they keep the GIL.

use nokv_db::IterOptions;
use pyo3::prelude::*;

use crate::db::Db;
use crate::error::{closed, raise};
use crate::files::Files;
use crate::fork::ProcessLocal;
use crate::scan::{Columns, Scan, Source};

type Open = nokv_db::Transaction<'static, Files>;

#[pyclass(module = "nokv._nokv")]
pub struct Transaction {
    /// `None` after a commit or a rollback.
    transaction: ProcessLocal<Option<Open>>,
    sync: Option<bool>,
    #[pyo3(get)]
    pub db: Py<Db>,
}

impl Transaction {
    pub fn new(db: Py<Db>, sync: Option<bool>) -> PyResult<Self> {
        let transaction = db.get().engine()?.begin().map_err(raise)?.into_owned();
        Ok(Self { transaction: ProcessLocal::new(db.get().access()?, Some(transaction)), sync, db })
    }

    fn open(&mut self) -> PyResult<&mut Open> {
        self.db.get().check()?;
        self.transaction.get_mut()?.as_mut().ok_or_else(|| closed("transaction"))
    }

    /// Runs `read` with the GIL released.
    pub fn read<T: Send>(
        &mut self,
        py: Python<'_>,
        key: &[u8],
        read: impl FnOnce(&Open, &[u8]) -> nokv_db::Result<T> + Send,
    ) -> PyResult<T> {
        let access = self.db.get().access()?;
        let transaction = self.open()?;
        access.detach(py, || read(transaction, key)).map_err(raise)
    }

    pub fn scan(&mut self, py: Python<'_>, options: IterOptions, columns: Columns) -> PyResult<Scan> {
        let db = self.db.bind(py).clone();
        let transaction = self.open()?;
        Scan::open(&db, columns, |_| Ok(Source::Transaction(transaction.iter(options)?.into())))
    }

    pub fn add(&mut self, add: impl FnOnce(&mut Open) -> nokv_db::Result<()>) -> PyResult<()> {
        add(self.open()?).map_err(raise)
    }
}

#[pymethods]
impl Transaction {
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
