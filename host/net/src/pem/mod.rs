//! Loads certificates, private keys and CA certificates from PEM or DER files, for rustls (TLS 1.2 and 1.3).
//!
//! The Redis server and the cluster read all such files through this module. An error names the file, the
//! reason, and a command that makes a usable file.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{Error, RootCertStore, ServerConfig};

pub(crate) mod crl;
mod dates;
mod decode;
pub(crate) mod flaws;
pub(crate) mod revoked;
pub(crate) mod verify;
#[doc(hidden)]
pub mod x509;

use flaws::{ADVICE, Usage};
use x509::Certificate;

pub use dates::record_expiry;

/// A PEM file: its label in error messages, and its path.
#[derive(Debug, Clone, Copy)]
pub struct PemFile<'a>(pub &'a str, pub &'a Path);

impl PemFile<'_> {
    pub(crate) fn invalid_file(self, error: impl Display) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{} {}: {error}", self.0, self.1.display()))
    }

    /// The error for contents that cannot be used.
    pub(crate) fn refuse(self, reason: impl Display) -> io::Error {
        self.invalid_file(format_args!("{reason}; {ADVICE}"))
    }

    /// Fails if every peer would refuse `identity`, which was loaded from this file.
    pub(crate) fn check(self, identity: &CertifiedKey, usage: Usage) -> io::Result<()> {
        let flaw = identity.cert.first().and_then(|own| flaws::of_own(own, usage));
        flaw.map_or(Ok(()), |flaw| Err(self.refuse(format_args!("it {flaw}"))))
    }
}

#[allow(
    deprecated,
    reason = "`ring` lacks post-quantum key exchange, but needs fewer build tools than aws-lc"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Reads the trusted certificate authority (CA) certificates. Revocation lists in the file apply to every
/// [`verifier`] of this process from then on.
///
/// # Errors
/// Fails if the file cannot be read, contains no valid certificate with a supported key, or contains a
/// revocation list that is damaged or from another CA.
pub fn ca_certificates(file: PemFile<'_>) -> io::Result<Arc<RootCertStore>> {
    trusted(file).map(|(roots, _)| roots)
}

/// Like [`ca_certificates`], and also returns the certificates themselves.
pub fn trusted(file: PemFile<'_>) -> io::Result<(Arc<RootCertStore>, Vec<CertificateDer<'static>>)> {
    let (certificates, lists) = file.certificates_and_lists()?;
    revoked::apply(file, &lists, &certificates)?;
    // A bundle may include CAs with unsupported keys beside the one that is used.
    let flaw = |der: &CertificateDer<'_>| flaws::of_key(der, flaws::VERIFYING_BITS_MAX);
    if let Some([first, ..]) = certificates.iter().map(flaw).collect::<Option<Vec<_>>>().as_deref() {
        return Err(file.refuse(format_args!("it {first}")));
    }
    let mut roots = RootCertStore::empty();
    for root in &certificates {
        roots.add(root.clone()).map_err(|_| file.refuse("a certificate in it is malformed"))?;
    }
    Ok((Arc::new(roots), certificates))
}

/// Reads a certificate chain, in any order, and its private key. Both may be in one file.
///
/// # Errors
/// Fails if a file cannot be read, or if the key is unsupported or matches no certificate.
pub fn identity(cert: PemFile<'_>, key: PemFile<'_>) -> io::Result<Arc<CertifiedKey>> {
    let mut rest = cert.certificates()?;
    let signer = provider().key_provider.load_private_key(key.private_key()?).map_err(|_| {
        match rest.iter().find_map(|der| flaws::of_key(der, flaws::SIGNING_BITS_MAX)) {
            Some(flaw) => cert.refuse(format_args!("it {flaw}")),
            None => key.refuse("the key is malformed, or of an unsupported type"),
        }
    })?;

    // Of webpki's parsers, only that for trust anchors reads X.509 version 1.
    let key_of = |der| x509::wrap_key(&webpki::anchor_from_trusted_cert(der).ok()?.subject_public_key_info);
    let keys: Vec<_> = rest.iter().map(key_of).collect();
    let mut next = keys.iter().position(|key| key.is_some() && *key == signer.public_key());
    if next.is_none() {
        return Err(if keys.contains(&None) {
            cert.refuse("a certificate in it is malformed")
        } else {
            key.refuse(format_args!("the key does not match the certificate in {}", cert.1.display()))
        });
    }

    // TLS 1.2 requires each certificate to be followed by its issuer.
    let mut parsed: Vec<_> = rest.iter().map(|der| Certificate::from_der(der)).collect();
    let mut chain = Vec::new();
    while let Some(at) = next {
        chain.push(rest.remove(at));
        next = parsed.remove(at).and_then(|last| {
            parsed.iter().position(|other| other.as_ref().is_some_and(|other| last.names_issuer(other)))
        });
    }
    chain.append(&mut rest);

    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}

/// Like [`identity`], but also fails if clients would refuse the certificate whichever CAs they trust.
pub fn server_identity(cert: PemFile<'_>, key: PemFile<'_>) -> io::Result<Arc<CertifiedKey>> {
    let identity = identity(cert, key)?;
    cert.check(&identity, Usage::Server)?;
    Ok(identity)
}

/// Rewords the error of a server's handshake, if the client's certificate caused it.
pub fn explain_handshake(error: io::Error) -> io::Error {
    let reason = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ Error::InvalidCertificate(_)) => {
            format!("the client's certificate {}", flaws::describe(cause))
        }
        Some(Error::NoCertificatesPresented) => {
            "the client has no certificate, or one with an unsupported key such as P-521".to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{reason}; {ADVICE}"))
}

/// Builds a verifier for client certificates. With `are_optional`, a client may present no certificate, but
/// never an invalid one.
///
/// # Errors
/// Fails if `roots` is empty.
pub fn verifier(roots: Arc<RootCertStore>, are_optional: bool) -> io::Result<Arc<dyn ClientCertVerifier>> {
    Ok(verify::Verifier::new(roots, are_optional)?)
}

/// The configuration of a client that checks the server's chain, name and revocation.
pub fn client(
    roots: Arc<RootCertStore>,
    own: Option<Arc<CertifiedKey>>,
) -> io::Result<tokio_rustls::rustls::ClientConfig> {
    let builder = tokio_rustls::rustls::ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions();
    let builder = builder
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verify::Verifier::new(roots, false)?);
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    })
}

/// Builds a TLS server configuration. Without `clients`, the server requests no client certificates.
///
/// # Errors
/// Fails if the crypto provider supports no default TLS version, which cannot happen with the built-in
/// provider.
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
