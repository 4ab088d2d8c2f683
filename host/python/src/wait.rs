//! Waits in slices, so that signal handlers and other greenlets run in between.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

/// Longer than the engine's longest write delay, 100 ms: a delayed write fails if its deadline is nearer.
pub const SLICE: Duration = Duration::from_millis(200);

/// Raises what a signal handler or a `gevent.Timeout` raises.
pub fn pause(py: Python<'_>) -> PyResult<()> {
    py.check_signals()?;
    // Looked up each time, because gevent replaces it.
    py.import("time")?.call_method1("sleep", (0.001,)).map(drop)
}

/// Runs `call` on a new thread. If the wait for it is interrupted, it continues there.
pub fn on_thread<T: Send + 'static>(
    py: Python<'_>,
    call: impl FnOnce() -> T + Send + 'static,
) -> PyResult<T> {
    let (sender, mut receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || sender.send(call()))?;
    loop {
        // Mutable, because a receiver is `Send` but not `Sync`.
        let receiver = &mut receiver;
        match py.detach(move || receiver.recv_timeout(SLICE)) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => pause(py)?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(PyRuntimeError::new_err("the engine panicked"));
            }
        }
    }
}
