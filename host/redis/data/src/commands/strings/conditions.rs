//! Conditions on a string's value, for `SET`, and the commands that delete by one: `DELEX`, and Valkey's
//! `DELIFEQ`.

use nokv_core::formats::key::{CfId, KeyRef, key_hash};
use nokv_core::formats::redis::Kind;

use crate::commands::args::is;
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Slot;

const DELETE: Command = Command {
    flags: Flags::WRITE.and(Flags::FAST),
    keys: Keys::ONE,
    group: "string",
    since: "8.4.0",
    ..Command::NEW
};

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "delex",
        arity: -2,
        handler: delex,
        summary: "Deletes a key, optionally only if its string or digest passes a comparison.",
        usage: "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
        ..DELETE
    },
    Command {
        name: "delifeq",
        arity: 3,
        handler: delifeq,
        since: "9.0.0",
        summary: "Deletes a string only if it equals the argument.",
        usage: "key value",
        ..DELETE
    },
    Command {
        name: "digest",
        arity: 2,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        handler: |call| {
            Ok(call.read_string(call.args[1])?.map_or(Reply::Nil, |value| Reply::bulk(digest(&value))))
        },
        summary: "Hashes a string with XXH3 into 16 hexadecimal digits.",
        usage: "key",
        ..DELETE
    },
];

const DIGEST_DIGITS: usize = 16;

/// The XXH3-64 digest of `value` in hexadecimal. Reuses the engine's key hash, which is unseeded XXH3 for
/// column family 0.
fn digest(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", key_hash(KeyRef::new(CfId(0), value)))
}

/// A condition on a string's value: `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) struct Comparison {
    of_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    pub(in crate::commands) fn named(word: &[u8]) -> Option<Self> {
        let all =
            [("ifeq", false, true), ("ifne", false, false), ("ifdeq", true, true), ("ifdne", true, false)];
        let (_, of_digest, wants_equal) = all.into_iter().find(|(name, ..)| is(word, name))?;
        Some(Self { of_digest, wants_equal })
    }

    /// Compares the string of a key with `operand`. A missing key equals nothing.
    pub(in crate::commands) fn holds(self, slot: &Slot<'_>, operand: &[u8]) -> Answer<bool> {
        let is_equal = match &slot.found {
            None => false,
            Some(found) if found.kind != Kind::String => return Err(Fail::WRONG_TYPE),
            Some(found) if !self.of_digest => *found.value == *operand,
            Some(found) if operand.len() == DIGEST_DIGITS => is(operand, &digest(&found.value)),
            Some(_) => return Err(Fail::of("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn delex(call: &mut Call<'_>) -> Answer<Reply> {
    let condition = match call.args[2..] {
        [] => None,
        [word, operand] => Some((word, operand)),
        _ => return Err(Fail::arity("delex")),
    };
    let slot = match condition {
        Some(_) => call.keys.slot(call.db, call.args[1])?,
        None => call.keys.metadata_slot(call.db, call.args[1])?,
    };
    let (Some(found), Some((word, operand))) = (&slot.found, condition) else { return delete(call, &slot) };
    if found.kind != Kind::String {
        return Err(Fail::of("ERR Key should be of string type if conditions are specified"));
    }
    let comparison =
        Comparison::named(word).ok_or(Fail::of("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    if comparison.holds(&slot, operand)? { delete(call, &slot) } else { Ok(Reply::Int(0)) }
}

fn delifeq(call: &mut Call<'_>) -> Answer<Reply> {
    let slot = call.keys.slot(call.db, call.args[1])?;
    let equals = Comparison { of_digest: false, wants_equal: true };
    if equals.holds(&slot, call.args[2])? { delete(call, &slot) } else { Ok(Reply::Int(0)) }
}

fn delete(call: &mut Call<'_>, slot: &Slot<'_>) -> Answer<Reply> {
    let existed = call.keys.remove(slot)?;
    if existed {
        call.event(Class::GENERIC, "del", slot.key);
    }
    Ok(Reply::flag(existed))
}
