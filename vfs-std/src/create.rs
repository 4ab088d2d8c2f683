//! Creates files and directories where the caller needs the types of `std`. They follow their directory as
//! those of [`StdFs`](crate::StdFs) do. No other code of NoKV creates any.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::sys;

/// Who may read a new file or directory besides its owner, within the umask. On Windows it inherits the access
/// control list of its directory instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    /// Nobody: it holds a secret.
    Owner,
    /// The group of its directory, as far as that has access there. This is for data and logs.
    Group,
    /// Everybody.
    All,
}

/// Creates a file for reading and writing.
///
/// # Errors
/// The name is taken, or another I/O error.
pub fn new_file(path: &Path, readers: Readers) -> io::Result<File> {
    sys::create_file(path, readers)
}

/// Like [`new_file`], but first removes a file of that name, which would have kept its owner and mode.
///
/// # Errors
/// An I/O error.
pub fn fresh_file(path: &Path, readers: Readers) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => new_file(path, readers),
    }
}

/// Opens a file with `options`, and creates it first if it is missing. An existing one keeps its owner and mode.
///
/// # Errors
/// An I/O error.
pub fn open(path: &Path, options: &fs::OpenOptions, readers: Readers) -> io::Result<File> {
    match options.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        opened => return opened,
    }
    if let Ok(target) = fs::read_link(path) {
        return open(&path.with_file_name("").join(target), options, readers);
    }
    match new_file(path, readers) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => options.open(path),
    }
}

/// Creates a directory and its missing parents. An existing one stays as it is.
///
/// # Errors
/// An I/O error.
pub fn dirs(path: &Path, readers: Readers) -> io::Result<()> {
    sys::create_dirs(path, readers)
}
