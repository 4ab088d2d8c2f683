//! `HSCAN`, `SSCAN` and `ZSCAN`. Small collections are returned whole, and others in pages.
//!
//! Elements are scanned in storage order, so one that exists throughout is returned exactly once.

use super::args::{integer, is};
use super::{Answer, Call, Fail, Reply};
use crate::cursors::{self, Scope};
use crate::glob::Matcher;
use crate::resp::reply::{double, push_integer};
use crate::store::keyspace::{Collection, part_of};
use crate::types::elements::is_compact;
use crate::types::hash::walk;
use crate::types::zset::{self, Members, Which};
use nokv_core::formats::redis::Kind;

/// The default `COUNT`.
const COUNT: u64 = 10;

/// Runs a scan with the arguments `key cursor [MATCH pattern] [COUNT count]` on a collection of `kind`.
///
/// # Errors
/// An argument is invalid, the key has the wrong type, or a storage operation failed.
pub fn scan(call: &mut Call<'_>, kind: Kind) -> Answer<Reply> {
    let cursor = cursors::parse(call.args[2])?;
    let Some(of) = super::collections::read(call, call.args[1], kind)? else {
        return Ok(reply(0, Vec::new()));
    };
    let options = Options::read(&call.args[3..], kind)?;

    let is_whole = of.is_packed() || is_compact(kind, &of.head);
    if is_whole && kind == Kind::SortedSet {
        return Ok(reply(0, whole_by_score(call, &of, &options)?));
    }

    // Scope by key, not by collection number: positions are names, which stay valid if the collection is
    // replaced.
    let scope = Scope::Elements { db: call.db, key: call.args[1].to_vec() };
    let resumed = if is_whole { 0 } else { cursor };
    let Some(from) = call.resume_cursor(&scope, resumed, |keys, from| walk(keys, &of, from))? else {
        return Ok(reply(cursor, Vec::new()));
    };

    let limit = if is_whole { u64::MAX } else { options.count };
    let (found, next) = piece(call, &of, &from, limit, &options)?;
    let next = match next {
        Some(position) => call.hold_cursor(scope, cursor, position)?,
        None => {
            call.end_cursor(cursor)?;
            0
        }
    };
    Ok(reply(next, found))
}

struct Options<'c> {
    pattern: Option<&'c [u8]>,
    count: u64,
    /// `NOVALUES` or `NOSCORES`.
    only_names: bool,
}

impl<'c> Options<'c> {
    fn read(mut rest: &[&'c [u8]], kind: Kind) -> Answer<Self> {
        let mut options = Self { pattern: None, count: COUNT, only_names: false };
        loop {
            match rest {
                [] => return Ok(options),
                [word, count, after @ ..] if is(word, "count") => {
                    let count = integer(count)?;
                    options.count = u64::try_from(count).ok().filter(|n| *n > 0).ok_or(Fail::SYNTAX)?;
                    rest = after;
                }
                [word, pattern, after @ ..] if is(word, "match") => {
                    options.pattern = Some(*pattern).filter(|pattern| *pattern != b"*");
                    rest = after;
                }
                [word, ..] if is(word, "novalues") && kind != Kind::Hash => {
                    return Err(Fail::of("ERR NOVALUES option can only be used in HSCAN"));
                }
                [word, after @ ..]
                    if is(word, "novalues") || (is(word, "noscores") && kind == Kind::SortedSet) =>
                {
                    options.only_names = true;
                    rest = after;
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
    }
}

/// Examines up to `limit` elements starting at `from`. Returns the matches and the next position.
fn piece(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    from: &[u8],
    limit: u64,
    options: &Options<'_>,
) -> Answer<(Vec<Reply>, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    let mut matcher = Matcher::within(call.keys.budget());
    if !of.is_packed() {
        call.keys.expect_scan(limit.min(of.head.count) + 1);
    }
    let mut cursor = walk(call.keys, of, from)?;
    let mut looked = 0;

    while cursor.advance()? {
        let part = part_of(cursor.key());
        if looked == limit {
            return Ok((found, Some(part.to_vec())));
        }
        looked += 1;

        if options.pattern.map_or(Ok(true), |pattern| matcher.matches(pattern, part, false))? {
            let budget = call.keys.budget();
            found.push(budget.reply(Reply::bulk(part))?);
            match of.kind {
                _ if options.only_names => {}
                Kind::Hash => found.push(budget.reply(Reply::Value(cursor.entry()?.value))?),
                Kind::SortedSet => {
                    found.push(budget.reply(Reply::bulk(double(zset::decode(&cursor.entry()?.value)?)))?)
                }
                _ => {}
            }
        }
    }
    Ok((found, None))
}

/// Returns a small sorted set in one reply, in score order.
fn whole_by_score(call: &mut Call<'_>, of: &Collection<'_>, options: &Options<'_>) -> Answer<Vec<Reply>> {
    let mut found = Vec::new();
    let mut matcher = Matcher::within(call.keys.budget());
    let mut walk = Members::of(call.keys, of, Which::Ranks(0, -1), false, (0, u64::MAX))?;
    while walk.advance()? {
        let (member, score) = walk.member()?;
        if options.pattern.map_or(Ok(true), |pattern| matcher.matches(pattern, member, false))? {
            found.push(Reply::bulk(member));
            if !options.only_names {
                found.push(Reply::bulk(double(score)));
            }
        }
    }
    Ok(found)
}

fn reply(cursor: u64, found: Vec<Reply>) -> Reply {
    let mut text = Vec::new();
    push_integer(&mut text, i64::try_from(cursor).unwrap_or(0));
    Reply::Array(vec![Reply::Bulk(text), Reply::Array(found)])
}
