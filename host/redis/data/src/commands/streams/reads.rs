//! `XREAD` and `XREADGROUP`.

use std::collections::BTreeSet;

use super::STREAM;
use super::effects;
use super::effects::words;
use super::ids;
use super::ids::{no_group, option};
use crate::commands::args::{integer, is};
use crate::commands::collections::{read, takes_pairs};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Collection;
use crate::types::stream::groups::{self, Consumer, Group, Walk};
use crate::types::stream::{self, Entries, Id};
use nokv_core::formats::redis::Kind;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "xread",
        arity: -4,
        flags: Flags::READ.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        keys: Keys::Streams,
        handler: xread,
        summary: "Reads the stream entries after given IDs, and can wait for new ones.",
        usage: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        ..STREAM
    },
    Command {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        keys: Keys::Streams,
        handler: xreadgroup,
        summary: "Delivers a group's next entries to a consumer, or repeats its pending ones.",
        usage: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key \
                [key ...] id [id ...]",
        ..STREAM
    },
];

fn unbalanced(in_group: bool) -> Fail {
    let (name, id) = if in_group { ("xreadgroup", "an ID or '>'") } else { ("xread", "an ID, '+', or '$'") };
    Fail::text(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key {id} must be specified."
    ))
}

fn needs_group(option: &str) -> Fail {
    Fail::text(format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."))
}

fn meaningless_in_group(id: &str) -> Fail {
    Fail::text(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
    ))
}

const NEW_ALONE: Fail = Fail::of(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
);

