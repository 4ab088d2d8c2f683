//! `XINFO`: introspection of streams, groups and consumers.

use super::STREAM;
use super::consumer_groups::wrong_arguments;
use super::ids;
use super::ids::no_such_group;
use crate::commands::args::{integer, is};
use crate::commands::collections::read;
use crate::commands::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply, help_of, unknown_subcommand};
use crate::store::keyspace::Collection;
use crate::types::stream::groups::{self, Consumer, Group, Walk};
use crate::types::stream::producers::Producers;
use crate::types::stream::{Entries, Id};
use nokv_core::formats::redis::Kind;

const SUB: Command =
    Command { flags: Flags::READ, keys: Keys::Range { first: 2, last: 2, step: 1 }, ..STREAM };

/// The command.
pub const COMMANDS: &[Command] = &[Command {
    name: "xinfo",
    arity: -2,
    flags: STREAM.flags.and(Flags::KEYLESS),
    keys: Keys::None,
    handler: unknown_subcommand,
    summary: "Groups the subcommands that describe streams and their readers.",
    subcommands: &[
        Command {
            name: "consumers",
            arity: 4,
            handler: consumers,
            summary: "Shows the pending count and idle time of each consumer of a group.",
            usage: "key group",
            ..SUB
        },
        Command {
            name: "groups",
            arity: 3,
            handler: groups,
            summary: "Shows the position, lag and pending count of each group of a stream.",
            usage: "key",
            ..SUB
        },
        Command { handler: |_| Ok(help_of("xinfo")), group: "stream", ..HELP },
        Command {
            name: "stream",
            arity: -3,
            handler: stream,
            summary: "Shows a stream's length and IDs, and with FULL its entries and groups.",
            usage: "key [FULL [COUNT count]]",
            ..SUB
        },
    ],
    ..STREAM
}];

/// The default `COUNT` of entries and pending entries for `FULL`.
const SHOWN: u64 = 10;

fn known(number: Option<u64>) -> Reply {
    number.map_or(Reply::Nil, Reply::count)
}

fn found<'k>(call: &mut Call<'k>) -> Answer<Collection<'k>> {
    let args = call.args;
    read(call, args[2], Kind::Stream)?.ok_or(Fail::NO_SUCH_KEY)
}

fn consumers(call: &mut Call<'_>) -> Answer<Reply> {
    let of = found(call)?;
    let name = call.args[3];
    let group = groups::find(call.keys, &of, name)?.ok_or_else(|| no_such_group(of.key, name))?;
    let now = call.keys.now();
    let since = |time: u64| Reply::count(now.saturating_sub(time));
    let all = groups::consumers(call.keys, &of, &group)?.into_iter().map(|Consumer { name, row }| {
        Reply::Map(vec![
            (Reply::Text("name"), Reply::Bulk(name)),
            (Reply::Text("pending"), Reply::count(row.pending)),
            (Reply::Text("idle"), since(row.seen)),
            (Reply::Text("inactive"), row.active.map_or(Reply::Int(-1), since)),
        ])
    });
    Ok(Reply::Array(all.collect()))
}

fn groups(call: &mut Call<'_>) -> Answer<Reply> {
    let of = found(call)?;
    let mut all = Vec::new();
    for group in groups::all(call.keys, &of)? {
        // The consumer that holds released entries is internal, so it is not counted.
        let hidden = groups::consumer(call.keys, &of, &group, groups::RELEASED)?.is_some();
        let Group { name, row, .. } = group;
        all.push(Reply::Map(vec![
            (Reply::Text("name"), Reply::Bulk(name)),
            (Reply::Text("consumers"), Reply::count(row.consumers.saturating_sub(hidden.into()))),
            (Reply::Text("pending"), Reply::count(row.pending)),
            (Reply::Text("last-delivered-id"), ids::shown(row.last)),
            (Reply::Text("entries-read"), known(row.read)),
            (Reply::Text("lag"), groups::lag(&of, &row).map_or(Reply::Nil, Reply::Int)),
        ]));
    }
    Ok(Reply::Array(all))
}

