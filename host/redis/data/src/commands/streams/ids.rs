//! Parsing and formatting of stream ids and entries.

use crate::budget::Budget;
use crate::commands::args::is;
use crate::commands::{Answer, Call, Fail, Reply};
use crate::resp::reply::{Bulks, push_unsigned};
use crate::store::keyspace::Collection;
use crate::types::stream::groups::{self, Group};
use crate::types::stream::{Entries, Id};
use nokv_core::formats::redis::Kind;

/// The error for a malformed id.
pub const INVALID: Fail = Fail::of("ERR Invalid stream ID specified as stream command argument");

fn number(digits: &[u8]) -> Option<u64> {
    let is_plain = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    if !is_plain {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses `ms-seq`, `ms` (with `seq` as the default) or `ms-*` (with no sequence number).
fn parts(arg: &[u8], seq: u64) -> Option<(u64, Option<u64>)> {
    match arg.iter().position(|byte| *byte == b'-') {
        None => Some((number(arg)?, Some(seq))),
        Some(at) => match &arg[at + 1..] {
            b"*" => Some((number(&arg[..at])?, None)),
            rest => Some((number(&arg[..at])?, Some(number(rest)?))),
        },
    }
}

/// Parses `ms-seq`, or `ms` with `seq` as the default sequence number.
///
/// # Errors
/// [`INVALID`].
pub fn with_seq(arg: &[u8], seq: u64) -> Answer<Id> {
    match parts(arg, seq) {
        Some((ms, Some(seq))) => Ok(Id { ms, seq }),
        _ => Err(INVALID),
    }
}

/// Parses `ms-seq`, or `ms` for `ms-0`.
///
/// # Errors
/// [`INVALID`].
pub fn id(arg: &[u8]) -> Answer<Id> {
    with_seq(arg, 0)
}

/// Parses all of `args` as ids.
///
/// # Errors
/// [`INVALID`] if any id is malformed.
pub fn ids(args: &[&[u8]]) -> Answer<Vec<Id>> {
    args.iter().map(|arg| id(arg)).collect()
}

/// The id of a new entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewId {
    /// `*`: generated from the clock.
    Auto,
    /// `ms-*`: the next sequence number in this millisecond.
    At(u64),
    /// An explicit id.
    Exact(Id),
}

/// Parses the id argument of `XADD`: `*`, `ms-*`, or an id.
///
/// # Errors
/// [`INVALID`].
pub fn new_id(arg: &[u8]) -> Answer<NewId> {
    if arg == b"*" {
        return Ok(NewId::Auto);
    }
    match parts(arg, 0).ok_or(INVALID)? {
        (ms, Some(seq)) => Ok(NewId::Exact(Id { ms, seq })),
        (ms, None) => Ok(NewId::At(ms)),
    }
}

/// Parses `-` (the lowest id), `+` (the highest), or an id whose sequence number defaults to `seq`.
///
/// # Errors
/// [`INVALID`].
pub fn id_or_end(arg: &[u8], seq: u64) -> Answer<Id> {
    match arg {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => with_seq(arg, seq),
    }
}

/// Parses the start of a range: `-`, `+`, an id, or `(` and an id for an exclusive bound.
///
/// # Errors
/// The id is malformed, or no id lies beyond an exclusive bound.
pub fn range_start(arg: &[u8]) -> Answer<Id> {
    match arg {
        [b'(', rest @ ..] if !rest.is_empty() => {
            id(rest)?.next().ok_or(Fail::of("ERR invalid start ID for the interval"))
        }
        _ => id_or_end(arg, 0),
    }
}

/// Parses the end of a range: `-`, `+`, an id, or `(` and an id for an exclusive bound.
///
/// # Errors
/// The id is malformed, or no id lies beyond an exclusive bound.
pub fn range_end(arg: &[u8]) -> Answer<Id> {
    match arg {
        [b'(', rest @ ..] if !rest.is_empty() => {
            with_seq(rest, u64::MAX)?.previous().ok_or(Fail::of("ERR invalid end ID for the interval"))
        }
        _ => id_or_end(arg, u64::MAX),
    }
}

/// An id as text.
pub fn shown(id: Id) -> Reply {
    // Enough for a Unix time and a sequence number of ten digits.
    let mut text = Vec::with_capacity(24);
    push_unsigned(&mut text, id.ms);
    text.push(b'-');
    push_unsigned(&mut text, id.seq);
    Reply::Bulk(text)
}

/// Builds the reply element of an entry: its id and its fields.
pub fn entry(id: Id, fields: Bulks) -> Reply {
    Reply::Array(vec![shown(id), Reply::Bulks(fields)])
}

/// Reads up to `count` entries from `walk` (0: all of them).
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn entries(walk: &mut Entries, count: u64) -> Answer<Vec<Reply>> {
    entries_within(walk, count, &mut Budget::unlimited())
}

/// Reads entries like [`entries`], and charges them to `budget` as a part of the reply.
pub(super) fn entries_within(walk: &mut Entries, count: u64, budget: &mut Budget) -> Answer<Vec<Reply>> {
    let mut found = Vec::new();
    while (count == 0 || (found.len() as u64) < count)
        && let Some(id) = walk.next()?
    {
        found.push(budget.reply(entry(id, walk.fields()?))?);
    }
    Ok(found)
}

/// Parses a count, clamping negative values to 0.
///
/// # Errors
/// The argument is not an integer.
pub fn count(arg: &[u8]) -> Answer<u64> {
    Ok(u64::try_from(crate::commands::args::integer(arg)?).unwrap_or(0))
}

/// The stream of a key with one of its groups, for a command that changes them.
///
/// # Errors
/// A storage operation failed, or a key has the wrong type.
pub fn with_group<'k>(
    call: &mut Call<'_>,
    key: &'k [u8],
    group: &[u8],
) -> Answer<Option<(Collection<'k>, Group)>> {
    let of = call.keys.collection(call.db, key, Kind::Stream)?;
    call.note_read(key, of.is_some());
    let Some(of) = of else { return Ok(None) };
    Ok(groups::find(call.keys, &of, group)?.map(|group| (of, group)))
}

