//! Sorted set range commands: by rank, by score and lexicographic.

use super::{ZSET, notify_removed, number, to_change};
use crate::commands::args::{integer, is};
use crate::commands::collections::{read, takes_pairs};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::resp::reply::{Protocol, Shape, bulk};
use crate::store::build::Build;
use crate::store::effects::Class;
use crate::types::zset::{self, LexBound, Members, ScoreBound, Scored, Span, Which};
use nokv_core::formats::redis::Kind;

const BAD_SCORE: Fail = Fail::of("ERR min or max is not a float");
const BAD_NAME: Fail = Fail::of("ERR min or max not valid string range item");

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "zrange",
        arity: -4,
        flags: Flags::READ_VALUES.and(Flags::CHEAP),
        handler: zrange,
        summary: "Reads a slice of a sorted set, chosen by rank, score or name.",
        usage: "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        ..ZSET
    },
    Command {
        name: "zrangestore",
        arity: -5,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::TWO,
        handler: zrangestore,
        since: "6.2.0",
        summary: "Writes the result of a ZRANGE to a destination key.",
        usage: "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        ..ZSET
    },
    Command {
        name: "zrevrange",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: zrevrange,
        summary: "Reads the members between two ranks, counted from the highest score.",
        usage: "key start stop [WITHSCORES]",
        ..ZSET
    },
    Command {
        name: "zrangebyscore",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: zrangebyscore,
        since: "1.0.5",
        summary: "Reads the members between two scores, lowest first.",
        usage: "key min max [WITHSCORES] [LIMIT offset count]",
        ..ZSET
    },
    Command {
        name: "zrevrangebyscore",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: zrevrangebyscore,
        since: "2.2.0",
        summary: "Reads the members between two scores, highest first.",
        usage: "key max min [WITHSCORES] [LIMIT offset count]",
        ..ZSET
    },
    Command {
        name: "zrangebylex",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: zrangebylex,
        since: "2.8.9",
        summary: "Reads the members between two names, in ascending byte order.",
        usage: "key min max [LIMIT offset count]",
        ..ZSET
    },
    Command {
        name: "zrevrangebylex",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: zrevrangebylex,
        since: "2.8.9",
        summary: "Reads the members between two names, in descending byte order.",
        usage: "key max min [LIMIT offset count]",
        ..ZSET
    },
    Command {
        name: "zcount",
        arity: 4,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        handler: zcount,
        since: "2.0.0",
        summary: "Counts the members between two scores.",
        usage: "key min max",
        ..ZSET
    },
    Command {
        name: "zlexcount",
        arity: 4,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        handler: zlexcount,
        since: "2.8.9",
        summary: "Counts the members between two names in byte order.",
        usage: "key min max",
        ..ZSET
    },
    Command {
        name: "zremrangebyrank",
        arity: 4,
        flags: Flags::WRITE,
        handler: zremrangebyrank,
        since: "2.0.0",
        summary: "Deletes the members between two ranks.",
        usage: "key start stop",
        ..ZSET
    },
    Command {
        name: "zremrangebyscore",
        arity: 4,
        flags: Flags::WRITE,
        handler: zremrangebyscore,
        summary: "Deletes the members between two scores.",
        usage: "key min max",
        ..ZSET
    },
    Command {
        name: "zremrangebylex",
        arity: 4,
        flags: Flags::WRITE,
        handler: zremrangebylex,
        since: "2.8.9",
        summary: "Deletes the members between two names in byte order.",
        usage: "key min max",
        ..ZSET
    },
];

pub(in crate::commands) fn score_bound(arg: &[u8]) -> Answer<ScoreBound> {
    let (text, is_open) = match arg {
        [b'(', rest @ ..] => (rest, true),
        _ => (arg, false),
    };
    // Like `strtod`, skip leading whitespace and treat an empty string as 0.
    let text = text.trim_ascii_start();
    let score = if text.is_empty() { Some(0.0) } else { number(text) };
    score.map(|score| ScoreBound { score, is_open }).ok_or(BAD_SCORE)
}

