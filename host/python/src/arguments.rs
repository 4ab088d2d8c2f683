//! Conversions of Python arguments: byte strings, flags, paths, TTLs and options. Each error names its argument.

use std::fmt::Write;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use nokv_db::internal::{TomlCause, TomlError, options_of_toml, parse_toml, toml_entries};
use nokv_db::{Expiry, Options, StdFs};
use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyByteArray, PyBytes, PyDelta, PyDict, PyFloat, PyInt, PyMemoryView, PyString};

use crate::error::invalid;

/// The one keyword argument of `Db` that is no option of the engine.
const MAPPED_TABLES: &str = "mapped_tables";

#[cold]
fn wrong_type(name: &str, expected: &str, object: &Bound<'_, PyAny>) -> PyErr {
    match object.get_type().name() {
        Ok(found) => PyTypeError::new_err(format!("{name} must be {expected}, not {found}")),
        Err(error) => error,
    }
}

const NAMES: [&str; 5] = ["key", "value", "start", "stop", "prefix"];
pub type Key<'py> = Bytes<'py, 0>;
pub type NewValue<'py> = Bytes<'py, 1>;
pub type Start<'py> = Bytes<'py, 2>;
pub type Stop<'py> = Bytes<'py, 3>;
pub type Prefix<'py> = Bytes<'py, 4>;

/// The argument `NAMES[NAME]`. Mutable buffers are copied, because another thread could change them once the GIL is
/// released.
pub struct Bytes<'py, const NAME: usize>(Bound<'py, PyBytes>);

impl<'py, const NAME: usize> FromPyObject<'_, 'py> for Bytes<'py, NAME> {
    type Error = PyErr;

    #[inline]
    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        match object.cast_exact::<PyBytes>() {
            Ok(bytes) => Ok(Self(bytes.to_owned())),
            Err(_) => convert(NAMES[NAME], &object).map(Self),
        }
    }
}

#[cold]
fn convert<'py>(name: &str, object: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    if let Ok(bytes) = object.cast::<PyBytes>() {
        return Ok(bytes.clone());
    }
    if object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>() {
        return Ok(object.py().get_type::<PyBytes>().call1((object,))?.cast_into()?);
    }
    Err(wrong_type(name, "bytes", object))
}

impl<'py, const NAME: usize> Bytes<'py, NAME> {
    pub fn object(&self) -> &Bound<'py, PyBytes> {
        &self.0
    }
}

impl<const NAME: usize> Deref for Bytes<'_, NAME> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

pub fn flag(name: &str, object: &Bound<'_, PyAny>) -> PyResult<bool> {
    object.extract().map_err(|_| wrong_type(name, "bool", object))
}

/// Returns the argument `path` as an absolute path, because the program may change its directory.
pub fn path(object: &Bound<'_, PyAny>) -> PyResult<String> {
    let path: PathBuf =
        object.extract().map_err(|error| named(error, "path", "str or os.PathLike[str]", object))?;
    let absolute = std::path::absolute(&path).map_err(|error| invalid(format!("path {path:?}: {error}")))?;
    let text = absolute.components().collect::<PathBuf>().into_os_string().into_string();
    text.map_err(|path| invalid(format!("path {path:?} is not UTF-8")))
}

/// Adds the argument's name to the error of a conversion.
fn named(error: PyErr, name: &str, expected: &str, object: &Bound<'_, PyAny>) -> PyErr {
    let py = object.py();
    if error.is_instance_of::<PyTypeError>(py) {
        wrong_type(name, expected, object)
    } else if error.is_instance_of::<PyOverflowError>(py) || error.is_instance_of::<PyValueError>(py) {
        invalid(format!("{name}: {}", error.value(py)))
    } else {
        error
    }
}

/// A time to live: positive seconds or a `timedelta`, rounded up to the engine's milliseconds.
#[derive(Clone, Copy)]
pub struct Ttl {
    pub ms: u64,
}

impl Ttl {
    pub fn expiry(self) -> Expiry {
        Expiry::In(Duration::from_millis(self.ms))
    }
}

impl FromPyObject<'_, '_> for Ttl {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        const EXPECTED: &str = "a number of seconds or a timedelta";
        let seconds: f64 = match object.extract() {
            Ok(_) if object.is_instance_of::<PyBool>() => return Err(wrong_type("ttl", EXPECTED, &object)),
            Ok(seconds) => seconds,
            Err(_) if object.is_instance_of::<PyDelta>() => {
                object.call_method0("total_seconds")?.extract()?
            }
            Err(error) => return Err(named(error, "ttl", EXPECTED, &object)),
        };
        if !(seconds > 0.0 && seconds.is_finite()) {
            return Err(invalid(format!("ttl must be positive and finite, not {}", *object)));
        }
        // The cast saturates.
        Ok(Self { ms: (seconds * 1000.0).ceil() as u64 })
    }
}

/// Parses keyword arguments as the lines of an options file, so that both have the same names, units and checks.
pub fn options(keywords: &Bound<'_, PyDict>) -> PyResult<Options> {
    const EXPECTED: &str = "bool, int, float or str";

    let mut text = String::new();
    for (name, value) in keywords {
        let name: String = name.extract()?;
        if name == "work_dir" {
            return Err(invalid("work_dir is not an option: the first argument is the directory".to_owned()));
        }
        if name == MAPPED_TABLES {
            continue;
        }

        let value = if value.is_instance_of::<PyBool>() {
            toml::Value::Boolean(value.extract()?)
        } else if value.is_instance_of::<PyInt>() {
            toml::Value::Integer(value.extract().map_err(|error| named(error, &name, EXPECTED, &value))?)
        } else if value.is_instance_of::<PyFloat>() {
            toml::Value::Float(value.extract()?)
        } else if value.is_instance_of::<PyString>() {
            toml::Value::String(value.extract().map_err(|error| named(error, &name, EXPECTED, &value))?)
        } else {
            return Err(wrong_type(&name, EXPECTED, &value));
        };

        write!(text, "{}", toml::Table::from_iter([(name, value)]))
            .expect("a table of one scalar has a text");
    }

    // The caller wrote no file, so the error has no line.
    let wrong = |error: TomlError| match error.cause {
        TomlCause::CodeOnly(name) => invalid(format!("{name} is an option of the Rust library only")),
        _ => invalid(error.what),
    };
    let table = parse_toml(&text).map_err(wrong)?;
    options_of_toml(&toml_entries(&text, &table)).map_err(wrong)
}

/// The file system that the keyword arguments of `Db` ask for.
pub fn file_system(keywords: &Bound<'_, PyDict>) -> PyResult<StdFs> {
    Ok(if has_mapped_tables(keywords)? { StdFs::new().with_mapped_tables() } else { StdFs::new() })
}

pub fn has_mapped_tables(keywords: &Bound<'_, PyDict>) -> PyResult<bool> {
    let Some(value) = keywords.get_item(MAPPED_TABLES)? else { return Ok(false) };
    value.extract().map_err(|_| wrong_type(MAPPED_TABLES, "bool", &value))
}

/// The keys from `start` up to, but not including, `stop`.
pub fn key_range<'a>(start: &'a Start<'_>, stop: &'a Option<Stop<'_>>) -> impl nokv_db::KeyRange + use<'a> {
    use std::ops::Bound::{Excluded, Included, Unbounded};
    (Included(&**start), stop.as_deref().map_or(Unbounded, Excluded))
}
