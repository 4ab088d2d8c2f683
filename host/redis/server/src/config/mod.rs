//! The settings of the server, by the names of `redis.conf`. `settings/declare.rs` explains a declaration.

use std::collections::BTreeMap;
use std::path::PathBuf;

use self::syntax::{
    Addresses, Directory, Events, FileName, Level, Name, OnlyNo, Percentiles, Permissions, SavePoints,
};
use super::conf_file::Sources;
use super::eviction::Eviction;
use super::rdb::Target;
use super::resp::request::Limits;
use super::settings::declare::declare_settings;
use super::settings::noted::{SIGNALS, Takes};
use super::settings::syntax::{COUNT, File, INT, Integer, LONG, MEMORY, OneOf, PORT, Size, Text, YesNo};
use super::store::effects::Class;

mod backup;
mod replication;
mod syntax;
mod tls;

pub use backup::{BackupConfig, Period};
#[doc(inline)]
pub use nokv_redis_data::encodings::{Encodings, Small};
pub use replication::{Announced, Replicated};
pub use tls::{TlsClients, TlsConfig};

pub(crate) const CLUSTER_ENABLED: &str = "cluster-enabled";
pub(crate) const CLIENTS_LIMIT: &str = "maxmemory-clients";

/// When writes are synced to disk: `appendfsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncPolicy {
    /// Before each reply is sent.
    Always,
    /// Once a second, in the background.
    #[default]
    EverySecond,
    /// When the OS flushes the writes, or at shutdown.
    No,
}

const SYNC: OneOf<SyncPolicy> =
    OneOf(&[("everysec", SyncPolicy::EverySecond), ("always", SyncPolicy::Always), ("no", SyncPolicy::No)]);

/// Who may use `DEBUG`: `enable-debug-command`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DebugAccess {
    /// Nobody.
    #[default]
    No,
    /// Local clients only.
    Local,
    /// Everybody.
    Yes,
}

const ACCESS: OneOf<DebugAccess> =
    OneOf(&[("no", DebugAccess::No), ("yes", DebugAccess::Yes), ("local", DebugAccess::Local)]);

/// The log target of messages about a loaded RDB file. They are shown even at `loglevel warning`.
pub const LOADED: &str = "nokv_redis::loaded";

/// What is logged: `loglevel`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogLevel {
    /// Debugging details.
    Debug,
    /// Verbose operational messages.
    Verbose,
    /// Normal operational messages.
    #[default]
    Notice,
    /// Warnings and errors.
    Warning,
    /// Logging is off.
    Nothing,
}

impl LogLevel {
    /// The levels by their names in `redis.conf`.
    pub const NAMES: [(&str, Self); 5] = [
        ("debug", Self::Debug),
        ("verbose", Self::Verbose),
        ("notice", Self::Notice),
        ("warning", Self::Warning),
        ("nothing", Self::Nothing),
    ];
}

/// The service manager to notify when the server is ready: `supervised`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Supervised {
    /// No notification.
    #[default]
    No,
    /// Upstart. Accepted, but no notification is sent.
    Upstart,
    /// systemd.
    Systemd,
    /// systemd, if detected.
    Auto,
}

const SUPERVISED: OneOf<Supervised> = OneOf(&[
    ("upstart", Supervised::Upstart),
    ("systemd", Supervised::Systemd),
    ("auto", Supervised::Auto),
    ("no", Supervised::No),
]);

pub(crate) const REPLICA_OUTPUT: OutputLimit =
    OutputLimit { hard: 256 << 20, soft: 64 << 20, soft_seconds: 60 };

/// Limits on a client's pending output: `client-output-buffer-limit`. A size of 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimit {
    /// Above this many bytes, the client is disconnected at once.
    pub hard: usize,
    /// Above this many bytes for `soft_seconds`, the client is disconnected.
    pub soft: usize,
    /// How long the soft limit may be exceeded.
    pub soft_seconds: u64,
}

/// The limits of each class of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputLimits {
    /// Normal clients.
    pub normal: OutputLimit,
    /// Subscribers and monitors.
    pub pubsub: OutputLimit,
    /// Replicas.
    pub replica: OutputLimit,
}

