//! Set commands.

use super::args::{is, parse_integer};
use super::collections::{Picks, at_least, opposable, picks, positive, read};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::resp::reply::Shape;
use crate::steps;
use crate::store::effects::Class;
use crate::store::keyspace::{Collection, part_of};
use crate::types::combine::{Combine, combine_members};
use crate::types::elements::{self, COMPACT_INTEGERS_MAX, check_name};
use crate::types::set;
use nokv_core::formats::redis::Kind;

const GROUP: &str = "set";

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "sadd",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: sadd,
        group: GROUP,
        summary: "Puts members into a set and counts the new ones.",
        usage: "key member [member ...]",
        ..Command::NEW
    },
    Command {
        name: "scard",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: scard,
        group: GROUP,
        summary: "Counts a set's members.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "sdiff",
        arity: -2,
        flags: Flags::READ_VALUES,
        keys: Keys::ALL,
        handler: sdiff,
        group: GROUP,
        summary: "Lists the members of the first set that the others lack.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "sdiffstore",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::ALL,
        handler: sdiffstore,
        group: GROUP,
        summary: "Writes the result of an SDIFF to a destination key.",
        usage: "destination key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "sinter",
        arity: -2,
        flags: Flags::READ_VALUES,
        keys: Keys::ALL,
        handler: sinter,
        group: GROUP,
        summary: "Lists the members that all the named sets share.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "sintercard",
        arity: -3,
        flags: Flags::READ_VALUES.and(Flags::MOVABLE_KEYS),
        keys: Keys::Counted { before: 0, count: 1 },
        handler: sintercard,
        group: GROUP,
        since: "7.0.0",
        summary: "Counts the members that all the named sets share, up to an optional limit.",
        usage: "numkeys key [key ...] [LIMIT limit]",
        ..Command::NEW
    },
    Command {
        name: "sinterstore",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::ALL,
        handler: sinterstore,
        group: GROUP,
        summary: "Writes the result of a SINTER to a destination key.",
        usage: "destination key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "sismember",
        arity: 3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: sismember,
        group: GROUP,
        summary: "Tests whether a set contains a value.",
        usage: "key member",
        ..Command::NEW
    },
    Command {
        name: "smembers",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::CHEAP),
        keys: Keys::ONE,
        handler: smembers,
        group: GROUP,
        summary: "Reads a whole set.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "smismember",
        arity: -3,
        flags: Flags::READ_VALUES.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: smismember,
        group: GROUP,
        since: "6.2.0",
        summary: "Tests, for each value, whether a set contains it.",
        usage: "key member [member ...]",
        ..Command::NEW
    },
    Command {
        name: "smove",
        arity: 4,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::TWO,
        handler: smove,
        group: GROUP,
        summary: "Transfers one member between two sets atomically.",
        usage: "source destination member",
        ..Command::NEW
    },
    Command {
        name: "spop",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: spop,
        group: GROUP,
        summary: "Takes randomly chosen members out of a set.",
        usage: "key [count]",
        ..Command::NEW
    },
    Command {
        name: "srandmember",
        arity: -2,
        flags: Flags::READ_VALUES,
        keys: Keys::ONE,
        handler: srandmember,
        group: GROUP,
        summary: "Samples a set at random without changing it.",
        usage: "key [count]",
        ..Command::NEW
    },
    Command {
        name: "srem",
        arity: -3,
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CHEAP).and(Flags::MEMBERS),
        keys: Keys::ONE,
        handler: srem,
        group: GROUP,
        summary: "Deletes set members and counts those that existed.",
        usage: "key member [member ...]",
        ..Command::NEW
    },
    Command {
        name: "sscan",
        arity: -3,
        flags: Flags::READ_VALUES,
        keys: Keys::ONE,
        handler: sscan,
        group: GROUP,
        since: "2.8.0",
        summary: "Reads the next page of a set from a cursor.",
        usage: "key cursor [MATCH pattern] [COUNT count]",
        ..Command::NEW
    },
    Command {
        name: "sunion",
        arity: -2,
        flags: Flags::READ_VALUES,
        keys: Keys::ALL,
        handler: sunion,
        group: GROUP,
        summary: "Lists the members that occur in any of the named sets.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "sunionstore",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::ALL,
        handler: sunionstore,
        group: GROUP,
        summary: "Writes the result of a SUNION to a destination key.",
        usage: "destination key [key ...]",
        ..Command::NEW
    },
];

