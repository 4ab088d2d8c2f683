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
//!
//! A CA's revocation list stands at the start of its own file, so a truncated copy trusts nobody.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_net::internal::RevocationList;
use nokv_net::internal::x509::Certificate;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue,
    IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
};

use super::directory::Directory;
use crate::{Error, Result};

/// The name of the pair of files of the cluster's CA.
pub const CA: &str = "ca";
/// The same for the CA of applications, which only Redis ports trust.
pub const REDIS_CA: &str = "redis-ca";
/// The action for a certificate that was reissued with another key.
pub const REKEYED: &str = "rekeyed";
/// The names in every node certificate. The first identifies a node to its cluster.
const NODE_HOSTS: [&str; 4] = ["nokv-store", "localhost", "127.0.0.1", "::1"];
const DAY_SECONDS: u64 = 86_400;
const CA_LIFETIME_MIN: Duration = Duration::from_secs(7305 * DAY_SECONDS);
/// Certificates start this long before their creation, so that a machine whose clock is behind accepts them.
const BACKDATE_SECONDS: u64 = DAY_SECONDS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Ca,
    Node,
    Client,
    App,
}

impl Role {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ca => "ca",
            Self::Node => "node",
            Self::Client => "client",
            Self::App => "app",
        }
    }
}

/// A certificate in the directory, and what this run did to it.
pub struct Entry {
    pub name: String,
    pub role: Role,
    /// `created`, `renewed`, `kept` or [`REKEYED`].
    pub action: &'static str,
    /// In seconds since the Unix epoch.
    pub expires: u64,
    pub hosts: Vec<String>,
}

pub struct Authority<'a> {
    /// [`CA`] or [`REDIS_CA`].
    pub name: &'static str,
    directory: &'a Directory,
    certificate: Certificate,
    /// The Unix time at which each serial number was revoked.
    revoked: BTreeMap<Vec<u8>, u64>,
    issuer: Issuer<'static, KeyPair>,
}

/// Returns the time after `duration`, in seconds since the Unix epoch.
fn from_now(duration: Duration) -> u64 {
    (SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + duration).as_secs()
}

