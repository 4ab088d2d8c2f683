//! The settings of the server, by the names of `redis.conf`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::conf_file::Sources;
use super::eviction::Eviction;
use super::rdb::Target;
use super::store::effects::Class;

#[doc(inline)]
pub use nokv_redis_data::encodings::{Encodings, Small};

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

/// Whether TLS clients must present a certificate: `tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsClients {
    /// A valid certificate is required.
    #[default]
    Yes,
    /// A certificate is optional, but verified if presented.
    Optional,
    /// No certificate is requested.
    No,
}

/// Certificates: `tls-*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Port; 0 for none.
    pub port: u16,
    /// Certificate chain, PEM.
    pub cert: Option<PathBuf>,
    /// Private key, PEM.
    pub key: Option<PathBuf>,
    /// CA certificates for verifying clients, PEM.
    pub ca_cert: Option<PathBuf>,
    /// Whether clients need a certificate.
    pub clients: TlsClients,
    /// `tls-client-cert-file`: the certificate chain for outgoing connections, if not `cert`.
    pub client_cert: Option<PathBuf>,
    /// `tls-client-key-file`.
    pub client_key: Option<PathBuf>,
    /// `tls-cluster`: `MIGRATE` uses TLS.
    pub for_cluster: bool,
    /// `tls-replication`: the link to a master and `MIGRATE` use TLS.
    pub for_replication: bool,
}

/// The continuous backup, as the user wrote it. The program `nokv` interprets it; empty means not set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// `nokv-backup`.
    pub address: String,
    /// `nokv-backup-base-interval`.
    pub base_interval: String,
    /// `nokv-backup-encryption-key`.
    pub key_file: String,
    /// `nokv-backup-retention`.
    pub retention: String,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            address: String::new(),
            base_interval: "1d".to_owned(),
            key_file: String::new(),
            retention: String::new(),
        }
    }
}

/// Replication: as a replica of another server, and as a master of others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicated {
    /// Host and port of the master: `replicaof`.
    pub master: Option<(String, u16)>,
    /// The user for authenticating to the master, if not the default: `masteruser`.
    pub user: Option<String>,
    /// Its password: `masterauth`.
    pub password: Option<String>,
    /// A replica rejects client writes: `replica-read-only`.
    pub is_read_only: bool,
    /// A replica serves data while its master link is down: `replica-serve-stale-data`.
    pub serves_stale: bool,
    /// Size of the backlog for partial resyncs: `repl-backlog-size`.
    pub backlog_bytes: usize,
    /// Seconds without replicas before the backlog is freed, or 0 for never: `repl-backlog-ttl`.
    pub backlog_seconds: u64,
    /// Seconds between pings to replicas: `repl-ping-replica-period`.
    pub ping_seconds: u64,
    /// Seconds of silence before a replication link is dropped: `repl-timeout`.
    pub timeout_seconds: u64,
    /// Healthy replicas required to accept writes: `min-replicas-to-write`.
    pub replicas_min: u64,
    /// Maximum seconds since a healthy replica's last acknowledgement: `min-replicas-max-lag`.
    pub lag_seconds_max: u64,
    /// `replica-announce-ip`; empty for the source of the connection.
    pub announced_host: String,
    /// `replica-announce-port`; 0 for the server's own.
    pub announced_port: u16,
    /// `replica-announced`.
    pub is_announced: bool,
    /// `replica-priority`.
    pub priority: u32,
}

impl Replicated {
    /// Returns whether writes need healthy replicas. As in Redis, 0 in either setting turns that off.
    pub(crate) const fn requires_replicas(&self) -> bool {
        self.replicas_min != 0 && self.lag_seconds_max != 0
    }
}

impl Default for Replicated {
    fn default() -> Self {
        Self {
            master: None,
            user: None,
            password: None,
            is_read_only: true,
            serves_stale: true,
            backlog_bytes: 1 << 20,
            backlog_seconds: 3600,
            ping_seconds: 10,
            timeout_seconds: 60,
            replicas_min: 0,
            lag_seconds_max: 10,
            announced_host: String::new(),
            announced_port: 0,
            is_announced: true,
            priority: 100,
        }
    }
}

