//! A certificate authority (CA) in a [`Directory`], and the certificates that it issues.
//!
//! A pair is written key first. The next run completes an interrupted one:
//!
//! | state after a crash | the next run |
//! |---|---|
//! | `ca.key` alone | makes `ca.pem` for that key |
//! | `NAME.key` alone | issues `NAME.pem` for that key |
//! | a new `NAME.key` beside the certificate of a deleted key | reissues `NAME.pem` for the new key |
//!
//! A renewal keeps the key, so it replaces one file, and a server that reloads never sees a mismatched pair.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_net::internal::x509::Certificate;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyIdMethod,
    KeyPair,
};

use super::DAY_SECONDS;
use super::directory::Directory;
use crate::store::{Failure, Result};

/// The name of the CA's pair of files.
pub(super) const CA: &str = "ca";
/// The action for a certificate that was reissued with another key.
pub(super) const REKEYED: &str = "rekeyed";
/// The names in every node certificate. The first identifies a node to its cluster.
const NODE_HOSTS: [&str; 4] = ["nokv-store", "localhost", "127.0.0.1", "::1"];
const CA_LIFETIME_MIN: Duration = Duration::from_secs(7305 * DAY_SECONDS);
/// Certificates start this long before their creation, so that a machine whose clock is behind accepts them.
const BACKDATE_SECONDS: u64 = DAY_SECONDS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Ca,
    Node,
    Client,
}

impl Role {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ca => "ca",
            Self::Node => "node",
            Self::Client => "client",
        }
    }
}

/// A certificate in the directory, and what this run did to it.
pub(super) struct Entry {
    pub name: String,
    pub role: Role,
    /// `created`, `renewed`, `kept` or [`REKEYED`].
    pub action: &'static str,
    /// In seconds since the Unix epoch.
    pub expires: u64,
    pub hosts: Vec<String>,
}

pub(super) struct Authority<'a> {
    directory: &'a Directory,
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

fn role_of(certificate: &Certificate) -> Role {
    if certificate.hosts().iter().any(|host| host == NODE_HOSTS[0]) { Role::Node } else { Role::Client }
}

/// Returns the time after `duration`, in seconds since the Unix epoch.
fn from_now(duration: Duration) -> u64 {
    (SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + duration).as_secs()
}

fn cannot_issue(error: impl std::fmt::Display) -> Failure {
    Failure::new(format!("cannot issue a certificate ({error})"), "nokv cluster certs", "")
}

/// Returns the parameters that all certificates share.
fn parameters(name: &str, hosts: &[String], expires: u64) -> Result<CertificateParams> {
    let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut parameters = CertificateParams::new(hosts).map_err(cannot_issue)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = time(from_now(Duration::ZERO).saturating_sub(BACKDATE_SECONDS));
    parameters.not_after = time(expires);
    // By default the serial number derives from the key, so a renewal would repeat it.
    let mut serial = [0; 16];
    getrandom::fill(&mut serial).map_err(cannot_issue)?;
    parameters.serial_number = Some(serial.to_vec().into());
    parameters.use_authority_key_identifier_extension = true;
    Ok(parameters)
}

/// Writes `ca.pem` for `key`.
fn create_ca(directory: &Directory, key: &KeyPair, lifetime: Duration) -> Result<Certificate> {
    // The name derives from the key, so two CAs in one file have different names.
    let id = CertificateParams::default().key_identifier(key);
    let id: String = id.iter().take(6).map(|byte| format!("{byte:02x}")).collect();
    let mut parameters = parameters(&format!("NoKV CA {id}"), &[], from_now(lifetime.max(CA_LIFETIME_MIN)))?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyCertSign, CrlSign];
    let certificate = parameters.self_signed(key).map_err(cannot_issue)?;
    directory.write_certificate(CA, &certificate.pem())?;
    Certificate::from_der(certificate.der()).ok_or_else(|| cannot_issue("it is malformed"))
}

/// Returns an issuer with the name and key identifier of `ca`.
fn issuer(ca: &Certificate, key: KeyPair) -> std::result::Result<Issuer<'static, KeyPair>, rcgen::Error> {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    for attribute in ca.subject() {
        let value = match attribute.text {
            text if attribute.is_printable => DnValue::PrintableString(text.try_into()?),
            text if attribute.is_ia5 => DnValue::Ia5String(text.try_into()?),
            text => DnValue::Utf8String(text),
        };
        parameters.distinguished_name.push(DnType::from_oid(&attribute.oid), value);
    }
    if let Some(identifier) = ca.key_identifier() {
        parameters.key_identifier_method = KeyIdMethod::PreSpecified(identifier);
    }
    Ok(Issuer::new(parameters, key))
}

