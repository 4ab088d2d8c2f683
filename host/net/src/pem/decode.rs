//! Decodes certificate and key files as editors and tools write them: PEM or DER, in UTF-8 or in UTF-16 with a
//! byte order mark, indented, concatenated, or with text between the sections.
//!
//! No error quotes the file, because it may hold a private key.

use std::fs::File;
use std::io::{self, Read};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::PemFile;
use super::crl::RevocationList;
use super::x509::Certificate;

const FILE_BYTES_MAX: u64 = 16 << 20;
const BEGIN: &str = "-----BEGIN ";

enum Contents {
    Pem(String),
    /// Anything without a PEM section.
    Der(Vec<u8>),
}

impl PemFile<'_> {
    fn contents(self) -> io::Result<Contents> {
        let mut bytes = Vec::new();
        let read = File::open(self.1).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| self.invalid_file(error))? as u64 > FILE_BYTES_MAX {
            return Err(self.refuse(format_args!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        let text = nokv_db::text::decode(&bytes).map_err(|cause| self.invalid_file(cause))?;
        // The sections are ASCII, and the text between them may be in any encoding.
        let text = String::from_utf8_lossy(&text);
        if !text.contains(BEGIN) {
            return Ok(Contents::Der(bytes));
        }
        // The PEM parser wants each boundary at the start of a line.
        let text = text.replace(BEGIN, &format!("\n{BEGIN}"));
        Ok(Contents::Pem(text.lines().flat_map(|line| [line.trim(), "\n"]).collect()))
    }

    /// Returns the file's certificates, of which there is at least one.
    pub(super) fn certificates(self) -> io::Result<Vec<CertificateDer<'static>>> {
        self.certificates_in(&self.contents()?)
    }

    /// Returns the certificates and the revocation lists of a CA file.
    pub(super) fn certificates_and_lists(
        self,
    ) -> io::Result<(Vec<CertificateDer<'static>>, Vec<RevocationList>)> {
        let contents = self.contents()?;
        let certificates = self.certificates_in(&contents);
        let Contents::Pem(text) = &contents else { return Ok((certificates?, Vec::new())) };
        match (certificates, RevocationList::all_from_pem(text)) {
            (certificates, Some(lists)) => Ok((certificates?, lists)),
            (Err(error), None) if !text.contains("X509 CRL") => Err(error),
            (_, None) => {
                Err(self
                    .invalid_file("a revocation list in it is incomplete, damaged, indirect or not in PEM"))
            }
        }
    }

    fn certificates_in(self, contents: &Contents) -> io::Result<Vec<CertificateDer<'static>>> {
        let all = match contents {
            Contents::Pem(text) => CertificateDer::pem_slice_iter(text.as_bytes())
                .collect::<Result<Vec<_>, _>>()
                .map_err(|_| self.refuse("it is not valid PEM"))?,
            Contents::Der(bytes) => {
                Certificate::from_der(bytes).map(|_| bytes.clone().into()).into_iter().collect()
            }
        };
        if all.is_empty() { Err(self.lacks("certificate", contents)) } else { Ok(all) }
    }

    /// Returns the file's first private key.
    pub(super) fn private_key(self) -> io::Result<PrivateKeyDer<'static>> {
        let contents = self.contents()?;
        let key = match &contents {
            Contents::Pem(text) if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") => {
                let command = format!("openssl pkey -in {} -out plain.key", self.1.display());
                return Err(
                    self.invalid_file(format_args!("the key has a passphrase; remove it with `{command}`"))
                );
            }
            Contents::Pem(text) => {
                let first = PrivateKeyDer::pem_slice_iter(text.as_bytes()).next();
                first.transpose().map_err(|_| self.refuse("it is not valid PEM"))?
            }
            Contents::Der(bytes) => PrivateKeyDer::try_from(&bytes[..]).ok().map(|key| key.clone_key()),
        };
        key.ok_or_else(|| self.lacks("private key", &contents))
    }

    /// The error for a file without a `wanted` item. It names the conversion, if the file is of a known other
    /// kind.
    fn lacks(self, wanted: &str, contents: &Contents) -> io::Error {
        let path = self.1.display();
        let has = |label: &str| matches!(contents, Contents::Pem(text) if text.contains(label));
        let (kind, command) = match contents {
            // A sequence that starts with the version number 3.
            Contents::Der(bytes)
                if matches!(bytes[..], [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..]) =>
            {
                ("a PKCS#12 archive", format!("openssl pkcs12 -in {path} -nodes -out converted.pem"))
            }
            _ if has("BEGIN PKCS7") => ("a PKCS#7 bundle", format!("openssl pkcs7 -in {path} -print_certs")),
            _ if has("BEGIN TRUSTED CERTIFICATE") => {
                ("a certificate with OpenSSL's trust settings", format!("openssl x509 -in {path}"))
            }
            _ if has("CERTIFICATE REQUEST") => {
                return self.refuse(format_args!("it is a signing request, not a {wanted}"));
            }
            _ => return self.refuse(format_args!("there is no {wanted} in it")),
        };
        self.invalid_file(format_args!(
            "there is no {wanted} in it: it is {kind}; convert it with `{command}`"
        ))
    }
}
