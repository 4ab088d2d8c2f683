//! Parses X.509 certificate revocation lists (CRLs) of versions 1 and 2: RFC 5280, section 5.1.
//!
//! webpki's lists are not used, because they cover neither the certificates that `verify.rs` accepts in
//! addition, nor version 1, which `openssl ca -gencrl` writes by default.
//!
//! ```text
//! list   = SEQUENCE { signed, algorithm, signature }
//! signed = SEQUENCE { version?, algorithm, issuer, this_update, next_update?, entries?, [0] extensions? }
//! ```

use tokio_rustls::rustls::pki_types::CertificateRevocationListDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_cert::certificate::Raw;
use x509_cert::crl::RevokedCert;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::{Decode, Reader, SliceReader};

use super::x509::{Certificate, is_signed};

const BEGIN: &str = "-----BEGIN X509 CRL-----";
const END: &str = "-----END X509 CRL-----";
const INTEGER_TAG: u8 = 0x02;
const SEQUENCE_TAG: u8 = 0x30;
/// The DER tag of a `UTCTime`. It occurs in every list in DER, and in no text.
const UTC_TIME_TAG: char = '\x17';

/// A parsed revocation list. Parsing verifies nothing.
pub struct RevocationList {
    /// The bytes that the signature covers.
    signed: Vec<u8>,
    signature: Vec<u8>,
    entries: Vec<(Vec<u8>, u64)>,
}

/// Returns the encoded elements of a sequence.
fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?;
    let mut all = Vec::new();
    while !reader.is_finished() {
        all.push(reader.tlv_bytes().ok()?);
    }
    Some(all)
}

/// Returns whether `text` has traces of other lists than the `parsed` ones. The PEM parser skips what it does
/// not know.
fn has_remnants(text: &str, parsed: usize) -> bool {
    // A list in UTF-16 may have been appended to a file in UTF-8.
    let text = text.replace('\0', "");
    let last = text.trim_end().lines().next_back().unwrap_or_default();
    text.matches("BEGIN X509 CRL").count() != parsed
        || text.matches("END X509 CRL").count() != parsed
        || text.contains(UTC_TIME_TAG)
        || (last.starts_with("----") && BEGIN.starts_with(last))
}

impl RevocationList {
    fn from_der(der: &[u8]) -> Option<Self> {
        let [signed, _, signature] = <[&[u8]; 3]>::try_from(elements(der)?).ok()?;
        let fields = elements(signed)?;
        let mut optional = fields.iter().skip_while(|field| field.first() == Some(&INTEGER_TAG)).skip(3);
        let revoked = match optional.find(|field| field.first() == Some(&SEQUENCE_TAG)) {
            Some(field) => Vec::<RevokedCert<Raw>>::from_der(field).ok()?,
            None => Vec::new(),
        };
        let mut entries = Vec::new();
        for entry in revoked {
            // The only critical extension in use assigns an entry to another CA.
            if entry.crl_entry_extensions.iter().flatten().any(|extension| extension.critical) {
                return None;
            }
            let seconds = entry.revocation_date.to_unix_duration().as_secs();
            entries.push((entry.serial_number.as_bytes().to_vec(), seconds));
        }
        let signature = BitStringRef::from_der(signature).ok()?.as_bytes()?.to_vec();
        Some(Self { signed: signed.to_vec(), signature, entries })
    }

    /// Parses all lists in a PEM text; `None` if one is incomplete, malformed, indirect or not in PEM.
    pub fn all_from_pem(text: &str) -> Option<Vec<Self>> {
        let all = CertificateRevocationListDer::pem_slice_iter(text.as_bytes())
            .map(|der| Self::from_der(&der.ok()?))
            .collect::<Option<Vec<_>>>()?;
        (!has_remnants(text, all.len())).then_some(all)
    }

    /// Returns a PEM text without the lists that `ca` signed.
    pub fn remove_from_pem(text: &str, ca: &Certificate) -> String {
        let mut kept = String::new();
        for piece in text.split_inclusive(END) {
            let (before, section) = piece.split_at(piece.find(BEGIN).unwrap_or(piece.len()));
            let lists = Self::all_from_pem(section).unwrap_or_default();
            kept.push_str(if lists.iter().any(|list| list.is_issued_by(ca)) { before } else { piece });
        }
        kept
    }

    /// Returns the serial number of each revoked certificate, and the Unix time of its revocation.
    pub fn entries(&self) -> &[(Vec<u8>, u64)] {
        &self.entries
    }

    /// Returns whether the key of `ca` signed the list.
    pub fn is_issued_by(&self, ca: &Certificate) -> bool {
        let algorithms = super::provider().signature_verification_algorithms.all;
        ca.encoded_key().is_some_and(|key| is_signed(&key.into(), algorithms, &self.signed, &self.signature))
    }
}