fn name_bound(arg: &[u8]) -> Answer<LexBound<'_>> {
    match arg {
        b"-" => Ok(LexBound::First),
        b"+" => Ok(LexBound::Last),
        [b'[', name @ ..] => Ok(LexBound::Closed(name)),
        [b'(', name @ ..] => Ok(LexBound::Open(name)),
        _ => Err(BAD_NAME),
    }
}

/// The kind of range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

impl By {
    fn which<'c>(self, min: &'c [u8], max: &'c [u8]) -> Answer<Which<'c>> {
        Ok(match self {
            Self::Rank => Which::Ranks(integer(min)?, integer(max)?),
            Self::Score => Which::Scores(score_bound(min)?, score_bound(max)?),
            Self::Name => Which::Names(name_bound(min)?, name_bound(max)?),
        })
    }
}

/// The parsed arguments.
struct Query<'c> {
    which: Which<'c>,
    reverse: bool,
    /// The offset and the count of `LIMIT`.
    window: (u64, u64),
    with_scores: bool,
}

impl<'c> Query<'c> {
    /// Parses `min max [options]`. `form` fixes the kind of range and the direction; otherwise the options
    /// choose them.
    fn read(args: &[&'c [u8]], form: Option<(By, bool)>, stores: bool) -> Answer<Self> {
        let [start, stop, rest @ ..] = args else { return Err(Fail::SYNTAX) };
        let (mut by, mut reverse) = form.unwrap_or((By::Rank, false));
        let mut skip = 0;
        let mut limit = -1;
        let mut with_scores = false;
        let mut rest = rest;

        while let [word, after @ ..] = rest {
            rest = after;
            match (*word, after) {
                (word, _) if !stores && is(word, "withscores") => with_scores = true,
                (word, [offset, count, after @ ..]) if is(word, "limit") => {
                    skip = integer(offset)?;
                    limit = integer(count)?;
                    rest = after;
                }
                (word, _) if form.is_none() && is(word, "rev") => reverse = true,
                (word, _) if form.is_none() && is(word, "bylex") => by = By::Name,
                (word, _) if form.is_none() && is(word, "byscore") => by = By::Score,
                _ => return Err(Fail::SYNTAX),
            }
        }

        if limit != -1 && by == By::Rank {
            return Err(Fail::of(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(Fail::of("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }

        let (min, max) = if reverse && by != By::Rank { (stop, start) } else { (start, stop) };
        // A negative offset yields an empty result.
        let limit = if skip < 0 { 0 } else { u64::try_from(limit).unwrap_or(u64::MAX) };
        let window = (u64::try_from(skip).unwrap_or(0), limit);
        Ok(Self { which: by.which(min, max)?, reverse, window, with_scores })
    }
}

/// Builds the reply from members, with their scores if `with_scores` is set. RESP3 nests each pair in an
/// array.
pub(in crate::commands) fn members(call: &Call<'_>, with_scores: bool, found: Vec<Scored>) -> Reply {
    let pairs = with_scores && takes_pairs(call);
    let mut items = Vec::with_capacity(found.len());
    for (member, score) in found {
        let member = Reply::Bulk(member);
        if pairs {
            items.push(Reply::Array(vec![member, Reply::Double(score)]));
        } else {
            items.push(member);
            if with_scores {
                items.push(Reply::Double(score));
            }
        }
    }
    Reply::Array(items)
}

fn range(call: &mut Call<'_>, form: Option<(By, bool)>) -> Answer<Reply> {
    let args = call.args;
    let query = Query::read(&args[2..], form, false)?;

    let mut found = Vec::new();
    if let Some(of) = read(call, args[1], Kind::SortedSet)? {
        let mut walk = Members::of(call.keys, &of, query.which, query.reverse, query.window)?;
        if call.may_step(walk.left_max(&of)) {
            let with_scores = query.with_scores;
            return Ok(call.find_in_steps(Box::new(move |protocol, out| {
                if !walk.advance()? {
                    return Ok(None);
                }
                let (member, score) = walk.member()?;
                // In RESP3, a member and its score form one item of the reply: an array of two.
                let is_pair = with_scores && protocol == Protocol::V3;
                if is_pair {
                    Shape::Array.write(2, protocol, out);
                }
                bulk(out, member);
                if with_scores {
                    Reply::Double(score).write(protocol, out);
                }
                Ok(Some(if with_scores && !is_pair { 2 } else { 1 }))
            })));
        }

        while walk.advance()? {
            let (member, score) = walk.member()?;
            call.keys.budget().reply_item(member.len())?;
            found.push((member.to_vec(), score));
        }
    }
    Ok(members(call, query.with_scores, found))
}

fn zrange(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, None)
}

fn zrevrange(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, Some((By::Rank, true)))
}

fn zrangebyscore(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, Some((By::Score, false)))
}

fn zrevrangebyscore(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, Some((By::Score, true)))
}

fn zrangebylex(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, Some((By::Name, false)))
}

fn zrevrangebylex(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, Some((By::Name, true)))
}

