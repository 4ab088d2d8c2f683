//! Commands that store the value that a key now has, for replicas that lack the command which computed it.

use nokv_core::formats::redis::Kind;

use super::{Args, MEMBERS_MAX, Ran, number, words};
use crate::commands::Keys;
use crate::fail::Answer;
use crate::resp::reply::double;
use crate::types::zset::{Members, Which};

/// Sets a key to `value` with the expiry that it now has, or deletes it if it is gone.
pub(super) fn string(call: &mut Ran<'_>, key: &[u8], value: &[u8]) -> Answer<Args> {
    Ok(match call.keys.expiry_of(call.db, key)? {
        Some(0) => words(&[b"SET", key, value]),
        Some(unix_ms) => words(&[b"SET", key, value, b"PXAT", &number(unix_ms)]),
        None => words(&[b"DEL", key]),
    })
}

/// Builds the command of [`string`] from the key's stored value.
pub(super) fn stored_string(call: &mut Ran<'_>, key: &[u8]) -> Answer<Args> {
    let found = call.keys.find(call.db, key)?;
    string(call, key, found.as_ref().map_or(&[][..], |found| &found.value[..]))
}

/// Builds the command of [`string`] for each key of a command, with the next argument as its value.
pub(super) fn pairs(call: &mut Ran<'_>, keys: &Keys) -> Answer<Vec<Args>> {
    let args = call.args;
    keys.positions(args)
        .unwrap_or_default()
        .into_iter()
        .map(|at| string(call, args[at], args[at + 1]))
        .collect()
}

/// Replaces a key by the sorted set, without an expiry, that it now holds.
pub(super) fn sorted_set(call: &mut Ran<'_>, key: &[u8]) -> Answer<Vec<Args>> {
    let mut commands = vec![words(&[b"DEL", key])];
    let Some(of) = call.keys.collection(call.db, key, Kind::SortedSet)? else { return Ok(commands) };
    let mut members = Members::of(call.keys, &of, Which::Ranks(0, -1), false, (0, u64::MAX))?;
    let mut pairs = Vec::new();
    while members.advance()? {
        let (member, score) = members.member()?;
        call.keys.budget().work_item(member.len())?;
        pairs.extend(words(&[double(score).as_bytes(), member]));
    }
    commands.extend(pairs.chunks(2 * MEMBERS_MAX).map(|pairs| [&words(&[b"ZADD", key])[..], pairs].concat()));
    Ok(commands)
}
