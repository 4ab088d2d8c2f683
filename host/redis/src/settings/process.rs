//! The settings of files, durability, logs and diagnostics.

use super::noted::{SIGNALS, Takes};
use super::values::{LONG, number, one_of, optional, parse_bool, path, shown, sync_name, yes_or_no};
use super::{Setting, also, at_start, live, shared};
use crate::config::{LogLevel, Supervised, SyncPolicy};
use crate::rdb::Target;
use std::path::Path;

pub(super) const SETTINGS: &[Setting] = &[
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
        "With an explicit `yes`, a new database loads the append-only files of Redis in `dir`. Every write is logged in any case",
        |c| yes_or_no(c.appendonly),
        |c, v| {
            c.appendonly = parse_bool(v)?;
            Ok(())
        },
    ),
    field!(
        at_start,
        "io-threads",
        "Threads that serve clients, including the one that runs commands",
        io_threads,
        |v| number(v, 1, 256).map(|count| count as usize),
        usize::to_string
    ),
    at_start(
        "daemonize",
        "`yes`: `nokv redis` returns when the server listens, which goes on in the background",
        |c| yes_or_no(c.daemonize),
        |c, v| {
            c.daemonize = parse_bool(v)?;
            Ok(())
        },
    ),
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
            c.latency_tracking = parse_bool(v)?;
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
    at_start(
        "nokv-options",
        "TOML file with options of the database; not a setting of Redis",
        |c| c.options_file.as_deref().map_or_else(String::new, |file| file.display().to_string()),
        |c, v| {
            c.options_file = optional(v);
            Ok(())
        },
    ),
    field!(
        shared,
        "nokv-rdb-target",
        "The server that must load dumps and `DUMP` payloads: `redis` or `valkey`; not a setting of Redis",
        rdb_target,
        |v| one_of(v, &Target::NAMES),
        |target: &Target| target.name().to_owned()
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
    Setting {
        is_list: true,
        ..live(
            "save",
            "Seconds and changes after which Redis writes a dump; NoKV logs every write, and renames an outdated dump",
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
    Setting {
        is_list: true,
        ..field!(
            live,
            "shutdown-on-sigterm",
            "Options of SHUTDOWN that apply to SIGTERM and SIGINT: `save`, `now`, `force`",
            shutdown_on_sigterm,
            |v| Takes::Some(SIGNALS).read(v),
            String::clone
        )
    },
    field!(
        live,
        "shutdown-timeout",
        "Seconds for which a shutdown waits for replicas to catch up",
        shutdown_seconds,
        |v| number(v, 0, i64::from(i32::MAX)).map(|seconds| seconds as u64),
        u64::to_string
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
];