/// Overwrites `key` with the built sorted set and emits the event.
pub(in crate::commands) fn store(
    call: &mut Call<'_>,
    key: &[u8],
    build: Build<'_>,
    event: &'static str,
) -> Answer<Reply> {
    let slot = call.keys.metadata_slot(call.db, key)?;
    let was_there = call.keys.replace(&slot)?;
    let count = build.finish(call.keys)?.head.count;
    if count > 0 {
        call.event(Class::SORTED_SET, event, key);
    } else if was_there {
        call.event(Class::GENERIC, "del", key);
    }
    Ok(Reply::count(count))
}

fn zrangestore(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let query = Query::read(&args[3..], None, true)?;
    let from = read(call, args[2], Kind::SortedSet)?;
    let mut build = call.keys.build(call.db, args[1], Kind::SortedSet);
    if let Some(of) = from {
        let mut walk = Members::of(call.keys, &of, query.which, query.reverse, query.window)?;
        while walk.advance()? {
            let (member, score) = walk.member()?;
            build.scored(call.keys, member, score)?;
        }
    }
    store(call, args[1], build, "zrangestore")
}

fn zcount(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let min = score_bound(args[2])?;
    let max = score_bound(args[3])?;
    let Some(of) = read(call, args[1], Kind::SortedSet)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::count(Span::of_scores(&of, min, max).count(call.keys, &of)?))
}

fn zlexcount(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let min = name_bound(args[2])?;
    let max = name_bound(args[3])?;
    let Some(of) = read(call, args[1], Kind::SortedSet)? else { return Ok(Reply::Int(0)) };
    Ok(Reply::count(Span::of_names(&of, min, max).count(call.keys, &of)?))
}

fn remove(call: &mut Call<'_>, by: By, event: &'static str) -> Answer<Reply> {
    let args = call.args;
    let which = by.which(args[2], args[3])?;
    let Some(mut of) = to_change(call, args[1])? else { return Ok(Reply::Int(0)) };
    let removed = zset::remove_which(call.keys, &mut of, which)?;
    if removed > 0 {
        notify_removed(call, event, &of);
    }
    Ok(Reply::count(removed))
}

fn zremrangebyrank(call: &mut Call<'_>) -> Answer<Reply> {
    remove(call, By::Rank, "zremrangebyrank")
}

fn zremrangebyscore(call: &mut Call<'_>) -> Answer<Reply> {
    remove(call, By::Score, "zremrangebyscore")
}

fn zremrangebylex(call: &mut Call<'_>) -> Answer<Reply> {
    remove(call, By::Name, "zremrangebylex")
}
