//! The operations that each kind of handle provides. [`crate::mapping`] builds all mappings on them.

use nokv_db::{CfId, IterOptions, Value, WriteBatch};
use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyTypeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};

use crate::arguments::{Key, NewValue, Start, Stop, Ttl, key_range};
use crate::batch::Batch;
use crate::db::Db;
use crate::exit::call_python;
use crate::scan::{Columns, Scan};
use crate::snapshot::Snapshot;
use crate::transaction::Transaction;

/// A handle, and one of its column families.
pub enum Handle {
    Db(Py<Db>, CfId),
    Snapshot(Py<Snapshot>, CfId),
    Batch(Py<Batch>, CfId),
    Transaction(Py<Transaction>, CfId),
    /// An object of `nokv/_cluster`, which has these operations as methods, and the family's name.
    Cluster(Py<PyAny>, Py<PyAny>),
}

/// The classes of the package never ask for this.
#[cold]
fn unable(what: &str) -> PyErr {
    PyTypeError::new_err(format!("this handle cannot {what}"))
}

fn call<'py>(
    py: Python<'py>,
    handle: &Py<PyAny>,
    method: &Bound<'py, PyString>,
    arguments: impl PyCallArgs<'py>,
) -> PyResult<Bound<'py, PyAny>> {
    call_python(py, || handle.bind(py).call_method1(method, arguments))
}

impl Handle {
    /// `family` is what the database's method `family` has returned, or `None` for the default one.
    pub fn new(handle: &Bound<'_, PyAny>, family: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        let cf = || family.map_or(Ok(CfId::DEFAULT), |family| family.extract().map(CfId));
        Ok(if let Ok(db) = handle.cast::<Db>() {
            Self::Db(db.clone().unbind(), cf()?)
        } else if let Ok(snapshot) = handle.cast::<Snapshot>() {
            Self::Snapshot(snapshot.clone().unbind(), cf()?)
        } else if let Ok(batch) = handle.cast::<Batch>() {
            Self::Batch(batch.clone().unbind(), cf()?)
        } else if let Ok(transaction) = handle.cast::<Transaction>() {
            Self::Transaction(transaction.clone().unbind(), cf()?)
        } else {
            let name = family.unwrap_or(intern!(handle.py(), ""));
            Self::Cluster(handle.clone().unbind(), name.clone().unbind())
        })
    }

    pub fn object(&self) -> &Py<PyAny> {
        match self {
            Self::Db(db, _) => db.as_any(),
            Self::Snapshot(snapshot, _) => snapshot.as_any(),
            Self::Batch(batch, _) => batch.as_any(),
            Self::Transaction(transaction, _) => transaction.as_any(),
            Self::Cluster(handle, _) => handle,
        }
    }

