//! The revoked certificates that this process knows of, from the revocation lists in its CA files.
//!
//! 1. A revocation is signed by a CA and concerns only certificates with that CA's signature, so it holds on
//!    every port of the process, whichever file it came from.
//! 2. It holds until the process ends. An outdated, truncated or deleted file readmits nobody, and neither
//!    does a list whose next update is overdue.
//! 3. It takes effect when its list is read, even if another credential file then fails to load.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_rustls::rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};

use super::PemFile;
use super::crl::RevocationList;
use super::x509::Certificate;

/// What has been revoked of the certificates that one key has signed.
#[derive(Default)]
struct Issued {
    serials: BTreeSet<Vec<u8>>,
    /// Whether the CA's own certificate is revoked, and with it all that the CA has signed.
    is_all: bool,
}

/// Indexed by the CA's encoded public key.
type Revoked = BTreeMap<Vec<u8>, Issued>;

static REVOKED: Mutex<Revoked> = Mutex::new(BTreeMap::new());
static VERSION: AtomicU64 = AtomicU64::new(0);
static GROWN: Notify = Notify::const_new();

fn covers(revoked: &Revoked, certificate: &Certificate) -> bool {
    revoked.iter().any(|(key, issued)| {
        (issued.is_all || issued.serials.contains(certificate.serial()))
            && certificate.is_signed_by(&SubjectPublicKeyInfoDer::from(key.as_slice()))
    })
}

/// Applies the `lists` of `file`, whose certificates are `trusted`. Fails if none of those signed one of the
/// lists.
pub(super) fn apply(
    file: PemFile<'_>,
    lists: &[RevocationList],
    trusted: &[CertificateDer<'_>],
) -> io::Result<()> {
    let cas: Vec<Certificate> = trusted.iter().filter_map(|der| Certificate::from_der(der)).collect();
    let mut is_verified = vec![false; lists.len()];
    let mut revoked = REVOKED.lock();
    let mut added = 0;
    for ca in &cas {
        let Some(key) = ca.encoded_key() else { continue };
        let mut listed = BTreeSet::new();
        for (list, is_verified) in lists.iter().zip(&mut is_verified) {
            if list.is_issued_by(ca) {
                *is_verified = true;
                listed.extend(list.entries().iter().map(|(serial, _)| serial.clone()));
            }
        }

        if revoked.get(&key).is_some_and(|issued| !issued.serials.is_subset(&listed)) {
            tracing::warn!(
                file = ?file.1,
                "this CA file lacks revocations that were loaded before; they hold only until a restart"
            );
        }

        for serial in listed {
            added += usize::from(revoked.entry(key.clone()).or_default().serials.insert(serial));
        }
    }

    // A peer need not present an intermediate CA that the file itself trusts.
    for ca in &cas {
        if covers(&revoked, ca)
            && let Some(key) = ca.encoded_key()
        {
            added += usize::from(!std::mem::replace(&mut revoked.entry(key).or_default().is_all, true));
        }
    }
    drop(revoked);

    if added > 0 {
        tracing::info!(target: crate::audit::TARGET, file = ?file.1, certificates = added, "loaded new revocations");
        VERSION.fetch_add(1, Ordering::Release);
        GROWN.notify_waiters();
    }

    // Fail only now, so that the valid lists in the file take effect in any case.
    if is_verified.contains(&false) {
        return Err(file.invalid_file(
            "a revocation list in it is damaged, or is not signed by a CA in this file with a supported algorithm",
        ));
    }
    Ok(())
}

/// Returns a number that changes after certificates have been revoked.
#[cfg(feature = "grpc")]
pub(crate) fn version() -> u64 {
    VERSION.load(Ordering::Acquire)
}

/// Returns whether a certificate of a peer's chain is revoked. Once any revocation is loaded, a certificate
/// that cannot be parsed counts as revoked.
pub fn is_revoked(chain: &[CertificateDer<'_>]) -> bool {
    let revoked = REVOKED.lock();
    !revoked.is_empty()
        && chain.iter().any(|der| Certificate::from_der(der).is_none_or(|parsed| covers(&revoked, &parsed)))
}

/// Completes when a certificate of a peer's chain is revoked.
pub async fn until_revoked(chain: &[CertificateDer<'_>]) {
    loop {
        // ORDER: subscribe before the check, so that a revocation in between is not missed.
        let grown = GROWN.notified();
        if is_revoked(chain) {
            return;
        }
        grown.await;
    }
}
