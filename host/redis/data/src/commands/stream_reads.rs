//! XREAD and XREADGROUP: new entries of several streams, for one who reads alone or for a consumer of a group.

use super::args::{integer, is};
use super::collections::{read, takes_pairs};
use super::stream_ids::{self as ids, no_group, option};
use super::streams::STREAM;
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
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
        summary: "Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a \
                  message is available otherwise.",
        usage: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        ..STREAM
    },
    Command {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        keys: Keys::Streams,
        handler: xreadgroup,
        summary: "Returns new or historical messages from a stream for a consumer in a group. Blocks until a message \
                  is available otherwise.",
        usage: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]",
        ..STREAM
    },
];

const UNBALANCED: Fail =
    Fail::of("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.");
const NO_GROUPS: Fail =
    Fail::of("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.");
const NO_NOACK: Fail =
    Fail::of("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.");
const DOLLAR_IN_GROUP: Fail = Fail::of(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
     specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
);
const NEW_ALONE: Fail = Fail::of(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
);

/// What is asked for.
struct Request<'a, 'b> {
    /// Seconds that it waits if there is nothing; 0 is forever.
    wait: Option<f64>,
    count: u64,
    /// A group's name and a consumer's.
    group: Option<(&'a [u8], &'a [u8])>,
    /// What is given needs no acknowledgement.
    is_done: bool,
    streams: &'b [&'a [u8]],
    ids: &'b [&'a [u8]],
}

/// `BLOCK`, in seconds.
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
        let mut of = Self { wait: None, count: 0, group: None, is_done: false, streams: &[], ids: &[] };
        loop {
            args = match args {
                [word, rest @ ..] if is(word, "streams") && !rest.is_empty() => {
                    if rest.len() % 2 == 1 {
                        return Err(UNBALANCED);
                    }
                    (of.streams, of.ids) = rest.split_at(rest.len() / 2);
                    break;
                }
                [word, group, consumer, rest @ ..] if is(word, "group") => {
                    if !in_group {
                        return Err(NO_GROUPS);
                    }
                    of.group = Some((group, consumer));
                    rest
                }
                [word, rest @ ..] if is(word, "noack") => {
                    if !in_group {
                        return Err(NO_NOACK);
                    }
                    of.is_done = true;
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

    /// A script never waits, and is told so.
    fn may_wait(&self, call: &Call<'_>) -> Answer<()> {
        if self.wait.is_none() || !call.session.in_script {
            return Ok(());
        }
        let name = call.command.name;
        Err(Fail::text(format!("ERR {name} command is not allowed with BLOCK option from scripts")))
    }
}

/// Streams with what they gave: pairs where the client knows them.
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
    request.may_wait(call)?;
    let mut streams = Vec::new();
    for (key, id) in request.streams.iter().zip(request.ids) {
        let of = read(call, key, Kind::Stream)?;
        let after = match *id {
            b"$" => of.as_ref().map_or(Id::MIN, |of| of.stream.last),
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
    // `$` is the last entry of now, not of when it is asked again.
    let after: Vec<Vec<u8>> =
        streams.iter().map(|(_, _, id)| format!("{}-{}", id.ms, id.seq).into_bytes()).collect();
    let mut again = args[..args.len() - after.len()].to_vec();
    again.extend(after.iter().map(Vec::as_slice));
    Ok(call.wait_as(&again, request.streams, seconds, Reply::NilArray))
}

fn xreadgroup(call: &mut Call<'_>) -> Answer<Reply> {
    let request = Request::read(&call.args[1..], true)?;
    request.may_wait(call)?;
    let Some((group, consumer)) = request.group else { return Err(Fail::SYNTAX) };
    let mut streams = Vec::new();
    for (key, id) in request.streams.iter().zip(request.ids) {
        let of = read(call, key, Kind::Stream)?;
        let found = match &of {
            Some(of) => groups::find(call.keys, of, group)?,
            None => None,
        };
        let (Some(of), Some(found)) = (of, found) else {
            return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
        };
        let after = match *id {
            b"$" => return Err(DOLLAR_IN_GROUP),
            b">" => None,
            // The last one stands for new entries, too.
            id => Some(ids::id(id)?).filter(|id| *id != Id::MAX),
        };
        streams.push((of, found, after));
    }
    super::args::check_name(consumer)?;
    let mut found = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for (of, group, after) in &mut streams {
        if !seen.insert(of.key) {
            // It was changed a moment ago.
            let name = std::mem::take(&mut group.name);
            let Some(again) = ids::with_group(call, of.key, &name)? else { continue };
            (*of, *group) = again;
        }

        let entries = match after {
            Some(after) => Some(history(call, (of, group, consumer), *after, request.count)?),
            None => news(call, (of, group, consumer), request.count, request.is_done)?,
        };
        if let Some(entries) = entries {
            found.push((of.key, entries));
        }
    }
    if !found.is_empty() {
        return Ok(reply(call, found));
    }
    match request.wait {
        Some(seconds) => Ok(call.wait_for(request.streams, seconds, Reply::NilArray)),
        None => Ok(Reply::NilArray),
    }
}

/// The consumer of a name, which asks for something now; a new one if there is none.
///
/// # Errors
/// What the store met.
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

/// Stores what a command changed of a group and one of its consumers.
///
/// # Errors
/// What the store met.
pub(super) fn save(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    group: &mut Group,
    consumer: &Consumer,
) -> Answer<()> {
    groups::save_consumer(call.keys, of, group, consumer);
    groups::save(call.keys, of, group)?;
    call.keys.save_unseen(of)
}

/// What a consumer has not acknowledged, behind an id.
fn history(
    call: &mut Call<'_>,
    (of, group, name): (&Collection<'_>, &mut Group, &[u8]),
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
        }
        found.push(call.keys.budget().reply(ids::entry(id, fields))?);
        call.keys.charge_pending()?;
    }
    save(call, of, group, &consumer)?;
    Ok(found)
}

/// Entries that the group has not given to anybody; `None` if there are none.
fn news(
    call: &mut Call<'_>,
    (of, group, name): (&Collection<'_>, &mut Group, &[u8]),
    count: u64,
    is_done: bool,
) -> Answer<Option<Vec<Reply>>> {
    let now = call.keys.now();
    let mut found = Vec::new();
    let mut given = Vec::new();
    if let Some(first) = group.row.last.next() {
        let mut walk = Entries::of(call.keys, of, (first, Id::MAX), false)?;
        while (count == 0 || (found.len() as u64) < count)
            && let Some(id) = walk.next()?
        {
            found.push(call.keys.budget().reply(ids::entry(id, walk.fields()?))?);
            given.push(id);
        }
    }
    // Who waits and is asked again asks for nothing new.
    if found.is_empty() && call.ready.is_some() {
        return Ok(None);
    }
    let mut consumer = consumer_of(call, of, group, name)?;
    for id in given {
        groups::note_read(of, &mut group.row, id);
        if is_done {
            continue;
        }
        // The group may have been set back: then it may belong to somebody.
        let before = groups::pending(call.keys, of, group, id)?;
        groups::give(call.keys, of, group, (before.as_ref(), &mut consumer), (id, now, 1))?;
        consumer.row.active = Some(now);
        // Each pending entry repeats the name of its consumer.
        call.keys.charge_pending()?;
    }
    save(call, of, group, &consumer)?;
    Ok((!found.is_empty()).then_some(found))
}
