//! Stub for `unix_socket.rs` on platforms without Unix sockets.

use std::io;
use std::rc::Rc;

use crate::config::Config;
use crate::server::state::Shared;

/// An uninhabited placeholder.
pub(in crate::server) enum UnixSocket {}

impl UnixSocket {
    /// Returns `None` if no Unix socket is configured.
    ///
    /// # Errors
    /// `unixsocket` is set.
    pub(in crate::server) fn listen(config: &Config) -> io::Result<Option<Self>> {
        match config.unix_socket {
            None => Ok(None),
            Some(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "unixsocket: this system has none")),
        }
    }

    /// Never called.
    pub(in crate::server) async fn accept(self, _: Rc<Shared>) {
        match self {}
    }
}
