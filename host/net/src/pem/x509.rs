//! The fields of an X.509 certificate that webpki does not expose, and signature checks with a bare key.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode, Reader, SliceReader, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName, SubjectKeyIdentifier};

/// A parsed certificate. Parsing verifies nothing.
pub struct Certificate {
    /// The bytes that the signature covers.
    signed: Vec<u8>,
    parsed: CertificateInner<Raw>,
}

/// An attribute of a distinguished name.
pub struct Attribute {
    /// The object identifier of its type.
    pub oid: Vec<u64>,
    /// Whether it is encoded as a `PrintableString`.
    pub is_printable: bool,
    /// Whether it is encoded as an `IA5String`.
    pub is_ia5: bool,
    /// The value.
    pub text: String,
}

/// Returns the key of a webpki trust anchor, which lacks the outer sequence, in its usual encoding.
pub(super) fn wrap_key(contents: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    AnyRef::new(Tag::Sequence, contents).and_then(|key| key.to_der()).ok().map(Into::into)
}

/// Returns whether `key` made `signature` for `message` with one of `algorithms`.
pub(super) fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    webpki::RawPublicKeyEntity::try_from(key).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Returns the [hosts](Certificate::hosts) of the first certificate in `file`.
///
/// # Errors
/// Fails if the file cannot be read, or has no well-formed certificate.
pub fn hosts_in(file: super::PemFile<'_>) -> std::io::Result<Vec<String>> {
    let first = file.certificates()?.first().and_then(|der| Certificate::from_der(der));
    first.map(|certificate| certificate.hosts()).ok_or_else(|| file.refuse("its certificate is malformed"))
}

impl Certificate {
    /// Parses DER; `None` if it is malformed.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let signed = SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?.tlv_bytes().ok()?;
        Some(Self { signed: signed.to_vec(), parsed: CertificateInner::from_der(der).ok()? })
    }

    /// Parses all certificates in a PEM text; `None` if one is malformed.
    pub fn all_from_pem(text: &[u8]) -> Option<Vec<Self>> {
        CertificateDer::pem_slice_iter(text).map(|der| Self::from_der(&der.ok()?)).collect()
    }

    pub(super) fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.parsed.tbs_certificate()
    }

    /// Returns the public key, without its algorithm.
    pub fn public_key(&self) -> &[u8] {
        self.fields().subject_public_key_info().subject_public_key.raw_bytes()
    }

    /// Returns the public key with its algorithm, in DER.
    pub(super) fn encoded_key(&self) -> Option<Vec<u8>> {
        self.fields().subject_public_key_info().to_der().ok()
    }

    /// Returns the serial number, as revocation lists encode it.
    pub fn serial(&self) -> &[u8] {
        self.fields().serial_number().as_bytes()
    }

    /// Returns the end of the validity period, in seconds since the Unix epoch.
    pub fn expires(&self) -> u64 {
        self.fields().validity().not_after.to_unix_duration().as_secs()
    }

    /// Returns whether the certificate is marked `CA:TRUE`.
    pub fn is_ca(&self) -> bool {
        matches!(self.fields().get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca)
    }

    /// Returns the subject key identifier.
    pub fn key_identifier(&self) -> Option<Vec<u8>> {
        let (_, identifier) = self.fields().get_extension::<SubjectKeyIdentifier>().ok()??;
        Some(identifier.0.as_bytes().to_vec())
    }

    /// Returns the attributes of the subject's name.
    pub fn subject(&self) -> impl Iterator<Item = Attribute> {
        self.fields().subject().iter().map(|attribute| Attribute {
            oid: attribute.oid.arcs().map(u64::from).collect(),
            is_printable: attribute.value.tag() == Tag::PrintableString,
            is_ia5: attribute.value.tag() == Tag::Ia5String,
            text: String::from_utf8_lossy(attribute.value.value()).into_owned(),
        })
    }

    /// Returns the DNS names, in lower case, and the IP addresses among the subject alternative names.
    pub fn hosts(&self) -> Vec<String> {
        let Ok(Some((_, names))) = self.fields().get_extension::<SubjectAltName>() else { return Vec::new() };
        let text = |name: &GeneralName| match name {
            GeneralName::DnsName(name) => Some(name.as_str().to_ascii_lowercase()),
            GeneralName::IpAddress(octets) => <[u8; 4]>::try_from(octets.as_bytes())
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from))
                .ok()
                .map(|ip| ip.to_string()),
            _ => None,
        };
        names.0.iter().filter_map(text).collect()
    }

    /// Returns whether the certificate names the subject of `other` as its issuer.
    pub(super) fn names_issuer(&self, other: &Self) -> bool {
        self.fields().issuer() == other.fields().subject()
    }

    /// Returns whether `key` signed the certificate, with an algorithm that TLS connections accept.
    pub(super) fn is_signed_by(&self, key: &SubjectPublicKeyInfoDer<'_>) -> bool {
        let algorithms = super::provider().signature_verification_algorithms.all;
        self.parsed
            .signature()
            .as_bytes()
            .is_some_and(|signature| is_signed(key, algorithms, &self.signed, signature))
    }

    /// Returns whether the certificate names `ca` as its issuer, and has its signature.
    pub fn is_issued_by(&self, ca: &Self) -> bool {
        self.names_issuer(ca) && ca.encoded_key().is_some_and(|key| self.is_signed_by(&key.into()))
    }
}
