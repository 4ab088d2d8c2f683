//! Opens the engine. A read-only open starts again if a writer interferes with it.

use nokv_db::{Error, ErrorKind, Options, StdFs};
use pyo3::prelude::*;

use crate::error::raise;
use crate::files::{Files, Pin, Pins};
use crate::{pin, wait};

pub type Engine = nokv_db::Db<Files>;

/// Damage gives the same error each time, while a race names another file or offset.
const SAME_FAILURES_MAX: usize = 3;
/// Beside a writer, the message for a damaged WAL varies too.
const FAILURES_MAX: usize = 50;

pub fn engine(py: Python<'_>, fs: StdFs, dir: &str, mut options: Options) -> PyResult<Engine> {
    options.work_dir = dir.into();
    if !options.read_only {
        return py.detach(|| open(Files::new(fs, Pins::default()), options)).map_err(raise);
    }
    let mut failures = Vec::new();
    loop {
        match py.detach(|| try_read_only(fs, dir, options.clone())) {
            Ok(Some(engine)) => return Ok(engine),
            Ok(None) => {}
            Err(error) => {
                failures.push(error.to_string());
                let same = failures.iter().filter(|text| Some(*text) == failures.last()).count();
                let may_be_race = matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Io);
                if !may_be_race || same == SAME_FAILURES_MAX || failures.len() == FAILURES_MAX {
                    return Err(raise(error));
                }
            }
        }
        wait::pause(py)?;
    }
}

/// Python cannot finish a load of Redis data, so it refuses a half-loaded database at once.
fn open(files: Files, options: Options) -> Result<Engine, Error> {
    let engine = Engine::open_on(files, options)?;
    engine.require_loaded()?;
    Ok(engine)
}

fn try_read_only(fs: StdFs, dir: &str, options: Options) -> Result<Option<Engine>, Error> {
    let Some(pins) = pin::database(&fs, dir)? else { return Ok(None) };
    let files = Files::new(fs, pins);
    let engine = open(files.clone(), options)?;
    files.pins().files.retain(|_, pin| !matches!(pin, Pin::Recovery(_)));
    Ok(Some(engine))
}
