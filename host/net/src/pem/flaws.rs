//! Describes what is wrong with a certificate, as a phrase that follows its name, such as "has expired".

use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription as Alert, CertificateError as Flaw, Error};
use x509_cert::der::asn1::{ObjectIdentifier, UintRef};
use x509_cert::der::oid::db::{rfc5912, rfc8410};
use x509_cert::der::{DateTime, Decode};
use x509_cert::ext::pkix::ExtendedKeyUsage;

use super::x509::Certificate;

/// Ends every message about a certificate or key that cannot be used.
pub(crate) const ADVICE: &str = "`nokv cluster certs DIR HOST...` makes a CA and certificates that work";

/// The largest RSA keys that `ring` signs with, and verifies with.
pub(super) const SIGNING_BITS_MAX: usize = 4096;
pub(super) const VERIFYING_BITS_MAX: usize = 8192;
const RSA_BITS_MIN: usize = 2048;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Server,
    Client,
}

/// Describes the certificate's key, if it is of an unsupported type or size.
pub(super) fn of_key(der: &[u8], rsa_bits_max: usize) -> Option<String> {
    let certificate = Certificate::from_der(der)?;
    let algorithm = &certificate.fields().subject_public_key_info().algorithm;
    let curve = algorithm.parameters.as_ref().and_then(|any| any.decode_as::<ObjectIdentifier>().ok());

    let kind = match (algorithm.oid, curve) {
        (rfc8410::ID_ED_25519, _) | (_, Some(rfc5912::SECP_256_R_1 | rfc5912::SECP_384_R_1)) => return None,
        (rfc5912::RSA_ENCRYPTION, _) => {
            // The key is a sequence of the modulus and the exponent.
            let bits =
                8 * Vec::<UintRef<'_>>::from_der(certificate.public_key()).ok()?.first()?.as_bytes().len();
            if (RSA_BITS_MIN..=rsa_bits_max).contains(&bits) {
                return None;
            }
            format!("an RSA key of {bits} bits")
        }
        (rfc5912::ID_RSASSA_PSS, _) => "a key that is restricted to RSA-PSS".to_owned(),
        (rfc8410::ID_ED_448, _) => "an Ed448 key".to_owned(),
        (_, Some(rfc5912::SECP_521_R_1)) => "a P-521 key".to_owned(),
        (_, Some(curve)) => format!("a key on the curve {curve}"),
        (rfc5912::ID_EC_PUBLIC_KEY, None) => "a key with explicit curve parameters".to_owned(),
        (other, None) => format!("a key of the type {other}"),
    };

    Some(format!(
        "has {kind}, but only P-256, P-384, Ed25519 and RSA of {RSA_BITS_MIN} to {rsa_bits_max} bits are supported"
    ))
}

/// Describes the certificate's signature, if its hash is broken.
fn of_signature(certificate: &Certificate) -> Option<String> {
    const ECDSA_WITH_SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.1");
    let hash = match certificate.fields().signature().oid {
        // Nobody relies on a self-signature.
        _ if certificate.names_issuer(certificate) => return None,
        rfc5912::SHA_1_WITH_RSA_ENCRYPTION | ECDSA_WITH_SHA_1 => "SHA-1",
        rfc5912::MD_5_WITH_RSA_ENCRYPTION => "MD5",
        _ => return None,
    };
    Some(format!("is signed with {hash}, which is insecure: sign it with SHA-256"))
}

/// Checks the certificate's validity period and extended key usage.
pub(super) fn check(certificate: &Certificate, usage: Usage, now: UnixTime) -> Result<(), Error> {
    let validity = certificate.fields().validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
    if now < not_before {
        return Err(Flaw::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(Flaw::ExpiredContext { time: now, not_after }.into());
    }
    let purpose = match usage {
        Usage::Server => rfc5912::ID_KP_SERVER_AUTH,
        Usage::Client => rfc5912::ID_KP_CLIENT_AUTH,
    };
    match certificate.fields().get_extension::<ExtendedKeyUsage>().map_err(|_| Flaw::BadEncoding)? {
        Some((_, allowed)) if !allowed.0.contains(&purpose) => Err(Flaw::InvalidPurpose.into()),
        _ => Ok(()),
    }
}

/// Describes a flaw for which every peer refuses the certificate, whichever CAs it trusts.
pub(super) fn of_own(der: &[u8], usage: Usage) -> Option<String> {
    let certificate = Certificate::from_der(der)?;
    of_signature(&certificate)
        .or_else(|| check(&certificate, usage, UnixTime::now()).err().map(|error| describe(&error)))
}

fn date(time: UnixTime) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(time.as_secs()));
    time.map_or_else(|_| "an invalid date".to_owned(), |time| time.to_string())
}

/// Describes a verification error, or the alert with which a peer refused our certificate.
pub(crate) fn describe(error: &Error) -> String {
    let flaw = match error {
        Error::InvalidCertificate(flaw) => flaw,
        Error::AlertReceived(Alert::CertificateExpired) => {
            return "has expired, or is not valid yet".to_owned();
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => &Flaw::UnknownIssuer,
        Error::AlertReceived(Alert::CertificateRevoked) => &Flaw::Revoked,
        other => return format!("is not accepted: {other}"),
    };

    match flaw {
        Flaw::ExpiredContext { not_after, .. } => format!("has expired (at {})", date(*not_after)),
        Flaw::NotValidYetContext { not_before, time } => {
            format!("is not valid yet (it starts at {}, and the clock says {})", date(*not_before), date(*time))
        }
        Flaw::Revoked => "is revoked".to_owned(),
        // A bad signature means that the issuer has the name of a trusted CA but a different key.
        Flaw::UnknownIssuer | Flaw::BadSignature => {
            "is signed by an untrusted certificate authority, or lacks an intermediate certificate".to_owned()
        }
        Flaw::NotValidForNameContext { expected, .. } => {
            format!("lacks the DNS name {} among its subject alternative names", expected.to_str())
        }
        Flaw::InvalidPurpose | Flaw::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: a server needs serverAuth, a client clientAuth, and a node both".to_owned()
        }
        Flaw::UnsupportedSignatureAlgorithmContext { .. }
        | Flaw::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature in its chain, such as one with SHA-1, P-521, or ECDSA with SHA-512".to_owned()
        }
        Flaw::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "is X.509 version 1, which is accepted only from a client, and only if a trusted CA signed it directly \
                 with SHA-256 or SHA-384"
                    .to_owned()
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is marked as a CA (CA:TRUE), which is accepted only if it is trusted itself, or a trusted CA signed it \
                 directly, and its key usage allows digitalSignature"
                    .to_owned()
            }
            Some(webpki::Error::EndEntityUsedAsCa) => "has an issuer that is not marked as a CA".to_owned(),
            _ => format!("is not accepted: {other}"),
        },
        other => format!("is not accepted: {other}"),
    }
}
