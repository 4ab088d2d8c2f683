//! Generic key commands: `DEL`, `EXISTS`, `TYPE`, `RENAME`, `COPY`, `MOVE` and their variants.

pub(super) mod cursors;
pub mod databases;
pub mod decoded;
pub mod dump;
pub mod expiry;
pub mod object;
pub mod scan;
pub mod sort;
pub mod transfer;

use super::args::{check_name, integer, is};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use nokv_core::formats::redis::{Kind, SPACES};

const READ_FAST: Flags = Flags::READ.and(Flags::FAST);

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "del",
        arity: -2,
        flags: Flags::WRITE.and(Flags::CHEAP),
        keys: Keys::ALL,
        handler: del,
        summary: "Removes keys of any type and counts those that existed.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "unlink",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CHEAP),
        keys: Keys::ALL,
        handler: del,
        since: "4.0.0",
        summary: "Does the same as DEL.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "exists",
        arity: -2,
        flags: READ_FAST.and(Flags::CHEAP).and(Flags::NO_TOUCH),
        keys: Keys::ALL,
        handler: exists,
        summary: "Counts how many of the named keys are present.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "touch",
        arity: -2,
        flags: READ_FAST,
        keys: Keys::ALL,
        handler: exists,
        since: "3.2.1",
        summary: "Like EXISTS, but also marks the keys as used for eviction.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "type",
        arity: 2,
        flags: READ_FAST.and(Flags::CHEAP).and(Flags::NO_TOUCH),
        keys: Keys::ONE,
        handler: kind,
        summary: "Names a key's data type, or none if it is missing.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "rename",
        arity: 3,
        flags: Flags::WRITE,
        keys: Keys::TWO,
        handler: rename,
        summary: "Gives a key a new name, replacing any key of that name.",
        usage: "key newkey",
        ..Command::NEW
    },
    Command {
        name: "renamenx",
        arity: 3,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::TWO,
        handler: renamenx,
        summary: "Gives a key a new name unless that name is taken.",
        usage: "key newkey",
        ..Command::NEW
    },
    Command {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::TWO,
        handler: copy,
        since: "6.2.0",
        summary: "Duplicates a key, within its database or into another.",
        usage: "source destination [DB destination-db] [REPLACE]",
        ..Command::NEW
    },
    Command {
        name: "move",
        arity: 3,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: move_key,
        summary: "Transfers a key to a database that does not have it yet.",
        usage: "key db",
        ..Command::NEW
    },
];

fn del(call: &mut Call<'_>) -> Answer<Reply> {
    for key in &call.args[1..] {
        check_name(key)?;
    }
    let mut removed = 0;
    for key in &call.args[1..] {
        let slot = call.keys.metadata_slot(call.db, key)?;
        if call.keys.remove(&slot)? {
            removed += 1;
            call.event(Class::GENERIC, "del", key);
        }
    }
    Ok(Reply::Int(removed))
}

fn exists(call: &mut Call<'_>) -> Answer<Reply> {
    let mut found = 0;
    for key in &call.args[1..] {
        found += i64::from(call.read_metadata(key)?.is_some());
    }
    Ok(Reply::Int(found))
}

/// The name of a type.
pub const fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::String => "string",
        Kind::List => "list",
        Kind::Set => "set",
        Kind::SortedSet => "zset",
        Kind::Hash => "hash",
        // The type names of RedisBloom and RedisJSON.
        Kind::Bloom => "MBbloom--",
        Kind::Json => "ReJSON-RL",
        Kind::Stream => "stream",
    }
}

fn kind(call: &mut Call<'_>) -> Answer<Reply> {
    let kind = call.read_metadata(call.args[1])?.map(|found| found.visible_kind());
    Ok(Reply::Status(kind.map_or("none", kind_name).into()))
}

fn rename(call: &mut Call<'_>) -> Answer<Reply> {
    give_name(call, true)?;
    Ok(Reply::Ok)
}

fn renamenx(call: &mut Call<'_>) -> Answer<Reply> {
    give_name(call, false).map(Reply::flag)
}

