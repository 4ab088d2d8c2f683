//! Hides the passwords among the program's arguments from the process list, which every local user can read.
//!
//! Only Linux is supported. The arguments are visible until [`hide_secrets`] has run.

use std::ffi::OsString;
use std::sync::OnceLock;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(target_os = "linux", test))]
mod secrets;

static ORIGINAL: OnceLock<Vec<OsString>> = OnceLock::new();

/// Returns the arguments as they were given. After [`hide_secrets`], `std::env::args_os` has lost the
/// passwords.
pub(crate) fn original() -> impl Iterator<Item = OsString> {
    ORIGINAL.get_or_init(|| std::env::args_os().collect()).iter().cloned()
}

/// Overwrites the passwords in the command line of this process. Call it first in `main`.
pub(crate) fn hide_secrets() {
    // ORDER: copy the arguments before they are overwritten.
    ORIGINAL.get_or_init(|| std::env::args_os().collect());
    #[cfg(target_os = "linux")]
    linux::overwrite(secrets::mask);
}
