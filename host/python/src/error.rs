//! Turns the engine's errors into the exceptions of `nokv/_errors.py`.

use nokv_db::core::vfs::IoErrorKind;
use nokv_db::{Error, ErrorKind};
use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

static CLASSES: PyOnceLock<Py<PyModule>> = PyOnceLock::new();

/// Returns the module of the exceptions. The first call is at import, because imports fail while the interpreter exits.
pub fn load_classes(py: Python<'_>) -> PyResult<&Bound<'_, PyModule>> {
    Ok(CLASSES.get_or_try_init(py, || py.import("nokv._errors").map(Bound::unbind))?.bind(py))
}

fn exception(class: &str, arguments: impl for<'py> PyCallArgs<'py>) -> PyErr {
    Python::attach(|py| {
        let made = load_classes(py).and_then(|classes| classes.getattr(class)?.call1(arguments));
        made.map_or_else(|failure| failure, PyErr::from_value)
    })
}

/// The exception for the kind of `error`.
#[cold]
pub fn raise(error: Error) -> PyErr {
    let is_missing_file = matches!(&error, Error::Io { source, .. } if source.kind == IoErrorKind::NotFound);
    let class = match error.kind() {
        ErrorKind::Closed => "ClosedError",
        ErrorKind::Conflict => "ConflictError",
        ErrorKind::Corrupt => "CorruptError",
        ErrorKind::InvalidArgument => "InvalidArgumentError",
        ErrorKind::Io if is_missing_file => "NotFoundError",
        ErrorKind::Io => "StorageError",
        ErrorKind::Locked => "LockedError",
        ErrorKind::NoSpace => "NoSpaceError",
        ErrorKind::NotFound => "NotFoundError",
        ErrorKind::OutcomeUnknown => "OutcomeUnknownError",
        ErrorKind::ReadOnly => "ReadOnlyError",
        ErrorKind::TooLarge => "TooLargeError",
        ErrorKind::Unavailable => "UnavailableError",
        ErrorKind::Unsupported => "UnsupportedError",
        _ => "Error",
    };
    match &error {
        Error::Io { source, .. } if source.code != 0 => exception(class, (source.code, error.to_string())),
        _ => exception(class, (error.to_string(),)),
    }
}

/// `ClosedError`, for an object that was closed, committed or rolled back.
#[cold]
pub fn closed(what: &str) -> PyErr {
    exception("ClosedError", (format!("the {what} is closed"),))
}

#[cold]
pub fn forked() -> PyErr {
    let text = "a writable database belongs to the process that opened it, and a forked child cannot use it: \
                open it again with read_only=True, or share data through nokv.serve";
    exception("ForkError", (text,))
}

#[cold]
pub fn invalid(text: String) -> PyErr {
    raise(Error::InvalidArgument(text))
}

pub fn missing(py: Python<'_>, key: &[u8]) -> PyErr {
    PyKeyError::new_err(pyo3::types::PyBytes::new(py, key).unbind())
}
