//! Idempotent producers: the `IDMP` options of `XADD`, `XCFGSET` and `XIDMPRECORD`.
//!
//! Redis 7.4 and Valkey refuse these commands, so replicas get them in an [`envelope`]:
//!
//! ```text
//! XCFGSET key IDMP-DURATION seconds IDMP-MAXSIZE count
//! XIDMPRECORD key "" names id      names := the hashes of the producer and of the request
//! ```

use nokv_core::formats::redis::Kind;

use super::STREAM;
use super::{effects, ids};
use crate::commands::args::{integer, is};
use crate::commands::call::since_epoch;
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::envelope;
use crate::store::keyspace::Collection;
use crate::types::stream::producers::{Name, Producers, name_of, name_of_fields};
use crate::types::stream::{self, Id};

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

/// Remembers that a request has added the entry `id`, here and on replicas.
pub(super) fn record(
    call: &mut Call<'_>,
    of: &Collection<'_>,
    mut producers: Producers,
    names: (Name, Name),
    id: Id,
) -> Answer<()> {
    // A master's commands run at time 0. Its clock was at the entry's time, unless the stream's IDs run ahead.
    let unix_ms = if call.session.is_master {
        id.ms.min(since_epoch().as_millis() as u64)
    } else {
        call.keys.wall_time(call.keys.now())
    };
    producers.record(call.keys, of, names, id, unix_ms)?;
    producers.save(call.keys, of);
    call.replicate_as(|| {
        vec![envelope::seal(&[b"XIDMPRECORD", of.key, b"", &[names.0, names.1].concat(), &effects::text(id)])]
    });
    Ok(())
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
        call.replicate_as(|| {
            let duration = new.duration_s.to_string();
            let window = new.window.to_string();
            let command: [&[u8]; 6] = [
                b"XCFGSET",
                of.key,
                b"IDMP-DURATION",
                duration.as_bytes(),
                b"IDMP-MAXSIZE",
                window.as_bytes(),
            ];
            vec![envelope::seal(&command)]
        });
    }
    Ok(Reply::Ok)
}

fn xidmprecord(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let of = call.keys.collection(call.db, args[1], Kind::Stream)?.ok_or(Fail::NO_SUCH_KEY)?;
    let id = ids::id(args[4])?;
    let names = match (args[2], args[3].as_chunks()) {
        ([], (&[producer, request], [])) if call.session.is_master => (producer, request),
        ([], _) => return Err(Fail::of("ERR producer ID must be non-empty")),
        _ if args[3].is_empty() => return Err(Fail::of("ERR idempotent ID must be non-empty")),
        _ => (name_of(args[2]), name_of(args[3])),
    };
    if !stream::has(call.keys, &of, id)? {
        return Err(Fail::of("ERR No such message in stream"));
    }

    let producers = Producers::load(call.keys, &of)?;
    match producers.find(call.keys, &of, names)? {
        Some(known) if known == id => {}
        Some(_) if !call.session.is_master => {
            return Err(Fail::of("ERR IID already exists for this producer with a different stream ID"));
        }
        _ => {
            record(call, &of, producers, names, id)?;
            call.keys.save_unseen(&of)?;
        }
    }
    Ok(Reply::Ok)
}
