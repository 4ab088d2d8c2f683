//! TLS for outgoing connections: to a master, and to the target of `MIGRATE`.
//!
//! Each connection reads the files again, so it uses renewed certificates. Unlike Redis, it also checks that
//! the peer's certificate names the host. `no_tls_client.rs` replaces this file in a build without the
//! feature `tls`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nokv_net::pem::{self, PemFile};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, Error, StreamOwned};

use crate::config::Config;

/// The handshake timeout. A plain-text port of Redis never answers a handshake, so only a timeout reveals it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of a setting, and its file.
type Named = (&'static str, Option<PathBuf>);

pub(crate) struct TlsClient {
    ca: Named,
    cert: Named,
    key: Named,
}

impl TlsClient {
    pub(crate) fn new(config: &Config) -> Self {
        let mut cert = ("tls-client-cert-file", config.tls.client_cert.clone());
        let mut key = ("tls-client-key-file", config.tls.client_key.clone());
        if cert.1.is_none() && key.1.is_none() {
            cert = ("tls-cert-file", config.tls.cert.clone());
            key = ("tls-key-file", config.tls.key.clone());
        }
        Self { ca: ("tls-ca-cert-file", config.tls.ca_cert.clone()), cert, key }
    }

    /// Reads and validates the files.
    pub(crate) fn load(&self) -> io::Result<Arc<ClientConfig>> {
        let roots = pem::ca_certificates(required(&self.ca)?)?;
        let own = match (&self.cert.1, &self.key.1) {
            (None, None) => None,
            _ => Some(pem::identity(required(&self.cert)?, required(&self.key)?)?),
        };
        pem::client(roots, own).map(Arc::new)
    }

    pub(crate) async fn connect(self, host: &str, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = tokio::task::spawn_blocking(move || self.load()).await??;
        let handshake = TlsConnector::from(config).connect(server_name(host)?, socket);
        let done = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
        done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(explain)
    }

    /// Performs the handshake on this thread. The timeouts of `socket` limit it.
    pub(crate) fn connect_blocking(
        &self,
        host: &str,
        mut socket: std::net::TcpStream,
    ) -> io::Result<StreamOwned<ClientConnection, std::net::TcpStream>> {
        let mut connection =
            ClientConnection::new(self.load()?, server_name(host)?).map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket).map_err(explain)?;
        }
        Ok(StreamOwned::new(connection, socket))
    }
}

fn required(named: &Named) -> io::Result<PemFile<'_>> {
    named.1.as_deref().map(|path| PemFile(named.0, path)).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("tls-replication and tls-cluster need {}", named.0),
        )
    })
}

fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

/// Adds the likely cause to the error of a handshake.
fn explain(error: io::Error) -> io::Error {
    let error =
        if error.kind() == io::ErrorKind::WouldBlock { io::ErrorKind::TimedOut.into() } else { error };
    let advice = match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(_)) => {
            "the peer's certificate must be from a CA in tls-ca-cert-file, and name the host"
        }
        Some(Error::AlertReceived(_)) => "the peer may want another certificate: see tls-client-cert-file",
        _ => "if that port speaks plain text, turn tls-replication and tls-cluster off",
    };
    io::Error::new(error.kind(), format!("the TLS handshake failed ({error}): {advice}"))
}