/// Renames a key. Returns false if the new name is taken and `replaces` is not set.
fn give_name(call: &mut Call<'_>, replaces: bool) -> Answer<bool> {
    let from = call.args[1];
    let to = call.args[2];
    let slot = call.keys.stored_slot(call.db, from)?;
    if slot.found.is_none() {
        return if drop_target_of_skipped(call, call.db, to)? { Ok(true) } else { Err(Fail::NO_SUCH_KEY) };
    }
    if from == to {
        return Ok(replaces);
    }
    let target = call.keys.metadata_slot(call.db, to)?;
    if target.found.is_some() && !replaces {
        return Ok(false);
    }
    call.keys.remove(&target)?;
    call.keys.rename(slot, to)?;
    call.event(Class::GENERIC, "rename_from", from);
    call.event(Class::GENERIC, "rename_to", to);
    Ok(true)
}

/// Deletes the key that a master has replaced by one that this replica skipped. Returns false if the source is
/// missing for another reason. A master sends only commands that had an effect, except inside a script.
fn drop_target_of_skipped(call: &mut Call<'_>, db: u8, key: &[u8]) -> Answer<bool> {
    if !call.session.is_master || !call.session.settings.master.skips_keys || call.session.in_script {
        return Ok(false);
    }
    let target = call.keys.metadata_slot(db, key)?;
    if target.found.is_some() {
        call.keys.remove(&target)?;
        call.keys.event(Class::GENERIC, "del", db, key);
    }
    Ok(true)
}

/// Parses a database index.
fn database(arg: &[u8]) -> Answer<u8> {
    let number = integer(arg)?;
    if i32::try_from(number).is_err() {
        return Err(Fail::of("ERR value is out of range, value must between -2147483648 and 2147483647"));
    }
    let db = u8::try_from(number).ok().filter(|db| usize::from(*db) < SPACES);
    db.ok_or(Fail::of("ERR DB index is out of range"))
}

const SAME: Fail = Fail::of("ERR source and destination objects are the same");

fn copy(call: &mut Call<'_>) -> Answer<Reply> {
    let from = call.args[1];
    let to = call.args[2];
    let mut db = call.db;
    let mut replaces = false;
    let mut rest = &call.args[3..];
    while let [word, after @ ..] = rest {
        rest = after;
        if is(word, "replace") {
            replaces = true;
        } else if is(word, "db")
            && let [number, after @ ..] = rest
        {
            db = database(number)?;
            rest = after;
        } else {
            return Err(Fail::SYNTAX);
        }
    }

    if db == call.db && from == to {
        return Err(SAME);
    }

    let slot = call.keys.stored_slot(call.db, from)?;
    call.note_read(from, slot.found.is_some());
    let Some(found) = slot.found else {
        return Ok(Reply::flag(replaces && drop_target_of_skipped(call, db, to)?));
    };
    let target = call.keys.metadata_slot(db, to)?;
    if target.found.is_some() {
        if !replaces {
            return Ok(Reply::Int(0));
        }
        call.keys.remove(&target)?;
    }

    transfer::copy(call.keys, (call.db, from), found, (db, to))?;
    call.keys.event(Class::GENERIC, "copy_to", db, to);
    Ok(Reply::Int(1))
}

fn move_key(call: &mut Call<'_>) -> Answer<Reply> {
    move_to_database(call, false)
}

/// Runs `MOVE key db`. With `replaces`, it overwrites a key of that name there.
pub(super) fn move_to_database(call: &mut Call<'_>, replaces: bool) -> Answer<Reply> {
    let key = call.args[1];
    let db = database(call.args[2])?;
    if db == call.db {
        return Err(SAME);
    }
    let slot = call.keys.stored_slot(call.db, key)?;
    let Some(found) = slot.found.clone() else {
        return Ok(Reply::flag(replaces && drop_target_of_skipped(call, db, key)?));
    };

    let target = call.keys.metadata_slot(db, key)?;
    if target.found.is_some() && !replaces {
        return Ok(Reply::Int(0));
    }
    call.keys.remove(&target)?;
    transfer::copy(call.keys, (call.db, key), found, (db, key))?;
    call.keys.remove(&slot)?;
    call.event(Class::GENERIC, "move_from", key);
    call.keys.event(Class::GENERIC, "move_to", db, key);
    Ok(Reply::Int(1))
}
