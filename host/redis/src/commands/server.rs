//! Administrative commands: persistence, shutdown, `MONITOR` and `CLUSTER`.
//!
//! Every acknowledged write is in the WAL. `SAVE` and `BGSAVE` sync it regardless of `appendfsync`, and
//! export an RDB file.

use super::args::is;
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply, connection};
use crate::rdb::save;

const SERVER: Command = Command { group: "server", ..Command::NEW };
const ADMIN: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT);
const SCANS_SLOT: Flags = Flags::LOADING.and(Flags::STALE).and(Flags::SCANS_KEYS);

const fn cluster(name: &'static str, arity: i32, summary: &'static str, usage: &'static str) -> Command {
    Command {
        name,
        arity,
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
        handler: super::topology::command,
        group: "cluster",
        since: "3.0.0",
        summary,
        usage,
        ..Command::NEW
    }
}

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "save",
        arity: 1,
        flags: ADMIN.and(Flags::NO_MULTI),
        handler: save::save,
        summary: "Writes all keys to `dbfilename`, and answers when they are there.",
        ..SERVER
    },
    Command {
        name: "bgsave",
        flags: ADMIN,
        handler: save::bgsave,
        summary: "Writes all keys to `dbfilename` in the background.",
        usage: "[SCHEDULE]",
        ..SERVER
    },
    Command {
        name: "bgrewriteaof",
        arity: 1,
        flags: ADMIN.and(Flags::KEYLESS),
        handler: |call| Ok(crate::server::erasure::bgrewriteaof(call)),
        summary: "Removes deleted and overwritten data from the database's files, in the background.",
        ..SERVER
    },
    Command {
        name: "lastsave",
        arity: 1,
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST).and(Flags::KEYLESS),
        handler: lastsave,
        summary: "Returns the Unix timestamp of the last successful save.",
        ..SERVER
    },
    Command {
        name: "shutdown",
        flags: ADMIN
            .and(Flags::NO_MULTI)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::KEYLESS),
        handler: shutdown,
        summary: "Makes everything durable and shuts down the server.",
        usage: "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        ..SERVER
    },
    Command {
        name: "monitor",
        arity: 1,
        flags: ADMIN.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS),
        handler: monitor,
        summary: "Listens for all requests received by the server in real-time.",
        ..SERVER
    },
    Command {
        name: "lolwut",
        flags: Flags::READ.and(Flags::FAST).and(Flags::KEYLESS),
        handler: |_| {
            Ok(Reply::Verbatim(
                "txt",
                format!(
                    "NoKV ver. {}, Redis ver. {}\n",
                    env!("CARGO_PKG_VERSION"),
                    connection::REDIS_VERSION
                ),
            ))
        },
        since: "5.0.0",
        summary: "Displays computer art and the server version.",
        usage: "[VERSION version]",
        ..SERVER
    },
    Command {
        name: "module",
        arity: -2,
        flags: SERVER.flags.and(Flags::KEYLESS),
        since: "4.0.0",
        summary: "A container for module commands.",
        subcommands: &[
            Command {
                name: "list",
                arity: 2,
                flags: ADMIN.and(Flags::KEYLESS),
                handler: |_| Ok(Reply::Array(Vec::new())),
                since: "4.0.0",
                summary: "Returns all loaded modules.",
                ..SERVER
            },
            HELP,
        ],
        ..SERVER
    },
    Command {
        since: "3.0.0",
        ..cluster("readonly", 1, "Enables read-only queries on a cluster replica node.", "")
    },
    cluster("readwrite", 1, "Enables read-write queries on a cluster replica node.", ""),
    cluster("asking", 1, "Signals that a cluster client is following an -ASK redirect.", ""),
    Command {
        name: "cluster",
        arity: -2,
        flags: Flags::KEYLESS,
        group: "cluster",
        since: "3.0.0",
        summary: "A container for cluster commands.",
        subcommands: &[
            cluster("addslots", -3, "Assigns new hash slots to a node.", "slot [slot ...]"),
            Command {
                flags: SCANS_SLOT,
                ..cluster("countkeysinslot", 3, "Returns the number of keys in a hash slot.", "slot")
            },
            cluster("forget", 3, "Removes a node from the nodes table.", "node-id"),
            Command {
                flags: SCANS_SLOT,
                ..cluster("getkeysinslot", 4, "Returns the key names in a hash slot.", "slot count")
            },
            cluster("info", 2, "Returns information about the state of a node.", ""),
            cluster("keyslot", 3, "Returns the hash slot for a key.", "key"),
            cluster("links", 2, "Returns a list of all TCP links to and from peer nodes.", ""),
            cluster(
                "meet",
                -4,
                "Forces a node to handshake with another node.",
                "ip port [cluster-bus-port]",
            ),
            cluster("myid", 2, "Returns the ID of a node.", ""),
            cluster("myshardid", 2, "Returns the shard ID of a node.", ""),
            cluster("nodes", 2, "Returns the cluster configuration for a node.", ""),
            cluster("replicas", 3, "Lists the replica nodes of a master node.", "node-id"),
            Command {
                flags: ADMIN.and(Flags::KEYLESS),
                ..cluster("reset", -2, "Resets a node.", "[HARD | SOFT]")
            },
            cluster("shards", 2, "Returns the mapping of cluster slots to shards.", ""),
            cluster("slots", 2, "Returns the mapping of cluster slots to nodes.", ""),
            HELP,
        ],
        ..Command::NEW
    },
];

fn lastsave(call: &mut Call<'_>) -> Answer<Reply> {
    let saved = call.state.saver.at_unix;
    let started =
        (call.keys.wall_time(call.keys.now()) / 1000).saturating_sub(call.state.started.elapsed().as_secs());
    Ok(Reply::count(if saved == 0 { started } else { saved }))
}

fn shutdown(call: &mut Call<'_>) -> Answer<Reply> {
    let mut aborts = false;
    for word in &call.args[1..] {
        if is(word, "abort") && call.args.len() == 2 {
            aborts = true;
        } else if !["nosave", "save", "now", "force"].iter().any(|known| is(word, known)) {
            return Err(Fail::SYNTAX);
        }
    }
    let has = |name| call.args[1..].iter().any(|word| is(word, name));
    if has("save") && has("nosave") {
        return Err(Fail::SYNTAX);
    }
    if aborts {
        return Err(Fail::of("ERR No shutdown in progress."));
    }
    call.state.shutdown = true;
    Ok(Reply::None)
}

fn monitor(call: &mut Call<'_>) -> Answer<Reply> {
    if call.in_exec {
        return Err(Fail::of("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let mut client = call.client.borrow_mut();
    if !std::mem::replace(&mut client.is_monitor, true) {
        call.state.monitors += 1;
    }
    Ok(Reply::Ok)
}