/// The address advertised to clients behind NAT. An empty or zero field means the listening address or port.
#[derive(Debug, Clone, Default)]
pub struct Announced {
    /// `cluster-announce-ip`.
    pub host: String,
    /// `cluster-announce-port`.
    pub port: u16,
    /// `cluster-announce-tls-port`.
    pub tls_port: u16,
}

/// The settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    /// Addresses to listen at.
    pub bind: Vec<String>,
    /// The plaintext TCP port. 0 disables it if TLS or a Unix socket is configured, and otherwise picks an
    /// ephemeral port.
    pub port: u16,
    /// Port 0 picks an ephemeral port even if a Unix socket is configured.
    pub takes_free_port: bool,
    /// The path of the Unix socket.
    pub unix_socket: Option<PathBuf>,
    /// The Unix socket's permissions; 0 leaves them to the umask.
    pub unix_socket_mode: u32,
    /// Connections that may wait to be accepted.
    pub backlog: i32,
    /// Encrypted connections.
    pub tls: TlsConfig,
    /// Protected mode: remote clients are refused unless a password or client certificate is required.
    pub is_protected: bool,
    /// Directory of the database.
    pub dir: PathBuf,
    /// The configured `dir`, if the database is elsewhere. A new database loads the files of Redis there.
    #[doc(hidden)]
    pub overridden_dir: Option<PathBuf>,
    /// Name of the file that SAVE and BGSAVE write there: `dbfilename`.
    pub dump_file: String,
    /// Replication.
    pub replicated: Replicated,
    /// File with the options of the database.
    pub options_file: Option<PathBuf>,
    /// When writes are synced.
    pub sync: SyncPolicy,
    /// Password of the default user.
    pub password: Option<String>,
    /// Users, as rules of `ACL SETUSER` with the name first.
    pub users: Vec<Vec<Vec<u8>>>,
    /// Some users are defined in an included file.
    pub has_included_users: bool,
    /// File with the users.
    pub acl_file: Option<PathBuf>,
    /// A new user may use all channels.
    pub all_channels: bool,
    /// Maximum entries in `ACL LOG`.
    pub acl_log_kept: usize,
    /// Pairs of original and new command name. An empty new name disables the command.
    pub renamed: Vec<(String, String)>,
    /// The server runs in the background.
    pub daemonize: bool,
    /// The service manager.
    pub supervised: Supervised,
    /// The PID file.
    pub pid_file: Option<PathBuf>,
    /// The log file.
    pub log_file: Option<PathBuf>,
    /// What is logged.
    pub log_level: Option<LogLevel>,
    /// Changes what is logged while the server runs.
    pub set_log_level: Option<fn(LogLevel)>,
    /// The configured `appendonly`. Writes always go to the WAL regardless.
    pub appendonly: bool,
    /// Save points as (seconds, changes). They trigger no snapshots, but say when a dump is outdated.
    pub save: Vec<(i64, i64)>,
    /// `save` was set explicitly, in a file or an argument.
    pub has_save: bool,
    /// Maximum connections: `maxclients`.
    pub clients_max: usize,
    /// Seconds before an idle client is disconnected; 0: never.
    pub timeout: u64,
    /// Idle seconds before TCP keepalive probes start; 0 disables them.
    pub tcp_keepalive: u64,
    /// Output buffer limits.
    pub output: OutputLimits,
    /// Maximum size of a client's query buffer, including commands queued by `MULTI`.
    pub query_bytes_max: usize,
    /// Maximum size of an argument.
    pub bulk_bytes_max: usize,
    /// Maximum total size of client buffers (`maxmemory-clients`); 0: no limit.
    pub clients_bytes_max: usize,
    /// A HyperLogLog of more bytes is stored densely.
    pub hll_sparse_bytes_max: usize,
    /// `maxmemory` and the eviction policy.
    pub eviction: Eviction,
    /// Maximum keys in the `CLIENT TRACKING` table; 0: no limit.
    pub tracked_keys_max: usize,
    /// `maxmemory-clients` as a percentage of `maxmemory`. Overrides `clients_bytes_max`.
    pub clients_percent: Option<u8>,
    /// The thresholds used by `OBJECT ENCODING`.
    pub small: Encodings,
    /// Record per-command latency histograms.
    pub latency_tracking: bool,
    /// The latency percentiles that `INFO` shows.
    pub percentiles: Vec<f64>,
    /// The `SLOWLOG` threshold in microseconds; negative disables it.
    pub slow_micros: i64,
    /// How many slow commands are kept.
    pub slow_kept: usize,
    /// Milliseconds a script may run before other clients get `BUSY`; 0: never.
    pub busy_after_ms: u64,
    /// The `LATENCY` threshold in milliseconds; 0 disables it.
    pub latency_ms: u64,
    /// The enabled keyspace notifications.
    pub notify: Class,
    /// Entries per node assumed by approximate stream trimming; 0 uses the default.
    pub stream_node_entries: u64,
    /// The address advertised to Redis Cluster clients.
    pub announced: Announced,
    /// Who may use DEBUG.
    pub debug: DebugAccess,
    /// Who may change protected settings.
    pub protected_settings: DebugAccess,
    /// `io-threads`: the threads that serve clients, including the one that runs commands.
    pub io_threads: usize,
    /// `nokv-rdb-target`.
    #[doc(hidden)]
    pub rdb_target: Target,
    /// `nokv-skip-unsupported`.
    pub skips_unsupported: bool,
    /// `nokv-sentinel-master`.
    pub sentinel_master_name: String,
    /// `maxmemory-policy` is one of the LRM policies: `eviction` has its LRU policy, and reads are no use.
    pub evicts_by_modification: bool,
    /// `cluster-enabled no` was given, so a gateway looks like a standalone server.
    pub hides_cluster: bool,
    /// `shutdown-on-sigterm`: options of `SHUTDOWN`, separated by spaces.
    pub shutdown_on_sigterm: String,
    /// `shutdown-timeout`, in seconds.
    pub shutdown_seconds: u64,
    /// `nokv-backup` and its settings.
    pub backup: BackupConfig,
    /// Where each value comes from.
    #[doc(hidden)]
    pub sources: Sources,
    /// The settings that are accepted only for compatibility and differ from their default: name and value.
    pub noted: BTreeMap<&'static str, String>,
    /// Keys expire actively: `DEBUG SET-ACTIVE-EXPIRE`.
    pub active_expire: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            file: None,
            bind: vec!["127.0.0.1".to_owned()],
            port: 6380,
            takes_free_port: false,
            unix_socket: None,
            unix_socket_mode: 0,
            backlog: 511,
            tls: TlsConfig::default(),
            is_protected: true,
            dir: PathBuf::new(),
            overridden_dir: None,
            dump_file: "dump.rdb".to_owned(),
            replicated: Replicated::default(),
            options_file: None,
            sync: SyncPolicy::EverySecond,
            password: None,
            users: Vec::new(),
            has_included_users: false,
            acl_file: None,
            all_channels: false,
            acl_log_kept: 128,
            renamed: Vec::new(),
            daemonize: false,
            supervised: Supervised::No,
            pid_file: None,
            log_file: None,
            log_level: None,
            set_log_level: None,
            appendonly: true,
            save: vec![(3600, 1), (300, 100), (60, 10_000)],
            has_save: false,
            clients_max: 10_000,
            timeout: 0,
            tcp_keepalive: 300,
            output: OutputLimits {
                normal: OutputLimit::default(),
                pubsub: OutputLimit { hard: 32 << 20, soft: 8 << 20, soft_seconds: 60 },
                replica: REPLICA_OUTPUT,
            },
            query_bytes_max: 1 << 30,
            bulk_bytes_max: 512 << 20,
            clients_bytes_max: 2 << 30,
            hll_sparse_bytes_max: 3000,
            eviction: Eviction::default(),
            tracked_keys_max: 1_000_000,
            clients_percent: None,
            small: Encodings::default(),
            latency_tracking: true,
            percentiles: vec![50.0, 99.0, 99.9],
            slow_micros: 10_000,
            slow_kept: 128,
            busy_after_ms: 5000,
            latency_ms: 0,
            notify: Class::default(),
            stream_node_entries: 100,
            debug: DebugAccess::No,
            protected_settings: DebugAccess::No,
            announced: Announced::default(),
            io_threads: 1,
            rdb_target: Target::default(),
            skips_unsupported: false,
            sentinel_master_name: "mymaster".to_owned(),
            evicts_by_modification: false,
            hides_cluster: false,
            shutdown_on_sigterm: "default".to_owned(),
            shutdown_seconds: 10,
            backup: BackupConfig::default(),
            sources: Sources::default(),
            noted: BTreeMap::new(),
            active_expire: true,
        }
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
