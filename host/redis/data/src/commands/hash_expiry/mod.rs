//! Hash field expiry commands.
//!
//! They replicate their effects as `HSET`, `HDEL`, `HPERSIST` and `HPEXPIREAT` of the changed fields, all of
//! which Redis 7.4 supports.

use nokv_core::formats::redis::Kind;

use self::options::{Condition, Options, Unit, Words, only_fields};
use super::collections::read;
use super::{Answer, Call, Command, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::field_expiry::TIME_MAX;
use crate::store::keyspace::Collection;
use crate::types::hash::{self, Expiry};

mod options;

const GROUP: &str = "hash";

/// The per-field reply codes.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The commands.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "hexpire",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| expire(call, Unit::EX),
        group: GROUP,
        since: "7.4.0",
        summary: "Makes hash fields expire after a number of seconds.",
        usage: "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hexpireat",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| expire(call, Unit::EXAT),
        group: GROUP,
        since: "7.4.0",
        summary: "Makes hash fields expire at a Unix time in seconds.",
        usage: "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hexpiretime",
        arity: -5,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| time_left(call, Unit::EXAT),
        group: GROUP,
        since: "7.4.0",
        summary: "Reports when hash fields expire, in Unix seconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hgetdel",
        arity: -5,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: hgetdel,
        group: GROUP,
        since: "8.0.0",
        summary: "Reads hash fields, then deletes them.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hgetex",
        arity: -5,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: hgetex,
        group: GROUP,
        since: "8.0.0",
        summary: "Reads hash fields, and can change or cancel their expiry.",
        usage: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hpersist",
        arity: -5,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: hpersist,
        group: GROUP,
        since: "7.4.0",
        summary: "Cancels the expiry of hash fields.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hpexpire",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| expire(call, Unit::PX),
        group: GROUP,
        since: "7.4.0",
        summary: "Makes hash fields expire after a number of milliseconds.",
        usage: "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hpexpireat",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| expire(call, Unit::PXAT),
        group: GROUP,
        since: "7.4.0",
        summary: "Makes hash fields expire at a Unix time in milliseconds.",
        usage: "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hpexpiretime",
        arity: -5,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| time_left(call, Unit::PXAT),
        group: GROUP,
        since: "7.4.0",
        summary: "Reports when hash fields expire, in Unix milliseconds.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hpttl",
        arity: -5,
        flags: Flags::READ.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| time_left(call, Unit::PX),
        group: GROUP,
        since: "7.4.0",
        summary: "Reports the milliseconds left until hash fields expire.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
    Command {
        name: "hsetex",
        arity: -6,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
        keys: Keys::ONE,
        handler: hsetex,
        group: GROUP,
        since: "8.0.0",
        summary: "Writes hash fields, with an optional condition and expiry.",
        usage: "key [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]",
        ..Command::NEW
    },
    Command {
        name: "httl",
        arity: -5,
        flags: Flags::READ.and(Flags::FAST),
        keys: Keys::ONE,
        handler: |call| time_left(call, Unit::EX),
        group: GROUP,
        since: "7.4.0",
        summary: "Reports the seconds left until hash fields expire.",
        usage: "key FIELDS numfields field [field ...]",
        ..Command::NEW
    },
];

/// Replicates this command as the command `name` on the same key.
pub(super) fn replicate(call: &mut Call<'_>, name: &[u8], parts: &[Words<'_>]) {
    if call.keys.effects().stream.is_on && !call.session.is_master {
        let args = [name, call.args[1]].into_iter().chain(parts.iter().flat_map(|part| part.iter().copied()));
        call.keys.effects().stream.say(call.db, args.map(<[u8]>::to_vec).collect());
    }
}

/// Replicates a new expiry of `fields`; 0 removes it.
pub(super) fn replicate_expiry(call: &mut Call<'_>, fields: Words<'_>, time: u64) {
    let count = fields.len().to_string();
    let header = [&b"FIELDS"[..], count.as_bytes()];
    if time == 0 {
        return replicate(call, b"HPERSIST", &[&header, fields]);
    }
    let unix_ms = call.keys.wall_time(time).min(TIME_MAX).to_string();
    replicate(call, b"HPEXPIREAT", &[&[unix_ms.as_bytes()], &header, fields]);
}

