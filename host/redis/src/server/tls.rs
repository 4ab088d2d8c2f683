//! Encrypted connections, by rustls: TLS 1.2 and 1.3.
//!
//! New connections use the current content of the files; if that is invalid, the last valid one.
//! `no_tls.rs` stands for this one in a build without the feature `tls`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nokv_net::pem::{self, PemFile};
use nokv_net::reloaded::Reloaded;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::socket::Socket;
use crate::config::{TlsClients, TlsConfig};

/// What makes connections encrypted.
#[derive(Clone)]
pub(super) struct Tls {
    acceptor: Arc<Reloaded<TlsAcceptor>>,
    /// Held while the files are checked, so that a flood of connections occupies only one thread.
    checking: Arc<Semaphore>,
}

impl Tls {
    /// Reads the files; `None` without a port.
    ///
    /// # Errors
    /// What is missing or wrong, with the setting's name.
    pub(super) fn load(config: &TlsConfig) -> io::Result<Option<Self>> {
        if config.port == 0 {
            return Ok(None);
        }
        let mut paths: Vec<PathBuf> =
            [&config.cert, &config.key, &config.ca_cert].into_iter().flatten().cloned().collect();
        // A pipe can be read only once.
        if !paths.iter().all(|path| path.is_file()) {
            paths.clear();
        }
        let config = config.clone();
        let acceptor = Reloaded::new(paths, move || Self::read(&config))?;
        Ok(Some(Self { acceptor, checking: Arc::new(Semaphore::new(1)) }))
    }

    fn read(config: &TlsConfig) -> io::Result<TlsAcceptor> {
        let (cert, key) = (named("tls-cert-file", &config.cert)?, named("tls-key-file", &config.key)?);
        let identity = pem::server_identity(cert, key)?;
        let clients = if config.clients == TlsClients::No {
            None
        } else {
            let Some(ca) = &config.ca_cert else {
                let what = "tls-auth-clients needs tls-ca-cert-file: who signs the clients' certificates; tls-auth-clients \
                            no asks for none";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            };
            let roots = pem::ca_certificates(PemFile("tls-ca-cert-file", ca))?;
            Some(pem::verifier(roots, config.clients == TlsClients::Optional)?)
        };
        let config = pem::server(identity, clients)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Encrypts a connection that just came.
    ///
    /// # Errors
    /// The other side does not speak TLS, or shows no good certificate.
    pub(super) async fn accept(&self, stream: Socket) -> io::Result<TlsStream<Socket>> {
        let acceptor = match self.checking.try_acquire() {
            Ok(_checking) => self.acceptor.fresh().await,
            Err(_) => self.acceptor.get(),
        };
        acceptor.accept(stream).await.map_err(pem::explain_handshake)
    }
}

fn named<'a>(setting: &'a str, path: &'a Option<PathBuf>) -> io::Result<PemFile<'a>> {
    path.as_deref().map(|path| PemFile(setting, path)).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("tls-port needs {setting}: a file of PEM"))
    })
}
