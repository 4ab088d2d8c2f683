//! Distinguishes a failed bind of the Unix socket from that of a TCP port. Both are an [`io::Error`].

use std::path::PathBuf;
use std::{fmt, io};

/// The payload of an error from binding the Unix socket.
#[derive(Debug)]
#[cfg_attr(not(unix), allow(dead_code, reason = "these systems bind no Unix socket"))]
pub(in crate::server) struct UnixSocketError {
    pub(in crate::server) path: PathBuf,
    pub(in crate::server) cause: io::Error,
}

impl fmt::Display for UnixSocketError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unixsocket {}: {}", self.path.display(), self.cause)
    }
}

impl std::error::Error for UnixSocketError {}

/// Whether a bind has failed at the path of the Unix socket.
pub fn is_unix_socket_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|payload| payload.is::<UnixSocketError>())
}
