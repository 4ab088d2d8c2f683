//! Stub for `tls_client.rs` in builds without the `tls` feature. Every use fails.

use std::io;

use crate::config::Config;

pub(crate) struct TlsClient;

impl TlsClient {
    pub(crate) const fn new(_: &Config) -> Self {
        Self
    }

    pub(crate) fn load(&self) -> io::Result<()> {
        let what = "this program was built without TLS: build it with --features tls";
        Err(io::Error::new(io::ErrorKind::InvalidInput, what))
    }

    pub(crate) async fn connect<S>(self, host: &str, socket: S) -> io::Result<S> {
        self.connect_blocking(host, socket)
    }

    pub(crate) fn connect_blocking<S>(&self, _: &str, socket: S) -> io::Result<S> {
        self.load()?;
        Ok(socket)
    }
}
