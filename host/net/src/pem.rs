//! Loads certificates, private keys and CA certificates from PEM files, for rustls (TLS 1.2 and 1.3).
//!
//! The Redis server and the cluster read all their PEM files through this module.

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

/// A PEM file: its label in error messages, and its path.
#[derive(Debug, Clone, Copy)]
pub struct PemFile<'a>(pub &'a str, pub &'a Path);

impl PemFile<'_> {
    pub(crate) fn invalid_file(self, error: impl Display) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{} {}: {error}", self.0, self.1.display()))
    }

    /// Replaces the parser's error message, which quotes the file and could leak a private key.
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

/// Reads the trusted certificate authority (CA) certificates.
///
/// # Errors
/// Fails if the file cannot be read or contains no valid certificate.
pub fn ca_certificates(file: PemFile<'_>) -> io::Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for root in file.certificates()? {
        roots.add(root).map_err(|error| file.invalid_file(error))?;
    }
    Ok(Arc::new(roots))
}

/// Reads a certificate chain and its private key.
///
/// # Errors
/// Fails if a file cannot be read, or if the key does not match the certificate.
pub fn identity(cert: PemFile<'_>, key: PemFile<'_>) -> io::Result<Arc<CertifiedKey>> {
    let chain = cert.certificates()?;
    let secret = PrivateKeyDer::from_pem_file(key.1).map_err(|error| key.unreadable(error, "private key"))?;
    match CertifiedKey::from_der(chain, secret, &provider()) {
        Ok(identity) => Ok(Arc::new(identity)),
        Err(error @ tokio_rustls::rustls::Error::InvalidCertificate(_)) => Err(cert.invalid_file(error)),
        Err(error) => Err(key.invalid_file(error)),
    }
}

/// Builds a verifier for client certificates. With `are_optional`, a client may present no certificate, but never an
/// invalid one.
///
/// # Errors
/// Fails if `roots` is empty.
pub fn verifier(roots: Arc<RootCertStore>, are_optional: bool) -> io::Result<Arc<dyn ClientCertVerifier>> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    let builder = if are_optional { builder.allow_unauthenticated() } else { builder };
    builder.build().map_err(io::Error::other)
}

/// Builds a TLS server configuration. Without `clients`, the server requests no client certificates.
///
/// # Errors
/// Fails if the crypto provider supports no default TLS version, which cannot happen with the built-in provider.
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