    #[inline]
    pub fn get<'py>(&self, py: Python<'py>, key: &Key<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let value: Option<Value> = match self {
            Self::Db(db, cf) => db.get().value(py, *cf, key)?,
            Self::Snapshot(snapshot, cf) => snapshot.get().read(py, key, |at, key| at.get(*cf, key))?,
            Self::Batch(..) => return Err(unable("read")),
            Self::Transaction(tx, cf) => tx.try_borrow_mut(py)?.read(py, key, |tx, key| tx.get(*cf, key))?,
            Self::Cluster(handle, family) => {
                let value = call(py, handle, intern!(py, "get"), (family, key.object()))?;
                return Ok(if value.is_none() { None } else { Some(value.cast_into()?) });
            }
        };
        Ok(value.map(|value| PyBytes::new(py, &value)))
    }

    /// `None` if `key` is absent. Otherwise its expiry time in Unix milliseconds, if it has one. It does not read the
    /// value.
    #[inline]
    pub fn expiry(&self, py: Python<'_>, key: &Key<'_>) -> PyResult<Option<Option<u64>>> {
        match self {
            Self::Db(db, cf) => db.get().expiry(py, *cf, key),
            Self::Snapshot(snapshot, cf) => snapshot.get().read(py, key, |at, key| at.expiry_of(*cf, key)),
            Self::Batch(..) => Err(unable("read")),
            Self::Transaction(tx, cf) => {
                tx.try_borrow_mut(py)?.read(py, key, |tx, key| tx.expiry_of(*cf, key))
            }
            Self::Cluster(handle, family) => {
                let at = call(py, handle, intern!(py, "expiry"), (family, key.object()))?;
                Ok(at.extract::<Option<u64>>()?.map(|at| (at != 0).then_some(at)))
            }
        }
    }

    /// The time in Unix milliseconds, by the clock that judges expiry.
    pub fn now_ms(&self, py: Python<'_>) -> PyResult<u64> {
        let of = |db: &Py<Db>| Ok(db.get().engine()?.engine().now_ms());
        match self {
            Self::Db(db, _) => of(db),
            Self::Snapshot(snapshot, _) => of(&snapshot.get().db),
            Self::Batch(..) => Err(unable("read")),
            Self::Transaction(tx, _) => of(&tx.try_borrow(py)?.db),
            Self::Cluster(handle, _) => call(py, handle, intern!(py, "now_ms"), ())?.extract(),
        }
    }

    pub fn scan(&self, py: Python<'_>, options: IterOptions, columns: Columns) -> PyResult<Scan> {
        match self {
            Self::Db(db, cf) => Db::scan(db.bind(py), IterOptions { cf: *cf, ..options }, columns),
            Self::Snapshot(snapshot, cf) => {
                snapshot.get().scan(py, IterOptions { cf: *cf, ..options }, columns)
            }
            Self::Batch(..) => Err(unable("read")),
            Self::Transaction(tx, cf) => {
                tx.try_borrow_mut(py)?.scan(py, IterOptions { cf: *cf, ..options }, columns)
            }
            Self::Cluster(handle, family) => {
                let IterOptions { lower, upper, prefix, reverse, key_only, .. } = options;
                let arguments = (family, lower, upper, prefix, reverse, key_only);
                Scan::of_pairs(&call(py, handle, intern!(py, "scan"), arguments)?, columns)
            }
        }
    }

    pub fn count(&self, py: Python<'_>) -> PyResult<usize> {
        let options = IterOptions { key_only: true, no_cache: true, ..IterOptions::default() };
        let count = || self.scan(py, options, Columns::None)?.count(py);
        match self {
            Self::Db(db, cf) => db.get().remembered_count(*cf, count),
            _ => Ok(count()?.keys),
        }
    }

    #[inline]
    pub fn set(&self, py: Python<'_>, key: &Key<'_>, value: &NewValue<'_>, ttl: Option<Ttl>) -> PyResult<()> {
        let expires_at =
            |db: &Py<Db>| ttl.map_or(Ok(0), |ttl| PyResult::Ok(db.get().engine()?.expires_at(ttl.expiry())));
        let (key_bytes, value_bytes) = (&**key, &**value);
        match self {
            Self::Db(db, cf) => db.get().write_one(py, |db, batch| {
                batch.put_expiring(
                    *cf,
                    key_bytes,
                    value_bytes,
                    ttl.map_or(0, |ttl| db.expires_at(ttl.expiry())),
                )
            }),
            Self::Snapshot(..) => Err(unable("write")),
            Self::Batch(batch, cf) => {
                let mut batch = batch.try_borrow_mut(py)?;
                let expires_at = expires_at(&batch.db)?;
                batch.add(|batch| batch.put_expiring(*cf, key_bytes, value_bytes, expires_at))
            }
            Self::Transaction(tx, cf) => tx.try_borrow_mut(py)?.add(|tx| match ttl {
                None => tx.set(*cf, key_bytes, value_bytes),
                Some(ttl) => tx.set_with_ttl(*cf, key_bytes, value_bytes, ttl.expiry()),
            }),
            Self::Cluster(handle, family) => {
                let arguments = (family, key.object(), value.object(), ttl.map_or(0, |ttl| ttl.ms));
                call(py, handle, intern!(py, "set"), arguments).map(drop)
            }
        }
    }

    pub fn delete(&self, py: Python<'_>, key: &Key<'_>) -> PyResult<()> {
        let bytes = &**key;
        match self {
            Self::Db(db, cf) => db.get().write_one(py, |_, batch| batch.delete(*cf, bytes)),
            Self::Snapshot(..) => Err(unable("write")),
            Self::Batch(batch, cf) => batch.try_borrow_mut(py)?.add(|batch| batch.delete(*cf, bytes)),
            Self::Transaction(tx, cf) => tx.try_borrow_mut(py)?.add(|tx| tx.del(*cf, bytes)),
            Self::Cluster(handle, family) => {
                call(py, handle, intern!(py, "delete"), (family, key.object())).map(drop)
            }
        }
    }

    pub fn delete_range(&self, py: Python<'_>, start: &Start<'_>, stop: &Option<Stop<'_>>) -> PyResult<()> {
        let range = key_range(start, stop);
        match self {
            Self::Db(db, cf) => {
                let mut deletes = WriteBatch::new();
                deletes.del_range(*cf, range).map_err(crate::error::raise)?;
                if deletes.is_empty() {
                    return db.get().check();
                }
                db.get().write(py, None, |db, options| db.write(deletes.clone(), options))
            }
            Self::Snapshot(..) => Err(unable("write")),
            Self::Batch(batch, cf) => batch.try_borrow_mut(py)?.add(|batch| batch.del_range(*cf, range)),
            Self::Transaction(tx, cf) => tx.try_borrow_mut(py)?.add(|tx| tx.del_range(*cf, range)),
            Self::Cluster(handle, family) => {
                let arguments = (family, start.object(), stop.as_ref().map(Stop::object));
                call(py, handle, intern!(py, "delete_range"), arguments).map(drop)
            }
        }
    }
}
