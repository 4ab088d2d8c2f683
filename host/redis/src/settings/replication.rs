//! The settings of replication, and of what Cluster and Sentinel clients are told.

use super::values::{memory, number, only, parse_bool, show_bool, text, yes_or_no};
use super::{Setting, also, at_start, live, shared};
use crate::config::CLUSTER_ENABLED;

pub(super) const SETTINGS: &[Setting] = &[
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
    at_start(
        CLUSTER_ENABLED,
        "Only `no`. If it is set, a gateway looks like a standalone server",
        |_| "no".into(),
        |c, v| only(v, "no").map(|()| c.hides_cluster = true),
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
    also(
        "min-slaves-max-lag",
        live(
            "min-replicas-max-lag",
            "Seconds since a replica was last heard of, for `min-replicas-to-write`; 0 turns that off",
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
    shared(
        "nokv-sentinel-master",
        "The name of the master that clients configured for Sentinel ask for; not a setting of Redis",
        |c| c.sentinel_master_name.clone(),
        |c, v| {
            if v.is_empty() || !v.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("the name must be one word".to_owned());
            }
            v.clone_into(&mut c.sentinel_master_name);
            Ok(())
        },
    ),
    field!(
        shared,
        "nokv-skip-unsupported",
        "`yes`: keys of unsupported types in `dump.rdb` or from a master are skipped and logged; not a setting of Redis",
        skips_unsupported,
        parse_bool,
        show_bool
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
            c.replicated.backlog_seconds = number(v, 0, i64::MAX)? as u64;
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
        "slave-announce-ip",
        field!(
            live,
            "replica-announce-ip",
            "The host under which the master lists this replica",
            replicated.announced_host,
            text,
            String::clone
        ),
    ),
    also(
        "slave-announce-port",
        field!(
            live,
            "replica-announce-port",
            "The port under which the master lists this replica; 0 for its own",
            replicated.announced_port,
            |v| number(v, 0, 65_535).map(|port| port as u16),
            u16::to_string
        ),
    ),
    field!(
        live,
        "replica-announced",
        "Whether Sentinel lists this replica to clients",
        replicated.is_announced,
        parse_bool,
        show_bool
    ),
    also(
        "slave-priority",
        field!(
            live,
            "replica-priority",
            "Sentinel promotes the replica with the lowest number, and never one with 0; a gateway reports 0",
            replicated.priority,
            |v| number(v, 0, i64::from(i32::MAX)).map(|priority| priority as u32),
            u32::to_string
        ),
    ),
    also(
        "slave-read-only",
        live(
            "replica-read-only",
            "Whether a replica refuses writes of clients",
            |c| yes_or_no(c.replicated.is_read_only),
            |c, v| {
                c.replicated.is_read_only = parse_bool(v)?;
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
                c.replicated.serves_stale = parse_bool(v)?;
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
                        [host, port] => Some((host.to_owned(), number(port, 0, 65_535)? as u16)),
                        _ => return Err("wrong number of arguments: HOST PORT".to_owned()),
                    };
                    Ok(())
                },
            )
        },
    ),
];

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