fn cannot_issue(error: impl std::fmt::Display) -> Error {
    Error::new(format!("cannot issue a certificate ({error})"), "nokv cluster certs", "")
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

/// Writes the certificate of the CA `name` for `key`.
fn create_ca(directory: &Directory, name: &str, key: &KeyPair, lifetime: Duration) -> Result<Certificate> {
    // The name derives from the key, so two CAs in one file have different names.
    let id = CertificateParams::default().key_identifier(key);
    let id = base16ct::lower::encode_string(&id[..6]);
    let title = if name == CA { "NoKV CA" } else { "NoKV Redis CA" };
    let mut parameters = parameters(&format!("{title} {id}"), &[], from_now(lifetime.max(CA_LIFETIME_MIN)))?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyCertSign, CrlSign];
    let certificate = parameters.self_signed(key).map_err(cannot_issue)?;
    directory.write_certificate(name, &certificate.pem())?;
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
    /// Loads the CA `name`, or creates one that lasts for at least `lifetime`.
    pub fn open(directory: &'a Directory, name: &'static str, lifetime: Duration) -> Result<(Self, Entry)> {
        let refuse = |what: &str, next: &str| {
            Error::new(what, directory.certificate_path(name).display().to_string(), next)
        };
        let start_over = "use a new directory, which gets a new CA";
        let (certificates, key, action) = match (directory.certificates(name)?, directory.key(name)?) {
            (Some(certificates), Some(key)) => (certificates, key, "kept"),
            (Some(_), None) => {
                let next = format!("put {name}.key back, or run the command in the directory that has it");
                return Err(refuse("the CA's private key is missing", &next));
            }
            (None, None) if name == CA && !directory.pairs()?.is_empty() => {
                return Err(refuse("the directory has certificates, but not their CA", start_over));
            }
            (None, key) => {
                let key = key.map_or_else(|| directory.create_key(name), Ok)?;
                (vec![create_ca(directory, name, &key, lifetime)?], key, "created")
            }
        };

        let is_known = |list: &RevocationList| certificates.iter().any(|ca| list.is_issued_by(ca));
        let lists = RevocationList::all_from_pem(&directory.text(name)?)
            .filter(|lists| lists.iter().all(is_known))
            .ok_or_else(|| {
                refuse(
                    "a revocation list in the file is damaged, or from another CA",
                    "restore the file from a copy",
                )
            })?;

        // While a CA is being replaced, the file holds more than one.
        let own =
            certificates.into_iter().find(|certificate| certificate.public_key() == key.public_key_raw());
        let certificate =
            own.ok_or_else(|| refuse(&format!("the certificate does not match {name}.key"), start_over))?;

        let expires = certificate.expires();
        if expires <= from_now(Duration::ZERO) {
            return Err(refuse("the CA has expired", start_over));
        }
        if !certificate.is_ca() {
            return Err(refuse("the certificate is not marked as a CA", start_over));
        }

        let issuer = issuer(&certificate, key).map_err(cannot_issue)?;
        let entry = Entry { name: name.to_owned(), role: Role::Ca, action, expires, hosts: Vec::new() };
        let own_lists = lists.iter().filter(|list| list.is_issued_by(&certificate));
        let revoked = own_lists.flat_map(RevocationList::entries).cloned().collect();
        Ok((Self { name, directory, certificate, revoked, issuer }, entry))
    }

    fn role_of(&self, certificate: &Certificate) -> Role {
        if self.name == REDIS_CA {
            Role::App
        } else if certificate.hosts().iter().any(|host| host == NODE_HOSTS[0]) {
            Role::Node
        } else {
            Role::Client
        }
    }

    /// Returns whether this CA issued the certificate to a node, client or application.
    pub fn has_issued(&self, certificate: &Certificate) -> bool {
        certificate.is_issued_by(&self.certificate) && !certificate.is_ca()
    }

    /// Returns the name and role of each pair in the directory that this CA issued.
    pub fn issued(&self) -> Result<Vec<(String, Role)>> {
        let mut issued = Vec::new();
        for name in self.directory.pairs()?.into_iter().filter(|name| name != self.name) {
            let certificates = self.directory.certificates(&name)?.unwrap_or_default();
            issued.extend(
                certificates.first().filter(|old| self.has_issued(old)).map(|old| (name, self.role_of(old))),
            );
        }
        Ok(issued)
    }

    /// Returns the existing certificate `name`. Fails if another CA issued it, or if it has another role.
    fn existing(&self, name: &str, role: Role) -> Result<Option<Certificate>> {
        let Some(certificates) = self.directory.certificates(name)? else { return Ok(None) };
        let what = match certificates.into_iter().next().filter(|old| self.has_issued(old)) {
            Some(old) if self.role_of(&old) == role => return Ok(Some(old)),
            Some(old) => format!("this is a {} certificate", self.role_of(&old).name()),
            None => format!("this file was not issued by the directory's CA, {}.pem", self.name),
        };
        let path = self.directory.certificate_path(name).display().to_string();
        Err(Error::new(what, path, "choose another name, or move it and its key out of the directory"))
    }

    /// Returns whether `NAME.key` is the key of a revoked certificate.
    pub fn has_revoked_key(&self, name: &str) -> Result<bool> {
        if self.revoked.is_empty() {
            return Ok(false);
        }
        let Some(key) = self.directory.key(name)? else { return Ok(false) };
        let is_revoked = |old: &Certificate| {
            old.public_key() == key.public_key_raw() && self.revoked.contains_key(old.serial())
        };
        Ok(self.directory.history(name)?.iter().any(is_revoked))
    }

    /// Replaces the revocation list in the CA's file by one that also has `certificates`. Call it at most
    /// once.
    pub fn revoke(&self, certificates: &[&Certificate]) -> Result<()> {
        let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
        let now = from_now(Duration::ZERO);
        let mut revoked = self.revoked.clone();
        for certificate in certificates {
            revoked.entry(certificate.serial().to_vec()).or_insert(now);
        }
        if revoked.len() == self.revoked.len() {
            return Ok(());
        }

        let entry = |(serial, at): (&Vec<u8>, &u64)| RevokedCertParams {
            serial_number: serial.clone().into(),
            revocation_time: time(*at),
            reason_code: None,
            invalidity_date: None,
        };
        let parameters = CertificateRevocationListParams {
            this_update: time(now.saturating_sub(BACKDATE_SECONDS)),
            next_update: time(self.certificate.expires()),
            // The list only grows.
            crl_number: (revoked.len() as u64).into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: self
                .certificate
                .key_identifier()
                .map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        let list = parameters.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(cannot_issue)?;

        // rcgen writes every serial number as a positive one.
        let written = RevocationList::all_from_pem(&list).unwrap_or_default();
        if !written.iter().flat_map(RevocationList::entries).map(|(serial, _)| serial).eq(revoked.keys()) {
            return Err(cannot_issue("a serial number cannot be reproduced: revoke it with openssl ca"));
        }

        let rest = RevocationList::remove_from_pem(&self.directory.text(self.name)?, &self.certificate);
        self.directory.write_certificate(self.name, &format!("{list}{}", rest.trim_start()))
    }

    /// Makes sure that the pair `name` exists, is valid and, for a node, includes `hosts`. With `renew`, a
    /// valid certificate is reissued too. A certificate never outlasts its CA.
    pub fn provide(
        &self,
        name: &str,
        role: Role,
        hosts: &[String],
        lifetime: Duration,
        renew: bool,
    ) -> Result<Entry> {
        let old = self.existing(name, role)?;
        if self.has_revoked_key(name)? {
            let path = self.directory.key_path(name).display().to_string();
            return Err(Error::new(
                "this key is revoked",
                path,
                "delete it to get a new one, or choose another name",
            ));
        }

        let key = self.directory.key(name)?.map_or_else(|| self.directory.create_key(name), Ok)?;

        // A reissued certificate keeps the hosts of the old one.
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
        // ORDER: archive the old certificate before it is replaced, or it could not be revoked.
        self.directory.archive(name)?;
        self.directory.write_certificate(name, &certificate.pem())
    }
}
