//! Certificates, keys and authorities from PEM files, for rustls: TLS 1.2 and 1.3.
//!
//! Who may call it: the Redis server and the cluster. Nothing else reads such files.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// A file, and what errors call it.
#[derive(Debug, Clone, Copy)]
pub struct PemFile<'a>(pub &'a str, pub &'a Path);

impl PemFile<'_> {
    pub(crate) fn invalid_file(self, error: impl Display) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{} {}: {error}", self.0, self.1.display()))
    }

    /// The parser's own errors quote the file, which may hold a key.
    fn unreadable(self, error: pem::Error, wanted: &str) -> io::Error {
        match error {
            pem::Error::Io(error) => self.invalid_file(error),
            pem::Error::NoItemsFound => self.invalid_file(format_args!("there is no {wanted} in it")),
            _ => self.invalid_file("it is not valid PEM"),
        }
    }

    fn certificates(self) -> io::Result<Vec<CertificateDer<'static>>> {
        CertificateDer::pem_file_iter(self.1)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
            .map_err(|error| self.unreadable(error, "certificate"))
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Reads the certificates of authorities.
///
/// # Errors
/// The file cannot be read, or holds none.
pub fn ca_certificates(file: PemFile<'_>) -> io::Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for root in file.certificates()? {
        roots.add(root).map_err(|error| file.invalid_file(error))?;
    }
    Ok(Arc::new(roots))
}

/// Reads a certificate chain and its key.
///
/// # Errors
/// A file cannot be read, or the two do not belong together.
pub fn identity(cert: PemFile<'_>, key: PemFile<'_>) -> io::Result<Arc<CertifiedKey>> {
    let chain = cert.certificates()?;
    let secret = PrivateKeyDer::from_pem_file(key.1).map_err(|error| key.unreadable(error, "private key"))?;
    match CertifiedKey::from_der(chain, secret, &provider()) {
        Ok(identity) => Ok(Arc::new(identity)),
        Err(error @ tokio_rustls::rustls::Error::InvalidCertificate(_)) => Err(cert.invalid_file(error)),
        Err(error) => Err(key.invalid_file(error)),
    }
}

/// What checks the certificates of clients. If they are optional, a client may show none, but never a bad one.
///
/// # Errors
/// There is no authority.
pub fn verifier(roots: Arc<RootCertStore>, are_optional: bool) -> io::Result<Arc<dyn ClientCertVerifier>> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    let builder = if are_optional { builder.allow_unauthenticated() } else { builder };
    builder.build().map_err(io::Error::other)
}

/// The settings of a server. Without `clients` it asks for no certificates.
///
/// # Errors
/// None with the built-in cipher suites.
pub fn server(
    identity: Arc<CertifiedKey>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
) -> io::Result<ServerConfig> {
    Ok(ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(clients.unwrap_or_else(WebPkiClientVerifier::no_client_auth))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
}

/// Former name of [`ca_certificates`].
///
/// # Errors
/// See [`ca_certificates`].
#[deprecated(note = "renamed to `ca_certificates`")]
pub fn authorities(file: PemFile<'_>) -> io::Result<Arc<RootCertStore>> {
    ca_certificates(file)
}
