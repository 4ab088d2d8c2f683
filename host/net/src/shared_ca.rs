//! Whether the Redis port of this process accepts certificates that its cluster accepts too.
//!
//! It follows the CA files as they are reloaded.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::conditions::{Condition, Severity};

/// What a shared CA means for a node without tokens, and the way out.
pub const SHARED_CA_WARNING: &str = "a certificate for the Redis port also has full access to the native port: issue \
    applications their own with `nokv cluster certs DIR --app NAME`, and set the Redis setting tls-ca-cert-file to \
    redis-ca.pem; or require --tokens";

/// The condition for [`is_ca_shared`]. Its cause begins with `prefix`.
pub fn shared_ca_condition(prefix: &str) -> Condition {
    Condition::new(
        "shared_ca",
        Severity::Warning,
        format!("{prefix}{SHARED_CA_WARNING}"),
        "give the Redis port its own CA",
    )
}

static IS_SHARED: AtomicBool = AtomicBool::new(false);

/// Returns whether a CA of the Redis port is a CA of the cluster, or was issued by one.
pub fn is_ca_shared() -> bool {
    IS_SHARED.load(Ordering::Relaxed)
}

/// Records the CAs that were loaded for `role`, which is `CA` or `Redis CA`.
#[cfg(feature = "tls")]
pub(crate) fn record(role: &str, trusted: Vec<crate::pem::x509::Certificate>) {
    use parking_lot::Mutex;

    use crate::pem::x509::Certificate;

    static TRUSTED: Mutex<[Vec<Certificate>; 2]> = Mutex::new([Vec::new(), Vec::new()]);

    let mut both = TRUSTED.lock();
    let [cluster, redis] = &mut *both;
    if role == "CA" {
        *cluster = trusted;
    } else {
        *redis = trusted;
    }
    let is_of_cluster = |ca: &Certificate| {
        cluster.iter().any(|own| ca.public_key() == own.public_key() || ca.is_issued_by(own))
    };
    IS_SHARED.store(redis.iter().any(is_of_cluster), Ordering::Relaxed);
}
