//! `XDELEX`, `XACKDEL` and `XNACK`: deleting, acknowledging and releasing stream entries.

use nokv_core::formats::redis::Kind;

use super::STREAM;
use super::effects;
use super::ids;
use super::ids::{no_group, option, with_group};
use crate::commands::args::{integer, is};
use crate::commands::collections::at_least;
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Collection;
use crate::types::stream::groups::{self, DELIVERIES_MAX, RELEASED};
use crate::types::stream::references::{Policy, Removal};
use crate::types::stream::{self, Id};

const FAST: Command = Command { flags: Flags::WRITE.and(Flags::FAST), since: "8.2.0", ..STREAM };

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xackdel",
        arity: -6,
        handler: xackdel,
        summary: "Combines XACK and XDELEX for the named stream entries.",
        usage: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ..FAST
    },
    Command {
        name: "xdelex",
        arity: -5,
        handler: xdelex,
        summary: "Like XDEL, with a policy for entries that groups still refer to.",
        usage: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        ..FAST
    },
    Command {
        name: "xnack",
        arity: -7,
        handler: xnack,
        since: "8.8.0",
        summary: "Takes pending entries from their consumer so that they can be claimed again.",
        usage: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        ..FAST
    },
];

/// The per-ID reply codes.
const NOT_FOUND: Reply = Reply::Int(-1);
const DELETED: Reply = Reply::Int(1);
const STILL_REFERENCED: Reply = Reply::Int(2);