fn sadd(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    for member in &call.args[2..] {
        check_name(member)?;
    }
    let mut of = call.keys.collection_or_new(call.db, key, Kind::Set)?;
    let mut added = 0;
    for member in &call.args[2..] {
        if set::add(call.keys, &mut of, member)? {
            added += 1;
            // Call this only after the first new member, because an unchanged set is not saved.
            call.keys.expect_elements(&mut of, call.args.len() - 2);
        }
    }
    if added > 0 {
        call.keys.save(&of)?;
        call.event(Class::SET, "sadd", key);
    }
    Ok(Reply::Int(added))
}

/// Saves the collection after a removal. Emits `event`, and `del` if it is now empty.
fn save_smaller(call: &mut Call<'_>, of: &Collection<'_>, event: &'static str) -> Answer<()> {
    call.keys.save(of)?;
    call.event(Class::SET, event, of.key);
    if of.head.count == 0 {
        call.event(Class::GENERIC, "del", of.key);
    }
    Ok(())
}

fn srem(call: &mut Call<'_>) -> Answer<Reply> {
    for member in &call.args[2..] {
        check_name(member)?;
    }
    let Some(mut of) = call.keys.collection(call.db, call.args[1], Kind::Set)? else {
        return Ok(Reply::Int(0));
    };
    let mut removed = 0;
    for member in &call.args[2..] {
        removed += i64::from(set::remove(call.keys, &mut of, member)?);
    }
    if removed > 0 {
        save_smaller(call, &of, "srem")?;
    }
    Ok(Reply::Int(removed))
}

fn smove(call: &mut Call<'_>) -> Answer<Reply> {
    let from = call.args[1];
    let to = call.args[2];
    let member = call.args[3];
    check_name(member)?;
    let Some(mut source) = call.keys.collection(call.db, from, Kind::Set)? else { return Ok(Reply::Int(0)) };
    // Check the destination's type before changing anything.
    call.keys.collection(call.db, to, Kind::Set)?;
    if from == to {
        return Ok(Reply::flag(set::has(call.keys, &source, member)?));
    }
    if !set::remove(call.keys, &mut source, member)? {
        return Ok(Reply::Int(0));
    }
    call.count_changes(1);
    save_smaller(call, &source, "srem")?;
    let mut target = call.keys.collection_or_new(call.db, to, Kind::Set)?;
    if set::add(call.keys, &mut target, member)? {
        call.count_changes(1);
        call.keys.save(&target)?;
        call.event(Class::SET, "sadd", to);
    }
    Ok(Reply::Int(1))
}

fn scard(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::count(read(call, call.args[1], Kind::Set)?.map_or(0, |of| of.head.count)))
}

fn sismember(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Set)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::flag(set::has(call.keys, &of, call.args[2])?))
}

fn smismember(call: &mut Call<'_>) -> Answer<Reply> {
    let of = read(call, call.args[1], Kind::Set)?;
    let mut replies = Vec::with_capacity(call.args.len() - 2);
    for member in &call.args[2..] {
        replies.push(Reply::flag(match &of {
            Some(of) => set::has(call.keys, of, member)?,
            None => false,
        }));
    }
    Ok(Reply::Array(replies))
}

fn smembers(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(of) = read(call, call.args[1], Kind::Set)? else { return Ok(Reply::Set(Vec::new())) };
    let mut cursor = call.keys.all_elements(&of)?;
    if call.may_step(of.head.count) {
        return Ok(call.in_steps(Shape::Set, of.head.count, cursor, steps::name));
    }
    let mut members = Vec::new();
    while cursor.advance()? {
        members.push(call.keys.budget().reply(Reply::bulk(part_of(cursor.key())))?);
    }
    Ok(Reply::Set(members))
}

fn bulks(picked: Vec<(Vec<u8>, nokv_core::read::point::Value)>) -> Vec<Reply> {
    picked.into_iter().map(|(member, _)| Reply::Bulk(member)).collect()
}

fn srandmember(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let picks = match call.args.get(2) {
        None => {
            let Some(of) = read(call, key, Kind::Set)? else { return Ok(Reply::Nil) };
            let picked = elements::pick_distinct(call.keys, &of, 1)?.pop();
            return Ok(Reply::bulk_or_nil(picked.map(|(member, _)| member)));
        }
        Some(count) if call.args.len() == 3 => picks(opposable(count)?)?,
        Some(_) => return Err(Fail::SYNTAX),
    };
    let Some(of) = read(call, key, Kind::Set)? else { return Ok(Reply::Array(Vec::new())) };
    Ok(Reply::Array(bulks(match picks {
        Picks::Distinct(count) => elements::pick_distinct(call.keys, &of, count)?,
        Picks::Any(count) => elements::pick_any(call.keys, &of, count)?,
    })))
}

