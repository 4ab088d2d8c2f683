//! Conversions of Python arguments: byte strings, TTLs and options.

use std::fmt::Write;
use std::ops::Deref;
use std::time::Duration;

use nokv_db::{Error, Expiry, Options};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyByteArray, PyBytes, PyDelta, PyDict, PyFloat, PyInt, PyMemoryView, PyString};

use crate::error::{invalid, raise};

/// A key or a value. Mutable buffers are copied, because another thread could change them once the GIL is released.
#[derive(Clone)]
pub struct Bytes<'py>(Bound<'py, PyBytes>);

impl<'py> FromPyObject<'_, 'py> for Bytes<'py> {
    type Error = PyErr;

    #[inline]
    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.cast_exact::<PyBytes>() {
            Ok(bytes) => Ok(Self(bytes.to_owned())),
            Err(_) => convert(&object).map(Self),
        }
    }
}

#[cold]
fn convert<'py>(object: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(bytes.clone());
    }
    if object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>() {
        return Ok(object.py().get_type::<PyBytes>().call1((object,))?.cast_into()?);
    }
    Err(PyTypeError::new_err(format!("keys and values must be bytes, not {}", object.get_type().name()?)))
}

impl Deref for Bytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// A time to live: positive seconds or a `timedelta`, rounded up to the engine's milliseconds.
pub struct Ttl(pub Expiry);

impl FromPyObject<'_, '_> for Ttl {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let seconds: f64 = match object.extract() {
            Ok(seconds) => seconds,
            Err(_) if object.is_instance_of::<PyDelta>() => {
                object.call_method0("total_seconds")?.extract()?
            }
            Err(error) => return Err(error),
        };
        if !(seconds > 0.0 && seconds.is_finite()) {
            return Err(invalid(format!("ttl must be positive and finite, not {}", *object)));
        }
        // The cast saturates.
        Ok(Self(Expiry::In(Duration::from_millis((seconds * 1000.0).ceil() as u64))))
    }
}

/// Parses keyword arguments as the lines of an options file, so that both have the same names, units and checks.
pub fn options(keywords: Option<&Bound<'_, PyDict>>) -> PyResult<Options> {
    const SOURCE: &str = "options";
    let mut text = String::new();
    for (name, value) in keywords.into_iter().flatten() {
        let name: String = name.extract()?;
        if name == "work_dir" {
            return Err(invalid("work_dir is not an option: the first argument is the directory".to_owned()));
        }
        let value = if value.is_instance_of::<PyBool>() {
            toml::Value::Boolean(value.extract()?)
        } else if value.is_instance_of::<PyInt>() {
            toml::Value::Integer(value.extract()?)
        } else if value.is_instance_of::<PyFloat>() {
            toml::Value::Float(value.extract()?)
        } else if value.is_instance_of::<PyString>() {
            toml::Value::String(value.extract()?)
        } else {
            let found = value.get_type().name()?;
            return Err(PyTypeError::new_err(format!("{name} must be bool, int, float or str, not {found}")));
        };
        write!(text, "{}", toml::Table::from_iter([(name, value)]))
            .expect("a table of one scalar has a text");
    }
    Options::from_toml_str(&text, SOURCE).map_err(|error| match error {
        // The caller wrote no file, so drop the location.
        Error::InvalidArgument(what) if what.starts_with(SOURCE) => {
            invalid(what.split_once(": ").map_or(&*what, |(_, rest)| rest).to_owned())
        }
        other => raise(other),
    })
}
