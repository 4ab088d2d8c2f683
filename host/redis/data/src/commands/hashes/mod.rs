//! Hash commands.

use super::args::{integer, is, parse_integer};
use super::collections::{Picks, opposable, picks, read, takes_pairs};
use super::hash_expiry::{replicate, replicate_expiry};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::long_double::LongDouble;
use crate::resp::reply::{Bulks, Shape, push_integer};
use crate::steps::{self, Write};
use crate::store::effects::Class;
use crate::store::keyspace::part_of;
use crate::types::elements::check_name;
use crate::types::hash::{self, Expiry, walk};
use nokv_core::formats::redis::Kind;

mod picks;

const GROUP: &str = "hash";

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "hdel",
        arity: -3,
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: hdel,
        group: GROUP,
        since: "2.0.0",
        summary: "Deletes hash fields and counts those that existed.",
        usage: "key field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hexists",
        arity: 3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: hexists,
        group: GROUP,
        since: "2.0.0",
        summary: "Tests whether a hash has a field.",
        usage: "key field",
        ..Command::NEW
    },
    Command {
        name: "hget",
        arity: 3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: hget,
        group: GROUP,
        since: "2.0.0",
        summary: "Reads one hash field.",
        usage: "key field",
        ..Command::NEW
    },
    Command {
        name: "hgetall",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: hgetall,
        group: GROUP,
        since: "2.0.0",
        summary: "Reads a whole hash as field-value pairs.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "hincrby",
        arity: 4,
        flags: Flags::WRITE
            .and(Flags::GROWS)
            .and(Flags::FAST)
            .and(Flags::CHEAP)
            .and(Flags::MEMBERS_WITH_VALUES),
        keys: Keys::ONE,
        handler: hincrby,
        group: GROUP,
        since: "2.0.0",
        summary: "Adds an integer to a hash field and returns the sum.",
        usage: "key field increment",
        ..Command::NEW
    },
    Command {
        name: "hincrbyfloat",
        arity: 4,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
        keys: Keys::ONE,
        handler: hincrbyfloat,
        group: GROUP,
        since: "2.6.0",
        summary: "Adds a decimal number to a hash field and returns the sum.",
        usage: "key field increment",
        ..Command::NEW
    },
    Command {
        name: "hkeys",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: hkeys,
        group: GROUP,
        since: "2.0.0",
        summary: "Lists a hash's field names.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "hlen",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: hlen,
        group: GROUP,
        since: "2.0.0",
        summary: "Counts a hash's unexpired fields.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "hmget",
        arity: -3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: hmget,
        group: GROUP,
        since: "2.0.0",
        summary: "Reads several hash fields, with null for each missing one.",
        usage: "key field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hmset",
        arity: -4,
        flags: Flags::WRITE
            .and(Flags::GROWS)
            .and(Flags::FAST)
            .and(Flags::CHEAP)
            .and(Flags::MEMBERS_WITH_VALUES),
        keys: Keys::ONE,
        handler: hmset,
        group: GROUP,
        since: "2.0.0",
        summary: "Like HSET, but answers OK.",
        usage: "key field value [field value ...]",
        ..Command::NEW
    },
    Command {
        name: "hrandfield",
        arity: -2,
        flags: Flags::READ_VALUES,
        keys: Keys::ONE,
        handler: hrandfield,
        group: GROUP,
        since: "6.2.0",
        summary: "Samples a hash's fields at random.",
        usage: "key [count [WITHVALUES]]",
        ..Command::NEW
    },
    Command {
        name: "hscan",
        arity: -3,
        flags: Flags::READ_VALUES,
        keys: Keys::ONE,
        handler: hscan,
        group: GROUP,
        since: "2.8.0",
        summary: "Reads the next page of a hash from a cursor.",
        usage: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        ..Command::NEW
    },
    Command {
        name: "hset",
        arity: -4,
        flags: Flags::WRITE
            .and(Flags::GROWS)
            .and(Flags::FAST)
            .and(Flags::CHEAP)
            .and(Flags::MEMBERS_WITH_VALUES),
        keys: Keys::ONE,
        handler: hset,
        group: GROUP,
        since: "2.0.0",
        summary: "Writes hash fields and counts the new ones.",
        usage: "key field value [field value ...]",
        ..Command::NEW
    },
    Command {
        name: "hsetnx",
        arity: 4,
        flags: Flags::WRITE
            .and(Flags::GROWS)
            .and(Flags::FAST)
            .and(Flags::CHEAP)
            .and(Flags::MEMBERS_WITH_VALUES),
        keys: Keys::ONE,
        handler: hsetnx,
        group: GROUP,
        since: "2.0.0",
        summary: "Writes a hash field unless it is already present.",
        usage: "key field value",
        ..Command::NEW
    },
    Command {
        name: "hstrlen",
        arity: 3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: hstrlen,
        group: GROUP,
        since: "3.2.0",
        summary: "Measures a hash field's value in bytes.",
        usage: "key field",
        ..Command::NEW
    },
    Command {
        name: "hvals",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: hvals,
        group: GROUP,
        since: "2.0.0",
        summary: "Lists a hash's values without their field names.",
        usage: "key",
        ..Command::NEW
    },
];

