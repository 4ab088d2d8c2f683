//! Consumer group commands: `XGROUP`, `XACK` and `XPENDING`.

use super::STREAM;
use super::ids;
use super::ids::{no_group, no_such_group, option, with_group};
use crate::budget::Budget;
use crate::commands::args::{integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply, help_of, unknown_subcommand};
use crate::store::effects::Class;
use crate::types::stream::Id;
use crate::types::stream::groups::{self, Group, Pending, Walk};
use nokv_core::formats::redis::Kind;

const SUB: Command =
    Command { flags: Flags::WRITE, keys: Keys::Range { first: 2, last: 2, step: 1 }, ..STREAM };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "xack",
        arity: -4,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: xack,
        summary: "Marks stream entries as processed, so that they are no longer pending.",
        usage: "key group id [id ...]",
        ..STREAM
    },
    Command {
        name: "xgroup",
        arity: -2,
        flags: STREAM.flags.and(Flags::KEYLESS),
        keys: Keys::None,
        handler: unknown_subcommand,
        summary: "Groups the subcommands that manage a stream's consumers.",
        subcommands: &[
            Command {
                name: "create",
                arity: -5,
                flags: Flags::WRITE.and(Flags::GROWS),
                handler: create,
                summary: "Adds a group that reads the stream after a given ID.",
                usage: "key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]",
                ..SUB
            },
            Command {
                name: "createconsumer",
                arity: 5,
                flags: Flags::WRITE.and(Flags::GROWS),
                handler: create_consumer,
                since: "6.2.0",
                summary: "Registers a consumer name with a group.",
                usage: "key group consumer",
                ..SUB
            },
            Command {
                name: "delconsumer",
                arity: 5,
                handler: delete_consumer,
                summary: "Drops a consumer together with its pending entries.",
                usage: "key group consumer",
                ..SUB
            },
            Command {
                name: "destroy",
                arity: 4,
                handler: destroy,
                summary: "Drops a group with its consumers and pending entries.",
                usage: "key group",
                ..SUB
            },
            Command { handler: |_| Ok(help_of("xgroup")), group: "stream", ..HELP },
            Command {
                name: "setid",
                arity: -5,
                handler: set_id,
                summary: "Moves the position from which a group reads new entries.",
                usage: "key group <id | $> [ENTRIESREAD entries-read]",
                ..SUB
            },
        ],
        ..STREAM
    },
    Command {
        name: "xpending",
        arity: -3,
        flags: Flags::READ,
        handler: xpending,
        summary: "Summarizes or lists what a group has received but not acknowledged.",
        usage: "key group [[IDLE min-idle-time] start end count [consumer]]",
        ..STREAM
    },
];

const NO_STREAM: Fail = Fail::of(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

/// The error for invalid arguments of a subcommand.
pub(super) fn wrong_arguments(call: &Call<'_>, parent: &str) -> Fail {
    let name = String::from_utf8_lossy(call.args.get(1).copied().unwrap_or_default());
    Fail::text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {parent} HELP."
    ))
}

/// Parses `[MKSTREAM] [ENTRIESREAD entries-read]`. An entries-read value of -1 becomes `None`.
fn options(call: &Call<'_>, creates: bool) -> Answer<(bool, Option<u64>)> {
    let mut makes_stream = false;
    let mut read = None;
    let mut rest = &call.args[5..];
    while let [word, after @ ..] = rest {
        if creates && is(word, "mkstream") {
            makes_stream = true;
            rest = after;
            continue;
        }
        let (number, after) = option(rest, "entriesread").ok_or_else(|| wrong_arguments(call, "XGROUP"))?;
        read = match integer(number)? {
            -1 => None,
            number => Some(
                u64::try_from(number)
                    .map_err(|_| Fail::of("ERR value for ENTRIESREAD must be positive or -1"))?,
            ),
        };
        rest = after;
    }
    Ok((makes_stream, read))
}

