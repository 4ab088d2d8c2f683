//! Keeps daemon threads out of a cluster's handle while the interpreter exits.
//!
//! Before 3.14, Python ends such a thread by unwinding its stack, which aborts the process if the thread runs Python
//! code that this module has called. So the exit first waits for those calls, and later ones never return.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, ThreadId};

use pyo3::prelude::*;

/// Changed only with the GIL held.
static CALLS: AtomicUsize = AtomicUsize::new(0);
static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// Runs `call`, which runs Python code.
pub fn call_python<T>(py: Python<'_>, call: impl FnOnce() -> T) -> T {
    stop_if_exiting(py);
    CALLS.fetch_add(1, Ordering::Relaxed);
    let result = call();
    CALLS.update(Ordering::Relaxed, Ordering::Relaxed, |calls| calls.saturating_sub(1));
    stop_if_exiting(py);
    result
}

fn stop_if_exiting(py: Python<'_>) {
    if EXITING_THREAD.get().is_some_and(|exiting| *exiting != thread::current().id()) {
        py.detach(|| -> () {
            loop {
                thread::park();
            }
        });
    }
}

/// A forked child has none of its parent's other threads.
pub fn forget_calls() {
    CALLS.store(0, Ordering::Relaxed);
}

/// Stop other threads at their next call to a cluster. Return the number of calls that still run.
#[pyfunction]
pub fn begin_exit() -> usize {
    EXITING_THREAD.get_or_init(|| thread::current().id());
    CALLS.load(Ordering::Relaxed)
}
