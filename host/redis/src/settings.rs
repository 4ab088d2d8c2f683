//! The table of settings: parsing, formatting and whether each can change at runtime.
//!
//! 1. A fixed setting accepts only its one supported value: `databases 16`, `cluster-enabled no`. Other
//!    values and unknown names are rejected. Settings that affect no reply are in [`noted`].
//! 2. A value is validated before it is stored.

use std::path::{Path, PathBuf};

use super::config::{
    Config, DebugAccess, LogLevel, OutputLimit, OutputLimits, RDB_TARGET, SENTINEL_MASTER, SKIP_UNSUPPORTED,
    Supervised, SyncPolicy, TlsClients,
};
use super::eviction::Policy;
use super::notify;
use crate::rdb::Target;
use crate::resp::request::Limits;

pub mod noted;

use noted::{NOTED, Takes};

/// A setting.
pub struct Setting {
    /// Its name in `redis.conf`.
    pub name: &'static str,
    /// CONFIG SET may change it.
    pub is_mutable: bool,
    /// It takes several words.
    pub is_list: bool,
    /// CONFIG SET needs `enable-protected-configs`.
    pub is_protected: bool,
    /// An alternative name, or empty.
    pub alias: &'static str,
    /// Help text: the purpose, and any difference from Redis.
    pub help: &'static str,
    /// It changes answers, so on a cluster `CONFIG SET` stores it for all gateways.
    pub is_shared: bool,
    how: How,
}

/// How a setting is stored.
enum How {
    /// It is a field of [`Config`].
    Field { get: fn(&Config) -> String, set: fn(&mut Config, &str) -> Result<(), String> },
    /// It has no effect; its value is kept as text.
    Noted { default: &'static str, takes: Takes },
}

impl Setting {
    /// Its value, as text.
    pub fn get(&self, config: &Config) -> String {
        match &self.how {
            How::Field { get, .. } => get(config),
            How::Noted { default, .. } => {
                config.noted.get(self.name).map_or(*default, String::as_str).to_owned()
            }
        }
    }

    /// Returns whether the setting is accepted only for compatibility.
    pub const fn is_noted(&self) -> bool {
        matches!(self.how, How::Noted { .. })
    }

    /// Parses and stores a value.
    ///
    /// # Errors
    /// The value is invalid. The message follows Redis.
    pub fn set(&self, config: &mut Config, value: &str) -> Result<(), String> {
        match &self.how {
            How::Field { set, .. } => set(config, value),
            How::Noted { default, takes } => {
                let value = match self.name {
                    noted::TLS_PROTOCOLS => noted::tls_protocols(value)?,
                    _ => takes.read(value)?,
                };
                if value == *default {
                    config.noted.remove(self.name);
                } else {
                    config.noted.insert(self.name, value);
                }
                Ok(())
            }
        }
    }

    fn is_named(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || (!name.is_empty() && self.alias.eq_ignore_ascii_case(name))
    }

    /// The name and the alias, if any.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let noted = NOTED.iter().find(|noted| noted.name == self.name).map_or("", |noted| noted.alias);
        let alias = if self.alias.is_empty() { noted } else { self.alias };
        [self.name, alias].into_iter().filter(|name| !name.is_empty())
    }
}

/// Finds a setting by name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Setting> {
    let noted = NOTED.iter().find(|setting| setting.is_named(name));
    let own = |name: &str| SETTINGS.iter().find(|setting| setting.is_named(name));
    // The alias of an implemented setting may be listed only in `NOTED`.
    own(name).or_else(|| own(noted?.name)).or(noted)
}

/// All settings: those of [`SETTINGS`], then those that change nothing here.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    let is_new = |setting: &&Setting| !SETTINGS.iter().any(|own| own.is_named(setting.name));
    SETTINGS.iter().chain(NOTED.iter().filter(is_new))
}

const fn setting(name: &'static str, is_mutable: bool, help: &'static str, how: How) -> Setting {
    Setting { name, is_mutable, is_list: false, is_protected: false, alias: "", help, is_shared: false, how }
}

const fn also(alias: &'static str, setting: Setting) -> Setting {
    Setting { alias, ..setting }
}

const fn fixed(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    setting(name, true, help, How::Field { get, set })
}

const fn at_start(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    setting(name, false, help, How::Field { get, set })
}

const fn live(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    setting(name, true, help, How::Field { get, set })
}

const fn shared(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    Setting { is_shared: true, ..live(name, help, get, set) }
}