fn create(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[2];
    let name = call.args[3];
    let (makes_stream, read) = options(call, true)?;
    let found = call.keys.collection(call.db, key, Kind::Stream)?;
    if found.is_none() && !makes_stream {
        return Err(NO_STREAM);
    }

    let last = match call.args[4] {
        b"$" => found.as_ref().map_or(Id::MIN, |of| of.stream.last),
        id => ids::id(id)?,
    };
    crate::commands::args::check_name(name)?;

    let mut of = match found {
        Some(of) => of,
        None => call.keys.new_collection(call.db, key, Kind::Stream),
    };
    if groups::find(call.keys, &of, name)?.is_some() {
        return Err(Fail::of("BUSYGROUP Consumer Group name already exists"));
    }

    let read = read.map(|read| read.min(of.stream.added));
    let mut group = groups::create(&mut of, name, last, read)?;
    groups::save(call.keys, &of, &mut group)?;
    if of.exists {
        call.keys.save_unseen(&of)?;
    } else {
        call.keys.save(&of)?;
    }

    call.event(Class::STREAM, "xgroup-create", key);
    Ok(Reply::Ok)
}

/// Looks up the stream and the group that an `XGROUP` subcommand names. Returns an error if either is
/// missing.
macro_rules! existing {
    ($call:expr) => {{
        let key = $call.args[2];
        let name = $call.args[3];
        let of = $call.keys.collection($call.db, key, Kind::Stream)?.ok_or(NO_STREAM)?;
        let group = groups::find($call.keys, &of, name)?.ok_or_else(|| no_such_group(key, name))?;
        (of, group)
    }};
}

fn set_id(call: &mut Call<'_>) -> Answer<Reply> {
    let (_, read) = options(call, false)?;
    let (of, mut group) = existing!(call);
    group.row.last = match call.args[4] {
        b"$" => of.stream.last,
        id => ids::id_or_end(id, 0)?,
    };
    group.row.read = read.map(|read| read.min(of.stream.added));
    groups::save(call.keys, &of, &mut group)?;
    call.keys.save_unseen(&of)?;
    call.event(Class::STREAM, "xgroup-setid", call.args[2]);
    Ok(Reply::Ok)
}

fn destroy(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[2];
    let name = call.args[3];
    let mut of = call.keys.collection(call.db, key, Kind::Stream)?.ok_or(NO_STREAM)?;
    let Some(group) = groups::find(call.keys, &of, name)? else { return Ok(Reply::Int(0)) };
    groups::destroy(call.keys, &mut of, &group)?;
    // Wake the clients blocked on this group, so that they get an error.
    call.keys.save(&of)?;
    call.event(Class::STREAM, "xgroup-destroy", key);
    Ok(Reply::Int(1))
}

fn create_consumer(call: &mut Call<'_>) -> Answer<Reply> {
    let (of, mut group) = existing!(call);
    let name = call.args[4];
    if groups::consumer(call.keys, &of, &group, name)?.is_some() {
        return Ok(Reply::Int(0));
    }
    let consumer = groups::create_consumer(&mut group, name, call.wall_ms())?;
    super::reads::save(call, &of, &mut group, &consumer)?;
    call.event(Class::STREAM, "xgroup-createconsumer", call.args[2]);
    Ok(Reply::Int(1))
}

fn delete_consumer(call: &mut Call<'_>) -> Answer<Reply> {
    let (of, mut group) = existing!(call);
    let Some(consumer) = groups::consumer(call.keys, &of, &group, call.args[4])? else {
        return Ok(Reply::Int(0));
    };
    groups::delete_consumer(call.keys, &of, &mut group, &consumer)?;
    groups::save(call.keys, &of, &mut group)?;
    call.keys.save_unseen(&of)?;
    call.event(Class::STREAM, "xgroup-delconsumer", call.args[2]);
    Ok(Reply::count(consumer.row.pending))
}

fn xack(call: &mut Call<'_>) -> Answer<Reply> {
    let Some((of, mut group)) = with_group(call, call.args[1], call.args[2])? else {
        return Ok(Reply::Int(0));
    };
    let mut done = 0;
    for id in ids::ids(&call.args[3..])? {
        if let Some(pending) = groups::pending(call.keys, &of, &group, id)? {
            groups::acknowledge(call.keys, &of, &mut group, &pending)?;
            done += 1;
        }
    }
    if done > 0 {
        groups::save(call.keys, &of, &mut group)?;
        call.keys.save_unseen(&of)?;
    }
    Ok(Reply::Int(done))
}

