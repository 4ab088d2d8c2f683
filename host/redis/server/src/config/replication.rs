//! The settings of replication, and of what Redis Cluster clients are told.

use crate::settings::declare::declare_settings;
use crate::settings::syntax::{COUNT, Form, INT, Integer, PORT, Size, Syntax, Text, YesNo};

declare_settings! {
    /// Replication: as a replica of another server, and as a master of others.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Replicated at [replicated] {
        /// Host and port of the master.
        pub master: Option<(String, u16)> = None => at_start("replicaof", Master).alias("slaveof");
        /// The user for authenticating to the master, if not the default.
        pub user: Option<String> = None => live("masteruser", Text).alias("primaryuser");
        /// The password for the master.
        pub password: Option<String> = None => live("masterauth", Text).alias("primaryauth");
        /// A replica rejects client writes.
        pub is_read_only: bool = true => live("replica-read-only", YesNo).alias("slave-read-only");
        /// A replica serves data while its master link is down.
        pub serves_stale: bool = true
            => live("replica-serve-stale-data", YesNo).alias("slave-serve-stale-data");
        /// Size of the backlog for partial resyncs.
        pub backlog_bytes: usize = 1 << 20 => live("repl-backlog-size", BacklogSize);
        /// Seconds without replicas before the backlog is freed, or 0 for never.
        pub backlog_seconds: u64 = 3600 => live("repl-backlog-ttl", COUNT);
        /// Seconds between pings to replicas.
        pub ping_seconds: u64 = 10
            => live("repl-ping-replica-period", Integer(1, INT)).alias("repl-ping-slave-period");
        /// Seconds of silence before a replication link is dropped.
        pub timeout_seconds: u64 = 60 => live("repl-timeout", Integer(1, INT));
        /// Healthy replicas required to accept writes.
        pub replicas_min: u64 = 0
            => live("min-replicas-to-write", Integer(0, INT)).alias("min-slaves-to-write");
        /// Maximum seconds since a healthy replica's last acknowledgement.
        pub lag_seconds_max: u64 = 10
            => live("min-replicas-max-lag", Integer(0, INT)).alias("min-slaves-max-lag");
        /// The host under which the master lists this replica; empty for the source of the connection.
        pub announced_host: String = String::new()
            => live("replica-announce-ip", Text).alias("slave-announce-ip");
        /// The port under which the master lists this replica; 0 for the server's own.
        pub announced_port: u16 = 0 => live("replica-announce-port", PORT).alias("slave-announce-port");
        /// Sentinel lists this replica to clients.
        pub is_announced: bool = true => live("replica-announced", YesNo);
        /// Sentinel promotes the replica with the lowest number, and never one with 0. A gateway reports 0.
        pub priority: u32 = 100 => live("replica-priority", Integer(0, INT)).alias("slave-priority");
    }
}

impl Replicated {
    /// Returns whether writes need healthy replicas. As in Redis, 0 in either setting turns that off.
    pub(crate) const fn requires_replicas(&self) -> bool {
        self.replicas_min != 0 && self.lag_seconds_max != 0
    }
}

declare_settings! {
    /// The address that a gateway advertises to Redis Cluster clients behind NAT.
    #[derive(Debug, Clone)]
    pub struct Announced at [announced] {
        /// The host; empty for the one that the client came to.
        pub host: String = String::new() => live("cluster-announce-ip", Text);
        /// The port; 0 for the one that the client came to.
        pub port: u16 = 0 => live("cluster-announce-port", PORT);
        /// The same for encrypted connections.
        pub tls_port: u16 = 0 => live("cluster-announce-tls-port", PORT);
    }
}

/// `HOST PORT`, or `no one`.
struct Master;

impl Syntax<Option<(String, u16)>> for Master {
    fn parse(&self, text: &str) -> Result<Option<(String, u16)>, String> {
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => Ok(None),
            [host, port] => Ok(Some((host.to_owned(), PORT.parse(port)?))),
            _ => Err("wrong number of arguments: HOST PORT".to_owned()),
        }
    }

    fn show(&self, master: &Option<(String, u16)>) -> String {
        master.as_ref().map_or_else(String::new, |(host, port)| format!("{host} {port}"))
    }

    fn form(&self) -> Form {
        Form::List
    }
}

/// A size. As in Redis, one below 16 KiB is raised to that.
struct BacklogSize;

impl Syntax<usize> for BacklogSize {
    fn parse(&self, text: &str) -> Result<usize, String> {
        Size(1, 1 << 40).parse(text).map(|bytes: usize| bytes.max(16 << 10))
    }

    fn show(&self, bytes: &usize) -> String {
        bytes.to_string()
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::settings::find;

    #[test]
    fn edge_values_of_redis_are_accepted() {
        for (name, value) in [("replicaof", "db1 0"), ("repl-backlog-ttl", "9223372036854775807")] {
            let mut config = Config::default();
            let setting = find(name).expect("a setting");
            assert!(setting.set(&mut config, value).is_ok(), "{name}");
            assert_eq!(setting.get(&config), value);
        }
    }
}