/// Validates and returns the field-value arguments after the key.
fn pairs<'c>(call: &Call<'c>) -> Answer<&'c [&'c [u8]]> {
    let pairs = &call.args[2..];
    if !pairs.len().is_multiple_of(2) {
        return Err(Fail::arity(call.command.name));
    }
    for field in pairs.iter().step_by(2) {
        check_name(field)?;
    }
    Ok(pairs)
}

/// Writes all field-value arguments, and returns the number of new fields.
fn set_all(call: &mut Call<'_>) -> Answer<i64> {
    let pairs = pairs(call)?;
    let mut of = call.keys.collection_or_new(call.db, call.args[1], Kind::Hash)?;
    call.keys.expect_elements(&mut of, pairs.len() / 2);
    call.keys.prefetch_field_expiries(&of, pairs.iter().step_by(2).copied());
    let mut added = 0;
    for &[field, value] in pairs.as_chunks().0 {
        let (is_new, _) = hash::set_with(call.keys, &mut of, field, value, Expiry::At(0))?;
        added += i64::from(is_new);
    }
    call.keys.save_hash(&mut of)?;
    call.event(Class::HASH, "hset", call.args[1]);
    Ok(added)
}

fn hset(call: &mut Call<'_>) -> Answer<Reply> {
    set_all(call).map(Reply::Int)
}

fn hmset(call: &mut Call<'_>) -> Answer<Reply> {
    set_all(call).map(|_| Reply::Ok)
}

fn hsetnx(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let field = call.args[2];
    check_name(field)?;
    if let Some(of) = call.keys.collection(call.db, key, Kind::Hash)?
        && hash::get(call.keys, &of, field)?.is_some()
    {
        return Ok(Reply::Int(0));
    }
    set_field(call, field, call.args[3], "hset")?;
    Ok(Reply::Int(1))
}

/// Sets a field without changing its expiry. Returns that expiry.
fn set_field(call: &mut Call<'_>, field: &[u8], value: &[u8], event: &'static str) -> Answer<u64> {
    let key = call.args[1];
    let mut of = call.keys.collection_or_new(call.db, key, Kind::Hash)?;
    let (_, expiry) = hash::set_with(call.keys, &mut of, field, value, Expiry::Keep)?;
    call.keys.save_hash(&mut of)?;
    call.event(Class::HASH, event, key);
    Ok(expiry)
}

fn hget(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Hash)? else { return Ok(Reply::Nil) };
    Ok(Reply::value_or_nil(hash::get(call.keys, &of, call.args[2])?))
}

fn hmget(call: &mut Call<'_>) -> Answer<Reply> {
    let of = read(call, call.args[1], Kind::Hash)?;
    let mut values = Vec::with_capacity(call.args.len() - 2);
    for field in &call.args[2..] {
        values.push(match &of {
            Some(of) => {
                let value = hash::get(call.keys, of, field)?;
                call.keys.budget().reply(Reply::value_or_nil(value))?
            }
            None => Reply::Nil,
        });
    }
    Ok(Reply::Array(values))
}

fn hexists(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Hash)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::flag(hash::get(call.keys, &of, call.args[2])?.is_some()))
}

fn hstrlen(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Hash)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::count(hash::get(call.keys, &of, call.args[2])?.map_or(0, |value| value.len())))
}

fn hlen(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Hash)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::count(call.keys.live_fields(&of)?))
}

fn hdel(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    for field in &call.args[2..] {
        check_name(field)?;
    }
    let Some(mut of) = call.keys.collection(call.db, key, Kind::Hash)? else { return Ok(Reply::Int(0)) };
    call.keys.prefetch_field_expiries(&of, call.args[2..].iter().copied());
    let mut removed = 0;
    for field in &call.args[2..] {
        removed += i64::from(hash::remove(call.keys, &mut of, field)?);
    }
    if removed > 0 {
        call.keys.save_hash(&mut of)?;
        call.event(Class::HASH, "hdel", key);
        if of.head.count == 0 {
            call.event(Class::GENERIC, "del", key);
        }
    }
    Ok(Reply::Int(removed))
}

/// What a reply over a whole hash contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    Fields,
    Values,
    Both,
}