/// The `NOGROUP` error for a missing key or group. `rest` is appended to the message.
pub fn no_group(key: &[u8], group: &[u8], rest: &str) -> Fail {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    Fail::text(format!("NOGROUP No such key '{key}' or consumer group '{group}'{rest}"))
}

/// The `NOGROUP` error for a stream that exists but lacks the group.
pub fn no_such_group(key: &[u8], group: &[u8]) -> Fail {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    Fail::text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// If `args` starts with the option `word`, returns its value and the remaining arguments.
pub fn option<'a, 'b>(args: &'b [&'a [u8]], word: &str) -> Option<(&'a [u8], &'b [&'a [u8]])> {
    match args {
        [name, value, rest @ ..] if is(name, word) => Some((value, rest)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_redis_does() {
        let at = |ms, seq| Id { ms, seq };
        assert_eq!(id(b"5-7").ok(), Some(at(5, 7)));
        assert_eq!(id(b"0005").ok(), Some(at(5, 0)));
        assert_eq!(id(b"18446744073709551615-18446744073709551615").ok(), Some(Id::MAX));
        for wrong in
            ["", "-", "+", "5-", "-5", "5-*", "a", "5-7-9", "18446744073709551616", "5--1", " 5", "*"]
        {
            assert!(id(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert_eq!(new_id(b"5-*").ok(), Some(NewId::At(5)));
        assert_eq!(new_id(b"*").ok(), Some(NewId::Auto));
        assert_eq!(range_start(b"(5").ok(), Some(at(5, 1)));
        assert_eq!(range_end(b"(5-0").ok(), Some(at(4, u64::MAX)));
        assert_eq!(range_end(b"5").ok(), Some(at(5, u64::MAX)));
        assert_eq!(range_end(b"+").ok(), Some(Id::MAX));
        assert!(range_start(b"(-").is_err() && range_start(b"(").is_err());
    }
}
