//! Replaces `tls.rs` in builds without the `tls` feature. Loading a TLS configuration fails.

use std::io;
use std::path::Path;

use tokio::net::TcpStream;

use super::{ConnectError, Io, invalid};

pub(super) enum Tls {}

pub(super) enum Certificate {}

pub(super) const fn revocation_version() -> u64 {
    0
}

impl Certificate {
    pub fn name(&self) -> String {
        match *self {}
    }

    pub const fn is_store(&self) -> bool {
        match *self {}
    }
}

impl Tls {
    pub fn load(_: &Path, _: Option<(&Path, &Path)>, _: bool) -> io::Result<Self> {
        Err(invalid("this program was built without TLS: build it with --features cluster,tls"))
    }

    pub fn check_own(&self, _: &Path) -> io::Result<()> {
        match *self {}
    }

    pub async fn connect(&self, _: TcpStream) -> Result<Box<dyn Io>, ConnectError> {
        match *self {}
    }

    pub async fn accept(&self, _: TcpStream) -> io::Result<(Box<dyn Io>, Option<Certificate>)> {
        match *self {}
    }

    pub const fn trusts(&self, _: &Certificate) -> bool {
        match *self {}
    }
}
