//! The settings of listeners, connections and their limits.

use super::values::{memory, number, optional, parse_memory, print_output, set_output, shown, within};
use super::{Setting, also, at_start, live, shared};
use crate::resp::request::Limits;

pub(super) const SETTINGS: &[Setting] = &[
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
        "maxclients",
        "Maximum number of connections",
        |c| c.clients_max.to_string(),
        |c, v| {
            c.clients_max = number(v, 1, i64::from(u32::MAX))? as usize;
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
            } else {
                let bytes = parse_memory(v).ok_or("argument must be a memory or percent value")?;
                c.clients_bytes_max = within(bytes, 0, usize::MAX as u64 / 2)? as usize;
                c.clients_percent = None;
            }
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
    shared(
        "proto-max-bulk-len",
        "Maximum bytes of an argument, up to 512 MiB",
        |c| c.bulk_bytes_max.to_string(),
        |c, v| {
            c.bulk_bytes_max = memory(v, 1 << 20, Limits::USUAL.bulk_bytes_max as u64)? as usize;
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
];
