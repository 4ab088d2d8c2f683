//! `SCAN`, `KEYS` and `RANDOMKEY`.
//!
//! `SCAN` iterates in key order, so a key that exists throughout is returned exactly once despite concurrent
//! writes. Only a scan whose position is lost starts over (`commands/keys/cursors.rs`).

use super::databases;
use super::kind_name;
use crate::commands::args::{integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::cursors::{Scope, parse};
use crate::glob::{self, Matcher};
use crate::resp::reply::bulk;
use crate::steps;
use crate::types::random;
use nokv_core::formats::redis::chunked;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "scan",
        arity: -2,
        flags: Flags::READ.and(Flags::SCANS_KEYS),
        handler: scan,
        since: "2.8.0",
        summary: "Lists the next page of keys from a cursor.",
        usage: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        ..Command::NEW
    },
    Command {
        name: "keys",
        arity: 2,
        flags: Flags::READ.and(Flags::SCANS_KEYS),
        handler: keys,
        summary: "Lists every key that fits a glob pattern, in one reply.",
        usage: "pattern",
        ..Command::NEW
    },
    Command {
        name: "randomkey",
        arity: 1,
        flags: Flags::READ.and(Flags::SCANS_KEYS),
        handler: randomkey,
        summary: "Picks one key of the selected database at random.",
        ..Command::NEW
    },
];

/// The default `COUNT`.
const COUNT: i64 = 10;
/// The default `COUNT` of `SCAN` on a cluster, where each step is a round trip.
const SHARED_COUNT: i64 = 100;
/// Key bytes after which a reply ends, even if `COUNT` is not reached.
const REPLY_BYTES_MAX: usize = 16 << 20;

/// The options of the `SCAN` family.
pub struct Wanted<'a> {
    /// `MATCH`: a glob pattern.
    pub pattern: Option<&'a [u8]>,
    /// `COUNT`: how many entries to examine.
    pub count: i64,
    /// `TYPE`: a type name.
    pub kind: Option<&'a [u8]>,
}

impl<'a> Wanted<'a> {
    /// Parses the options. `TYPE` is accepted only if `of_keys` is set.
    ///
    /// # Errors
    /// An argument is invalid.
    pub fn parse(rest: &[&'a [u8]], of_keys: bool) -> Answer<Self> {
        Self::with_default_count(rest, of_keys, COUNT)
    }

    fn with_default_count(mut rest: &[&'a [u8]], of_keys: bool, count: i64) -> Answer<Self> {
        let mut wanted = Self { pattern: None, count, kind: None };
        loop {
            rest = match rest {
                [] => return Ok(wanted),
                [word, count, after @ ..] if is(word, "count") => {
                    wanted.count = integer(count)?;
                    if wanted.count < 1 {
                        return Err(Fail::SYNTAX);
                    }
                    after
                }
                [word, pattern, after @ ..] if is(word, "match") => {
                    wanted.pattern = Some(pattern);
                    after
                }
                [word, kind, after @ ..] if of_keys && is(word, "type") => {
                    wanted.kind = Some(kind);
                    after
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
    }

    /// Returns whether `name` matches the `MATCH` pattern. Also false if matching exceeds its step limit.
    pub fn takes(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name, false))
    }
}

fn scan(call: &mut Call<'_>) -> Answer<Reply> {
    let number = parse(call.args[1])?;
    let count = if call.keys.is_shared() { SHARED_COUNT } else { COUNT };
    let wanted = Wanted::with_default_count(&call.args[2..], true, count)?;
    let scope = Scope::Keys { space: call.keys.space(call.db) };

    // Scan only the keys that start with the pattern's literal prefix.
    let prefix = wanted.pattern.map_or(&b""[..], literal);
    let db = call.db;
    let Some(from) =
        call.resume_cursor(&scope, number, |keys, from| keys.all_keys_with(db, prefix, from, false))?
    else {
        return Ok(Reply::Array(vec![Reply::bulk(number.to_string()), Reply::Array(Vec::new())]));
    };

    // One more key is the position of the next call.
    call.keys.expect_scan(wanted.count as u64 + 1);
    let mut cursor = call.keys.all_keys_with(call.db, prefix, &from, wanted.kind.is_some())?;
    let mut given = Vec::new();
    let mut bytes = 0;
    let mut looked_at = 0;
    let mut matcher = Matcher::within(call.keys.budget());
    let next = loop {
        if !call.keys.next_live(call.db, &mut *cursor)? {
            call.end_cursor(number)?;
            break 0;
        }
        if looked_at == wanted.count || bytes > REPLY_BYTES_MAX {
            break call.hold_cursor(scope, number, cursor.key().to_vec())?;
        }

        looked_at += 1;
        let key = cursor.key();
        let is_wanted = wanted.pattern.map_or(Ok(true), |pattern| matcher.matches(pattern, key, false))?
            && match wanted.kind {
                Some(name) if cursor.measure()?.kind == nokv_core::formats::redis::Kind::String as u8 => {
                    is(name, "string")
                }
                Some(name) => {
                    let stored = cursor.entry()?;
                    chunked::type_of(stored.kind, &stored.value).is_some_and(|kind| is(name, kind_name(kind)))
                }
                None => true,
            };
        if is_wanted {
            bytes += key.len();
            given.push(call.keys.budget().reply(Reply::bulk(key))?);
        }
    };

    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(given)]))
}

