//! Redis settings accepted only for compatibility: snapshots, defragmentation, memory tuning. They
//! are validated as in Redis and returned by `CONFIG GET`. The module `ignored` warns of those that matter.

use super::syntax::{self, Form, INT, LONG, SIZE, Syntax, YesNo};
use super::{How, Setting};

/// The values that a setting accepts.
#[derive(Clone, Copy)]
pub(crate) enum Takes {
    /// `yes` or `no`.
    Truth,
    /// Any text.
    Text,
    /// Any words.
    Words,
    /// An integer in this inclusive range.
    Number(i64, i64),
    /// A size with an optional unit, in this inclusive range.
    Memory(u64, u64),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// One or more of these words.
    Some(&'static [&'static str]),
    /// A list of integers: count, minimum and maximum.
    Numbers(usize, i64, i64),
    /// A process title template with Redis' `{variables}`.
    Title,
    /// A list of TLS versions.
    TlsVersions,
    /// The only supported value, and the reason.
    Only(&'static str, &'static str),
}

/// A value is kept as text, in the form that `CONFIG GET` shows.
impl Syntax<String> for Takes {
    fn parse(&self, text: &str) -> Result<String, String> {
        match self {
            Self::Truth => YesNo.parse(text).map(|is_on| YesNo.show(&is_on)),
            Self::Text | Self::Words => Ok(text.to_owned()),
            Self::Number(min, max) => syntax::number(text, *min, *max).map(|n| n.to_string()),
            Self::Memory(min, max) => syntax::memory(text, *min, *max).map(|n| n.to_string()),
            Self::OneOf(names) => one(text, names).map(str::to_owned),
            Self::Some(names) => {
                let words = text.split_whitespace().map(|word| one(word, names));
                let words = words.collect::<Result<Vec<_>, _>>()?;
                if words.is_empty() { one("", names).map(str::to_owned) } else { Ok(words.join(" ")) }
            }
            Self::Numbers(count, min, max) => {
                let numbers = text.split_whitespace().map(|word| syntax::number(word, *min, *max));
                let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
                if numbers.len() != *count {
                    return Err("wrong number of arguments".to_owned());
                }
                Ok(numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(" "))
            }
            Self::Title => {
                let mut parts = text.split('{');
                let is_known = !parts.next().is_some_and(|start| start.contains('}'))
                    && parts.all(|part| {
                        part.split_once('}').is_some_and(|(name, _)| TITLE_NAMES.contains(&name))
                    });
                let wrong = "template format is invalid or contains unknown variables";
                is_known.then(|| text.to_owned()).ok_or_else(|| wrong.to_owned())
            }
            Self::TlsVersions => tls_protocols(text),
            Self::Only(value, why) => {
                syntax::only(text, value).map_err(|what| format!("{what}: {why}"))?;
                Ok((*value).to_owned())
            }
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn form(&self) -> Form {
        if matches!(self, Self::Words | Self::Some(_) | Self::Numbers(..)) { Form::List } else { Form::Word }
    }
}

/// Validates a list of TLS versions, which must include the oldest that this server accepts.
fn tls_protocols(text: &str) -> Result<String, String> {
    let words = text.split_whitespace().map(|word| one(word, &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"]));
    let words = words.collect::<Result<Vec<_>, _>>()?;
    if !words.is_empty() && !words.contains(&"TLSv1.2") {
        return Err("the list must include TLSv1.2: this server always accepts TLS 1.2 and 1.3".to_owned());
    }
    Ok(words.join(" "))
}

/// The variables of a process title template.
const TITLE_NAMES: [&str; 7] =
    ["title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file"];

fn one(text: &str, names: &[&'static str]) -> Result<&'static str, String> {
    let pairs: Vec<(&str, &'static str)> = names.iter().map(|name| (*name, *name)).collect();
    syntax::one_of(text, &pairs)
}

/// A mutable setting that is accepted only for compatibility.
const fn noted(name: &'static str, default: &'static str, takes: Takes) -> Setting {
    Setting::new(name, How::Noted { default, takes })
}

const fn at_start(name: &'static str, default: &'static str, takes: Takes) -> Setting {
    Setting { is_mutable: false, ..noted(name, default, takes) }
}

use Takes::{Memory, Number, Numbers, OneOf, Only, Some as SomeOf, Text, Title, Truth, Words};

pub(crate) const SIGNALS: &[&str] = &["default", "save", "nosave", "now", "force", "safe", "failover"];

/// The compatibility settings.
pub(super) const NOTED: &[Setting] = &[
    noted("active-defrag-cycle-max", "25", Number(1, 99)),
    noted("active-defrag-cycle-min", "1", Number(1, 99)),
    noted("active-defrag-cycle-us", "500", Number(0, 100_000)),
    noted("active-defrag-ignore-bytes", "104857600", Memory(1, SIZE)),
    noted("active-defrag-max-scan-fields", "1000", Number(1, LONG)),
    noted("active-defrag-threshold-lower", "10", Number(0, 1000)),
    noted("active-defrag-threshold-upper", "100", Number(0, 1000)),
    noted("active-expire-effort", "1", Number(1, 10)),
    noted("activedefrag", "no", Truth),
    noted("activerehashing", "yes", Truth),
    at_start("always-show-logo", "no", Truth),
    noted("aof-disable-auto-gc", "no", Truth),
    noted("aof-load-broken", "no", Truth),
    noted("aof-load-broken-max-size", "4194304", Memory(0, SIZE)),
    noted("aof-load-corrupt-tail-max-size", "0", Memory(0, SIZE)),
    noted("aof-load-truncated", "yes", Truth),
    noted("aof-rewrite-incremental-fsync", "yes", Truth),
    noted("aof-timestamp-enabled", "no", Truth),
    noted("aof-use-rdb-preamble", "yes", Truth),
    at_start("aof_rewrite_cpulist", "", Text).alias("aof-rewrite-cpulist"),
    at_start("appenddirname", "appendonlydir", Text),
    at_start("appendfilename", "appendonly.aof", Text),
    noted("array-slice-size", "4096", Number(256, 65_536)),
    noted("array-sparse-kmax", "10", Number(0, 256)),
    noted("array-sparse-kmin", "5", Number(0, 256)),
    noted("auto-aof-rewrite-min-size", "67108864", Memory(0, SIZE)),
    noted("auto-aof-rewrite-percentage", "100", Number(0, INT)),
    noted("availability-zone", "", Text),
    noted("backup-sealed-ttl", "0", Number(0, LONG)),
    at_start("backupdirname", "backupdir", Text),
    at_start("bgsave_cpulist", "", Text).alias("bgsave-cpulist"),
    at_start("bio_cpulist", "", Text).alias("bio-cpulist"),
    noted("bind-source-addr", "", Text),
    noted("bitmap-default-roaring", "no", Truth),
    noted("cluster-allow-pubsubshard-when-down", "yes", Truth),
    noted("cluster-allow-reads-when-down", "no", Truth),
    noted("cluster-allow-replica-migration", "yes", Truth),
    noted("cluster-announce-bus-port", "0", Number(0, 65_535)),
    noted("cluster-announce-client-ipv4", "", Text),
    noted("cluster-announce-client-ipv6", "", Text),
    noted("cluster-announce-client-port", "0", Number(0, 65_535)),
    noted("cluster-announce-client-tls-port", "0", Number(0, 65_535)),
    noted("cluster-announce-hostname", "", Text),
    noted("cluster-announce-human-nodename", "", Text),
    noted("cluster-blacklist-ttl", "60", Memory(0, u64::MAX)),
    noted("cluster-bus-port-protected-mode", "no", Truth),
    noted("cluster-compatibility-sample-ratio", "0", Number(0, 100)),
    at_start("cluster-config-file", "nodes.conf", Text),
    noted("cluster-config-save-behavior", "sync", OneOf(&["sync", "best-effort"])),
    at_start("cluster-databases", "1", Number(1, INT)),
    noted("cluster-link-sendbuf-limit", "0", Memory(0, u64::MAX)),
    noted("cluster-manual-failover-timeout", "5000", Number(1, INT)),
    noted("cluster-message-gossip-perc", "10", Number(1, 100)),
    noted("cluster-migration-barrier", "1", Number(0, INT)),
    noted("cluster-node-timeout", "15000", Number(0, LONG)),
    noted("cluster-ping-interval", "0", Number(0, LONG)),
    at_start("cluster-port", "0", Number(0, 65_535)),
    noted("cluster-preferred-endpoint-type", "ip", OneOf(&["ip", "hostname", "unknown-endpoint"])),
    noted("cluster-replica-no-failover", "no", OneOf(&["no", "yes", "if-empty"]))
        .alias("cluster-slave-no-failover"),
    noted("cluster-replica-priority", "0", Number(0, INT)),
    noted("cluster-replica-validity-factor", "10", Number(0, INT)).alias("cluster-slave-validity-factor"),
    noted("cluster-require-full-coverage", "yes", Truth),
    noted("cluster-slot-migration-handoff-max-lag-bytes", "1048576", Memory(0, SIZE)),
    noted("cluster-slot-migration-log-max-len", "1000", Number(0, LONG)),
    noted("cluster-slot-migration-max-archived-tasks", "32", Number(1, INT)),
    noted("cluster-slot-migration-sync-buffer-drain-timeout", "60000", Number(0, LONG)),
    noted("cluster-slot-migration-write-pause-timeout", "10000", Number(0, LONG)),
    noted("cluster-slot-stats-enabled", "no", SomeOf(&["no", "yes", "cpu", "net", "mem"])),
    noted("commandlog-large-reply-max-len", "128", Number(0, LONG)),
    noted("commandlog-large-request-max-len", "128", Number(0, LONG)),
    noted("commandlog-reply-larger-than", "1048576", Number(-1, LONG)),
    noted("commandlog-request-larger-than", "1048576", Number(-1, LONG)),
    noted("crash-log-enabled", "yes", Truth),
    noted("crash-memcheck-enabled", "yes", Truth),
    noted("debug-context", "", Text),
    at_start("disable-thp", "yes", Truth),
    noted("dual-channel-replication-enabled", "no", Truth),
    noted("dynamic-hz", "yes", Truth),
    at_start("enable-debug-assert", "no", Truth),
    at_start("enable-module-command", "no", OneOf(&["no", "yes", "local"])),
    noted("events-per-io-thread", "2", Number(0, INT)),
    noted("extended-redis-compatibility", "no", Truth),
    at_start("forkless-infrastructure-enabled", "no", Truth),
    noted("forkless-policy", "require-fork", OneOf(&["require-fork", "prefer-forkless"])),
    at_start("gopher-enabled", "no", Only("no", "there is no Gopher")),
    noted("hash-max-template-entries", "0", Number(0, LONG)),
    noted("hash-min-template-entries", "0", Number(0, LONG)),
    noted("hash-rdb-load-max-template-entries", "0", Number(0, LONG)),
    noted("hash-rdb-load-min-template-entries", "0", Number(0, LONG)),
    noted("hash-rdb-load-template-disassembly-threshold", "0", Number(0, LONG)),
    at_start("hash-seed", "", Text),
    noted("hide-user-data-from-log", "no", Truth),
    noted("hotkeys-sampling-percentage", "1", Number(1, 100)),
    noted("hotkeys-top-k", "0", Number(0, 1000)),
    noted("hotkeys-window-seconds", "1", Number(1, 300)),
    noted("hz", "10", Number(0, INT)),
    noted("ignore-warnings", "", Text),
    noted("import-mode", "no", Only("no", "keys would expire and be evicted during the import")),
    noted("io-threads-always-active", "no", Truth),
    at_start("io-threads-do-reads", "no", Truth),
    noted("jemalloc-bg-thread", "yes", Truth),
    at_start("json-auto-create-deep-paths", "no", Only("no", "JSON.SET creates no parents of its path")),
    noted("json-legacy-rdb-depth-limit", "no", Truth),
    noted("key-memory-histograms", "no", Truth),
    noted("lazyexpire-nested-arbitrary-keys", "yes", Truth),
    noted("lazyfree-lazy-eviction", "no", Truth),
    noted("lazyfree-lazy-expire", "no", Truth),
    noted("lazyfree-lazy-server-del", "no", Truth),
    noted("lazyfree-lazy-user-del", "no", Truth),
    noted("lazyfree-lazy-user-flush", "no", Truth),
    noted("key-load-delay", "0", Number(-INT, INT)),
    noted("list-compress-depth", "0", Number(0, INT)),
    noted("list-max-ziplist-entries", "512", Text),
    noted("list-max-ziplist-value", "64", Text),
    noted("loading-process-events-interval-bytes", "2097152", Memory(1024, SIZE)),
    noted("locale-collate", "", Text),
    noted("log-format", "legacy", OneOf(&["legacy", "logfmt", "json"])),
    noted("log-timestamp-format", "legacy", OneOf(&["legacy", "iso8601", "milliseconds"])),
    noted("lookahead", "16", Number(1, INT)),
    at_start("lua-enable-insecure-api", "no", Truth).alias("lua-enable-deprecated-api"),
    noted("lua-replicate-commands", "yes", Truth),
    noted("max-new-connections-per-cycle", "10", Number(1, 1000)),
    noted("max-new-tls-connections-per-cycle", "1", Number(1, 1000)),
    noted("maxclients-reserved", "0", Number(0, LONG)),
    noted("maxmemory-scripts", "0", Text),
    noted("min-io-threads-avoid-copy-reply", "7", Number(0, INT)),
    noted("min-string-size-avoid-copy-reply", "16384", Number(0, INT)),
    noted("min-string-size-avoid-copy-reply-threaded", "65536", Number(0, INT)),
    at_start("mptcp", "no", Truth),
    noted("no-appendfsync-on-rewrite", "no", Truth),
    noted("nokv-chunk-all-databases", "yes", Truth),
    at_start("nokv-optimized-format", "auto", OneOf(&["auto", "yes", "no"])),
    noted("off-cpu-tracking", "yes", Truth),
    noted("oom-score-adj", "no", OneOf(&["no", "yes", "relative", "absolute"])),
    noted("oom-score-adj-values", "0 200 800", Numbers(3, -2000, 2000)),
    noted("prefetch-batch-max-size", "16", Number(0, 128)),
    at_start("preload-file", "", Only("", "put the file into dir, or load it with nokv import")),
    noted("priority-preemptive-poll-interval-us", "2000", Number(0, INT)),
    noted("priority-subnets", "", Words),
    noted("proc-title-template", "{title} {listen-addr} {server-mode}", Title),
    noted("propagation-error-behavior", "ignore", OneOf(&["ignore", "panic", "panic-on-replicas"])),
    noted("rdb-del-sync-files", "no", Truth),
    noted("rdb-key-save-delay", "0", Number(-INT, INT)),
    noted("rdb-save-incremental-fsync", "yes", Truth),
    noted("rdb-version-check", "strict", OneOf(&["strict", "relaxed"])),
    at_start("rdbchecksum", "yes", Truth),
    noted("rdbcompression", "yes", OneOf(&["yes", "no", "lzf", "lz4", "zstd"])),
    noted("rdma-bind", "", Words),
    at_start("rdma-completion-vector", "-1", Number(-1, 1024)),
    noted("rdma-port", "0", Only("0", "RDMA is not supported")),
    at_start("rdma-rx-size", "1048576", Memory(0, SIZE)),
    // Redis takes a level here, and Valkey a codec.
    noted("repl-compression", "no", Text),
    noted("repl-compression-max-latency", "100", Number(0, INT)),
    at_start("repl-mptcp", "no", Truth),
    noted("repl-rdb-channel", "yes", Truth),
    noted("repl-throttling-enabled", "no", Truth),
    noted("replica-full-sync-buffer-limit", "0", Memory(0, SIZE)),
    noted("replica-ignore-disk-write-errors", "no", Truth),
    noted("replica-ignore-maxmemory", "yes", Truth).alias("slave-ignore-maxmemory"),
    noted("replica-lazy-flush", "no", Truth).alias("slave-lazy-flush"),
    noted("repl-disable-tcp-nodelay", "no", Truth),
    noted(
        "repl-diskless-load",
        "disabled",
        OneOf(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]),
    ),
    noted("repl-diskless-sync", "yes", Truth),
    noted("repl-diskless-sync-delay", "5", Number(0, INT)),
    noted("repl-diskless-sync-max-replicas", "0", Number(0, INT)),
    noted("sanitize-dump-payload", "no", OneOf(&["no", "yes", "clients"])),
    at_start("server_cpulist", "", Text).alias("server-cpulist"),
    at_start("set-proc-title", "yes", Truth),
    noted("shutdown-on-sigint", "default", SomeOf(SIGNALS)),
    noted("slot-migration-max-failover-repl-bytes", "0", Text),
    noted("slowlog-entry-max-argc", "32", Number(2, INT)),
    noted("slowlog-entry-max-string-len", "128", Memory(1, SIZE)),
    at_start("socket-mark-id", "0", Only("0", "connections are not marked")),
    noted("stop-writes-on-bgsave-error", "yes", Truth),
    noted("stream-idmp-duration", "100", Only("100", "use XCFGSET on each stream")),
    noted("stream-idmp-maxsize", "100", Only("100", "use XCFGSET on each stream")),
    Setting { is_shared: true, ..noted("stream-node-max-bytes", "4096", Memory(0, SIZE)) },
    noted("stream-stats", "no", Truth),
    at_start("syslog-enabled", "no", Truth),
    at_start("syslog-facility", "local0", Text),
    at_start("syslog-ident", "redis", Text),
    at_start("tls-alt-cert-file", "", Only("", "the server has one certificate")),
    at_start("tls-alt-key-file", "", Only("", "the server has one certificate")),
    at_start("tls-alt-key-file-pass", "", Only("", "the server has one certificate")),
    at_start(
        "tls-auth-clients-user",
        "off",
        Only("off", "a certificate does not select a user; clients would run as the default user"),
    ),
    noted("tls-auto-reload-interval", "0", Only("0", "certificates are not reloaded on a timer")),
    at_start("tls-ca-cert-dir", "", Only("", "name one file with tls-ca-cert-file")),
    at_start("tls-ciphers", "", Only("", "the ciphers are those of TLS 1.2 and 1.3 that count as safe")),
    at_start("tls-ciphersuites", "", Only("", "the ciphers are those of TLS 1.2 and 1.3 that count as safe")),
    at_start("tls-client-key-file-pass", "", Only("", "the key must be in a file without a password")),
    at_start("tls-dh-params-file", "", Text),
    at_start("tls-expected-peer-name", "", Only("", "every certificate of the CA is accepted")),
    at_start("tls-groups", "", Only("", "the groups of the key exchange are fixed")),
    at_start("tls-key-file-pass", "", Only("", "the key must be in a file without a password")),
    noted("tls-prefer-server-ciphers", "no", Truth),
    at_start("tls-protocols", "", Takes::TlsVersions),
    noted("tls-session-cache-size", "20480", Number(0, INT)),
    noted("tls-session-cache-timeout", "300", Number(0, INT)),
    noted("tls-session-caching", "yes", Truth),
    at_start("unixsocketgroup", "", Only("", "the socket belongs to the group of the process")),
    noted("use-exit-on-panic", "no", Truth),
    noted("vset-force-single-threaded-execution", "no", Truth),
    noted("watchdog-period", "0", Number(0, INT)),
];

/// Test-only Redis settings. As in Redis, `CONFIG GET` patterns do not match them.
pub(crate) const HIDDEN: [&str; 5] = [
    "key-load-delay",
    "loading-process-events-interval-bytes",
    "rdb-key-save-delay",
    "use-exit-on-panic",
    "watchdog-period",
];

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn values_are_checked_as_redis_does() {
        let mut config = Config::default();
        for (name, value, shown) in [
            ("hz", "100", Some("100")),
            ("hz", "-1", None),
            ("maxmemory", "1Gi", Some("1073741824")),
            ("maxmemory", "1.5GiB", Some("1610612736")),
            ("maxmemory", "1TiB", Some("1099511627776")),
            ("maxmemory", "1.5", None),
            ("oom-score-adj-values", "1 1 1", Some("1 1 1")),
            ("oom-score-adj-values", "1 1", None),
            ("auto-aof-rewrite-min-size", "1KB", Some("1024")),
            ("auto-aof-rewrite-min-size", "1MiB", Some("1048576")),
            ("shutdown-on-sigterm", "NoSave now", Some("nosave now")),
            ("shutdown-on-sigterm", "never", None),
            ("proc-title-template", "{title} {port}", Some("{title} {port}")),
            ("proc-title-template", "{nonsense}", None),
            ("proc-title-template", "{title", None),
            ("syslog-enabled", "yes", Some("yes")),
            ("slave-priority", "3", Some("3")),
        ] {
            let setting = super::super::find(name).expect("a setting");
            let result = setting.set(&mut config, value);
            assert_eq!(result.is_ok(), shown.is_some(), "{name} {value}: {result:?}");
            if let Some(shown) = shown {
                assert_eq!(setting.get(&config), shown, "{name}");
            }
        }
    }
}
