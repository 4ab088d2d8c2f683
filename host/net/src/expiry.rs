//! When the certificates that this process uses expire, for its log, health endpoints and metrics.
//!
//! Each certificate has a role: `node`, `client`, `CA`, `Redis` or `Redis CA`. A successful load replaces the
//! entry of its role, so a renewed file that cannot be used ends no warning.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_db::internal::conditions::{Condition, Reporter, Severity};
use parking_lot::Mutex;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// Warnings begin this many seconds before a certificate expires. The shipped alert rules use the same time.
const WARNING_SECONDS: i64 = 14 * DAY;

/// The Unix time at which the certificate of each role expires.
static LOADED: Mutex<BTreeMap<&'static str, i64>> = Mutex::new(BTreeMap::new());
static REPORTER: std::sync::LazyLock<Reporter> = std::sync::LazyLock::new(Reporter::default);

/// Records the Unix time at which the certificate of `role` expires, or that there is none.
#[cfg(feature = "tls")]
pub(crate) fn record(role: &'static str, expires: Option<u64>) {
    let mut loaded = LOADED.lock();
    match expires {
        Some(at) => loaded.insert(role, i64::try_from(at).unwrap_or(i64::MAX)),
        None => loaded.remove(role),
    };
}

/// Returns the role of each certificate, and the seconds until it expires, which are negative afterwards.
pub fn seconds_left() -> Vec<(&'static str, i64)> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
    let loaded = LOADED.lock();
    // A node also loads its own files as a client, but reloads that copy only when it connects.
    let used = loaded.iter().filter(|(role, _)| **role != "client" || !loaded.contains_key("node"));
    used.map(|(role, at)| (*role, at - now)).collect()
}

/// Describes a certificate that has expired, or will soon.
pub fn warning(role: &str, seconds_left: i64) -> Option<String> {
    let when = match seconds_left {
        left if left < 0 => "has expired".to_owned(),
        left if left < HOUR => "expires within an hour".to_owned(),
        left if left < 2 * DAY => format!("expires within {} hours", left / HOUR + 1),
        left if left < WARNING_SECONDS => format!("expires within {} days", left / DAY + 1),
        _ => return None,
    };
    Some(format!("the {role} certificate {when}"))
}

/// The condition of a certificate that has expired, or will soon. None fails `/live`: a restart would not
/// renew it.
pub fn condition(role: &str, seconds_left: i64) -> Option<Condition> {
    let severity = match role {
        "Redis" if seconds_left < 0 => Severity::Unavailable,
        // Established connections outlast it.
        "node" if seconds_left < 0 => Severity::Unhealthy,
        // NoKV's own clients do not check the dates of a trusted CA.
        _ => Severity::Warning,
    };
    Some(Condition::new("certificate", severity, warning(role, seconds_left)?, "renew it").about(role))
}

/// Updates the conditions. Their texts change daily at first, and hourly in the last two days. Call it
/// periodically.
pub fn report() {
    REPORTER.report(seconds_left().into_iter().filter_map(|(role, left)| condition(role, left)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_two_weeks_ahead() {
        assert_eq!(warning("node", 14 * DAY), None);
        for (left, text) in [
            (14 * DAY - 1, "expires within 14 days"),
            (HOUR, "expires within 2 hours"),
            (0, "expires within an hour"),
            (-1, "has expired"),
        ] {
            assert_eq!(warning("node", left), Some(format!("the node certificate {text}")));
        }
    }

    #[test]
    fn only_an_expired_server_certificate_fails_the_health_check() {
        let fails = |(role, left)| condition(role, left).is_some_and(|one| one.severity.fails_health());
        assert_eq!(
            [("CA", -1), ("node", 1), ("node", -1), ("Redis", -1)].map(fails),
            [false, false, true, true]
        );
    }
}