/// The range arguments of `XPENDING`: `[IDLE min-idle-time] start end count [consumer]`.
struct Range<'a> {
    idle: u64,
    first: Id,
    last: Id,
    count: u64,
    consumer: Option<&'a [u8]>,
}

impl<'a> Range<'a> {
    fn read(args: &[&'a [u8]]) -> Answer<Self> {
        let total = args.len();
        let (idle, args) = match option(args, "idle") {
            Some((idle, rest)) => (ids::count(idle)?, rest),
            None => (0, args),
        };
        let (first, last, count, consumer) = match *args {
            [first, last, count] => (first, last, count, None),
            // Redis ignores one or two further arguments.
            [first, last, count, consumer, ..] if total <= 6 => (first, last, count, Some(consumer)),
            _ => return Err(Fail::SYNTAX),
        };
        let count = ids::count(count)?;
        Ok(Self { idle, first: ids::range_start(first)?, last: ids::range_end(last)?, count, consumer })
    }
}

fn xpending(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let name = call.args[2];
    let range = match &call.args[3..] {
        [] => None,
        range => Some(Range::read(range)?),
    };

    let of = crate::commands::collections::read(call, key, Kind::Stream)?;
    let group = match &of {
        Some(of) => groups::find(call.keys, of, name)?,
        None => None,
    };
    let (Some(of), Some(group)) = (of, group) else { return Err(no_group(key, name, "")) };
    let Some(range) = range else { return summary(call, &of, &group) };

    let now = call.keys.now();
    let mut found = Vec::new();
    let mut take = |budget: &mut Budget, pending: Pending| -> Answer<bool> {
        let idle = now.saturating_sub(pending.delivered);
        let is_released = pending.consumer == groups::RELEASED;
        if idle >= range.idle || is_released {
            let deliveries = pending.deliveries;
            found.push(budget.reply(Reply::Array(vec![
                ids::shown(pending.id),
                Reply::Bulk(pending.into_owner()),
                if is_released { Reply::Int(-1) } else { Reply::count(idle) },
                Reply::count(deliveries),
            ]))?);
        }
        Ok((found.len() as u64) < range.count)
    };

    if range.count == 0 {
        return Ok(Reply::Array(Vec::new()));
    }
    if let Some(consumer) = range.consumer {
        let Some(consumer) = groups::consumer(call.keys, &of, &group, consumer)? else {
            return Ok(Reply::Array(Vec::new()));
        };
        let mut walk = Walk::owned(call.keys, &of, &group, &consumer, range.first)?;
        while let Some(id) = walk.next_id()?.filter(|id| *id <= range.last) {
            if let Some(pending) = groups::pending(call.keys, &of, &group, id)?
                && !take(call.keys.budget(), pending)?
            {
                break;
            }
        }
    } else {
        let mut walk = Walk::all(call.keys, &of, &group, range.first)?;
        while let Some(pending) = walk.next()?.filter(|pending| pending.id <= range.last) {
            if !take(call.keys.budget(), pending)? {
                break;
            }
        }
    }
    Ok(Reply::Array(found))
}

/// The summary form of `XPENDING`: the count, the lowest and highest ids, and the count per consumer.
fn summary(call: &mut Call<'_>, of: &crate::store::keyspace::Collection<'_>, group: &Group) -> Answer<Reply> {
    let count = Reply::count(group.row.pending);
    let Some(last) = Walk::backwards(call.keys, of, group)?.next_id()? else {
        return Ok(Reply::Array(vec![count, Reply::Nil, Reply::Nil, Reply::NilArray]));
    };
    let consumers = groups::consumers(call.keys, of, group)?;
    let owners = consumers.into_iter().filter(|consumer| consumer.row.pending > 0).map(|consumer| {
        Reply::Array(vec![Reply::Bulk(consumer.name), Reply::bulk(consumer.row.pending.to_string())])
    });
    Ok(Reply::Array(vec![
        count,
        ids::shown(group.row.lowest),
        ids::shown(last),
        Reply::Array(owners.collect()),
    ]))
}