/// Replies with the fields or values of a whole hash, or both.
fn whole(call: &mut Call<'_>, parts: Parts) -> Answer<Reply> {
    // RESP2 sends a map as a flat array.
    let is_map = parts == Parts::Both && takes_pairs(call);
    let Some(of) = read(call, call.args[1], Kind::Hash)? else {
        return Ok(if is_map { Reply::Map(Vec::new()) } else { Reply::Array(Vec::new()) });
    };

    let mut cursor = walk(call.keys, &of, &[])?;
    if call.may_step(of.head.count) {
        let both: Write = |cursor, out| steps::name(cursor, out).and_then(|()| steps::value(cursor, out));
        let count = call.keys.live_fields(&of)?;
        return Ok(match parts {
            Parts::Fields => call.in_steps(Shape::Array, count, cursor, steps::name),
            Parts::Values => call.in_steps(Shape::Array, count, cursor, steps::value),
            Parts::Both => call.in_steps(Shape::Map, count, cursor, both),
        });
    }

    let budget = call.keys.budget();
    if is_map {
        let mut pairs = Vec::new();
        while cursor.advance()? {
            let value = budget.reply(Reply::Value(cursor.entry()?.value))?;
            pairs.push((budget.reply(Reply::bulk(part_of(cursor.key())))?, value));
        }
        return Ok(Reply::Map(pairs));
    }

    // The head's sizes are only estimates, so bound them.
    let count = of.head.count.min(256);
    let bytes = of.head.bytes.unwrap_or(0).min(4096);
    let mut bulks = Bulks::with_capacity(2 * count as usize, bytes as usize);
    let mut push = |bytes: &[u8]| budget.reply_packed(bytes.len()).map(|()| bulks.push(bytes));
    while cursor.advance()? {
        if parts != Parts::Values {
            push(part_of(cursor.key()))?;
        }
        if parts != Parts::Fields {
            let mut pushed = Ok(());
            cursor.with_value(&mut |value| pushed = push(value))?;
            pushed?;
        }
    }
    Ok(Reply::Bulks(bulks))
}

fn hgetall(call: &mut Call<'_>) -> Answer<Reply> {
    whole(call, Parts::Both)
}

fn hkeys(call: &mut Call<'_>) -> Answer<Reply> {
    whole(call, Parts::Fields)
}

fn hvals(call: &mut Call<'_>) -> Answer<Reply> {
    whole(call, Parts::Values)
}

/// The value of the field that a command is to change.
fn old_value(call: &mut Call<'_>) -> Answer<Option<nokv_core::read::point::Value>> {
    check_name(call.args[2])?;
    match call.keys.collection(call.db, call.args[1], Kind::Hash)? {
        Some(of) => hash::get(call.keys, &of, call.args[2]),
        None => Ok(None),
    }
}

fn hincrby(call: &mut Call<'_>) -> Answer<Reply> {
    let by = integer(call.args[3])?;
    let old = match old_value(call)? {
        Some(value) => parse_integer(&value).ok_or(Fail::of("ERR hash value is not an integer"))?,
        None => 0,
    };
    let new = old.checked_add(by).ok_or(Fail::of("ERR increment or decrement would overflow"))?;
    let mut text = Vec::with_capacity(20);
    push_integer(&mut text, new);
    set_field(call, call.args[2], &text, "hincrby")?;
    Ok(Reply::Int(new))
}

fn hincrbyfloat(call: &mut Call<'_>) -> Answer<Reply> {
    let by = LongDouble::parse(call.args[3]).ok_or(Fail::NOT_A_FLOAT)?;
    // Adding to zero fails only for infinity.
    if LongDouble::ZERO.plus(&by).is_none() {
        return Err(Fail::of("ERR value is NaN or Infinity"));
    }
    let old = match old_value(call)? {
        Some(value) => LongDouble::parse(&value).ok_or(Fail::of("ERR hash value is not a float"))?,
        None => LongDouble::ZERO,
    };
    let new = old.plus(&by).ok_or(Fail::of("ERR increment would produce NaN or Infinity"))?;
    let text = new.to_text().into_bytes();
    let field = call.args[2];
    let expiry = set_field(call, field, &text, "hincrbyfloat")?;
    // Replicas get the result, because they may round differently.
    replicate(call, b"HSET", &[&[field, &text]]);
    if expiry != 0 {
        replicate_expiry(call, &[field], expiry);
    }
    Ok(Reply::Bulk(text))
}

fn hrandfield(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let Some(count) = call.args.get(2) else {
        let Some(of) = read(call, key, Kind::Hash)? else { return Ok(Reply::Nil) };
        let picked = picks::pick(call.keys, &of, Picks::Distinct(1), false)?.pop();
        return Ok(Reply::bulk_or_nil(picked.map(|(field, _)| field)));
    };

    let count = opposable(count)?;
    let with_values = match call.args.get(3) {
        None => false,
        Some(word) if call.args.len() == 4 && is(word, "withvalues") => true,
        Some(_) => return Err(Fail::SYNTAX),
    };
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Fail::of("ERR value is out of range"));
    }

    let picks = picks(count)?;
    let Some(of) = read(call, key, Kind::Hash)? else { return Ok(Reply::Array(Vec::new())) };
    let picked = picks::pick(call.keys, &of, picks, with_values)?;

    let in_pairs = takes_pairs(call);
    let mut replies = Vec::with_capacity(picked.len());
    for (field, value) in picked {
        match (with_values, in_pairs) {
            (false, _) => replies.push(Reply::Bulk(field)),
            (true, false) => replies.extend([Reply::Bulk(field), Reply::Value(value)]),
            (true, true) => replies.push(Reply::Array(vec![Reply::Bulk(field), Reply::Value(value)])),
        }
    }
    Ok(Reply::Array(replies))
}

fn hscan(call: &mut Call<'_>) -> Answer<Reply> {
    super::scans::scan(call, Kind::Hash)
}