type Args<'a> = &'a [&'a [u8]];

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id ...`, in any order.
fn policy_and_ids(mut args: Args<'_>) -> Answer<(Policy, Args<'_>)> {
    let mut policy = None;
    let mut wanted = None;
    while let [word, rest @ ..] = args {
        args = if let (None, Some(named)) = (policy, Policy::named(word)) {
            policy = Some(named);
            rest
        } else {
            let (count, rest) = option(args, "ids").ok_or(Fail::SYNTAX)?;
            let count = at_least(count, 1, "ERR Number of IDs must be a positive integer")?;
            let (ids, rest) =
                split(rest, count, "ERR The `numids` parameter must match the number of arguments")?;
            wanted = Some(ids);
            rest
        };
    }
    Ok((policy.unwrap_or_default(), wanted.ok_or(Fail::of("ERR IDS option is required"))?))
}

fn split<'a>(args: Args<'a>, count: u64, otherwise: &'static str) -> Answer<(Args<'a>, Args<'a>)> {
    usize::try_from(count).ok().and_then(|count| args.split_at_checked(count)).ok_or(Fail::of(otherwise))
}

fn xdelex(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Stream)?;
    let (policy, wanted) = policy_and_ids(&args[2..])?;
    let Some(mut of) = of else { return Ok(Reply::Array(vec![NOT_FOUND; wanted.len()])) };
    let mut removal = Removal::new(call.keys, &of, policy)?;
    let mut replies = Vec::with_capacity(wanted.len());
    for id in ids::ids(wanted)? {
        let reply = if !removal.release(call.keys, &of, id)? {
            STILL_REFERENCED
        } else if removal.delete(call.keys, &mut of, id)? {
            DELETED
        } else {
            NOT_FOUND
        };
        replies.push(reply);
    }
    finish(call, &of, removal)?;
    Ok(Reply::Array(replies))
}

fn xackdel(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Stream)?;
    call.note_read(args[1], of.is_some());
    let (policy, wanted) = policy_and_ids(&args[3..])?;
    let none_found = || Ok(Reply::Array(vec![NOT_FOUND; wanted.len()]));
    let Some(mut of) = of else { return none_found() };

    let mut removal = Removal::new(call.keys, &of, policy)?;
    let Some(group) = removal.groups.iter().position(|(group, _)| group.name == args[2]) else {
        return none_found();
    };

    let mut replies = Vec::with_capacity(wanted.len());
    for id in ids::ids(wanted)? {
        replies.push(if !removal.acknowledge(call.keys, &of, group, id)? {
            NOT_FOUND
        } else if removal.release(call.keys, &of, id)? {
            removal.delete(call.keys, &mut of, id)?;
            DELETED
        } else {
            STILL_REFERENCED
        });
    }

    finish(call, &of, removal)?;
    Ok(Reply::Array(replies))
}

/// Saves and replicates a removal, and emits `xdel` if it deleted entries.
fn finish(call: &mut Call<'_>, of: &Collection<'_>, mut removal: Removal) -> Answer<()> {
    if removal.save(call.keys, of)? {
        if removal.deleted.is_empty() {
            call.keys.save_unseen(of)?;
        } else {
            call.keys.save(of)?;
        }
        call.replicate_as(|| effects::removed(of.key, &removal, Id::MIN));
    }
    if !removal.deleted.is_empty() {
        call.event(Class::STREAM, "xdel", of.key);
    }
    Ok(())
}

/// The parsed arguments of `XNACK` after the key and the group.
struct Release {
    ids: Vec<Id>,
    /// Computes the new delivery count from the old one, according to the mode.
    by_mode: fn(u64) -> u64,
    deliveries: Option<u64>,
    /// `FORCE`: also release entries that are not pending.
    forces: bool,
}

impl Release {
    fn read(mode: &[u8], mut args: Args<'_>) -> Answer<Self> {
        let by_mode: fn(u64) -> u64 = match mode.to_ascii_lowercase().as_slice() {
            b"silent" => |deliveries| deliveries.saturating_sub(1),
            b"fail" => |deliveries| deliveries,
            b"fatal" => |_| DELIVERIES_MAX,
            _ => return Err(Fail::of("ERR mode must be SILENT, FAIL, or FATAL")),
        };

        let mut wanted = None;
        let mut deliveries = None;
        let mut forces = false;
        while let [word, rest @ ..] = args {
            args = if is(word, "force") {
                forces = true;
                rest
            } else if let Some((count, rest)) = option(args, "ids") {
                let count = at_least(count, 1, "ERR numids must be a positive integer")?;
                let (ids, rest) = split(rest, count, "ERR number of IDs doesn't match numids")?;
                wanted = Some(ids);
                rest
            } else if let Some((count, rest)) = option(args, "retrycount") {
                let count = u64::try_from(integer(count)?);
                deliveries = Some(count.map_err(|_| Fail::of("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
                rest
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(Fail::text(format!("ERR Unrecognized XNACK option '{word}'")));
            };
        }

        let ids = ids::ids(wanted.ok_or(Fail::of("ERR syntax error, expected IDS keyword"))?)?;
        Ok(Self { ids, by_mode, deliveries, forces })
    }
}

fn xnack(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let key = args[1];
    let name = args[2];
    let (of, mut group) = with_group(call, key, name)?.ok_or_else(|| no_group(key, name, ""))?;
    let release = Release::read(args[3], &args[4..])?;

    let mut holder = match groups::consumer(call.keys, &of, &group, RELEASED)? {
        Some(holder) => holder,
        None => groups::create_consumer(&mut group, RELEASED, call.wall_ms())?,
    };

    let mut released = 0;
    for &id in &release.ids {
        let before = groups::pending(call.keys, &of, &group, id)?;
        let exists = stream::has(call.keys, &of, id)?;
        if before.is_none() && !(release.forces && exists) {
            continue;
        }

        let deliveries = before.as_ref().map_or(0, |before| before.deliveries);
        let delivery = (id, 0, release.deliveries.unwrap_or((release.by_mode)(deliveries)));
        groups::give(call.keys, &of, &mut group, (before.as_ref(), &mut holder), delivery)?;
        // This replicates as `XCLAIM`. If the entry was deleted, a Redis replica drops it from the pending
        // list now, and NoKV does so at the next claim.
        call.replicate_as(|| vec![effects::given(key, &group, RELEASED, delivery)]);
        released += 1;
    }

    if released > 0 {
        groups::save_consumer(call.keys, &of, &group, &holder);
        groups::save(call.keys, &of, &mut group)?;
        // Saving the stream wakes the consumers blocked in `XREADGROUP` with `CLAIM`.
        call.keys.save(&of)?;
    }
    Ok(Reply::Int(released))
}
