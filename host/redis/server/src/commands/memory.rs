//! The `MEMORY` command. Data lives on disk, so a key's memory usage is an estimate of its stored size.

use nokv_core::formats::redis::{Kind, SPACES};
use nokv_db::internal::PROCESS_MEMORY;
use nokv_redis_data::commands::databases::counted;

use super::args::{integer, is};
use super::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply};
use crate::store::backend::Table;

const SUB: Command = Command { group: "server", since: "4.0.0", ..Command::NEW };
/// Approximate storage overhead per entry: sequence number, lengths and index.
const ENTRY_OVERHEAD: u64 = 32;
/// The default `SAMPLES` of `MEMORY USAGE`.
const SAMPLES: u64 = 5;

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "memory",
    arity: -2,
    flags: Flags::KEYLESS,
    since: "4.0.0",
    group: "server",
    summary: "Groups the subcommands that report memory use and stored sizes.",
    subcommands: &[
        Command {
            name: "doctor",
            arity: 2,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |_| {
                Ok(Reply::Verbatim(
                    "txt",
                    "Data lives on disk; nokv stats shows what the caches take. Nothing is wrong here.\n"
                        .to_owned(),
                ))
            },
            summary: "Answers a fixed note that data is on disk; it analyzes nothing.",
            ..SUB
        },
        Command {
            name: "malloc-stats",
            arity: 2,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |_| {
                Ok(Reply::Verbatim("txt", "Stats not supported for the current allocator".to_owned()))
            },
            summary: "Answers a fixed note that allocator statistics are unavailable.",
            ..SUB
        },
        Command {
            name: "purge",
            arity: 2,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |_| {
                PROCESS_MEMORY.get().inspect(|memory| (memory.release)());
                Ok(Reply::Ok)
            },
            summary: "Gives unused heap memory back to the operating system, where possible.",
            ..SUB
        },
        Command {
            name: "stats",
            arity: 2,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: stats,
            summary: "Breaks down the process's memory, and reports the data's size on disk.",
            ..SUB
        },
        Command {
            name: "usage",
            arity: -3,
            flags: Flags::READ.and(Flags::NO_TOUCH),
            keys: Keys::Range { first: 2, last: 2, step: 1 },
            handler: usage,
            summary: "Estimates a key's stored size in bytes, rather than its use of RAM.",
            usage: "key [SAMPLES count]",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

/// The fields that are always 0, because they measure structures of Redis and its allocator that NoKV does
/// not have.
const ABSENT: &[&str] = &[
    "clients.slaves",
    "cluster.links",
    "aof.buffer",
    "replica.fullsync.buffer",
    "clients.normal.shared",
    "overhead.db.hashtable.lut",
    "overhead.db.hashtable.rehashing",
    "db.dict.rehashing.count",
    "allocator.muzzy",
    "allocator-fragmentation.bytes",
    "rss-overhead.bytes",
];

fn stats(call: &mut Call<'_>) -> Answer<Reply> {
    let (sizes, usage) = super::info::memory::measure(call);
    let fragmentation = usage.fragmentation.unwrap_or_default();
    let bytes = [
        ("peak.allocated", sizes.peak),
        ("total.allocated", sizes.used),
        ("startup.allocated", usage.at_start),
        ("clients.normal", usage.clients),
        ("clients.normal.unshared", usage.clients),
        ("lua.caches", usage.scripts_texts as u64),
        ("functions.caches", usage.functions_texts as u64),
        ("script.VMs", usage.all_vms as u64),
        ("overhead.total", usage.overhead),
        ("allocator.allocated", sizes.used),
        ("allocator.active", sizes.used),
        ("allocator.resident", sizes.resident.unwrap_or(0)),
    ];
    let ratios = [
        ("dataset.percentage", usage.dataset_share * 100.0),
        ("peak.percentage", usage.of_peak * 100.0),
        ("allocator-rss.ratio", fragmentation.ratio),
        ("fragmentation", fragmentation.ratio),
    ];

    let mut pairs = Vec::from(bytes.map(|(name, bytes)| (Reply::Text(name), Reply::count(bytes))));
    pairs.extend(
        ["allocator-rss.bytes", "fragmentation.bytes"]
            .map(|name| (Reply::Text(name), Reply::Int(fragmentation.bytes))),
    );
    // Two decimals, as in `INFO`.
    pairs.extend(
        ratios.map(|(name, ratio)| (Reply::Text(name), Reply::Double((ratio * 100.0).round() / 100.0))),
    );
    pairs.extend(ABSENT.iter().map(|name| (Reply::Text(name), Reply::Int(0))));
    pairs.extend(
        ["allocator-fragmentation.ratio", "rss-overhead.ratio"]
            .map(|name| (Reply::Text(name), Reply::Double(1.0))),
    );

    let mut keys = 0;
    for db in 0..SPACES as u8 {
        let count = match call.state.remote_statistics() {
            Some(remote) => remote.keys[usize::from(call.keys.space(db))].keys,
            None => counted(call.keys, db)?.unwrap_or(0),
        };
        if count > 0 {
            let tables = ["overhead.hashtable.main", "overhead.hashtable.expires"];
            let tables = tables.map(|name| (Reply::Text(name), Reply::Int(0)));
            pairs.push((Reply::bulk(format!("db.{db}")), Reply::Map(tables.into())));
        }
        keys += count;
    }

    let space = call.keys.txn().backend().space();
    let dataset = space.disk.unwrap_or(0);
    let backlog = call.state.replication.backlog.as_ref();
    let backlog = backlog.map_or(0, |backlog| call.state.replication.offset.saturating_sub(backlog.start()));
    let own = [
        ("replication.backlog", backlog),
        ("keys.count", keys),
        ("keys.bytes-per-key", dataset.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", dataset),
        ("engine.bytes", space.memory.unwrap_or(0)),
    ];
    pairs.extend(own.map(|(name, value)| (Reply::Text(name), Reply::count(value))));
    Ok(Reply::Map(pairs))
}

fn usage(call: &mut Call<'_>) -> Answer<Reply> {
    let samples = match &call.args[3..] {
        [] => SAMPLES,
        [word, count] if is(word, "samples") => match u64::try_from(integer(count)?) {
            Ok(0) => u64::MAX,
            Ok(count) => count,
            Err(_) => return Err(Fail::SYNTAX),
        },
        _ => return Err(Fail::SYNTAX),
    };

    let key = call.args[2];
    let Some(found) = call.keys.find_metadata(call.db, key)? else { return Ok(Reply::Nil) };
    let own = key.len() as u64 + found.value_len().unwrap_or(found.value.len() as u64) + ENTRY_OVERHEAD;
    if found.value_len().is_some() {
        return Ok(Reply::count(own));
    }

    let collection = call.keys.collection_of(call.db, key, &found)?;
    if collection.is_packed() {
        return Ok(Reply::count(own));
    }

    let (lower, upper) = collection.bounds(Table::Elements);
    let mut cursor = call.keys.txn().scan(Table::Elements, &lower, Some(&upper), false)?;
    let mut seen = 0u64;
    let mut bytes = 0u64;
    while seen < samples && cursor.advance()? {
        seen += 1;
        bytes += cursor.key().len() as u64 + cursor.entry()?.value.len() as u64 + ENTRY_OVERHEAD;
    }

    // A sorted set stores each member twice: by name and by score.
    let times = if found.kind == Kind::SortedSet { 2 } else { 1 };
    let mean = bytes.checked_div(seen).unwrap_or(0);
    Ok(Reply::count(own.saturating_add(mean.saturating_mul(collection.head.count).saturating_mul(times))))
}
