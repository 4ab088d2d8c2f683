//! Encrypted connections, by rustls: TLS 1.2 and 1.3.
//!
//! The files are checked every second and on SIGHUP. New connections use their last valid content.
//! A connection ends when a list in the CA file revokes its certificate.
//! `no_tls.rs` replaces this file in a build without the feature `tls`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nokv_net::internal::{is_revoked, until_revoked};
use nokv_net::pem::{self, PemFile};
use nokv_net::reloaded::{self, Reloaded};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;

use crate::config::{TlsClients, TlsConfig};
use crate::server::socket::Socket;

/// A TLS acceptor with reloadable certificates.
#[derive(Clone)]
pub(in crate::server) struct Tls {
    acceptor: Arc<Reloaded<TlsAcceptor>>,
}

impl Tls {
    /// Reads the certificate files. Returns `None` if no TLS port is set.
    ///
    /// # Errors
    /// A file is missing or invalid. The message names its setting.
    pub(in crate::server) fn load(config: &TlsConfig) -> io::Result<Option<Self>> {
        if config.port == 0 {
            return Ok(None);
        }
        let ca = if config.clients != TlsClients::No { config.ca_cert.as_ref() } else { None };
        let mut paths: Vec<PathBuf> = config.cert.iter().chain(&config.key).chain(ca).cloned().collect();
        // A pipe can be read only once.
        if let Some(file) = paths.iter().find(|path| path.metadata().is_ok_and(|file| !file.is_file())) {
            tracing::warn!(?file, "not a regular file: the certificates will not be reloaded");
            paths.clear();
        }
        let config = config.clone();
        let acceptor = Reloaded::new(paths, move || Self::read(&config))?;
        Ok(Some(Self { acceptor }))
    }

    /// Reloads the files whenever they change. Never returns.
    pub(in crate::server) async fn watch(self) {
        loop {
            self.acceptor.fresh().await;
            nokv_net::expiry::report();
            reloaded::next_check().await;
        }
    }

    fn read(config: &TlsConfig) -> io::Result<TlsAcceptor> {
        let cert = named("tls-cert-file", &config.cert)?;
        let key = named("tls-key-file", &config.key)?;
        // ORDER: read the CA file first. Its revocations must apply even if the server's own files are
        // invalid.
        let ca = if config.clients != TlsClients::No { config.ca_cert.as_deref() } else { None };
        let ca = ca.map(|ca| pem::trusted(PemFile("tls-ca-cert-file", ca)));
        let identity = pem::server_identity(cert, key)?;
        let (clients, trusted) = if config.clients == TlsClients::No {
            (None, Vec::new())
        } else {
            let Some(ca) = ca else {
                let what = "tls-auth-clients needs tls-ca-cert-file: who signs the clients' certificates; tls-auth-clients \
                            no asks for none";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            };
            let (roots, trusted) = ca?;
            (Some(pem::verifier(roots, config.clients == TlsClients::Optional)?), trusted)
        };
        let config = pem::server(identity.clone(), clients)?;
        pem::record_expiry(("Redis", "Redis CA"), Some(&*identity), &trusted)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Performs the server side of the TLS handshake.
    ///
    /// # Errors
    /// The peer does not speak TLS, or presents no valid certificate.
    pub(in crate::server) async fn accept(&self, stream: Socket) -> io::Result<TlsStream<Socket>> {
        let stream = self.acceptor.get().accept(stream).await.map_err(pem::explain_handshake)?;
        // A resumed session skips the verifier.
        if stream.get_ref().1.peer_certificates().is_some_and(is_revoked) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the client's certificate is revoked"));
        }
        Ok(stream)
    }

    /// Returns a future that completes when the client's certificate is revoked; `None` if it has presented
    /// none.
    pub(super) fn revocation(stream: &TlsStream<Socket>) -> Option<impl Future<Output = ()> + use<>> {
        let chain: Vec<CertificateDer<'static>> = stream.get_ref().1.peer_certificates()?.to_vec();
        Some(async move { until_revoked(&chain).await })
    }
}

fn named<'a>(setting: &'a str, path: &'a Option<PathBuf>) -> io::Result<PemFile<'a>> {
    path.as_deref().map(|path| PemFile(setting, path)).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("tls-port needs {setting}: a file of PEM"))
    })
}
