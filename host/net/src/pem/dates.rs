//! Finds out when a loaded certificate and its issuers expire.

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::x509::Certificate;
use crate::{expiry, shared_ca};

/// Records in [`expiry`] when `identity` expires, and when the first of its issuers does. Also records the
/// CAs in `shared_ca.rs`.
///
/// # Errors
/// The CAs would open one port to the clients of another. Nothing is recorded.
pub fn record_expiry(
    (own_role, ca_role): (&'static str, &'static str),
    identity: Option<&CertifiedKey>,
    trusted: &[CertificateDer<'_>],
) -> std::io::Result<()> {
    let parse = |all: &[CertificateDer<'_>]| -> Vec<Certificate> {
        all.iter().filter_map(|der| Certificate::from_der(der)).collect()
    };
    let chain = identity.map(|own| parse(&own.cert)).unwrap_or_default();
    let trusted = parse(trusted);
    let links = chain.windows(2).take_while(|pair| pair[0].names_issuer(&pair[1]));
    // A bundle may keep a CA that was replaced, or that signs nothing here.
    let issuers = trusted.iter().filter(|ca| chain.iter().any(|own| own.names_issuer(ca)));
    let root =
        issuers.map(Certificate::expires).max().or_else(|| trusted.iter().map(Certificate::expires).max());
    shared_ca::record(ca_role, trusted)?;
    expiry::record(own_role, chain.first().map(Certificate::expires));
    expiry::record(ca_role, links.map(|pair| pair[1].expires()).chain(root).min());
    Ok(())
}