/// On a cluster, reads the fields and their expiry times ahead.
fn prefetch(call: &Call<'_>, of: &Collection<'_>, fields: Words<'_>) {
    if call.keys.is_shared() {
        call.keys.prefetch_members(call.db, of.key, fields);
        call.keys.prefetch_field_expiries(of, fields.iter().copied());
    }
}

/// Returns whether the expiry `time` has passed, so that setting it deletes the field immediately.
const fn is_past(call: &Call<'_>, time: u64) -> bool {
    time != 0 && time <= call.keys.now()
}

fn same_for_all(fields: Words<'_>, reply: impl Fn() -> Reply) -> Reply {
    Reply::Array(fields.iter().map(|_| reply()).collect())
}

/// Gives a field the expiry `time` (0: none), or deletes it if that has passed. Returns the field's reply.
fn change(
    call: &mut Call<'_>,
    of: &mut Collection<'_>,
    field: &[u8],
    time: u64,
    condition: Condition,
) -> Answer<i64> {
    Ok(match hash::expiry_of(call.keys, of, field)? {
        None => NO_FIELD,
        Some(0) if time == 0 => NO_EXPIRY,
        Some(old) if !condition.holds(old, time) => NOT_MET,
        Some(_) if is_past(call, time) => {
            hash::remove(call.keys, of, field)?;
            DELETED
        }
        Some(old) => {
            call.keys.set_field_expiry(of, field, old, time);
            CHANGED
        }
    })
}

/// Saves a hash after the expiry of `fields` was set to `time`, replicates the change and emits its keyspace
/// event.
fn finish(call: &mut Call<'_>, of: &mut Collection<'_>, fields: Words<'_>, time: u64) -> Answer<()> {
    if fields.is_empty() {
        return Ok(());
    }
    if is_past(call, time) {
        return finish_delete(call, of, fields);
    }
    call.keys.save_hash(of)?;
    replicate_expiry(call, fields, time);
    call.event(Class::HASH, if time == 0 { "hpersist" } else { "hexpire" }, of.key);
    Ok(())
}

fn finish_delete(call: &mut Call<'_>, of: &mut Collection<'_>, fields: Words<'_>) -> Answer<()> {
    call.keys.save_hash(of)?;
    replicate(call, b"HDEL", &[fields]);
    call.event(Class::HASH, "hdel", of.key);
    if of.head.count == 0 {
        call.event(Class::GENERIC, "del", of.key);
    }
    Ok(())
}

/// Applies `change` to each field, saves the hash, and returns the per-field reply codes.
fn change_all(
    call: &mut Call<'_>,
    of: Option<Collection<'_>>,
    fields: Words<'_>,
    time: u64,
    condition: Condition,
) -> Answer<Reply> {
    let Some(mut of) = of else { return Ok(same_for_all(fields, || Reply::Int(NO_FIELD))) };
    prefetch(call, &of, fields);
    let mut replies = Vec::with_capacity(fields.len());
    let mut changed = Vec::new();
    for field in fields {
        let reply = change(call, &mut of, field, time, condition)?;
        if reply >= CHANGED {
            changed.push(*field);
        }
        replies.push(Reply::Int(reply));
    }
    finish(call, &mut of, &changed, time)?;
    Ok(Reply::Array(replies))
}

fn expire(call: &mut Call<'_>, unit: Unit) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Hash)?;
    let time = unit.time(call, args[2])?;
    let (condition, fields) = Condition::parse(&args[3..])?;
    change_all(call, of, fields, time, condition)
}

fn hpersist(call: &mut Call<'_>) -> Answer<Reply> {
    let of = call.keys.collection(call.db, call.args[1], Kind::Hash)?;
    let fields = only_fields(call)?;
    change_all(call, of, fields, 0, Condition::default())
}

fn time_left(call: &mut Call<'_>, unit: Unit) -> Answer<Reply> {
    let of = read(call, call.args[1], Kind::Hash)?;
    let fields = only_fields(call)?;
    let Some(of) = of else { return Ok(same_for_all(fields, || Reply::Int(NO_FIELD))) };
    prefetch(call, &of, fields);
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        replies.push(match hash::expiry_of(call.keys, &of, field)? {
            None => Reply::Int(NO_FIELD),
            Some(0) => Reply::Int(NO_EXPIRY),
            Some(time) if unit.is_absolute => Reply::count(call.keys.wall_time(time).div_ceil(unit.ms)),
            Some(time) => Reply::count((time - call.keys.now()).div_ceil(unit.ms)),
        });
    }
    Ok(Reply::Array(replies))
}

