//! Verifies the certificates of peers with webpki, and also accepts two forms that RFC 5280 and OpenSSL allow
//! but webpki does not: X.509 version 1, and `CA:TRUE` in a peer's own certificate. `openssl` produces both
//! by default.
//!
//! 1. Such a certificate must be within its validity period and allow the usage. If it has a key usage, that
//!    must include `digitalSignature`: a CA that may only issue certificates is not a peer.
//! 2. A trusted CA without name constraints must have signed it directly, or it must have that CA's own name
//!    and key. The holder of that key could sign any certificate, so this grants nothing new.
//! 3. Signatures are checked by webpki, with the algorithms of all other certificates. The peer's key always
//!    comes from webpki's parser, so two parsers cannot disagree about which key was trusted.
//! 4. Version 1 has no subject alternative names, so it never identifies a node.
//! 5. No certificate in a chain of any form may be revoked.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_cert::Version;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Encode, Tag};
use x509_cert::ext::pkix::KeyUsage;

use super::flaws::{self, Usage};
use super::revoked::is_revoked;
use super::x509::{Certificate, is_signed, wrap_key};

/// Verifies clients and servers against one set of CAs.
#[derive(Debug)]
pub(crate) struct Verifier {
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

fn cause(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}

/// Returns the key of a version 1 certificate; `None` for other versions.
fn version_1_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let error = ParsedCertificate::try_from(certificate).err()?;
    cause(&error).filter(|cause| matches!(cause, webpki::Error::UnsupportedCertVersion))?;
    wrap_key(&webpki::anchor_from_trusted_cert(certificate).ok()?.subject_public_key_info)
}

fn is_issuer(ca: &TrustAnchor<'_>, certificate: &Certificate) -> bool {
    let name = AnyRef::new(Tag::Sequence, &ca.subject).and_then(|name| name.to_der());
    name.is_ok_and(|name| certificate.fields().issuer().to_der().is_ok_and(|issuer| issuer == name))
        && wrap_key(&ca.subject_public_key_info).is_some_and(|key| certificate.is_signed_by(&key))
}

fn check_revocation(own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    if is_revoked(std::slice::from_ref(own)) || is_revoked(intermediates) {
        return Err(CertificateError::Revoked.into());
    }
    Ok(())
}

impl Verifier {
    /// Creates a verifier that trusts `roots`. With `are_clients_optional`, a client may present no
    /// certificate. Fails if `roots` is empty.
    pub fn new(roots: Arc<RootCertStore>, are_clients_optional: bool) -> std::io::Result<Arc<Self>> {
        let provider = super::provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
        let builder = if are_clients_optional { builder.allow_unauthenticated() } else { builder };
        Ok(Arc::new(Self { roots, clients: builder.build().map_err(std::io::Error::other)?, algorithms }))
    }

    /// Decides about a certificate that webpki refused with `error`, by the rules at the top of this file.
    fn reconsider(
        &self,
        der: &CertificateDer<'_>,
        usage: Usage,
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        let (Some(certificate), Ok(own)) =
            (Certificate::from_der(der), webpki::anchor_from_trusted_cert(der))
        else {
            return Err(error);
        };

        let fields = certificate.fields();
        let is_eligible = match cause(&error) {
            Some(webpki::Error::UnsupportedCertVersion) => {
                fields.version() == Version::V1 && fields.extensions().is_none()
            }
            // webpki reports this only after it has parsed the certificate and its critical extensions.
            Some(webpki::Error::CaUsedAsEndEntity) => fields
                .get_extension::<KeyUsage>()
                .is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.digital_signature())),
            _ => false,
        };
        if !is_eligible {
            return Err(error);
        }

        flaws::check(&certificate, usage, now)?;
        let mut unconstrained = self.roots.roots.iter().filter(|ca| ca.name_constraints.is_none());
        if unconstrained.any(|ca| *ca == own || is_issuer(ca, &certificate)) { Ok(()) } else { Err(error) }
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.clients.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Err(error) = self.clients.verify_client_cert(own, intermediates, now) {
            self.reconsider(own, Usage::Client, now, error)?;
        }
        check_revocation(own, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = version_1_key(certificate) else {
            return self.clients.verify_tls12_signature(message, certificate, signed);
        };
        let mut schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        if schemes.any(|(_, algorithms)| is_signed(&key, algorithms, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match version_1_key(certificate) {
            Some(key) => crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms),
            None => self.clients.verify_tls13_signature(message, certificate, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )
        .or_else(|error| self.reconsider(own, Usage::Server, now, error))?;
        check_revocation(own, intermediates)?;
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
