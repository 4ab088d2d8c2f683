//! `nokv._nokv`: the native half of the Python package. The package's classes extend those of [`mapping`], and
//! `nokv/_nokv.pyi` has their types.
//!
//! 1. Every call that can wait releases the GIL. Taking it back costs a switch interval (5 ms) if another thread is
//!    computing, so point reads first try without waiting, and iterators read many rows at a time.
//! 2. No lock is held while the GIL is taken back: Python stops a daemon thread there when the interpreter exits.
//! 3. The engine's threads never call Python.
//! 4. A forked child neither uses nor drops a writable engine of its parent: see [`fork`].
//! 5. Calls to the Python code of a cluster go through [`exit`].
#![forbid(unsafe_code)]

mod arguments;
mod attempts;
mod batch;
mod db;
mod error;
mod exit;
mod files;
mod fork;
mod handle;
mod length;
mod mapping;
mod open;
mod pin;
mod scan;
mod snapshot;
mod transaction;
mod wait;

use pyo3::prelude::*;

#[pymodule(gil_used = true)]
fn _nokv(module: &Bound<'_, PyModule>) -> PyResult<()> {
    error::load_classes(module.py())?;
    fork::register_hooks(module)?;
    module.add("__version__", nokv_db::internal::VERSION)?;
    module.add_function(wrap_pyfunction!(exit::begin_exit, module)?)?;
    module.add_class::<attempts::Attempts>()?;
    module.add_class::<batch::Batch>()?;
    module.add_class::<db::Db>()?;
    module.add_class::<mapping::Readable>()?;
    module.add_class::<mapping::Writable>()?;
    module.add_class::<mapping::WriteOnly>()?;
    module.add_class::<scan::Scan>()?;
    module.add_class::<snapshot::Snapshot>()?;
    module.add_class::<transaction::Transaction>()
}

// Compiles only if the database uses the locks that work in a forked child.
const _: fn() -> nokv_core::sync::fork_safe::Condvar = nokv_core::sync::blocking::Condvar::new;
