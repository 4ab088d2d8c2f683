//! The settings of the server, by the names of `redis.conf`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::eviction::Eviction;
use super::rdb::Target;
use super::store::effects::Class;

#[doc(inline)]
pub use nokv_redis_data::encodings::{Encodings, Small};

pub(crate) const RDB_TARGET: &str = "nokv-rdb-target";
pub(crate) const SENTINEL_MASTER: &str = "nokv-sentinel-master";
pub(crate) const SKIP_UNSUPPORTED: &str = "nokv-skip-unsupported";

/// When what was acknowledged is synced: `appendfsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncPolicy {
    /// Before each reply leaves.
    Always,
    /// Once a second, in the background.
    #[default]
    EverySecond,
    /// When the system does, or at the end.
    No,
}

/// Who may use `DEBUG`: `enable-debug-command`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DebugAccess {
    /// Nobody.
    #[default]
    No,
    /// Clients of this machine.
    Local,
    /// Everybody.
    Yes,
}

/// The target of log lines about a file that the database was filled from. They are shown at `loglevel warning`, too.
pub const LOADED: &str = "nokv_redis::loaded";

/// What is logged: `loglevel`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogLevel {
    /// Everything that helps to find a mistake.
    Debug,
    /// Much.
    Verbose,
    /// What somebody who runs the server wants to know.
    #[default]
    Notice,
    /// What goes wrong.
    Warning,
    /// Nothing.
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

/// Who started the server, and is told when it is ready: `supervised`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Supervised {
    /// Nobody is told.
    #[default]
    No,
    /// Upstart, which is told nothing here.
    Upstart,
    /// systemd.
    Systemd,
    /// systemd, if it is there.
    Auto,
}

/// How much may wait for a client that does not read: `client-output-buffer-limit`. 0 is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimit {
    /// Bytes above which it is let go at once.
    pub hard: usize,
    /// Bytes above which it is let go after a time.
    pub soft: usize,
    /// That time.
    pub soft_seconds: u64,
}

/// The limits of each class of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputLimits {
    /// Of clients that ask and are answered.
    pub normal: OutputLimit,
    /// Of those who listen: subscribers and monitors.
    pub pubsub: OutputLimit,
    /// Of replicas.
    pub replica: OutputLimit,
}

/// Must clients of encrypted connections show a certificate: `tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsClients {
    /// None comes in without one.
    #[default]
    Yes,
    /// One that is shown must be good.
    Optional,
    /// None is asked for.
    No,
}

/// Certificates: `tls-*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Port; 0 for none.
    pub port: u16,
    /// Certificate chain, PEM.
    pub cert: Option<PathBuf>,
    /// Its key, PEM.
    pub key: Option<PathBuf>,
    /// Who signs the clients' certificates, PEM.
    pub ca_cert: Option<PathBuf>,
    /// Must clients have one?
    pub clients: TlsClients,
}

/// Replication: as a replica of another server, and as a master of others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicated {
    /// Host and port of the master: `replicaof`.
    pub master: Option<(String, u16)>,
    /// The user there, if it is not the default one: `masteruser`.
    pub user: Option<String>,
    /// Its password: `masterauth`.
    pub password: Option<String>,
    /// A replica takes no writes of clients: `replica-read-only`.
    pub is_read_only: bool,
    /// A replica answers while it does not follow its master: `replica-serve-stale-data`.
    pub serves_stale: bool,
    /// Bytes of the stream that are kept for replicas that come back: `repl-backlog-size`.
    pub backlog_bytes: usize,
    /// Seconds without a replica after which they go; 0: never: `repl-backlog-ttl`.
    pub backlog_seconds: u64,
    /// Seconds between two signs of life for replicas: `repl-ping-replica-period`.
    pub ping_seconds: u64,
    /// Seconds of silence after which the other side is given up: `repl-timeout`.
    pub timeout_seconds: u64,
    /// Replicas without which no writes are taken: `min-replicas-to-write`.
    pub replicas_min: u64,
    /// Seconds since such a one was heard of, at most: `min-replicas-max-lag`.
    pub lag_seconds_max: u64,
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
        }
    }
}

