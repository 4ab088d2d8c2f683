//! `INCR`, `DECR` and their variants.

use crate::commands::args::{integer, parse_integer};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::long_double::LongDouble;
use crate::resp::reply::push_integer;
use crate::store::effects::Class;

const NUMBER: Command = Command {
    flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
    keys: Keys::ONE,
    group: "string",
    ..Command::NEW
};

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "incr",
        arity: 2,
        flags: NUMBER.flags.and(Flags::CHEAP),
        handler: incr,
        summary: "Adds 1 to a stored integer and returns the result.",
        usage: "key",
        ..NUMBER
    },
    Command {
        name: "decr",
        arity: 2,
        flags: NUMBER.flags.and(Flags::CHEAP),
        handler: decr,
        summary: "Subtracts 1 from a stored integer and returns the result.",
        usage: "key",
        ..NUMBER
    },
    Command {
        name: "incrby",
        arity: 3,
        flags: NUMBER.flags.and(Flags::CHEAP),
        handler: incrby,
        summary: "Adds an amount to a stored integer and returns the result.",
        usage: "key increment",
        ..NUMBER
    },
    Command {
        name: "decrby",
        arity: 3,
        flags: NUMBER.flags.and(Flags::CHEAP),
        handler: decrby,
        summary: "Subtracts an amount from a stored integer and returns the result.",
        usage: "key decrement",
        ..NUMBER
    },
    Command {
        name: "incrbyfloat",
        arity: 3,
        handler: incrbyfloat,
        since: "2.6.0",
        summary: "Adds a decimal amount to a stored number and returns the result.",
        usage: "key increment",
        ..NUMBER
    },
];

fn incr(call: &mut Call<'_>) -> Answer<Reply> {
    add(call, 1)
}

fn decr(call: &mut Call<'_>) -> Answer<Reply> {
    add(call, -1)
}

fn incrby(call: &mut Call<'_>) -> Answer<Reply> {
    let by = integer(call.args[2])?;
    add(call, by)
}

fn decrby(call: &mut Call<'_>) -> Answer<Reply> {
    let by = integer(call.args[2])?;
    let by = by.checked_neg().ok_or(Fail::of("ERR decrement would overflow"))?;
    add(call, by)
}

fn add(call: &mut Call<'_>, by: i64) -> Answer<Reply> {
    let key = call.args[1];
    let slot = call.keys.string(call.db, key)?;
    let old = match &slot.found {
        Some(found) => parse_integer(&found.value).ok_or(Fail::NOT_AN_INTEGER)?,
        None => 0,
    };
    let new = old.checked_add(by).ok_or(Fail::of("ERR increment or decrement would overflow"))?;
    let mut text = Vec::with_capacity(20);
    push_integer(&mut text, new);
    let at = slot.expires_at();
    call.keys.put(slot, text, at)?;
    call.event(Class::STRING, "incrby", key);
    Ok(Reply::Int(new))
}

fn incrbyfloat(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let by = call.args[2];
    let slot = call.keys.string(call.db, key)?;
    let old = match &slot.found {
        Some(found) => LongDouble::parse(&found.value).ok_or(Fail::NOT_A_FLOAT)?,
        None => LongDouble::ZERO,
    };
    let by = LongDouble::parse(by).ok_or(Fail::NOT_A_FLOAT)?;
    let sum = old.plus(&by).ok_or(Fail::of("ERR increment would produce NaN or Infinity"))?;
    let text = sum.to_text();
    let at = slot.expires_at();
    call.keys.put(slot, text.clone().into_bytes(), at)?;
    call.event(Class::STRING, "incrbyfloat", key);
    Ok(Reply::Bulk(text.into_bytes()))
}