fn spop(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let count = match call.args.get(2) {
        None => None,
        Some(count) if call.args.len() == 3 => Some(positive(count)?),
        Some(_) => return Err(Fail::SYNTAX),
    };

    let nothing = if count.is_some() { Reply::Set(Vec::new()) } else { Reply::Nil };
    let Some(mut of) = call.keys.collection(call.db, key, Kind::Set)? else { return Ok(nothing) };
    if count == Some(0) {
        return Ok(nothing);
    }

    let picked = elements::pick_distinct(call.keys, &of, count.unwrap_or(1))?;
    of.head.count = of.head.count.saturating_sub(picked.len() as u64);
    // Saving an empty set deletes all its rows anyway.
    if of.head.count > 0 {
        for (member, _) in &picked {
            call.keys.delete_element(&mut of, member);
        }
    }

    call.count_changes(picked.len() as u64);
    save_smaller(call, &of, "spop")?;
    let mut members = bulks(picked);
    Ok(if count.is_some() { Reply::Set(members) } else { members.pop().unwrap_or(Reply::Nil) })
}

/// Looks up the set at each key; `None` for a missing key.
fn sets<'k>(call: &mut Call<'_>, keys: &'k [&'k [u8]]) -> Answer<Vec<Option<Collection<'k>>>> {
    let mut sets = Vec::with_capacity(keys.len());
    for key in keys {
        let set = read(call, key, Kind::Set)?;
        if let Some(set) = &set {
            call.keys.charge_packed(set)?;
        }
        sets.push(set);
    }
    Ok(sets)
}

fn combined(call: &mut Call<'_>, how: Combine) -> Answer<Reply> {
    let sets = sets(call, &call.args[1..])?;
    let mut members = Vec::new();
    combine_members(call.keys, how, &sets, |keys, member| {
        members.push(keys.budget().reply(Reply::bulk(member))?);
        Ok(true)
    })?;
    // Redis would hold this result in an intset, which is in numeric order.
    let number = |member: &Reply| if let Reply::Bulk(text) = member { parse_integer(text) } else { None };
    if members.len() as u64 <= COMPACT_INTEGERS_MAX && members.iter().all(|member| number(member).is_some()) {
        members.sort_by_cached_key(number);
    }
    Ok(Reply::Set(members))
}

fn sinter(call: &mut Call<'_>) -> Answer<Reply> {
    combined(call, Combine::Inter)
}

fn sunion(call: &mut Call<'_>) -> Answer<Reply> {
    combined(call, Combine::Union)
}

fn sdiff(call: &mut Call<'_>) -> Answer<Reply> {
    combined(call, Combine::Diff)
}

fn stored(call: &mut Call<'_>, how: Combine, event: &'static str) -> Answer<Reply> {
    let key = call.args[1];
    let sets = sets(call, &call.args[2..])?;
    let was_there = call.keys.find_metadata(call.db, key)?.is_some();
    let count = set::store(call.keys, how, &sets, (call.db, key))?;
    if count > 0 {
        call.event(Class::SET, event, key);
    } else if was_there {
        call.event(Class::GENERIC, "del", key);
    }
    Ok(Reply::count(count))
}

fn sinterstore(call: &mut Call<'_>) -> Answer<Reply> {
    stored(call, Combine::Inter, "sinterstore")
}

fn sunionstore(call: &mut Call<'_>) -> Answer<Reply> {
    stored(call, Combine::Union, "sunionstore")
}

fn sdiffstore(call: &mut Call<'_>) -> Answer<Reply> {
    stored(call, Combine::Diff, "sdiffstore")
}

fn sintercard(call: &mut Call<'_>) -> Answer<Reply> {
    let keys = at_least(call.args[1], 1, "ERR numkeys should be greater than 0")?;
    let keys = usize::try_from(keys)
        .ok()
        .filter(|keys| *keys <= call.args.len() - 2)
        .ok_or(Fail::of("ERR Number of keys can't be greater than number of args"))?;
    let mut limit = 0;
    let (keys, mut rest) = call.args[2..].split_at(keys);
    while let [word, after @ ..] = rest {
        let [number, after @ ..] = after else { return Err(Fail::SYNTAX) };
        if !is(word, "limit") {
            return Err(Fail::SYNTAX);
        }
        limit = at_least(number, 0, "ERR LIMIT can't be negative")?;
        rest = after;
    }
    let sets = sets(call, keys)?;
    let mut count = 0;
    combine_members(call.keys, Combine::Inter, &sets, |_, _| {
        count += 1;
        Ok(count != limit)
    })?;
    Ok(Reply::count(count))
}

fn sscan(call: &mut Call<'_>) -> Answer<Reply> {
    super::scans::scan(call, Kind::Set)
}
