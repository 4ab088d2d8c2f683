//! Creates files and directories for their owner alone, where the caller needs the types of `std`.
//! On Windows they inherit the access control list of their directory.

use std::fs::{DirBuilder, OpenOptions};

/// Options with which a new file gets the mode 0600. An existing file keeps its mode.
pub fn file() -> OpenOptions {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "Windows has no modes"))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// A builder with which a new directory gets the mode 0700.
pub fn dir() -> DirBuilder {
    #[cfg_attr(not(unix), expect(unused_mut, reason = "Windows has no modes"))]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}
