//! `OBJECT`: reports the encoding that Redis would use with the same settings. Actual storage does not depend
//! on it.

use crate::commands::args::parse_integer;
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply, unknown_subcommand};
use crate::encodings::{Encodings, Small};
use crate::store::keyspace::Found;
use crate::store::uses::Noted;
use nokv_core::formats::redis::{Head, Kind};

const ONE_KEY: Keys = Keys::Range { first: 2, last: 2, step: 1 };

/// The command.
pub const COMMANDS: &[Command] = &[Command {
    name: "object",
    arity: -2,
    flags: Flags::NO_TOUCH.and(Flags::KEYLESS),
    handler: unknown_subcommand,
    since: "2.2.3",
    summary: "Groups the subcommands that inspect a key's metadata.",
    subcommands: &[
        Command {
            name: "encoding",
            arity: 3,
            flags: Flags::READ.and(Flags::NO_TOUCH).and(Flags::LOCAL),
            keys: ONE_KEY,
            handler: encoding,
            since: "2.2.3",
            summary: "Estimates the encoding that Redis would choose; storage does not depend on it.",
            usage: "key",
            ..Command::NEW
        },
        Command {
            name: "freq",
            arity: 3,
            flags: Flags::READ.and(Flags::NO_TOUCH).and(Flags::LOCAL),
            keys: ONE_KEY,
            handler: freq,
            since: "4.0.0",
            summary: "Reads a key's usage counter under an LFU eviction policy.",
            usage: "key",
            ..Command::NEW
        },
        Command {
            name: "help",
            arity: 2,
            flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
            handler: help,
            since: "6.2.0",
            summary: "Lists the subcommands with their syntax.",
            ..Command::NEW
        },
        Command {
            name: "idletime",
            arity: 3,
            flags: Flags::READ.and(Flags::NO_TOUCH).and(Flags::LOCAL),
            keys: ONE_KEY,
            handler: idletime,
            since: "2.2.3",
            summary: "Reports a key's idle seconds, if the eviction policy tracks them.",
            usage: "key",
            ..Command::NEW
        },
        Command {
            name: "refcount",
            arity: 3,
            flags: Flags::READ.and(Flags::NO_TOUCH).and(Flags::LOCAL),
            keys: ONE_KEY,
            handler: refcount,
            since: "2.2.3",
            summary: "Answers 1, or 2147483647 for a small integer that Redis would share.",
            usage: "key",
            ..Command::NEW
        },
    ],
    ..Command::NEW
}];

/// Maximum length of an `embstr` string.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Approximate overhead of a listpack element.
const LIST_ELEMENT_BYTES: u64 = 3;
/// Redis shares one object among all keys for each integer below this bound.
const SHARED_INTEGERS: i64 = 10_000;

/// The encoding that Redis would have chosen for a value, by its settings.
///
/// # Errors
/// The stored head is damaged.
pub fn encoding_of(found: &Found, limits: &Encodings) -> Answer<&'static str> {
    if found.kind == Kind::String {
        return Ok(if parse_integer(&found.value).is_some() {
            "int"
        } else if found.value.len() <= EMBEDDED_BYTES_MAX && !found.is_unread() {
            "embstr"
        } else {
            "raw"
        });
    }
    if matches!(found.kind, Kind::Bloom | Kind::Json) {
        return Ok("raw");
    }

    let head = Head::decode(&found.value)?;
    let is = |small: &Small| head.count <= small.count && u64::from(head.longest) <= small.bytes;
    Ok(match found.kind {
        Kind::Set if !head.has(Head::NOT_INTEGERS) && head.count <= limits.intset => "intset",
        Kind::Set if !is(&limits.set) => "hashtable",
        Kind::Hash if !is(&limits.hash) => "hashtable",
        Kind::Hash if head.has(Head::EXPIRING_FIELDS) => "listpackex",
        Kind::SortedSet if !is(&limits.zset) => "skiplist",
        Kind::List if !is_small_list(&head, limits.list) => "quicklist",
        Kind::Stream => "stream",
        _ => "listpack",
    })
}

/// Returns whether a list fits a listpack. `limit` is a count or, if negative, a size from 4 KiB (-1) to 64
/// KiB (-5).
fn is_small_list(head: &Head, limit: i64) -> bool {
    let bytes = head.count.saturating_mul(u64::from(head.longest) + LIST_ELEMENT_BYTES);
    match u64::try_from(limit) {
        Ok(count) => head.count <= count.max(1) && bytes <= 8 << 10,
        Err(_) => bytes <= 4096 << (limit.unsigned_abs().clamp(1, 5) - 1),
    }
}

/// Looks up the key. As in Redis, this counts a hit or a miss, but emits no `keymiss` event.
fn found(call: &mut Call<'_>) -> Answer<Option<Found>> {
    let found = call.keys.find_metadata(call.db, call.args[2])?;
    call.count_lookup(found.is_some());
    Ok(found)
}

/// Returns whether the value is a string modified in place, which Redis keeps as `raw`.
fn is_in_place(call: &Call<'_>, found: &Found) -> bool {
    found.kind == Kind::String && call.keys.is_in_place(call.db, call.args[2], &found.value)
}

fn encoding(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(match found(call)? {
        Some(found) if is_in_place(call, &found) => Reply::Text("raw"),
        Some(found) => Reply::Text(encoding_of(&found, &call.session.settings.small)?),
        None => Reply::Nil,
    })
}

fn refcount(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(found(call)?.map_or(Reply::Nil, |found| {
        let is_packed = found.kind == Kind::String && !is_in_place(call, &found);
        let number = if is_packed { parse_integer(&found.value) } else { None };
        // Redis does not share integers under LRU or LFU eviction, because each key needs its own statistics.
        let eviction = &call.session.settings.eviction;
        let is_apart = eviction.bytes_max != 0 && eviction.noted() != Noted::Nothing;
        let is_shared = !is_apart && number.is_some_and(|number| (0..SHARED_INTEGERS).contains(&number));
        Reply::Int(if is_shared { i64::from(i32::MAX) } else { 1 })
    }))
}

fn idletime(call: &mut Call<'_>) -> Answer<Reply> {
    if found(call)?.is_none() {
        return Ok(Reply::Nil);
    }
    if call.session.settings.eviction.policy.is_lfu() {
        return Err(Fail::of(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
             policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    let space = call.keys.space(call.db);
    let now = call.keys.now();
    Ok(Reply::count(call.keys.uses().idle_seconds(space, call.args[2], now)))
}

fn freq(call: &mut Call<'_>) -> Answer<Reply> {
    if found(call)?.is_none() {
        return Ok(Reply::Nil);
    }
    let space = call.keys.space(call.db);
    let now = call.keys.now();
    let counter = call.keys.uses().counter_of(space, call.args[2], now);
    counter.map(|counter| Reply::Int(i64::from(counter))).ok_or(Fail::of(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust.",
    ))
}

fn help(_: &mut Call<'_>) -> Answer<Reply> {
    Ok(crate::commands::help_of("object"))
}