/// The value of a field, charged as a part of the reply.
fn value(call: &mut Call<'_>, of: &Collection<'_>, field: &[u8]) -> Answer<Reply> {
    let value = hash::get(call.keys, of, field)?;
    call.keys.budget().reply(Reply::value_or_nil(value))
}

fn hgetdel(call: &mut Call<'_>) -> Answer<Reply> {
    let of = call.keys.collection(call.db, call.args[1], Kind::Hash)?;
    let fields = only_fields(call)?;
    let Some(mut of) = of else { return Ok(same_for_all(fields, || Reply::Nil)) };
    prefetch(call, &of, fields);
    let mut values = Vec::with_capacity(fields.len());
    let mut deleted = Vec::new();
    for field in fields {
        values.push(value(call, &of, field)?);
        if hash::remove(call.keys, &mut of, field)? {
            deleted.push(*field);
        }
    }
    if !deleted.is_empty() {
        finish_delete(call, &mut of, &deleted)?;
    }
    Ok(Reply::Array(values))
}

fn hgetex(call: &mut Call<'_>) -> Answer<Reply> {
    let of = call.keys.collection(call.db, call.args[1], Kind::Hash)?;
    let Options { fields, expiry, .. } = Options::parse(call, false)?;
    let Some(mut of) = of else { return Ok(same_for_all(fields, || Reply::Nil)) };
    let time = if let Some(Expiry::At(time)) = expiry { Some(time) } else { None };
    prefetch(call, &of, fields);
    let mut values = Vec::with_capacity(fields.len());
    let mut changed = Vec::new();
    for field in fields {
        values.push(value(call, &of, field)?);
        if let Some(time) = time
            && change(call, &mut of, field, time, Condition::default())? >= CHANGED
        {
            changed.push(*field);
        }
    }
    finish(call, &mut of, &changed, time.unwrap_or(0))?;
    Ok(Reply::Array(values))
}

fn hsetex(call: &mut Call<'_>) -> Answer<Reply> {
    let Options { fields: pairs, expiry, fields_exist, key_exists } = Options::parse(call, true)?;
    let key = call.args[1];
    let expiry = expiry.unwrap_or(Expiry::At(0));
    let fields: Vec<&[u8]> = pairs.iter().step_by(2).copied().collect();

    let mut of = call.keys.collection_or_new(call.db, key, Kind::Hash)?;
    if key_exists.is_some_and(|wanted| wanted != of.exists) {
        return Ok(Reply::Int(0));
    }

    prefetch(call, &of, &fields);
    if let Some(wanted) = fields_exist {
        for field in &fields {
            if hash::expiry_of(call.keys, &of, field)?.is_some() != wanted {
                return Ok(Reply::Int(0));
            }
        }
    }

    let time = if let Expiry::At(time) = expiry { time } else { 0 };
    if is_past(call, time) {
        for field in &fields {
            hash::remove(call.keys, &mut of, field)?;
        }
        call.event(Class::HASH, "hset", key);
        finish_delete(call, &mut of, &fields)?;
        return Ok(Reply::Int(1));
    }

    let mut kept = Vec::new();
    for pair in pairs.as_chunks::<2>().0 {
        let (_, time) = hash::set_with(call.keys, &mut of, pair[0], pair[1], expiry)?;
        if expiry == Expiry::Keep && time != 0 {
            kept.push((pair[0], time));
        }
    }

    call.keys.save_hash(&mut of)?;
    replicate(call, b"HSET", &[pairs]);
    // `HSET` clears the expiry of its fields on a replica, so the kept ones are sent again.
    for (field, time) in kept {
        replicate_expiry(call, &[field], time);
    }

    call.event(Class::HASH, "hset", key);
    if time != 0 {
        replicate_expiry(call, &fields, time);
        call.event(Class::HASH, "hexpire", key);
    }
    Ok(Reply::Int(1))
}
