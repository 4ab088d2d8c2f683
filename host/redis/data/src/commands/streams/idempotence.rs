//! Idempotent producers: the `IDMP` options of `XADD`, `XCFGSET` and `XIDMPRECORD`.
//!
//! Producer state is not replicated, because Redis 7.4 and Valkey would refuse it.

use nokv_core::formats::redis::Kind;

use super::STREAM;
use super::ids;
use crate::commands::args::{integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::types::stream;
use crate::types::stream::producers::{Name, Producers, name_of, name_of_fields};

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xcfgset",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: xcfgset,
        since: "8.6.0",
        summary: "Sets how many idempotent IDs a stream remembers, and for how long.",
        usage: "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
        ..STREAM
    },
    Command {
        name: "xidmprecord",
        arity: 5,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
        handler: xidmprecord,
        since: "8.6.2",
        summary: "Links a producer's idempotent ID to an existing stream entry.",
        usage: "key pid iid stream-id",
        ..STREAM
    },
];

/// The `IDMP pid iid` or `IDMPAUTO pid` option of `XADD`.
#[derive(Clone, Copy)]
pub(in crate::commands) struct Idempotency {
    producer: Name,
    request: Option<Name>,
}

impl Idempotency {
    /// Reads the option from the start of `args`, if it is there, and advances past it.
    pub(in crate::commands) fn read(args: &mut &[&[u8]]) -> Answer<Option<Self>> {
        let (option, producer, request, rest) = match *args {
            [word, producer, request, rest @ ..] if is(word, "idmp") => {
                ("IDMP", producer, Some(*request), rest)
            }
            [word, producer, rest @ ..] if is(word, "idmpauto") => ("IDMPAUTO", producer, None, rest),
            _ => return Ok(None),
        };
        if producer.is_empty() || request.is_some_and(<[u8]>::is_empty) {
            let what = if producer.is_empty() { "producer" } else { "idempotent" };
            return Err(Fail::text(format!("ERR syntax error, {option} requires a non-empty {what} ID")));
        }
        *args = rest;
        Ok(Some(Self { producer: name_of(producer), request: request.map(name_of) }))
    }

    /// The hashed producer ID and idempotent ID of an entry. With `IDMPAUTO`, the latter is derived from
    /// `fields`.
    pub(in crate::commands) fn names(self, fields: &[&[u8]]) -> (Name, Name) {
        (self.producer, self.request.unwrap_or_else(|| name_of_fields(fields)))
    }
}

fn xcfgset(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Stream)?.ok_or(Fail::NO_SUCH_KEY)?;

    let mut duration_s = None;
    let mut window = None;
    for option in args[2..].chunks(2) {
        let (setting, name, most, unit) = match option {
            [word, _] if is(word, "idmp-duration") => (&mut duration_s, "IDMP-DURATION", 86_400, "seconds"),
            [word, _] if is(word, "idmp-maxsize") => (&mut window, "IDMP-MAXSIZE", 10_000, "entries"),
            _ => return Err(Fail::SYNTAX),
        };
        if setting.is_some() {
            return Err(Fail::text(format!("ERR {name} specified multiple times")));
        }
        let value = u64::try_from(integer(option[1])?).ok().filter(|value| (1..=most).contains(value));
        *setting =
            Some(value.ok_or_else(|| Fail::text(format!("ERR {name} must be between 1 and {most} {unit}")))?);
    }
    if duration_s.or(window).is_none() {
        return Err(Fail::of("ERR At least one parameter must be specified"));
    }

    let old = Producers::load(call.keys, &of)?;
    let new = Producers {
        duration_s: duration_s.unwrap_or(old.duration_s),
        window: window.unwrap_or(old.window),
        ..old
    };
    if new != old {
        Producers::clear(call.keys, &of)?;
        new.save(call.keys, &of);
        call.keys.save_unseen(&of)?;
        call.replicate_as(Vec::new);
    }
    Ok(Reply::Ok)
}

fn xidmprecord(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Stream)?.ok_or(Fail::NO_SUCH_KEY)?;
    let id = ids::id(args[4])?;
    if args[2].is_empty() || args[3].is_empty() {
        let what = if args[2].is_empty() { "producer" } else { "idempotent" };
        return Err(Fail::text(format!("ERR {what} ID must be non-empty")));
    }
    if !stream::has(call.keys, &of, id)? {
        return Err(Fail::of("ERR No such message in stream"));
    }

    let mut producers = Producers::load(call.keys, &of)?;
    let names = (name_of(args[2]), name_of(args[3]));
    match producers.find(call.keys, &of, names)? {
        Some(known) if known == id => {}
        Some(_) if !call.session.is_master => {
            return Err(Fail::of("ERR IID already exists for this producer with a different stream ID"));
        }
        _ => {
            producers.record(call.keys, &of, names, id)?;
            producers.save(call.keys, &of);
            call.keys.save_unseen(&of)?;
            call.replicate_as(Vec::new);
        }
    }
    Ok(Reply::Ok)
}
