//! Administrative commands: persistence, shutdown, `MONITOR` and `CLUSTER`.
//!
//! Every acknowledged write is in the WAL. `SAVE` and `BGSAVE` sync it regardless of `appendfsync`, and
//! export an RDB file.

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
        summary: "Syncs the log and exports an RDB file, blocking only the caller.",
        ..SERVER
    },
    Command {
        name: "bgsave",
        flags: ADMIN,
        handler: save::bgsave,
        summary: "Syncs the log and exports an RDB file in the background.",
        usage: "[SCHEDULE]",
        ..SERVER
    },
    Command {
        name: "bgrewriteaof",
        arity: 1,
        flags: ADMIN.and(Flags::KEYLESS),
        handler: |call| Ok(crate::server::background::erasure::bgrewriteaof(call)),
        summary: "Starts erasing deleted data from the files; does nothing on a gateway.",
        ..SERVER
    },
    Command {
        name: "lastsave",
        arity: 1,
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST).and(Flags::KEYLESS),
        handler: lastsave,
        summary: "Reports when the last RDB export was made, or else when the server started.",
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
        handler: crate::server::shutdown::shutdown,
        summary: "Stops the server cleanly.",
        usage: "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        ..SERVER
    },
    Command {
        name: "monitor",
        arity: 1,
        flags: ADMIN.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS),
        handler: monitor,
        summary: "Streams the commands that this server runs to this connection.",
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
        summary: "Shows NoKV's version and the Redis version that it follows.",
        usage: "[VERSION version]",
        ..SERVER
    },
    Command {
        name: "module",
        arity: -2,
        flags: SERVER.flags.and(Flags::KEYLESS),
        since: "4.0.0",
        summary: "Groups the subcommands for modules, which NoKV cannot load.",
        subcommands: &[
            Command {
                name: "list",
                arity: 2,
                flags: ADMIN.and(Flags::KEYLESS),
                handler: |_| Ok(Reply::Array(Vec::new())),
                since: "4.0.0",
                summary: "Always answers an empty list.",
                ..SERVER
            },
            HELP,
        ],
        ..SERVER
    },
    Command { since: "3.0.0", ..cluster("readonly", 1, "Has no effect: every gateway serves reads.", "") },
    cluster("readwrite", 1, "Has no effect: every gateway serves writes.", ""),
    cluster("asking", 1, "Has no effect: gateways never redirect.", ""),
    Command {
        name: "cluster",
        arity: -2,
        flags: Flags::KEYLESS,
        group: "cluster",
        since: "3.0.0",
        summary: "Groups the subcommands that present gateways to Redis Cluster clients.",
        subcommands: &[
            cluster("addslots", -3, "Always fails: the cluster places its own data.", "slot [slot ...]"),
            Command {
                flags: SCANS_SLOT,
                ..cluster("countkeysinslot", 3, "Counts the keys that hash to a slot, by scanning.", "slot")
            },
            cluster("forget", 3, "Always fails: nodes are managed with nokv cluster.", "node-id"),
            Command {
                flags: SCANS_SLOT,
                ..cluster("getkeysinslot", 4, "Lists keys that hash to a slot, by scanning.", "slot count")
            },
            cluster(
                "info",
                2,
                "Reports whether this gateway reaches the cluster, with slot and node counts.",
                "",
            ),
            cluster("keyslot", 3, "Computes which slot Redis Cluster would give a key.", "key"),
            cluster("links", 2, "Always answers an empty list.", ""),
            cluster(
                "meet",
                -4,
                "Always fails: nodes are managed with nokv cluster.",
                "ip port [cluster-bus-port]",
            ),
            cluster("myid", 2, "Reports this gateway's node ID.", ""),
            cluster("myshardid", 2, "Reports the shard ID that all gateways share.", ""),
            cluster("nodes", 2, "Describes the gateways, one on each line.", ""),
            cluster(
                "replicas",
                3,
                "Describes the gateways that are presented as a node's replicas.",
                "node-id",
            ),
            Command {
                flags: ADMIN.and(Flags::KEYLESS),
                ..cluster("reset", -2, "Always fails: nodes are managed with nokv cluster.", "[HARD | SOFT]")
            },
            cluster("shards", 2, "Presents the gateways as one shard that has all slots.", ""),
            cluster("slots", 2, "Maps all slots to this gateway, with the others as replicas.", ""),
            HELP,
        ],
        ..Command::NEW
    },
];

fn lastsave(call: &mut Call<'_>) -> Answer<Reply> {
    let saved = call.state.persistence.saver.at_unix;
    let started = (call.keys.wall_time(call.keys.now()) / 1000)
        .saturating_sub(call.state.diagnostics.started.elapsed().as_secs());
    Ok(Reply::count(if saved == 0 { started } else { saved }))
}

fn monitor(call: &mut Call<'_>) -> Answer<Reply> {
    if call.in_exec {
        return Err(Fail::of("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    let mut client = call.client.borrow_mut();
    if !std::mem::replace(&mut client.subscribed.is_monitor, true) {
        call.state.clients.monitors += 1;
    }
    Ok(Reply::Ok)
}
