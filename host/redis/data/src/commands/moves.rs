//! The commands by which Redis 8.12 and Valkey 9.2 replicate a move between two keys. Their effect depends on
//! the data, so no older command can stand for them. Clients cannot send them, and nobody reads their replies.

use nokv_core::formats::redis::Kind;

use super::args::is;
use super::collections::at_least;
use super::lists::{pop_event, push_event, save_smaller, side};
use super::zsets::ranges::score_bound;
use super::zsets::{notify_removed, to_change};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Collection;
use crate::types::list;
use crate::types::zset::{self, Members, Scored, Which};

const MOVE: Command = Command {
    flags: Flags::WRITE.and(Flags::GROWS).and(Flags::LOCAL).and(Flags::OF_MASTERS),
    keys: Keys::TWO,
    ..Command::NEW
};

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "lmovem", arity: -5, handler: lmovem, group: "list", ..MOVE },
    // The decoder of a master's stream makes this of `MOVE key db REPLACE`.
    Command { name: "move-replace", arity: 3, keys: Keys::ONE, handler: move_replace, ..MOVE },
    Command { name: "zmove", arity: -4, handler: zmove, group: "sorted-set", ..MOVE },
    Command { name: "zmovemember", arity: -6, handler: zmovemember, group: "sorted-set", ..MOVE },
];

fn count(arg: &[u8]) -> Answer<u64> {
    at_least(arg, 1, "ERR count should be greater than 0")
}

fn move_replace(call: &mut Call<'_>) -> Answer<Reply> {
    call.require_master()?;
    super::keys::move_to_database(call, true)
}

/// `LMOVEM source destination LEFT|RIGHT LEFT|RIGHT [COUNT|EXACTLY count OBO|BULK]`
fn lmovem(call: &mut Call<'_>) -> Answer<Reply> {
    call.require_master()?;
    let from = side(call.args[3])?;
    let to = side(call.args[4])?;
    let (wanted, is_exact, keeps_order) = match call.args[5..] {
        [] => (1, false, false),
        [mode, number, order]
            if (is(mode, "count") || is(mode, "exactly")) && (is(order, "obo") || is(order, "bulk")) =>
        {
            (count(number)?, is(mode, "exactly"), is(order, "bulk"))
        }
        _ => return Err(Fail::SYNTAX),
    };

    let source = call.keys.collection(call.db, call.args[1], Kind::List)?;
    let Some(mut source) = source.filter(|source| !is_exact || source.head.count >= wanted) else {
        return Ok(Reply::Ok);
    };
    let other = call.keys.collection(call.db, call.args[2], Kind::List)?;

    // All are popped first. Pushing them one by one at the same end reverses them.
    let mut elements = list::take(call.keys, &mut source, from, wanted)?;
    if keeps_order && from == to {
        elements.reverse();
    }
    let is_rotation = call.args[1] == call.args[2];
    let mut other = if is_rotation { None } else { other };
    let target = if is_rotation {
        &mut source
    } else {
        other.get_or_insert_with(|| call.keys.new_collection(call.db, call.args[2], Kind::List))
    };
    for element in &elements {
        list::push(call.keys, target, to, element)?;
    }

    if let Some(other) = &other {
        call.keys.save(other)?;
    }
    call.event(Class::LIST, push_event(to), call.args[2]);
    save_smaller(call, &source, pop_event(from))?;
    Ok(Reply::Ok)
}

/// `ZMOVE source destination MIN | MAX | BYSCORE min max [COUNT count]`
fn zmove(call: &mut Call<'_>) -> Answer<Reply> {
    call.require_master()?;
    let (range, most) = match &call.args[3..] {
        [range @ .., word, number] if is(word, "count") => (range, Some(count(number)?)),
        range => (range, None),
    };
    let first_ranks = Which::Ranks(0, most.map_or(0, |most| most.cast_signed() - 1));
    let (which, event) = match range {
        [end] if is(end, "min") => (first_ranks, "zpopmin"),
        [end] if is(end, "max") => (first_ranks, "zpopmax"),
        [word, min, max] if is(word, "byscore") => {
            (Which::Scores(score_bound(min)?, score_bound(max)?), "zremrangebyscore")
        }
        _ => return Err(Fail::SYNTAX),
    };
    let Some(source) = to_change(call, call.args[1])? else { return Ok(Reply::Ok) };

    let mut members = Vec::new();
    let mut walk = Members::of(call.keys, &source, which, event == "zpopmax", (0, most.unwrap_or(u64::MAX)))?;
    while walk.advance()? {
        let (member, score) = walk.member()?;
        call.keys.budget().work_item(member.len())?;
        members.push((member.to_vec(), score));
    }
    drop(walk);
    move_members(call, source, members, None, event)
}

/// `ZMOVEMEMBER source destination [NX | XX] MEMBERS count member [member ...]`, where the condition may also
/// come last.
fn zmovemember(call: &mut Call<'_>) -> Answer<Reply> {
    call.require_master()?;
    let mut must_exist = None;
    let mut names = &[][..];
    let mut rest = &call.args[3..];
    while let [word, after @ ..] = rest {
        rest = match after {
            [number, after @ ..] if is(word, "members") => {
                let number = usize::try_from(count(number)?).map_err(|_| Fail::SYNTAX)?;
                names = after.get(..number).ok_or(Fail::SYNTAX)?;
                &after[number..]
            }
            _ if is(word, "nx") || is(word, "xx") => {
                must_exist = Some(is(word, "xx"));
                after
            }
            _ => return Err(Fail::SYNTAX),
        };
    }
    let Some(source) = to_change(call, call.args[1])? else { return Ok(Reply::Ok) };

    let mut names = names.to_vec();
    names.sort_unstable();
    names.dedup();
    let mut members = Vec::new();
    for name in names {
        members.extend(zset::score(call.keys, &source, name)?.map(|score| (name.to_vec(), score)));
    }
    move_members(call, source, members, must_exist, "zrem")
}

/// Moves distinct members of `source` to the command's second key, with their scores. `must_exist` selects
/// only those that are there already, or only the others.
fn move_members(
    call: &mut Call<'_>,
    mut source: Collection<'_>,
    members: Vec<Scored>,
    must_exist: Option<bool>,
    event: &'static str,
) -> Answer<Reply> {
    if source.key == call.args[2] || members.is_empty() {
        return Ok(Reply::Ok);
    }
    let mut target = call.keys.collection_or_new(call.db, call.args[2], Kind::SortedSet)?;

    let before = source.head.count;
    for (member, score) in members {
        let old = zset::score(call.keys, &target, &member)?;
        if must_exist.is_none_or(|must_exist| must_exist == old.is_some()) {
            zset::remove(call.keys, &mut source, &member, score);
            zset::set(call.keys, &mut target, &member, old, score);
        }
    }

    if source.head.count < before {
        call.keys.save(&source)?;
        notify_removed(call, event, &source);
        call.keys.save(&target)?;
        call.event(Class::SORTED_SET, "zadd", target.key);
    }
    Ok(Reply::Ok)
}