fn stream(call: &mut Call<'_>) -> Answer<Reply> {
    let of = found(call)?;
    let full = match call.args[3..] {
        [] => None,
        [word] if is(word, "full") => Some(SHOWN),
        [word, option, count] if is(word, "full") && is(option, "count") => {
            Some(u64::try_from(integer(count)?).unwrap_or(SHOWN))
        }
        _ => return Err(wrong_arguments(call, "XINFO")),
    };

    // Estimate the number of nodes that Redis would use.
    let nodes = of.head.count.div_ceil(call.session.settings.stream_node_entries.max(1));
    let producers = Producers::load(call.keys, &of)?;
    let (tracked_producers, tracked_requests) = producers.count(call.keys, &of)?;
    let mut pairs = vec![
        (Reply::Text("length"), Reply::count(of.head.count)),
        (Reply::Text("radix-tree-keys"), Reply::count(nodes)),
        (Reply::Text("radix-tree-nodes"), Reply::count(nodes + 1)),
        (Reply::Text("last-generated-id"), ids::shown(of.stream.last)),
        (Reply::Text("max-deleted-entry-id"), ids::shown(of.stream.highest_deleted)),
        (Reply::Text("entries-added"), Reply::count(of.stream.added)),
        (Reply::Text("recorded-first-entry-id"), ids::shown(of.stream.first)),
        (Reply::Text("idmp-duration"), Reply::count(producers.duration_s)),
        (Reply::Text("idmp-maxsize"), Reply::count(producers.window)),
        (Reply::Text("pids-tracked"), Reply::count(tracked_producers)),
        (Reply::Text("iids-tracked"), Reply::count(tracked_requests)),
        (Reply::Text("iids-added"), Reply::count(producers.recorded)),
        (Reply::Text("iids-duplicates"), Reply::count(producers.duplicates)),
    ];

    let all = (Id::MIN, Id::MAX);
    if let Some(count) = full {
        let mut walk = Entries::of(call.keys, &of, all, false)?;
        pairs.push((
            Reply::Text("entries"),
            Reply::Array(ids::entries_within(&mut walk, count, call.keys.budget())?),
        ));
        let mut shown = Vec::new();
        for group in groups::all(call.keys, &of)? {
            shown.push(whole_group(call, &of, group, count)?);
        }
        pairs.push((Reply::Text("groups"), Reply::Array(shown)));
        return Ok(Reply::Map(pairs));
    }

    pairs.push((Reply::Text("groups"), Reply::count(of.stream.groups)));
    for (name, reverse) in [("first-entry", false), ("last-entry", true)] {
        let mut walk = Entries::of(call.keys, &of, all, reverse)?;
        let entry = ids::entries(&mut walk, 1)?.pop();
        pairs.push((Reply::Text(name), entry.unwrap_or(Reply::Nil)));
    }
    Ok(Reply::Map(pairs))
}

/// A group's part of `XINFO STREAM FULL`. Lists up to `count` pending entries (0: all) for the group and for
/// each consumer.
fn whole_group(call: &mut Call<'_>, of: &Collection<'_>, group: Group, count: u64) -> Answer<Reply> {
    let is_full = |shown: &[Reply]| count != 0 && shown.len() as u64 >= count;
    let mut pending = Vec::new();
    let mut walk = Walk::all(call.keys, of, &group, Id::MIN)?;
    while !is_full(&pending)
        && let Some(entry) = walk.next()?
    {
        let delivered = call.keys.wall_time(entry.delivered);
        let deliveries = entry.deliveries;
        pending.push(call.keys.budget().reply(Reply::Array(vec![
            ids::shown(entry.id),
            Reply::Bulk(entry.into_owner()),
            Reply::count(delivered),
            Reply::count(deliveries),
        ]))?);
    }

    let mut consumers = Vec::new();
    for consumer in groups::consumers(call.keys, of, &group)? {
        let mut owned = Vec::new();
        let mut walk = Walk::owned(call.keys, of, &group, &consumer, Id::MIN)?;
        while !is_full(&owned)
            && let Some(id) = walk.next_id()?
        {
            if let Some(entry) = groups::pending(call.keys, of, &group, id)? {
                let times =
                    [Reply::count(call.keys.wall_time(entry.delivered)), Reply::count(entry.deliveries)];
                owned.push(
                    call.keys
                        .budget()
                        .reply(Reply::Array([ids::shown(id)].into_iter().chain(times).collect()))?,
                );
            }
        }

        consumers.push(Reply::Map(vec![
            (Reply::Text("name"), Reply::Bulk(consumer.name)),
            (Reply::Text("seen-time"), Reply::count(call.keys.wall_time(consumer.row.seen))),
            (
                Reply::Text("active-time"),
                consumer.row.active.map_or(Reply::Int(-1), |at| Reply::count(call.keys.wall_time(at))),
            ),
            (Reply::Text("pel-count"), Reply::count(consumer.row.pending)),
            (Reply::Text("pending"), Reply::Array(owned)),
        ]));
    }

    let released = groups::consumer(call.keys, of, &group, groups::RELEASED)?;
    Ok(Reply::Map(vec![
        (Reply::Text("name"), Reply::Bulk(group.name)),
        (Reply::Text("last-delivered-id"), ids::shown(group.row.last)),
        (Reply::Text("entries-read"), known(group.row.read)),
        (Reply::Text("lag"), groups::lag(of, &group.row).map_or(Reply::Nil, Reply::Int)),
        (Reply::Text("pel-count"), Reply::count(group.row.pending)),
        (Reply::Text("nacked-count"), Reply::count(released.map_or(0, |holder| holder.row.pending))),
        (Reply::Text("pending"), Reply::Array(pending)),
        (Reply::Text("consumers"), Reply::Array(consumers)),
    ]))
}
