//! Confines a writable engine to the process that opened it, and lets a forked child use a read-only one.
//!
//! A forked child has copies of the parent's objects, but not its threads, so their locks may be held forever. It also
//! shares the parent's WAL mapping and lock file, so a write or a close in the child would damage the database.
//!
//! A read-only engine has no threads, no mapping and no lock file, so its copy works if no thread was inside it at the
//! fork. The forking thread holds the GIL, and first waits for the calls that run without it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::IntoPyDict;

use crate::error;

/// The calls that are inside a read-only engine without the GIL. Incremented only with the GIL held.
static READERS: AtomicUsize = AtomicUsize::new(0);
/// The forks in progress. Other fork hooks may release the GIL, so reads can begin meanwhile; those keep the GIL.
static FORKS: AtomicUsize = AtomicUsize::new(0);

#[pyfunction]
fn before() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    while READERS.load(Ordering::Acquire) > 0 {
        std::thread::sleep(Duration::from_micros(50));
    }
}

#[pyfunction]
fn after_in_parent() {
    // Zero if this module was imported during the fork.
    FORKS.store(FORKS.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
}

#[pyfunction]
fn after_in_child() {
    FORKS.store(0, Ordering::Relaxed);
    crate::exit::forget_calls();
}

pub fn register_hooks(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let hooks = [
        ("before", wrap_pyfunction!(before, module)?),
        ("after_in_parent", wrap_pyfunction!(after_in_parent, module)?),
        ("after_in_child", wrap_pyfunction!(after_in_child, module)?),
    ];
    let py = module.py();
    py.import("os")?.call_method("register_at_fork", (), Some(&hooks.into_py_dict(py)?)).map(drop)
}

/// Counts in [`READERS`] until it is dropped.
struct Reader;

impl Drop for Reader {
    fn drop(&mut self) {
        READERS.fetch_sub(1, Ordering::Release);
    }
}

/// How an engine was opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

impl Access {
    /// Runs `call` with the GIL released. Every such call into an open engine must go through here.
    pub fn detach<T: Send>(self, py: Python<'_>, call: impl FnOnce() -> T + Send) -> T {
        if self == Self::ReadWrite {
            return py.detach(call);
        }
        if FORKS.load(Ordering::Relaxed) > 0 {
            return call();
        }
        READERS.fetch_add(1, Ordering::Relaxed);
        py.detach(|| {
            let _reader = Reader;
            call()
        })
    }
}

/// An engine object. If the engine is writable, a forked child cannot reach the object, and leaks it.
pub struct ProcessLocal<T> {
    /// `None` only during the drop.
    value: Option<T>,
    /// `None` if the engine is read-only.
    origin: Option<forkguard::Guard>,
}

impl<T> ProcessLocal<T> {
    pub fn new(access: Access, value: T) -> Self {
        Self { value: Some(value), origin: (access == Access::ReadWrite).then(forkguard::new) }
    }

    fn is_inherited(&self) -> bool {
        // A guard reports each fork once, so ask a copy.
        self.origin.clone().is_some_and(|mut origin| origin.detected_fork())
    }

    /// The value, or `ForkError` in a forked child.
    pub fn get(&self) -> PyResult<&T> {
        match &self.value {
            Some(value) if !self.is_inherited() => Ok(value),
            _ => Err(error::forked()),
        }
    }

    /// The value, or `ForkError` in a forked child.
    pub fn get_mut(&mut self) -> PyResult<&mut T> {
        if self.is_inherited() {
            return Err(error::forked());
        }
        self.value.as_mut().ok_or_else(error::forked)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}