/// The literal prefix of a pattern, which every match starts with.
fn literal(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|b| matches!(b, b'*' | b'?' | b'[' | b'\\'));
    &pattern[..end.unwrap_or(pattern.len())]
}

fn keys(call: &mut Call<'_>) -> Answer<Reply> {
    let pattern = call.args[1];
    let mut cursor = call.keys.keys_with(call.db, literal(pattern))?;
    let mut matcher = Matcher::within(call.keys.budget());

    // The number of keys is unknown, so reply incrementally whenever that is allowed.
    if call.may_step(steps::FROM) {
        let pattern = pattern.to_vec();
        return Ok(call.find_in_steps(Box::new(move |_, out| {
            if !cursor.advance()? {
                return Ok(None);
            }
            let is_meant = matcher.matches(&pattern, cursor.key(), false)?;
            if is_meant {
                bulk(out, cursor.key());
            }
            Ok(Some(u64::from(is_meant)))
        })));
    }

    let mut given = Vec::new();
    while cursor.advance()? {
        if matcher.matches(pattern, cursor.key(), false)? {
            given.push(call.keys.budget().reply(Reply::bulk(cursor.key()))?);
        }
    }
    Ok(Reply::Array(given))
}

/// The largest database in which `RANDOMKEY` picks a key by scanning from the start.
const WALKED_MAX: u64 = 256;
/// The largest database in which a survey of all keys guides the pick of `RANDOMKEY`.
const SURVEYED_MAX: u64 = 4096;

fn randomkey(call: &mut Call<'_>) -> Answer<Reply> {
    // On a cluster, the size costs round trips, and a draw fails at once if there are few keys.
    if call.keys.is_shared()
        && let Some(key) = call.keys.sampled_key(call.db)?
    {
        return Ok(Reply::Bulk(key));
    }

    let key = match databases::size(call.keys, call.db, WALKED_MAX + 1)? {
        Some(0) => None,
        Some(size) if size <= WALKED_MAX => call.keys.key_after(call.db, b"", random::below(size))?,
        Some(size) if size <= SURVEYED_MAX || call.keys.is_shared() => call.keys.random_key(call.db)?,
        _ => match call.keys.sampled_key(call.db)? {
            None => call.keys.random_key(call.db)?,
            key => key,
        },
    };
    Ok(key.map_or(Reply::Nil, Reply::Bulk))
}