declare_settings! {
    /// The settings.
    #[derive(Debug, Clone)]
    pub struct Config at [] {
        /// The configuration file, if any.
        pub file: Option<PathBuf> = None;
        /// Addresses to listen at. `*` is all of IPv4, and `::*` or `::` all of IPv6.
        pub bind: Vec<String> = vec!["127.0.0.1".to_owned()] => live("bind", Addresses);
        /// The plaintext TCP port. 0 disables it if TLS or a Unix socket is configured, and otherwise picks
        /// an ephemeral port.
        pub port: u16 = 6380 => live("port", PORT);
        /// Port 0 picks an ephemeral port even if a Unix socket is configured.
        pub takes_free_port: bool = false;
        /// The path of the Unix socket.
        pub unix_socket: Option<PathBuf> = None => at_start("unixsocket", File);
        /// The Unix socket's permissions; 0 leaves them to the umask.
        pub unix_socket_mode: u32 = 0 => at_start("unixsocketperm", Permissions);
        /// Connections that may wait to be accepted.
        pub backlog: i32 = 511 => at_start("tcp-backlog", Integer(0, INT));
        /// Encrypted connections.
        pub tls: TlsConfig = TlsConfig::default();
        /// Protected mode: remote clients are refused unless a password or client certificate is required.
        pub is_protected: bool = true => at_start("protected-mode", YesNo);

        /// Directory of the database.
        pub dir: PathBuf = PathBuf::new() => at_start("dir", Directory).protected();
        /// The configured `dir`, if the database is elsewhere. A new database loads the files of Redis there.
        #[doc(hidden)]
        pub overridden_dir: Option<PathBuf> = None;
        /// The file in `dir` that SAVE and BGSAVE write, and that a new database is filled from.
        pub dump_file: String = "dump.rdb".to_owned() => live("dbfilename", FileName).protected();
        /// Replication.
        pub replicated: Replicated = Replicated::default();
        /// TOML file with the options of the database.
        pub options_file: Option<PathBuf> = None => at_start("nokv-options", Text);
        /// When writes are synced.
        pub sync: SyncPolicy = SyncPolicy::EverySecond => live("appendfsync", SYNC);

        /// Password of the default user.
        pub password: Option<String> = None => shared("requirepass", Text);
        /// Users, as rules of `ACL SETUSER` with the name first.
        pub users: Vec<Vec<Vec<u8>>> = Vec::new();
        /// Some users are defined in an included file.
        pub has_included_users: bool = false;
        /// File with a `user` line for each user. `ACL LOAD` reads it, and `ACL SAVE` writes it.
        pub acl_file: Option<PathBuf> = None => at_start("aclfile", File);
        /// A new user may use all channels.
        pub all_channels: bool = false
            => shared("acl-pubsub-default", OneOf(&[("allchannels", true), ("resetchannels", false)]));
        /// Maximum entries in `ACL LOG`.
        pub acl_log_kept: usize = 128 => live("acllog-max-len", Integer(0, 1 << 20));
        /// Pairs of original and new command name. An empty new name disables the command.
        pub renamed: Vec<(String, String)> = Vec::new();

        /// `nokv redis` returns when the server listens, which goes on in the background.
        pub daemonize: bool = false => at_start("daemonize", YesNo);
        /// The service manager.
        pub supervised: Supervised = Supervised::No => at_start("supervised", SUPERVISED);
        /// The PID file.
        pub pid_file: Option<PathBuf> = None => at_start("pidfile", File);
        /// The log file; `None` for standard error.
        pub log_file: Option<PathBuf> = None => at_start("logfile", File);
        /// What is logged, unless `--log` or `$NOKV_LOG` says it.
        pub log_level: Option<LogLevel> = None => live("loglevel", Level);
        /// Changes what is logged while the server runs.
        pub set_log_level: Option<fn(LogLevel)> = None;

        /// With an explicit `yes`, a new database loads the append-only files of Redis in `dir`. Writes always
        /// go to the WAL regardless.
        pub appendonly: bool = true => live("appendonly", YesNo);
        /// A dump is written when one of these pairs of seconds and changes has been reached, and at a clean stop.
        pub save: Vec<(i64, i64)> = Vec::new() => live("save", SavePoints);

        /// Maximum connections.
        pub clients_max: usize = 10_000 => live("maxclients", Integer(1, u32::MAX as i64));
        /// Seconds before an idle client is disconnected; 0: never.
        pub timeout: u64 = 0 => live("timeout", Integer(0, INT));
        /// Idle seconds before TCP keepalive probes start; 0 disables them.
        pub tcp_keepalive: u64 = 300 => live("tcp-keepalive", Integer(0, INT));
        /// Output buffer limits: `client-output-buffer-limit`.
        pub output: OutputLimits = OutputLimits {
            normal: OutputLimit::default(),
            pubsub: OutputLimit { hard: 32 << 20, soft: 8 << 20, soft_seconds: 60 },
            replica: REPLICA_OUTPUT,
        };
        /// Maximum size of a client's pending requests: incomplete, behind a blocked command, or queued by
        /// `MULTI`.
        pub query_bytes_max: usize = 1 << 30 => live("client-query-buffer-limit", Size(1 << 20, MEMORY));
        /// Maximum size of an argument, up to 512 MiB.
        pub bulk_bytes_max: usize = 512 << 20
            => shared("proto-max-bulk-len", Size(1 << 20, Limits::USUAL.bulk_bytes_max as u64));
        /// Maximum total size of client buffers, watched keys, subscriptions and blocked commands
        /// (`maxmemory-clients`). Above it the largest client is disconnected; 0: no limit.
        pub clients_bytes_max: usize = 2 << 30;
        /// `maxmemory-clients` as a percentage of `maxmemory`. Overrides `clients_bytes_max`.
        pub clients_percent: Option<u8> = None;
        /// Maximum keys in the `CLIENT TRACKING` table, at up to 512 bytes each; 0: no limit.
        pub tracked_keys_max: usize = 1_000_000 => live("tracking-table-max-keys", COUNT);

        /// A HyperLogLog of more bytes takes the dense form of 12 KiB.
        pub hll_sparse_bytes_max: usize = 3000 => shared("hll-sparse-max-bytes", Size(0, MEMORY));
        /// `maxmemory` and the eviction policy.
        pub eviction: Eviction = Eviction::default();
        /// `maxmemory-policy` is one of the LRM policies: `eviction` has its LRU policy, and reads are no use.
        pub evicts_by_modification: bool = false;
        /// The thresholds used by `OBJECT ENCODING`.
        pub small: Encodings = Encodings::default();
        /// The enabled keyspace notifications.
        pub notify: Class = Class::default() => shared("notify-keyspace-events", Events);
        /// Entries per node assumed by approximate stream trimming; 0 uses the default.
        pub stream_node_entries: u64 = 100 => shared("stream-node-max-entries", COUNT);

        /// Record per-command latency histograms, for `INFO latencystats` and `LATENCY HISTOGRAM`.
        pub latency_tracking: bool = true => live("latency-tracking", YesNo);
        /// The latency percentiles that `INFO` shows.
        pub percentiles: Vec<f64> = vec![50.0, 99.0, 99.9]
            => live("latency-tracking-info-percentiles", Percentiles);
        /// The `SLOWLOG` threshold in microseconds; negative disables it.
        pub slow_micros: i64 = 10_000
            => live("slowlog-log-slower-than", Integer(-1, LONG)).alias("commandlog-execution-slower-than");
        /// How many slow commands are kept.
        pub slow_kept: usize = 128
            => live("slowlog-max-len", Integer(0, 1 << 20)).alias("commandlog-slow-execution-max-len");
        /// Milliseconds a script may run before other clients get `BUSY`; 0: they wait until it ends.
        pub busy_after_ms: u64 = 5000 => shared("busy-reply-threshold", COUNT).alias("lua-time-limit");
        /// The `LATENCY` threshold in milliseconds; 0 disables it.
        pub latency_ms: u64 = 0 => live("latency-monitor-threshold", COUNT);

        /// The address advertised to Redis Cluster clients.
        pub announced: Announced = Announced::default();
        /// Who may use DEBUG.
        pub debug: DebugAccess = DebugAccess::No => at_start("enable-debug-command", ACCESS);
        /// Who may change protected settings, such as `dbfilename`.
        pub protected_settings: DebugAccess = DebugAccess::No => at_start("enable-protected-configs", ACCESS);
        /// The threads that serve clients, including the one that runs commands.
        pub io_threads: usize = 1 => at_start("io-threads", Integer(1, 256));
        /// The server that must load dumps and `DUMP` payloads.
        #[doc(hidden)]
        pub rdb_target: Target = Target::default() => shared("nokv-rdb-target", OneOf(&Target::NAMES));
        /// Keys of unsupported types in `dump.rdb` or from a master are skipped and logged.
        pub skips_unsupported: bool = false => shared("nokv-skip-unsupported", YesNo);
        /// The name of the master that clients configured for Sentinel ask for.
        pub sentinel_master_name: String = "mymaster".to_owned() => shared("nokv-sentinel-master", Name);
        /// `cluster-enabled no` was given, so a gateway looks like a standalone server.
        pub hides_cluster: bool = false => at_start("cluster-enabled", OnlyNo);
        /// Options of `SHUTDOWN` that apply to SIGTERM and SIGINT, separated by spaces.
        pub shutdown_on_sigterm: String = "default".to_owned()
            => live("shutdown-on-sigterm", Takes::Some(SIGNALS));
        /// Seconds for which a shutdown waits for replicas to catch up.
        pub shutdown_seconds: u64 = 10 => live("shutdown-timeout", Integer(0, INT));
        /// `nokv-backup` and its settings.
        pub backup: BackupConfig = BackupConfig::default();

        /// Where each value comes from.
        #[doc(hidden)]
        pub sources: Sources = Sources::default();
        /// The settings that are accepted only for compatibility and differ from their default: name and
        /// value.
        pub noted: BTreeMap<&'static str, String> = BTreeMap::new();
        /// Keys expire actively: `DEBUG SET-ACTIVE-EXPIRE`.
        pub active_expire: bool = true;
    }
}