/// The parsed arguments.
struct Request<'a, 'b> {
    /// The `BLOCK` timeout in seconds; 0 means no timeout.
    wait: Option<f64>,
    count: u64,
    /// `GROUP`: the group name and the consumer name.
    group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`: delivered entries do not become pending.
    is_done: bool,
    /// `CLAIM`: pending entries that have been idle for this many milliseconds are delivered before new ones.
    claim: Option<u64>,
    streams: &'b [&'a [u8]],
    ids: &'b [&'a [u8]],
}

/// Parses the `BLOCK` timeout, given in milliseconds, and returns it in seconds.
fn wait(arg: &[u8]) -> Answer<f64> {
    let ms = integer(arg).map_err(|_| Fail::of("ERR timeout is not an integer or out of range"))?;
    if ms < 0 {
        return Err(Fail::of("ERR timeout is negative"));
    }
    if ms > i64::MAX / 2 {
        return Err(Fail::of("ERR timeout is out of range"));
    }
    Ok(ms as f64 / 1000.0)
}

impl<'a, 'b> Request<'a, 'b> {
    fn read(mut args: &'b [&'a [u8]], in_group: bool) -> Answer<Self> {
        let mut of =
            Self { wait: None, count: 0, group: None, is_done: false, claim: None, streams: &[], ids: &[] };

        loop {
            args = match args {
                [word, rest @ ..] if is(word, "streams") && !rest.is_empty() => {
                    if rest.len() % 2 == 1 {
                        return Err(unbalanced(in_group));
                    }
                    (of.streams, of.ids) = rest.split_at(rest.len() / 2);
                    break;
                }
                [word, group, consumer, rest @ ..] if is(word, "group") => {
                    if !in_group {
                        return Err(needs_group("GROUP"));
                    }
                    of.group = Some((group, consumer));
                    rest
                }
                [word, rest @ ..] if is(word, "noack") => {
                    if !in_group {
                        return Err(needs_group("NOACK"));
                    }
                    of.is_done = true;
                    rest
                }
                [word, idle, rest @ ..] if is(word, "claim") => {
                    if !in_group {
                        return Err(needs_group("CLAIM"));
                    }
                    let idle = integer(idle)
                        .map_err(|_| Fail::of("ERR min-idle-time is not an integer or out of range"))?;
                    let idle = u64::try_from(idle)
                        .map_err(|_| Fail::of("ERR min-idle-time must be a positive integer"))?;
                    of.claim = Some(idle);
                    rest
                }
                _ => {
                    if let Some((ms, rest)) = option(args, "block") {
                        of.wait = Some(wait(ms)?);
                        rest
                    } else {
                        let (count, rest) = option(args, "count").ok_or(Fail::SYNTAX)?;
                        of.count = ids::count(count)?;
                        rest
                    }
                }
            };
        }

        if in_group && of.group.is_none() {
            return Err(Fail::of("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(of)
    }
}

/// Builds the per-stream reply: a map in RESP3, an array of pairs in RESP2.
fn reply(call: &Call<'_>, found: Vec<(&[u8], Vec<Reply>)>) -> Reply {
    let pairs = found.into_iter().map(|(key, entries)| (Reply::bulk(key), Reply::Array(entries)));
    if takes_pairs(call) {
        return Reply::Map(pairs.collect());
    }
    Reply::Array(pairs.map(|(key, entries)| Reply::Array(vec![key, entries])).collect())
}

fn xread(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let request = Request::read(&args[1..], false)?;

    let mut streams = Vec::new();
    for (key, id) in request.streams.iter().zip(request.ids) {
        let of = read(call, key, Kind::Stream)?;
        // Redis looks each stream up twice.
        call.count_lookup(of.is_some());
        let after = match *id {
            b"$" => of.as_ref().map_or(Id::MIN, |of| of.stream.last),
            b"+" => of.as_ref().map_or(Ok(Id::MIN), |of| before_last_entry(call, of))?,
            b">" => return Err(NEW_ALONE),
            id => ids::id(id)?,
        };
        streams.push((*key, of, after));
    }

    let mut found = Vec::new();
    for (key, of, after) in &streams {
        if let (Some(of), Some(first)) = (of, after.next()) {
            let mut walk = Entries::of(call.keys, of, (first, Id::MAX), false)?;
            let entries = ids::entries_within(&mut walk, request.count, call.keys.budget())?;
            if !entries.is_empty() {
                found.push((*key, entries));
            }
        }
    }
    if !found.is_empty() {
        return Ok(reply(call, found));
    }

    let Some(seconds) = request.wait else { return Ok(Reply::NilArray) };
    // Resolve `$` now, so that the rerun sees the entries added while the client was blocked.
    let after: Vec<Vec<u8>> =
        streams.iter().map(|(_, _, id)| format!("{}-{}", id.ms, id.seq).into_bytes()).collect();
    let mut again = args[..args.len() - after.len()].to_vec();
    again.extend(after.iter().map(Vec::as_slice));
    Ok(call.wait_as(&again, request.streams, seconds, Reply::NilArray))
}

/// The ID just before the last entry, so that reading after it returns only that entry.
fn before_last_entry(call: &mut Call<'_>, of: &Collection<'_>) -> Answer<Id> {
    let last = Entries::of(call.keys, of, (Id::MIN, Id::MAX), true)?.next()?;
    Ok(last.and_then(Id::previous).unwrap_or(of.stream.last))
}

fn xreadgroup(call: &mut Call<'_>) -> Answer<Reply> {
    let request = Request::read(&call.args[1..], true)?;
    let Some((group, consumer)) = request.group else { return Err(Fail::SYNTAX) };

    let mut streams = Vec::new();
    for (key, id) in request.streams.iter().zip(request.ids) {
        let of = read(call, key, Kind::Stream)?;
        // Redis looks each stream up twice.
        call.count_lookup(of.is_some());
        let found = match &of {
            Some(of) => groups::find(call.keys, of, group)?,
            None => None,
        };
        let (Some(of), Some(found)) = (of, found) else {
            return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
        };

        let after = match *id {
            b"$" => return Err(meaningless_in_group("$")),
            b"+" => return Err(meaningless_in_group("+")),
            b">" => None,
            // The maximum id is equivalent to `>`.
            id => Some(ids::id(id)?).filter(|id| *id != Id::MAX),
        };
        streams.push((of, found, after));
    }
    crate::commands::args::check_name(consumer)?;

    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    // Milliseconds until a pending entry can be claimed.
    let mut claimable_in = None;
    // Replicate only the resulting changes, if any, and never `XREADGROUP` itself.
    call.replicate_as(Vec::new);
    for (of, group, after) in &mut streams {
        if !seen.insert(of.key) {
            // The key is repeated, so reload the state that its earlier occurrence changed.
            let name = std::mem::take(&mut group.name);
            let Some(again) = ids::with_group(call, of.key, &name)? else { continue };
            (*of, *group) = again;
        }

        let consumers = group.row.consumers;
        let entries = match after {
            Some(after) => Some(history(call, of, group, consumer, *after, request.count)?),
            None => deliver_new_entries(call, of, group, consumer, &request, &mut claimable_in)?,
        };
        if group.row.consumers > consumers {
            call.replicate_as(|| vec![words(&[b"XGROUP", b"CREATECONSUMER", of.key, &group.name, consumer])]);
        }
        if let Some(entries) = entries {
            found.push((of.key, entries));
        }
    }

    if !found.is_empty() {
        return Ok(reply(call, found));
    }

    let Some(mut seconds) = request.wait else { return Ok(Reply::NilArray) };
    // Only a write wakes a client, and an entry becomes claimable without one. So shorten the timeout to the
    // moment when the next call could claim an entry.
    if let Some(sooner) =
        claimable_in.map(|ms| ms as f64 / 1000.0).filter(|sooner| seconds == 0.0 || *sooner < seconds)
    {
        seconds = sooner;
    }
    Ok(call.wait_for(request.streams, seconds, Reply::NilArray))
}

/// Looks up or creates a consumer, and updates its seen time.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub(super) fn consumer_of(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &mut Group,
    name: &[u8],
) -> Answer<Consumer> {
    let now = call.wall_ms();
    if let Some(mut consumer) = groups::consumer(call.keys, of, group, name)? {
        consumer.row.seen = now;
        return Ok(consumer);
    }
    call.event(Class::STREAM, "xgroup-createconsumer", of.key);
    groups::create_consumer(group, name, now)
}

/// Stores a command's changes to a group and to one of its consumers.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub(in crate::commands) fn save(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &mut Group,
    consumer: &Consumer,
) -> Answer<()> {
    groups::save_consumer(call.keys, of, group, consumer);
    groups::save(call.keys, of, group)?;
    call.keys.save_unseen(of)
}

/// Redelivers a consumer's pending entries with ids above `after`.
fn history(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &mut Group,
    name: &[u8],
    after: Id,
    count: u64,
) -> Answer<Vec<Reply>> {
    let now = call.keys.now();
    let consumer = consumer_of(call, of, group, name)?;
    let mut found = Vec::new();
    let Some(first) = after.next() else { return Ok(found) };

    let mut walk = Walk::owned(call.keys, of, group, &consumer, first)?;
    while (count == 0 || (found.len() as u64) < count)
        && let Some(id) = walk.next_id()?
    {
        let Some(fields) = stream::get(call.keys, of, id)? else {
            found.push(call.keys.budget().reply(Reply::Array(vec![ids::shown(id), Reply::NilArray]))?);
            continue;
        };

        if let Some(pending) = groups::pending(call.keys, of, group, id)? {
            groups::give_again(call.keys, of, group, &pending, now);
            call.replicate_as(|| {
                vec![effects::given(of.key, group, name, (id, now, pending.next_delivery()))]
            });
        }
        found.push(call.keys.budget().reply(ids::entry(id, fields))?);
        call.keys.charge_pending()?;
    }

    save(call, of, group, &consumer)?;
    Ok(found)
}

/// Up to `count` pending entries (0: all) that have been idle for `idle` milliseconds, the longest idle
/// first. Lowers `claimable_in` to the milliseconds until the next entry reaches that idle time.
fn idle_entries(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &Group,
    idle: u64,
    count: u64,
    claimable_in: &mut Option<u64>,
) -> Answer<Vec<Id>> {
    let now = call.keys.now();
    let mut oldest = BTreeSet::new();
    let mut walk = Walk::all(call.keys, of, group, Id::MIN)?;

    while let Some(pending) = walk.next()? {
        let place = (pending.delivered, pending.id);
        let is_full = count != 0 && oldest.len() as u64 >= count;
        let left = idle.saturating_sub(now.saturating_sub(pending.delivered));
        if left > 0 {
            *claimable_in = Some(claimable_in.map_or(left, |ms| ms.min(left)));
        } else if (!is_full || oldest.last() > Some(&place)) && stream::has(call.keys, of, pending.id)? {
            oldest.insert(place);
            if is_full {
                oldest.pop_last();
            } else {
                call.keys.budget().work_item(size_of_val(&place))?;
            }
        }
    }
    Ok(oldest.into_iter().map(|(_, id)| id).collect())
}

/// Delivers idle entries if `CLAIM` is set, then new entries. Returns `None` if there are none.
fn deliver_new_entries(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &mut Group,
    name: &[u8],
    request: &Request<'_, '_>,
    claimable_in: &mut Option<u64>,
) -> Answer<Option<Vec<Reply>>> {
    let now = call.keys.now();
    let count = request.count;
    let shown = |id, fields, idle: u64, deliveries: u64| match request.claim {
        Some(_) => Reply::Array(vec![
            ids::shown(id),
            Reply::Bulks(fields),
            Reply::count(idle),
            Reply::count(deliveries),
        ]),
        None => ids::entry(id, fields),
    };

    let mut found = Vec::new();
    // Entries to add to the group's pending list, with their delivery counts.
    let mut given = Vec::new();
    if let Some(idle) = request.claim {
        for id in idle_entries(call, of, group, idle, count, claimable_in)? {
            let pending = groups::pending(call.keys, of, group, id)?;
            let Some((pending, fields)) = pending.zip(stream::get(call.keys, of, id)?) else { continue };
            let idle = now.saturating_sub(pending.delivered);
            found.push(call.keys.budget().reply(shown(id, fields, idle, pending.deliveries))?);
            given.push((id, pending.next_delivery()));
        }
    }

    let last = group.row.last;
    if let Some(first) = last.next() {
        let mut walk = Entries::of(call.keys, of, (first, Id::MAX), false)?;
        while (count == 0 || (found.len() as u64) < count)
            && let Some(id) = walk.next()?
        {
            found.push(call.keys.budget().reply(shown(id, walk.fields()?, 0, 0))?);
            groups::note_read(of, &mut group.row, id);
            if !request.is_done {
                given.push((id, 1));
            }
        }
    }

    // A woken client that finds nothing blocks again without updating its consumer.
    if found.is_empty() && call.ready.is_some() {
        return Ok(None);
    }
    let mut consumer = consumer_of(call, of, group, name)?;
    for (id, deliveries) in given {
        // A new entry may already be pending if the group's position was rewound.
        let before = groups::pending(call.keys, of, group, id)?;
        groups::give(call.keys, of, group, (before.as_ref(), &mut consumer), (id, now, deliveries))?;
        call.replicate_as(|| vec![effects::given(of.key, group, name, (id, now, deliveries))]);
        consumer.row.active = Some(now);
        // Charge the pending writes for each entry, because each stores a copy of the consumer's name.
        call.keys.charge_pending()?;
    }

    if group.row.last != last {
        call.replicate_as(|| vec![effects::position(of.key, group)]);
    }
    save(call, of, group, &consumer)?;
    Ok((!found.is_empty()).then_some(found))
}
