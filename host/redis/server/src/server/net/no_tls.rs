//! Stub for `tls.rs` in builds without the `tls` feature. Rejects any TLS setting.

use std::io;

use crate::config::TlsConfig;
use crate::server::socket::Socket;

/// An uninhabited placeholder.
#[derive(Clone)]
pub(in crate::server) enum Tls {}

impl Tls {
    /// Returns `None` if TLS is not configured.
    ///
    /// # Errors
    /// A TLS setting is present.
    pub(in crate::server) fn load(config: &TlsConfig) -> io::Result<Option<Self>> {
        if *config == TlsConfig::default() {
            return Ok(None);
        }
        let what = "this program was built without TLS: build it with --features tls";
        Err(io::Error::new(io::ErrorKind::InvalidInput, what))
    }

    /// Never called.
    pub(in crate::server) async fn watch(self) {
        match self {}
    }

    /// Never called.
    pub(in crate::server) async fn accept(&self, _: Socket) -> io::Result<Socket> {
        match *self {}
    }

    /// Never called.
    pub(super) const fn revocation(_: &Socket) -> Option<std::future::Pending<()>> {
        None
    }
}
