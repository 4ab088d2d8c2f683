//! Opens backup locations, and converts their errors into [`Failure`]s.

use std::path::Path;

use nokv_db::Error;
#[cfg(feature = "cluster")]
pub(crate) use nokv_location::KEY_HINT;
use nokv_location::LocationError;
pub(crate) use nokv_location::{Location, is_url};

use super::{Failure, Result};

fn failure(error: LocationError) -> Failure {
    Failure::new(error.what, error.place, error.next)
}

/// See [`Location::with_key`].
pub(crate) fn open_location(address: &str, key_file: Option<&Path>) -> Result<Location> {
    Location::with_key(address, key_file).map_err(failure)
}

/// See [`Location::explain`].
pub(crate) fn location_failure(location: &Location, error: &Error) -> Option<Failure> {
    location.explain(error).map(failure)
}

/// Fails if `path` is a URL.
#[cfg(feature = "cluster")]
pub(crate) fn require_local(path: &Path) -> Result<()> {
    let what = "this command writes only to a local directory";
    if is_url(path) {
        Err(Failure::new(what, path.display().to_string(), "name a directory"))
    } else {
        Ok(())
    }
}