/// Where clients reach a server that is behind address translation. Empty, or 0: where it listens.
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
    /// The file that they came from.
    pub file: Option<PathBuf>,
    /// Addresses to listen at.
    pub bind: Vec<String>,
    /// Port; 0 takes a free one, unless there is one for TLS or a socket in the file system.
    pub port: u16,
    /// With port 0 it takes a free one, also beside a socket in the file system.
    pub takes_free_port: bool,
    /// Socket in the file system to listen at.
    pub unix_socket: Option<PathBuf>,
    /// Its permissions; 0: as files of this process have them.
    pub unix_socket_mode: u32,
    /// Connections that may wait to be accepted.
    pub backlog: i32,
    /// Encrypted connections.
    pub tls: TlsConfig,
    /// Other machines are refused unless there are passwords or TLS.
    pub is_protected: bool,
    /// Directory of the database.
    pub dir: PathBuf,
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
    /// Some of them stand in a file that the settings include.
    pub has_included_users: bool,
    /// File with the users.
    pub acl_file: Option<PathBuf>,
    /// A new user may use all channels.
    pub all_channels: bool,
    /// Refusals that are kept.
    pub acl_log_kept: usize,
    /// Commands that have another name, and this one; without a name nobody can call them.
    pub renamed: Vec<(String, String)>,
    /// The server runs in the background.
    pub daemonize: bool,
    /// Who started it.
    pub supervised: Supervised,
    /// File with the number of its process.
    pub pid_file: Option<PathBuf>,
    /// File of the log.
    pub log_file: Option<PathBuf>,
    /// What is logged.
    pub log_level: Option<LogLevel>,
    /// Changes what is logged while the server runs.
    pub set_log_level: Option<fn(LogLevel)>,
    /// Was asked for; every write is logged in any case.
    pub appendonly: bool,
    /// Seconds and changes of snapshots, which there are none of.
    pub save: Vec<(i64, i64)>,
    /// A file or an argument says `save`: what it says is not the default.
    pub has_save: bool,
    /// Most connections.
    pub clients_max: usize,
    /// Seconds after which an idle client is let go; 0: never.
    pub timeout: u64,
    /// Seconds of silence after which the system asks whether the other side is there; 0: never.
    pub tcp_keepalive: u64,
    /// Replies that may wait.
    pub output: OutputLimits,
    /// Bytes that a client may have sent without a command being whole, commands of MULTI included.
    pub query_bytes_max: usize,
    /// Bytes of an argument.
    pub bulk_bytes_max: usize,
    /// Bytes of all clients' buffers; 0: no limit.
    pub clients_bytes_max: usize,
    /// A HyperLogLog of more bytes is stored densely.
    pub hll_sparse_bytes_max: usize,
    /// How much data there may be, and what goes when there is more.
    pub eviction: Eviction,
    /// Keys of which the server knows who caches them; 0: no limit.
    pub tracked_keys_max: usize,
    /// The same as a part of `maxmemory`, in percent: takes the place of the bytes.
    pub clients_percent: Option<u8>,
    /// What `OBJECT ENCODING` goes by.
    pub small: Encodings,
    /// The times of commands are kept.
    pub latency_tracking: bool,
    /// Which of them `INFO` shows, in percent.
    pub percentiles: Vec<f64>,
    /// Microseconds from which on a command is slow; negative: none is.
    pub slow_micros: i64,
    /// How many slow commands are kept.
    pub slow_kept: usize,
    /// Milliseconds after which a script takes long: others are answered then that the server is busy; 0: never.
    pub busy_after_ms: u64,
    /// Milliseconds from which on an event is a latency spike; 0: none is.
    pub latency_ms: u64,
    /// Events that listeners are told of.
    pub notify: Class,
    /// Entries that an approximate trim of a stream takes for one node; 0: as many as usual.
    pub stream_node_entries: u64,
    /// The address that clients in Redis Cluster mode are told.
    pub announced: Announced,
    /// Who may use DEBUG.
    pub debug: DebugAccess,
    /// Who may change what is protected.
    pub protected_settings: DebugAccess,
    /// Settings without a field of their own that differ from their default: name and value. Except for `nokv-*` and
    /// `maxmemory-policy`, they change nothing here.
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
                replica: OutputLimit { hard: 256 << 20, soft: 64 << 20, soft_seconds: 60 },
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
            noted: BTreeMap::new(),
            active_expire: true,
        }
    }
}

impl Config {
    /// Says once which settings change nothing.
    pub(crate) fn tell_noted(&self) {
        let is_noted = |name: &&str| crate::settings::find(name).is_some_and(|setting| setting.is_noted());
        let names: Vec<&str> = self.noted.keys().copied().filter(is_noted).collect();
        if !names.is_empty() {
            tracing::info!(settings = names.join(" "), "these settings change nothing here");
        }
    }

    /// `nokv-rdb-target`.
    pub(crate) fn rdb_target(&self) -> Target {
        let name = self.noted.get(RDB_TARGET);
        let found = name.and_then(|name| Target::NAMES.into_iter().find(|(known, _)| known == name));
        found.map_or_else(Target::default, |(_, target)| target)
    }

    /// `nokv-skip-unsupported`.
    pub(crate) fn skips_unsupported(&self) -> bool {
        self.noted.contains_key(SKIP_UNSUPPORTED)
    }

    /// `nokv-sentinel-master`.
    pub(crate) fn sentinel_master_name(&self) -> &str {
        self.noted.get(SENTINEL_MASTER).map_or("mymaster", String::as_str)
    }

    /// Returns whether `maxmemory-policy` is `allkeys-lrm` or `volatile-lrm`. These are the LRU policies with a mark in
    /// [`Config::noted`], because a new variant of the policy would break programs.
    pub(crate) fn evicts_by_modification(&self) -> bool {
        self.eviction.policy.is_lru() && self.noted.contains_key("maxmemory-policy")
    }

    /// What may wait for each class of clients. A replica may always have as much to read as the backlog holds: it would get
    /// all of that anew.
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
            // Without `maxmemory` there is nothing to be a part of.
            Some(percent) => (self.eviction.bytes_max / 100 * percent as u64) as usize,
            None => self.clients_bytes_max,
        }
    }
}
