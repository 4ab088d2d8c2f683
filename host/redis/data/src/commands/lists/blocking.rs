//! Blocking list commands.

use super::{move_to, pop_first_of, pop_from, several, side};
use crate::commands::collections::timeout;
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::types::list::Side;
use nokv_core::formats::redis::Kind;

const GROUP: &str = "list";

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "blmove",
        arity: 6,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::BLOCKING),
        keys: Keys::TWO,
        handler: blmove,
        group: GROUP,
        since: "6.2.0",
        summary: "Like LMOVE, but waits while the source is empty.",
        usage: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
        ..Command::NEW
    },
    Command {
        name: "blmpop",
        arity: -5,
        flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
        keys: Keys::Counted { before: 0, count: 2 },
        handler: blmpop,
        group: GROUP,
        since: "7.0.0",
        summary: "Like LMPOP, but waits while all the lists are empty.",
        usage: "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        ..Command::NEW
    },
    Command {
        name: "blpop",
        arity: -3,
        flags: Flags::WRITE.and(Flags::BLOCKING),
        keys: Keys::Range { first: 1, last: -2, step: 1 },
        handler: blpop,
        group: GROUP,
        since: "2.0.0",
        summary: "Takes the head of the first non-empty list, waiting if there is none.",
        usage: "key [key ...] timeout",
        ..Command::NEW
    },
    Command {
        name: "brpop",
        arity: -3,
        flags: Flags::WRITE.and(Flags::BLOCKING),
        keys: Keys::Range { first: 1, last: -2, step: 1 },
        handler: brpop,
        group: GROUP,
        since: "2.0.0",
        summary: "Takes the tail of the first non-empty list, waiting if there is none.",
        usage: "key [key ...] timeout",
        ..Command::NEW
    },
    Command {
        name: "brpoplpush",
        arity: 4,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::BLOCKING),
        keys: Keys::TWO,
        handler: brpoplpush,
        group: GROUP,
        since: "2.2.0",
        summary: "Like RPOPLPUSH, but waits while the source is empty.",
        usage: "source destination timeout",
        ..Command::NEW
    },
];

fn pop(call: &mut Call<'_>, side: Side) -> Answer<Reply> {
    let args = &call.args[1..];
    let [keys @ .., seconds] = args else { return Err(Fail::SYNTAX) };
    let seconds = timeout(seconds)?;
    for key in keys {
        if let Some(mut of) = call.keys.collection(call.db, key, Kind::List)? {
            let mut reply = vec![Reply::bulk(key)];
            reply.extend(pop_from(call, &mut of, side, 1)?);
            return Ok(Reply::Array(reply));
        }
    }
    Ok(call.wait_for(keys, seconds, Reply::NilArray))
}

fn blpop(call: &mut Call<'_>) -> Answer<Reply> {
    pop(call, Side::Left)
}

fn brpop(call: &mut Call<'_>) -> Answer<Reply> {
    pop(call, Side::Right)
}

fn blmpop(call: &mut Call<'_>) -> Answer<Reply> {
    let seconds = timeout(call.args[1])?;
    let (keys, side, count) = several(&call.args[2..])?;
    match pop_first_of(call, keys, side, count)? {
        Some(reply) => Ok(reply),
        None => Ok(call.wait_for(keys, seconds, Reply::NilArray)),
    }
}

/// Moves an element as `BLMOVE` does, or blocks while the source is empty.
fn moved(call: &mut Call<'_>, sides: (Side, Side), seconds: &[u8]) -> Answer<Reply> {
    let seconds = timeout(seconds)?;
    let args = call.args;
    match call.keys.collection(call.db, args[1], Kind::List)? {
        Some(source) => move_to(call, source, args[2], sides),
        // Reply with a null bulk string if blocking is not allowed, but with a null array on timeout.
        None if call.in_exec => Ok(Reply::Nil),
        None => Ok(call.wait_for(&args[1..2], seconds, Reply::NilArray)),
    }
}

fn blmove(call: &mut Call<'_>) -> Answer<Reply> {
    let sides = (side(call.args[3])?, side(call.args[4])?);
    moved(call, sides, call.args[5])
}

fn brpoplpush(call: &mut Call<'_>) -> Answer<Reply> {
    moved(call, (Side::Right, Side::Left), call.args[3])
}
