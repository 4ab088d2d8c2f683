//! Tells the operator of settings that are accepted and have no effect.
//!
//! Each compatibility setting is in one class:
//!
//! | class | where, with its reason |
//! |---|---|
//! | applied | `APPLIED` |
//! | refused unless it has its default | `Takes::Only` |
//! | warned of: it affects data, access, or what another program decides | `WARNED` |
//! | harmless, and listed at the level `info` | `harmless.txt` |

use crate::config::Config;

/// The compatibility settings that do take effect: `aof` and `server::memory::oom` read them.
const APPLIED: [&str; 8] = [
    "aof-load-broken",
    "aof-load-broken-max-size",
    "aof-load-corrupt-tail-max-size",
    "aof-load-truncated",
    "appenddirname",
    "appendfilename",
    "oom-score-adj",
    "oom-score-adj-values",
];

/// The ignored settings that get a warning, each group with what the server does instead.
const WARNED: &[(&[&str], &str)] = &[
    (&["aof-timestamp-enabled"], "to restore to a point in time, set nokv-backup"),
    (&["availability-zone"], "clients are told no zone"),
    (&["bind-source-addr"], "the system chooses the source address of outgoing connections"),
    (&["bitmap-default-roaring"], "a bitmap is a string, and its runs of zeros are not stored"),
    (&["cluster-bus-port-protected-mode"], "the TLS flags and tokens of the nodes protect a cluster"),
    (
        &["cluster-allow-pubsubshard-when-down", "cluster-allow-reads-when-down"],
        "a gateway that is cut off serves neither reads nor Pub/Sub",
    ),
    (
        &[
            "cluster-announce-client-ipv4",
            "cluster-announce-client-ipv6",
            "cluster-announce-hostname",
            "cluster-preferred-endpoint-type",
        ],
        "clients are told cluster-announce-ip, which may be a name",
    ),
    (
        &["cluster-announce-client-port", "cluster-announce-client-tls-port"],
        "clients are told cluster-announce-port or cluster-announce-tls-port",
    ),
    (&["cluster-compatibility-sample-ratio"], "commands that Redis Cluster would refuse are not counted"),
    (&["cluster-databases", "databases"], "clients can always select 16 databases"),
    (&["cluster-replica-no-failover"], "Raft can elect any voter as the leader of a region"),
    (&["enable-module-command"], "modules cannot be loaded"),
    (&["hide-user-data-from-log"], "errors and audit records can name keys and users"),
    (
        &["lazyexpire-nested-arbitrary-keys"],
        "transactions and scripts treat expired keys as other commands do",
    ),
    (&["locale-collate"], "SORT ALPHA and scripts compare bytes"),
    (&["log-format", "log-timestamp-format"], "the flag --log-format chooses the format of the log"),
    (&["lua-enable-insecure-api"], "the set of Lua functions is fixed"),
    (&["maxclients-reserved", "priority-subnets"], "all clients share maxclients"),
    (&["maxmemory-scripts"], "the cache of scripts has its own limit"),
    (&["nokv-chunk-all-databases"], "a large string of any database is split once a part of it changes"),
    (
        &["propagation-error-behavior", "replica-ignore-disk-write-errors"],
        "a replica stops following at a command that fails, and serves its older data",
    ),
    (&["rdb-version-check"], "a dump of any version loads, unless it has an unknown type or opcode"),
    (&["rdbchecksum"], "checksums are always written and verified"),
    (&["repl-diskless-load"], "a full sync goes through a file, and clients get LOADING while it is stored"),
    (&["repl-throttling-enabled"], "writers are not slowed down for a replica that lags"),
    (&["replica-ignore-maxmemory"], "a replica never evicts keys"),
    (&["shutdown-on-sigint"], "shutdown-on-sigterm applies to SIGINT too"),
    (
        &["slowlog-entry-max-argc", "slowlog-entry-max-string-len"],
        "SLOWLOG shows up to 32 arguments of 128 bytes each",
    ),
    (&["stream-node-max-bytes"], "approximate trimming follows only stream-node-max-entries"),
    (&["syslog-enabled"], "the log goes to logfile or standard error"),
    (
        &["tls-dh-params-file", "tls-prefer-server-ciphers"],
        "the client chooses among fixed ciphers, all with ECDHE",
    ),
    (&["tls-protocols"], "TLS 1.2 and 1.3 are accepted, and no other version"),
    (
        &["tls-session-cache-size", "tls-session-cache-timeout", "tls-session-caching"],
        "clients can always resume recent TLS sessions",
    ),
];

impl Config {
    fn ignored_because(&self, name: &str) -> Option<&'static str> {
        let (_, reason) = WARNED.iter().find(|(names, _)| names.contains(&name))?;
        self.noted.contains_key(name).then_some(*reason)
    }

    /// Warns if the setting differs from its default, and ignoring that matters.
    pub(crate) fn warn_if_ignored(&self, name: &str) {
        if let Some(reason) = self.ignored_because(name) {
            tracing::warn!("the setting {name} has no effect: {reason}");
        }
    }

    /// Logs all configured settings that have no effect.
    pub(crate) fn log_ignored_settings(&self) {
        for name in self.noted.keys() {
            self.warn_if_ignored(name);
        }
        let is_ignored = |name: &&str| {
            !APPLIED.contains(name) && super::find(name).is_some_and(|setting| setting.is_noted())
        };
        let names: Vec<&str> = self.noted.keys().copied().filter(is_ignored).collect();
        if !names.is_empty() {
            tracing::info!(settings = names.join(" "), "these settings change nothing here");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::noted::Takes;
    use crate::settings::{How, all};

    #[test]
    fn each_compatibility_setting_has_one_class_and_a_reason() {
        let mut classified = APPLIED.to_vec();
        classified.extend(WARNED.iter().flat_map(|(names, _)| names.iter().copied()));
        for group in include_str!("harmless.txt").split("# ").skip(1) {
            let (reason, names) = group.split_once('\n').expect("a reason and its settings");
            assert!(!reason.is_empty(), "{names}");
            classified.extend(names.split_whitespace());
        }
        let mut accepted = vec!["databases"];
        for setting in all() {
            match setting.how {
                How::Noted { takes: Takes::Only(_, reason), .. } => assert!(!reason.is_empty()),
                How::Noted { .. } => accepted.push(setting.name),
                How::Field(_) => {}
            }
        }
        classified.sort_unstable();
        accepted.sort_unstable();
        assert_eq!(classified, accepted);
    }

    #[test]
    fn only_a_changed_setting_that_matters_is_warned_of() {
        for (name, value, warns) in [
            ("databases", "1", true),
            ("databases", "16", false),
            ("syslog-enabled", "yes", true),
            ("syslog-enabled", "no", false),
            ("hz", "50", false),
        ] {
            let mut config = Config::default();
            crate::conf_file::read(format!("{name} {value}"), &mut config).expect("a setting");
            assert_eq!(config.ignored_because(name).is_some(), warns, "{name} {value}");
        }
    }
}
