//! Selects the certificates that `--revoke` names, and has their CAs revoke them.
//!
//! What leaks is a key, and a renewal keeps the key. So every known certificate for the same key is revoked
//! too.

use std::path::Path;

use nokv_net::internal::x509::Certificate;

use super::authority::Authority;
use super::directory::{Directory, certificates_in};
use crate::{Error, Result};

/// Returns the certificates of `target`, which is a name in the directory or the path of a file.
fn select(directory: &Directory, target: &str) -> Result<Vec<Certificate>> {
    let mut selected = if target.contains('/') { Vec::new() } else { directory.history(target)? };
    if selected.is_empty() {
        selected = certificates_in(Path::new(target))?.unwrap_or_default();
    }
    selected.retain(|certificate| !certificate.is_ca());
    if selected.is_empty() {
        let next =
            "pass the NAME of NAME.pem in the directory, or a certificate file; a CA cannot be revoked";
        return Err(Error::new("there is no such node, client or application certificate", target, next));
    }
    Ok(selected)
}

/// Revokes `targets`, or nothing if one is wrong. Returns the names of the CAs whose files have their lists.
pub fn revoke(
    directory: &Directory,
    authorities: &[&Authority<'_>],
    targets: &[String],
) -> Result<Vec<&'static str>> {
    let mut selected = Vec::new();
    for target in targets {
        for certificate in select(directory, target)? {
            if !authorities.iter().any(|authority| authority.has_issued(&certificate)) {
                let next = "run the command in the directory of the CA that issued it";
                return Err(Error::new(
                    "no CA of this directory issued the certificate",
                    target.as_str(),
                    next,
                ));
            }
            selected.push(certificate);
        }
    }

    // A renewal keeps the key, so other certificates for the same keys are revoked too.
    let keys: Vec<Vec<u8>> = selected.iter().map(|certificate| certificate.public_key().to_vec()).collect();
    let has_key =
        |certificate: &Certificate| keys.iter().any(|key| key.as_slice() == certificate.public_key());
    for name in directory.names()? {
        let same: Vec<Certificate> = directory.history(&name)?.into_iter().filter(has_key).collect();
        if !same.is_empty() {
            // The key must be recognized as revoked even after NAME.pem is deleted.
            directory.archive(&name)?;
        }
        selected.extend(same);
    }

    let mut changed = Vec::new();
    for authority in authorities {
        let own: Vec<&Certificate> = selected.iter().filter(|one| authority.has_issued(one)).collect();
        if !own.is_empty() {
            authority.revoke(&own)?;
            changed.push(authority.name);
        }
    }
    Ok(changed)
}