/// All settings, by name.
pub const SETTINGS: &[Setting] = &[
    shared(
        "acl-pubsub-default",
        "Channels of a new user: `resetchannels` (none) or `allchannels`",
        |c| if c.all_channels { "allchannels" } else { "resetchannels" }.into(),
        |c, v| {
            c.all_channels = one_of(v, &[("allchannels", true), ("resetchannels", false)])?;
            Ok(())
        },
    ),
    at_start(
        "aclfile",
        "File with the users, a `user` line for each; `ACL LOAD` reads it, `ACL SAVE` writes it",
        |c| shown(c.acl_file.as_deref()),
        |c, v| {
            c.acl_file = optional(v);
            Ok(())
        },
    ),
    live(
        "acllog-max-len",
        "Entries that ACL LOG keeps",
        |c| c.acl_log_kept.to_string(),
        |c, v| {
            c.acl_log_kept = number(v, 0, 1 << 20)? as usize;
            Ok(())
        },
    ),
    live(
        "appendfsync",
        "When writes are synced to disk: `always`, `everysec` or `no`",
        |c| sync_name(c.sync).into(),
        |c, v| {
            c.sync = one_of(
                v,
                &[
                    ("everysec", SyncPolicy::EverySecond),
                    ("always", SyncPolicy::Always),
                    ("no", SyncPolicy::No),
                ],
            )?;
            Ok(())
        },
    ),
    live(
        "appendonly",
        "`no` changes nothing: every write is logged. Append-only files of Redis [are not read](#move-from-redis-and-back)",
        |c| yes_or_no(c.appendonly),
        |c, v| {
            c.appendonly = truth(v)?;
            Ok(())
        },
    ),
    Setting {
        is_list: true,
        ..live(
            "bind",
            "Addresses to listen on; `*` is all of IPv4, and `::*` or `::` all of IPv6",
            |c| c.bind.join(" "),
            |c, v| {
                let bind: Vec<String> = v.split_whitespace().map(str::to_owned).collect();
                if bind.is_empty() {
                    return Err("no address is named".to_owned());
                }
                c.bind = bind;
                Ok(())
            },
        )
    },
    also(
        "lua-time-limit",
        shared(
            "busy-reply-threshold",
            "Milliseconds after which other clients are answered `BUSY` while a script runs; 0: they wait until it ends",
            |c| c.busy_after_ms.to_string(),
            |c, v| {
                c.busy_after_ms = number(v, 0, i64::MAX)? as u64;
                Ok(())
            },
        ),
    ),
    Setting {
        is_list: true,
        ..live(
            "client-output-buffer-limit",
            "Unread replies that disconnect a client: class (`normal`, `pubsub` or `replica`), hard limit, soft \
             limit, seconds. Monitors count as `pubsub`",
            print_output,
            set_output,
        )
    },
    live(
        "client-query-buffer-limit",
        "Bytes of requests that a client may have pending: incomplete, behind a blocked command, or \
         queued by MULTI",
        |c| c.query_bytes_max.to_string(),
        |c, v| {
            c.query_bytes_max = memory(v, 1 << 20, usize::MAX as u64 / 2)? as usize;
            Ok(())
        },
    ),
    live(
        "cluster-announce-ip",
        "On a cluster: the address that Redis Cluster clients are told; empty for the one they came to",
        |c| c.announced.host.clone(),
        |c, v| {
            c.announced.host = v.to_owned();
            Ok(())
        },
    ),
    live(
        "cluster-announce-port",
        "The same for the port; 0 for the one they came to",
        |c| c.announced.port.to_string(),
        |c, v| {
            c.announced.port = number(v, 0, 65_535)? as u16;
            Ok(())
        },
    ),
    live(
        "cluster-announce-tls-port",
        "The same for encrypted connections",
        |c| c.announced.tls_port.to_string(),
        |c, v| {
            c.announced.tls_port = number(v, 0, 65_535)? as u16;
            Ok(())
        },
    ),
    fixed("cluster-enabled", "Only `no`", |_| "no".into(), |_, v| only(v, "no")),
    at_start(
        "daemonize",
        "`yes`: `nokv redis` returns when the server listens, which goes on in the background",
        |c| yes_or_no(c.daemonize),
        |c, v| {
            c.daemonize = truth(v)?;
            Ok(())
        },
    ),
    fixed("databases", "Only `16`", |_| "16".into(), |_, v| only(v, "16")),
    Setting {
        is_protected: true,
        ..live(
            "dbfilename",
            "File in `dir` that SAVE and BGSAVE write, and that a new database is filled from",
            |c| c.dump_file.clone(),
            |c, v| {
                // On Windows, a colon would name a stream of another file.
                let is_stream = cfg!(windows) && v.contains(':');
                if v.is_empty() || is_stream || Path::new(v).file_name() != Some(v.as_ref()) {
                    return Err("dbfilename can't be a path, just a filename".to_owned());
                }
                c.dump_file = v.to_owned();
                Ok(())
            },
        )
    },
    Setting {
        is_protected: true,
        ..at_start(
            "dir",
            "Directory of the database",
            |c| c.dir.display().to_string(),
            |c, v| {
                c.dir = path(v)?;
                Ok(())
            },
        )
    },
    at_start(
        "enable-debug-command",
        "Who may use DEBUG: `no` (nobody), `local` (this machine) or `yes` (everybody)",
        |c| access_name(c.debug).into(),
        |c, v| {
            c.debug = access(v)?;
            Ok(())
        },
    ),
    at_start(
        "enable-protected-configs",
        "Who may change `dbfilename` with CONFIG SET: `no`, `local` or `yes`",
        |c| access_name(c.protected_settings).into(),
        |c, v| {
            c.protected_settings = access(v)?;
            Ok(())
        },
    ),
    also(
        "hash-max-ziplist-entries",
        shared(
            "hash-max-listpack-entries",
            "Fields up to which OBJECT ENCODING of a hash is `listpack`",
            |c| c.small.hash.count.to_string(),
            |c, v| {
                c.small.hash.count = count(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "hash-max-ziplist-value",
        shared(
            "hash-max-listpack-value",
            "Bytes of a field or value up to which it is so",
            |c| c.small.hash.bytes.to_string(),
            |c, v| {
                c.small.hash.bytes = memory(v, 0, i64::MAX as u64)?;
                Ok(())
            },
        ),
    ),
    shared(
        "hll-sparse-max-bytes",
        "A HyperLogLog of more bytes takes the dense form of 12 KiB",
        |c| c.hll_sparse_bytes_max.to_string(),
        |c, v| {
            c.hll_sparse_bytes_max = memory(v, 0, usize::MAX as u64 / 2)? as usize;
            Ok(())
        },
    ),
    live(
        "latency-monitor-threshold",
        "LATENCY records commands that take at least this many milliseconds; 0: none",
        |c| c.latency_ms.to_string(),
        |c, v| {
            c.latency_ms = number(v, 0, i64::MAX)? as u64;
            Ok(())
        },
    ),
    live(
        "latency-tracking",
        "Whether the times of each command are kept, for `INFO latencystats` and `LATENCY HISTOGRAM`",
        |c| yes_or_no(c.latency_tracking),
        |c, v| {
            c.latency_tracking = truth(v)?;
            Ok(())
        },
    ),
    Setting {
        is_list: true,
        ..live(
            "latency-tracking-info-percentiles",
            "Percentiles in `INFO latencystats`",
            |c| c.percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" "),
            |c, v| {
                let wrong = |_| "Invalid latency-tracking-info-percentiles parameters".to_owned();
                let all = v.split_whitespace().map(|word| word.parse::<f64>().map_err(wrong));
                let all = all.collect::<Result<Vec<_>, _>>()?;
                if !all.iter().all(|percent| (0.0..=100.0).contains(percent)) {
                    return Err(
                        "latency-tracking-info-percentiles should contain only numbers between 0.0 and 100.0"
                            .into(),
                    );
                }
                c.percentiles = all;
                Ok(())
            },
        )
    },
    shared(
        "lfu-decay-time",
        "Minutes after which the use counter of a key falls by one; 0: never",
        |c| c.eviction.decay_minutes.to_string(),
        |c, v| {
            c.eviction.decay_minutes = number(v, 0, i64::from(i32::MAX))? as u32;
            Ok(())
        },
    ),
    shared(
        "lfu-log-factor",
        "How rarely the use counter of a key rises: the higher, the more uses it can tell apart",
        |c| c.eviction.log_factor.to_string(),
        |c, v| {
            c.eviction.log_factor = number(v, 0, i64::from(i32::MAX))? as u32;
            Ok(())
        },
    ),
    also(
        "list-max-ziplist-size",
        shared(
            "list-max-listpack-size",
            "Elements up to which OBJECT ENCODING of a list is `listpack`; -1 to -5: up to 4, 8, 16, 32 or 64 KiB",
            |c| c.small.list.to_string(),
            |c, v| {
                c.small.list = number(v, i64::from(i32::MIN), i64::from(i32::MAX))?;
                Ok(())
            },
        ),
    ),
    at_start(
        "logfile",
        "File that the log goes to; none: standard error",
        |c| shown(c.log_file.as_deref()),
        |c, v| {
            c.log_file = optional(v);
            Ok(())
        },
    ),
    live(
        "loglevel",
        "What is logged, unless `--log` or `$NOKV_LOG` says it: `debug`, `verbose`, `notice`, `warning` or `nothing`",
        |c| {
            LogLevel::NAMES
                .iter()
                .find(|(_, level)| *level == c.log_level.unwrap_or_default())
                .map_or("notice", |(name, _)| name)
                .into()
        },
        |c, v| {
            c.log_level = Some(one_of(v, &LogLevel::NAMES)?);
            Ok(())
        },
    ),
    also(
        "primaryauth",
        live(
            "masterauth",
            "Password for the master",
            |c| c.replicated.password.clone().unwrap_or_default(),
            |c, v| {
                c.replicated.password = (!v.is_empty()).then(|| v.to_owned());
                Ok(())
            },
        ),
    ),
    also(
        "primaryuser",
        live(
            "masteruser",
            "User at the master, if not the default one",
            |c| c.replicated.user.clone().unwrap_or_default(),
            |c, v| {
                c.replicated.user = (!v.is_empty()).then(|| v.to_owned());
                Ok(())
            },
        ),
    ),
    live(
        "maxclients",
        "Maximum number of connections",
        |c| c.clients_max.to_string(),
        |c, v| {
            c.clients_max = number(v, 1, i64::from(u32::MAX))? as usize;
            Ok(())
        },
    ),
    shared(
        "maxmemory",
        "Bytes of data, which makes a [cache](#a-cache) of the database; 0: no limit",
        |c| c.eviction.bytes_max.to_string(),
        |c, v| {
            c.eviction.bytes_max = memory(v, 0, u64::MAX / 2)?;
            Ok(())
        },
    ),
    live(
        "maxmemory-clients",
        "Bytes that all clients together may use: buffers, watched keys, subscriptions, blocked \
         commands. Above it the largest client is disconnected; 0: no limit, the default of Redis",
        |c| {
            c.clients_percent.map_or_else(|| c.clients_bytes_max.to_string(), |percent| format!("{percent}%"))
        },
        |c, v| {
            if let Some(percent) = v.strip_suffix('%') {
                let percent: u64 =
                    percent.parse().map_err(|_| "argument must be a memory or percent value")?;
                if percent > 100 {
                    return Err("percentage argument must be less or equal to 100".to_owned());
                }
                c.clients_percent = Some(percent as u8);
                return Ok(());
            }
            let wrong = |what: String| {
                if what.contains("memory value") {
                    "argument must be a memory or percent value".into()
                } else {
                    what
                }
            };
            c.clients_bytes_max = memory(v, 0, usize::MAX as u64 / 2).map_err(wrong)? as usize;
            c.clients_percent = None;
            Ok(())
        },
    ),
    live(
        "maxmemory-eviction-tenacity",
        "How long a command waits while keys are evicted: 0 (not at all), 10 (0.5 ms) to 100 (until the data fits)",
        |c| c.eviction.tenacity.to_string(),
        |c, v| {
            c.eviction.tenacity = number(v, 0, 100)? as u32;
            Ok(())
        },
    ),
    shared(
        "maxmemory-policy",
        "Which keys go when there is more data than `maxmemory`: `allkeys-lru`, `allkeys-lfu`, `allkeys-random`, \
         `volatile-lru`, `volatile-lfu`, `volatile-random`, `volatile-ttl`, `allkeys-lrm`, `volatile-lrm` \
         or `noeviction`",
        |c| c.eviction.policy.name().replace("lru", if c.evicts_by_modification() { "lrm" } else { "lru" }),
        |c, v| {
            let by_modification =
                [("volatile-lrm", Policy::VolatileLru), ("allkeys-lrm", Policy::AllKeysLru)];
            c.eviction.policy = one_of(v, &[Policy::NAMES, &by_modification].concat())?;
            keep_as_text(c, "maxmemory-policy", one_of(v, &by_modification).is_ok().then_some(v));
            Ok(())
        },
    ),
    shared(
        "maxmemory-samples",
        "Of how many keys one is evicted: more are slower, and nearer to the policy",
        |c| c.eviction.samples.to_string(),
        |c, v| {
            c.eviction.samples = number(v, 1, 64)? as usize;
            Ok(())
        },
    ),
    also(
        "min-slaves-max-lag",
        live(
            "min-replicas-max-lag",
            "Seconds since a replica was last heard of, for `min-replicas-to-write`",
            |c| c.replicated.lag_seconds_max.to_string(),
            |c, v| {
                c.replicated.lag_seconds_max = number(v, 0, i64::from(i32::MAX))? as u64;
                Ok(())
            },
        ),
    ),
    also(
        "min-slaves-to-write",
        live(
            "min-replicas-to-write",
            "Writes are refused while there are fewer replicas; 0: never",
            |c| c.replicated.replicas_min.to_string(),
            |c, v| {
                c.replicated.replicas_min = number(v, 0, i64::from(i32::MAX))? as u64;
                Ok(())
            },
        ),
    ),
    at_start(
        "nokv-options",
        "TOML file with options of the database; not a setting of Redis",
        |c| c.options_file.as_deref().map_or_else(String::new, |file| file.display().to_string()),
        |c, v| {
            c.options_file = optional(v);
            Ok(())
        },
    ),
    shared(
        RDB_TARGET,
        "The server that must load dumps and `DUMP` payloads: `redis` or `valkey`; not a setting of Redis",
        |c| c.rdb_target().name().into(),
        |c, v| {
            let target = one_of(v, &Target::NAMES)?;
            keep_as_text(c, RDB_TARGET, (target != Target::default()).then(|| target.name()));
            Ok(())
        },
    ),
    shared(
        SENTINEL_MASTER,
        "The name of the master that clients configured for Sentinel ask for; not a setting of Redis",
        |c| c.sentinel_master_name().to_owned(),
        |c, v| {
            if v.is_empty() || !v.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("the name must be one word".to_owned());
            }
            keep_as_text(c, SENTINEL_MASTER, Some(v));
            Ok(())
        },
    ),
    shared(
        SKIP_UNSUPPORTED,
        "`yes`: keys of unsupported types in `dump.rdb` or from a master are skipped and logged; not a setting of Redis",
        |c| yes_or_no(c.skips_unsupported()),
        |c, v| {
            keep_as_text(c, SKIP_UNSUPPORTED, truth(v)?.then_some("yes"));
            Ok(())
        },
    ),
    shared(
        "notify-keyspace-events",
        "Events to publish: letters of `KEg$lshzxetmdnA`",
        |c| notify::print(c.notify),
        |c, v| {
            c.notify = notify::parse(v).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
            Ok(())
        },
    ),
    at_start(
        "pidfile",
        "File with the number of the server's process, while it runs",
        |c| shown(c.pid_file.as_deref()),
        |c, v| {
            c.pid_file = optional(v);
            Ok(())
        },
    ),
    live(
        "port",
        "Port; 0: none if `tls-port` or `unixsocket` is set, otherwise any free port",
        |c| c.port.to_string(),
        |c, v| {
            c.port = number(v, 0, 65_535)? as u16;
            Ok(())
        },
    ),
    at_start(
        "protected-mode",
        "`no` admits other machines without password or TLS",
        |c| yes_or_no(c.is_protected),
        |c, v| {
            c.is_protected = truth(v)?;
            Ok(())
        },
    ),
    shared(
        "proto-max-bulk-len",
        "Maximum bytes of an argument, up to 512 MiB",
        |c| c.bulk_bytes_max.to_string(),
        |c, v| {
            c.bulk_bytes_max = memory(v, 1 << 20, Limits::USUAL.bulk_bytes_max as u64)? as usize;
            Ok(())
        },
    ),
    live(
        "repl-backlog-size",
        "Bytes of the latest writes that are kept for replicas that come back",
        |c| c.replicated.backlog_bytes.to_string(),
        |c, v| {
            c.replicated.backlog_bytes = memory(v, 1, 1 << 40)?.max(16 << 10) as usize;
            Ok(())
        },
    ),
    live(
        "repl-backlog-ttl",
        "Seconds without a replica after which these bytes are dropped; 0: never",
        |c| c.replicated.backlog_seconds.to_string(),
        |c, v| {
            c.replicated.backlog_seconds = number(v, 0, i64::from(i32::MAX))? as u64;
            Ok(())
        },
    ),
    also(
        "repl-ping-slave-period",
        live(
            "repl-ping-replica-period",
            "Seconds between two PINGs for replicas",
            |c| c.replicated.ping_seconds.to_string(),
            |c, v| {
                c.replicated.ping_seconds = number(v, 1, i64::from(i32::MAX))? as u64;
                Ok(())
            },
        ),
    ),
    live(
        "repl-timeout",
        "Seconds of silence after which a master or a replica counts as lost",
        |c| c.replicated.timeout_seconds.to_string(),
        |c, v| {
            c.replicated.timeout_seconds = number(v, 1, i64::from(i32::MAX))? as u64;
            Ok(())
        },
    ),
    also(
        "slave-read-only",
        live(
            "replica-read-only",
            "Whether a replica refuses writes of clients",
            |c| yes_or_no(c.replicated.is_read_only),
            |c, v| {
                c.replicated.is_read_only = truth(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "slave-serve-stale-data",
        live(
            "replica-serve-stale-data",
            "Whether a replica answers while it does not follow its master",
            |c| yes_or_no(c.replicated.serves_stale),
            |c, v| {
                c.replicated.serves_stale = truth(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "slaveof",
        Setting {
            is_list: true,
            ..at_start(
                "replicaof",
                "Host and port of a Redis server to replicate from",
                |c| {
                    c.replicated
                        .master
                        .as_ref()
                        .map_or_else(String::new, |(host, port)| format!("{host} {port}"))
                },
                |c, v| {
                    c.replicated.master = match v.split_whitespace().collect::<Vec<_>>()[..] {
                        [] => None,
                        [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => None,
                        [host, port] => Some((host.to_owned(), number(port, 1, 65_535)? as u16)),
                        _ => return Err("wrong number of arguments: HOST PORT".to_owned()),
                    };
                    Ok(())
                },
            )
        },
    ),
    shared(
        "requirepass",
        "Password of the default user",
        |c| c.password.clone().unwrap_or_default(),
        |c, v| {
            c.password = (!v.is_empty()).then(|| v.to_owned());
            Ok(())
        },
    ),
    Setting {
        is_list: true,
        ..live(
            "save",
            "Seconds and changes after which Redis writes a snapshot; changes nothing: every write is logged",
            |c| {
                c.save
                    .iter()
                    .map(|(after, changes)| format!("{after} {changes}"))
                    .collect::<Vec<_>>()
                    .join(" ")
            },
            |c, v| {
                let numbers: Vec<&str> = v.split_whitespace().filter(|word| *word != "\"\"").collect();
                let (pairs, rest) = numbers.as_chunks::<2>();
                let wrong = |_| "Invalid save parameters".to_owned();
                if !rest.is_empty() {
                    return Err(wrong(String::new()));
                }
                let pair =
                    |[after, changes]: &[&str; 2]| Ok((number(after, 1, LONG)?, number(changes, 0, LONG)?));
                c.save = pairs.iter().map(pair).collect::<Result<_, String>>().map_err(wrong)?;
                Ok(())
            },
        )
    },
    shared(
        "set-max-intset-entries",
        "Members up to which OBJECT ENCODING of a set of whole numbers is `intset`",
        |c| c.small.intset.to_string(),
        |c, v| {
            c.small.intset = count(v)?;
            Ok(())
        },
    ),
    shared(
        "set-max-listpack-entries",
        "Members up to which OBJECT ENCODING of another set is `listpack`",
        |c| c.small.set.count.to_string(),
        |c, v| {
            c.small.set.count = count(v)?;
            Ok(())
        },
    ),
    shared(
        "set-max-listpack-value",
        "Bytes of a member up to which it is so",
        |c| c.small.set.bytes.to_string(),
        |c, v| {
            c.small.set.bytes = memory(v, 0, i64::MAX as u64)?;
            Ok(())
        },
    ),
    also(
        "commandlog-execution-slower-than",
        live(
            "slowlog-log-slower-than",
            "SLOWLOG records commands that take at least this many microseconds; negative: none",
            |c| c.slow_micros.to_string(),
            |c, v| {
                c.slow_micros = number(v, -1, i64::MAX)?;
                Ok(())
            },
        ),
    ),
    also(
        "commandlog-slow-execution-max-len",
        live(
            "slowlog-max-len",
            "Entries that SLOWLOG keeps",
            |c| c.slow_kept.to_string(),
            |c, v| {
                c.slow_kept = number(v, 0, 1 << 20)? as usize;
                Ok(())
            },
        ),
    ),
    shared(
        "stream-node-max-entries",
        "Entries that an approximate trim of a stream (`~`) removes together; 0: 100",
        |c| c.stream_node_entries.to_string(),
        |c, v| {
            c.stream_node_entries = number(v, 0, i64::MAX)? as u64;
            Ok(())
        },
    ),
    at_start(
        "supervised",
        "Who started the server: `systemd` or `auto` tell systemd when it is ready; `no`, `upstart`: nobody is told",
        |c| match c.supervised {
            Supervised::No => "no".into(),
            Supervised::Upstart => "upstart".into(),
            Supervised::Systemd => "systemd".into(),
            Supervised::Auto => "auto".into(),
        },
        |c, v| {
            c.supervised = one_of(
                v,
                &[
                    ("upstart", Supervised::Upstart),
                    ("systemd", Supervised::Systemd),
                    ("auto", Supervised::Auto),
                    ("no", Supervised::No),
                ],
            )?;
            Ok(())
        },
    ),
    at_start(
        "tcp-backlog",
        "Connections that may wait to be accepted",
        |c| c.backlog.to_string(),
        |c, v| {
            c.backlog = number(v, 0, i64::from(i32::MAX))? as i32;
            Ok(())
        },
    ),
    live(
        "tcp-keepalive",
        "Seconds of silence before TCP keepalive probes; 0: no probes",
        |c| c.tcp_keepalive.to_string(),
        |c, v| {
            c.tcp_keepalive = number(v, 0, i64::from(i32::MAX))? as u64;
            Ok(())
        },
    ),
    live(
        "timeout",
        "Seconds after which an idle client is disconnected; 0: never",
        |c| c.timeout.to_string(),
        |c, v| {
            c.timeout = number(v, 0, i64::from(i32::MAX))? as u64;
            Ok(())
        },
    ),
    at_start(
        "tls-auth-clients",
        "Whether clients of `tls-port` need a certificate: `yes`, `no` or `optional`",
        |c| match c.tls.clients {
            TlsClients::Yes => "yes".into(),
            TlsClients::Optional => "optional".into(),
            TlsClients::No => "no".into(),
        },
        |c, v| {
            c.tls.clients = one_of(
                v,
                &[("no", TlsClients::No), ("yes", TlsClients::Yes), ("optional", TlsClients::Optional)],
            )?;
            Ok(())
        },
    ),
    at_start(
        "tls-ca-cert-file",
        "Certificates of the authorities that sign client certificates, PEM",
        |c| shown(c.tls.ca_cert.as_deref()),
        |c, v| {
            c.tls.ca_cert = optional(v);
            Ok(())
        },
    ),
    at_start(
        "tls-cert-file",
        "Certificate chain of the server, PEM",
        |c| shown(c.tls.cert.as_deref()),
        |c, v| {
            c.tls.cert = optional(v);
            Ok(())
        },
    ),
    at_start(
        "tls-key-file",
        "Private key of the server, PEM",
        |c| shown(c.tls.key.as_deref()),
        |c, v| {
            c.tls.key = optional(v);
            Ok(())
        },
    ),
    at_start(
        "tls-port",
        "Port for TLS; 0: none",
        |c| c.tls.port.to_string(),
        |c, v| {
            c.tls.port = number(v, 0, 65_535)? as u16;
            Ok(())
        },
    ),
    live(
        "tracking-table-max-keys",
        "Keys of which the server remembers who caches them (`CLIENT TRACKING`), at up to 512 bytes each; 0: no limit",
        |c| c.tracked_keys_max.to_string(),
        |c, v| {
            c.tracked_keys_max = number(v, 0, i64::MAX)? as usize;
            Ok(())
        },
    ),
    at_start(
        "unixsocket",
        "Socket in the file system to listen on, too",
        |c| shown(c.unix_socket.as_deref()),
        |c, v| {
            c.unix_socket = optional(v);
            Ok(())
        },
    ),
    at_start(
        "unixsocketperm",
        "Permissions of that socket, octal; 0: as the process makes files",
        |c| format!("{:o}", c.unix_socket_mode),
        |c, v| {
            let mode =
                u32::from_str_radix(v, 8).map_err(|_| "argument couldn't be parsed into an integer")?;
            if mode > 0o777 {
                return Err("argument must be between 0 and 777 inclusive".to_owned());
            }
            c.unix_socket_mode = mode;
            Ok(())
        },
    ),
    also(
        "zset-max-ziplist-entries",
        shared(
            "zset-max-listpack-entries",
            "Members up to which OBJECT ENCODING of a sorted set is `listpack`",
            |c| c.small.zset.count.to_string(),
            |c, v| {
                c.small.zset.count = count(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "zset-max-ziplist-value",
        shared(
            "zset-max-listpack-value",
            "Bytes of a member up to which it is so",
            |c| c.small.zset.bytes.to_string(),
            |c, v| {
                c.small.zset.bytes = memory(v, 0, i64::MAX as u64)?;
                Ok(())
            },
        ),
    ),
];

/// The name of a policy.
pub const fn sync_name(policy: SyncPolicy) -> &'static str {
    match policy {
        SyncPolicy::Always => "always",
        SyncPolicy::EverySecond => "everysec",
        SyncPolicy::No => "no",
    }
}

/// Stores a setting that has no field in [`Config`]; `None` is its default.
fn keep_as_text(config: &mut Config, name: &'static str, value: Option<&str>) {
    match value {
        Some(value) => config.noted.insert(name, value.to_owned()),
        None => config.noted.remove(name),
    };
}

fn shown(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn optional(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

fn access(text: &str) -> Result<DebugAccess, String> {
    one_of(text, &[("no", DebugAccess::No), ("yes", DebugAccess::Yes), ("local", DebugAccess::Local)])
}

const fn access_name(access: DebugAccess) -> &'static str {
    match access {
        DebugAccess::No => "no",
        DebugAccess::Local => "local",
        DebugAccess::Yes => "yes",
    }
}

fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("no file is named".to_owned()) } else { Ok(PathBuf::from(text)) }
}

fn yes_or_no(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

fn truth(text: &str) -> Result<bool, String> {
    match () {
        () if text.eq_ignore_ascii_case("yes") => Ok(true),
        () if text.eq_ignore_ascii_case("no") => Ok(false),
        () => Err("argument must be 'yes' or 'no'".to_owned()),
    }
}

fn only(text: &str, value: &str) -> Result<(), String> {
    if text.eq_ignore_ascii_case(value) {
        return Ok(());
    }
    let value = if value.is_empty() { "\"\"" } else { value };
    Err(format!("this server takes only {value} here"))
}

fn one_of<T: Copy>(text: &str, values: &[(&str, T)]) -> Result<T, String> {
    let found = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
        format!("argument(s) must be one of the following: {}", names.join(", "))
    })
}

const LONG: i64 = i64::MAX;

fn count(text: &str) -> Result<u64, String> {
    number(text, 0, LONG).map(|n| n as u64)
}

fn number(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let n: i64 = text.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
    if (min..=max).contains(&n) {
        return Ok(n);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

/// Parses a size: `1k` is 1000 bytes and `1kb` is 1024; likewise `m` and `g`.
///
/// # Errors
/// The size is malformed or out of range.
pub fn memory(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match &lower[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return Err("argument must be a memory value".to_owned()),
    };
    let bytes = digits.parse::<u64>().ok().and_then(|n| n.checked_mul(unit));
    let bytes = bytes.ok_or_else(|| "argument must be a memory value".to_owned())?;
    if (min..=max).contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

fn print_output(config: &Config) -> String {
    let one = |name: &str, limit: &OutputLimit| {
        format!("{name} {} {} {}", limit.hard, limit.soft, limit.soft_seconds)
    };
    let OutputLimits { normal, pubsub, replica } = &config.output;
    format!("{} {} {}", one("normal", normal), one("slave", replica), one("pubsub", pubsub))
}

fn set_output(config: &mut Config, text: &str) -> Result<(), String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }
    let mut output = config.output;
    for class in words.chunks_exact(4) {
        let size = |text: &str| memory(text, 0, usize::MAX as u64 / 2).map(|n| n as usize);
        let wrong =
            |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
        let limit = OutputLimit {
            hard: size(class[1]).map_err(wrong)?,
            soft: size(class[2]).map_err(wrong)?,
            soft_seconds: number(class[3], 0, i64::from(i32::MAX)).map_err(wrong)? as u64,
        };
        match class[0].to_ascii_lowercase().as_str() {
            "normal" => output.normal = limit,
            "pubsub" => output.pubsub = limit,
            "slave" | "replica" => output.replica = limit,
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        }
    }
    config.output = output;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_takes_what_it_prints_and_stands_in_order() {
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
        let mut config = Config { dir: PathBuf::from("d"), ..Config::default() };
        for setting in SETTINGS {
            let value = setting.get(&config);
            assert_eq!(setting.set(&mut config, &value), Ok(()), "{}", setting.name);
            assert_eq!(setting.get(&config), value, "{}", setting.name);
        }
    }

    #[test]
    fn limits_hold_at_their_value_and_not_one_over() {
        let mut config = Config::default();
        let mut set = |name: &str, value: &str| find(name).expect("a setting").set(&mut config, value);
        assert_eq!(set("proto-max-bulk-len", "536870912"), Ok(()));
        assert!(set("proto-max-bulk-len", "536870913").is_err());
        assert_eq!(set("proto-max-bulk-len", "1048576"), Ok(()));
        assert!(set("proto-max-bulk-len", "1048575").is_err());
        assert!(
            set("maxclients", "0").is_err()
                && set("maxmemory", "-1").is_err()
                && set("databases", "17").is_err()
        );
        assert_eq!(
            set("client-output-buffer-limit", "normal 1mb 0 0 pubsub 2k 1k 3 slave 3mb 2mb 1"),
            Ok(())
        );
        assert_eq!(config.output.pubsub, OutputLimit { hard: 2000, soft: 1000, soft_seconds: 3 });
        assert_eq!(config.output.normal.hard, 1 << 20);
        assert_eq!(config.output.replica, OutputLimit { hard: 3 << 20, soft: 2 << 20, soft_seconds: 1 });
        config.replicated.backlog_bytes = 4 << 20;
        assert_eq!(config.output_limits().replica.hard, 4 << 20);
    }
}