impl Config {
    /// Returns whether a setting is `yes`.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.text_of(name) == "yes"
    }

    /// Returns whether `MIGRATE` uses TLS. Redis decides that by `tls-cluster` alone.
    pub(crate) fn has_outgoing_tls(&self) -> bool {
        self.tls.for_replication || self.tls.for_cluster
    }

    /// Returns whether the server needs a plaintext TCP listener.
    pub(crate) const fn has_plain_port(&self, has_tls: bool) -> bool {
        self.port != 0 || (!has_tls && (self.unix_socket.is_none() || self.takes_free_port))
    }

    /// The effective output limits. A replica's hard limit is at least the backlog size, since a partial
    /// resync may send the whole backlog.
    pub fn output_limits(&self) -> OutputLimits {
        let mut limits = self.output;
        if limits.replica.hard != 0 {
            limits.replica.hard = limits.replica.hard.max(self.replicated.backlog_bytes);
        }
        limits
    }

    /// Bytes that all clients may use; 0: no limit.
    pub const fn clients_limit(&self) -> usize {
        match self.clients_percent {
            // Without `maxmemory` this is 0, which means no limit.
            Some(percent) => (self.eviction.bytes_max / 100 * percent as u64) as usize,
            None => self.clients_bytes_max,
        }
    }
}

#[doc(hidden)]
impl Config {
    /// The value of a setting, as `CONFIG GET` shows it.
    pub fn text_of(&self, name: &str) -> String {
        crate::settings::find(name).map_or_else(String::new, |setting| setting.get(self))
    }

    /// Sets `maxmemory-clients` to a value that the user has not chosen, and that `CONFIG REWRITE` must not
    /// store.
    pub fn derive_clients_limit(&mut self, bytes: usize) {
        // The caller's marker for "not set" must not count as a choice.
        self.clients_bytes_max = Self::default().clients_bytes_max;
        self.derive(CLIENTS_LIMIT, |config| config.clients_bytes_max = bytes);
    }
}