impl<'a> Authority<'a> {
    /// Loads the directory's CA, or creates one that lasts for at least `lifetime`.
    pub fn open(directory: &'a Directory, lifetime: Duration) -> Result<(Self, Entry)> {
        let refuse =
            |what, next| Failure::new(what, directory.certificate_path(CA).display().to_string(), next);
        let start_over = "use a new directory, which gets a new CA";
        let (certificates, key, action) = match (directory.certificates(CA)?, directory.key(CA)?) {
            (Some(certificates), Some(key)) => (certificates, key, "kept"),
            (Some(_), None) => {
                let next = "put ca.key back, or run the command in the directory that has it";
                return Err(refuse("the CA's private key is missing", next));
            }
            (None, None) if !directory.pairs()?.is_empty() => {
                return Err(refuse("the directory has certificates, but not their CA", start_over));
            }
            (None, key) => {
                let key = key.map_or_else(|| directory.create_key(CA), Ok)?;
                (vec![create_ca(directory, &key, lifetime)?], key, "created")
            }
        };
        // While a CA is being replaced, the file holds more than one.
        let own =
            certificates.into_iter().find(|certificate| certificate.public_key() == key.public_key_raw());
        let certificate = own.ok_or_else(|| refuse("the certificate does not match ca.key", start_over))?;
        let expires = certificate.expires();
        if expires <= from_now(Duration::ZERO) {
            return Err(refuse("the CA has expired", start_over));
        }
        if !certificate.is_ca() {
            return Err(refuse("the certificate is not marked as a CA", start_over));
        }
        let issuer = issuer(&certificate, key).map_err(cannot_issue)?;
        let entry = Entry { name: CA.to_owned(), role: Role::Ca, action, expires, hosts: Vec::new() };
        Ok((Self { directory, certificate, issuer }, entry))
    }

    /// Returns whether this CA issued the certificate to a node or client.
    fn has_issued(&self, certificate: &Certificate) -> bool {
        certificate.is_issued_by(&self.certificate) && !certificate.is_ca()
    }

    /// Returns the name and role of each pair in the directory that this CA issued.
    pub fn issued(&self) -> Result<Vec<(String, Role)>> {
        let mut issued = Vec::new();
        for name in self.directory.pairs()?.into_iter().filter(|name| name != CA) {
            let certificates = self.directory.certificates(&name)?.unwrap_or_default();
            issued.extend(
                certificates.first().filter(|old| self.has_issued(old)).map(|old| (name, role_of(old))),
            );
        }
        Ok(issued)
    }

    /// Returns the existing certificate `name`. Fails if another CA issued it, or if it has another role.
    fn existing(&self, name: &str, role: Role) -> Result<Option<Certificate>> {
        let Some(certificates) = self.directory.certificates(name)? else { return Ok(None) };
        let what = match certificates.into_iter().next().filter(|old| self.has_issued(old)) {
            Some(old) if role_of(&old) == role => return Ok(Some(old)),
            Some(old) => format!("this is a {} certificate", role_of(&old).name()),
            None => "this file was not issued by the directory's CA".to_owned(),
        };
        let path = self.directory.certificate_path(name).display().to_string();
        Err(Failure::new(what, path, "choose another name, or move it and its key out of the directory"))
    }

    /// Makes sure that the pair `name` exists, is valid and, for a node, includes `hosts`. With `renew`, a valid
    /// certificate is reissued too. A certificate never outlasts its CA.
    pub fn provide(
        &self,
        name: &str,
        role: Role,
        hosts: &[String],
        lifetime: Duration,
        renew: bool,
    ) -> Result<Entry> {
        let old = self.existing(name, role)?;
        let key = self.directory.key(name)?.map_or_else(|| self.directory.create_key(name), Ok)?;
        let mut all = old.as_ref().map_or_else(Vec::new, Certificate::hosts);
        for host in NODE_HOSTS.into_iter().chain(hosts.iter().map(String::as_str)) {
            if role == Role::Node && !all.iter().any(|known| known == host) {
                all.push(host.to_owned());
            }
        }
        let is_good = |old: &Certificate| {
            old.public_key() == key.public_key_raw()
                && old.hosts() == all
                && old.expires() > from_now(Duration::ZERO)
        };
        let (action, expires) = match &old {
            Some(old) if is_good(old) && !renew => ("kept", old.expires()),
            _ => {
                let expires = from_now(lifetime).min(self.certificate.expires());
                self.issue(name, role, &key, parameters(name, &all, expires)?)?;
                let is_same_key = |old: &Certificate| old.public_key() == key.public_key_raw();
                let reissued = |old| if is_same_key(old) { "renewed" } else { REKEYED };
                (old.as_ref().map_or("created", reissued), expires)
            }
        };
        Ok(Entry { name: name.to_owned(), role, action, expires, hosts: all })
    }

    fn issue(&self, name: &str, role: Role, key: &KeyPair, mut parameters: CertificateParams) -> Result<()> {
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![DigitalSignature];
        parameters.extended_key_usages =
            if role == Role::Node { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        let certificate = parameters.signed_by(key, &self.issuer).map_err(cannot_issue)?;
        // rcgen cannot reproduce every name of a foreign CA, such as one that repeats an attribute.
        if !Certificate::from_der(certificate.der()).is_some_and(|new| self.has_issued(&new)) {
            return Err(cannot_issue("the name of the CA cannot be reproduced: use a new directory"));
        }
        self.directory.write_certificate(name, &certificate.pem())
    }
}
