//! Whether the Redis port of this process accepts certificates that its cluster accepts too.
//!
//! It follows the CA files as they are reloaded.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_db::internal::conditions::{Condition, Severity};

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
static MUST_DIFFER: AtomicBool = AtomicBool::new(false);

/// Returns whether a CA of the Redis port is a CA of the cluster, or was issued by one.
pub fn is_ca_shared() -> bool {
    IS_SHARED.load(Ordering::Relaxed)
}

fn refusal() -> String {
    format!("the Redis users would restrict nobody, because {SHARED_CA_WARNING}; or pass --insecure")
}

/// Says whether the CAs must differ. While they must, a file that would make them shared is not loaded.
///
/// # Errors
/// They must differ, and are shared.
pub fn require_own_ca(is_required: bool) -> Result<(), String> {
    if is_required && is_ca_shared() {
        return Err(refusal());
    }
    MUST_DIFFER.store(is_required, Ordering::Relaxed);
    Ok(())
}

/// Records the CAs that are about to be used for `role`, which is `CA` or `Redis CA`.
#[cfg(feature = "tls")]
pub(crate) fn record(role: &str, trusted: Vec<crate::pem::x509::Certificate>) -> std::io::Result<()> {
    use parking_lot::Mutex;

    use crate::pem::x509::Certificate;

    static TRUSTED: Mutex<[Vec<Certificate>; 2]> = Mutex::new([Vec::new(), Vec::new()]);

    let mut both = TRUSTED.lock();
    let is_of_redis = role != "CA";
    let (cluster, redis) = if is_of_redis { (&both[0], &trusted) } else { (&trusted, &both[1]) };
    let is_of_cluster = |ca: &Certificate| {
        cluster.iter().any(|own| ca.public_key() == own.public_key() || ca.is_issued_by(own))
    };
    let is_shared = redis.iter().any(is_of_cluster);
    if is_shared && MUST_DIFFER.load(Ordering::Relaxed) {
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, refusal()));
    }
    IS_SHARED.store(is_shared, Ordering::Relaxed);
    both[usize::from(is_of_redis)] = trusted;
    Ok(())
}
