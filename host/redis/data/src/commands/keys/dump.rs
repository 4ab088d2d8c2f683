//! `DUMP` and `RESTORE`, with payloads that are compatible with Redis 7.

use super::decoded::ValueWriter;
use super::transfer::score;
use crate::budget::Budget;
use crate::commands::args::{STRING_BYTES_MAX, check_name, integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::envelope;
use crate::rdb::{self, Element, Writer, hash_expiry};
use crate::store::backend::Table;
use crate::store::effects::Class;
use crate::store::keyspace::{is_chunked, part_of};
use nokv_core::formats::redis::Kind;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "dump",
        arity: 2,
        // The payload depends on the gateway's `nokv-rdb-target`, which a region leader does not know.
        flags: Flags::READ.and(Flags::LOCAL),
        keys: Keys::ONE,
        handler: dump,
        since: "2.6.0",
        summary: "Encodes a value as an RDB payload for RESTORE.",
        usage: "key",
        ..Command::NEW
    },
    Command {
        name: "restore",
        arity: -4,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::LOCAL),
        keys: Keys::ONE,
        handler: restore,
        since: "2.6.0",
        summary: "Decodes a DUMP payload and stores it under a key.",
        usage: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        ..Command::NEW
    },
];

fn dump(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::bulk_or_nil(payload(call, call.args[1])?))
}

/// Serializes the value of a key as a `RESTORE` payload.
///
/// # Errors
/// A storage operation failed, or the payload is too large.
pub fn payload(call: &mut Call<'_>, key: &[u8]) -> Answer<Option<Vec<u8>>> {
    let Some(found) = call.read_stored(key)? else { return Ok(None) };
    if is_chunked(&found) {
        let string = call.keys.collection_of(call.db, key, &found)?;
        call.keys.budget().check_tentative(found.value_len().unwrap_or(0) as usize)?;
        let mut chunks = call.keys.all_elements(&string)?;
        return Ok(Some(rdb::payload(rdb::strings::write_chunked(&string.head, &mut *chunks)?)));
    }

    // The payload counts as one value. Only `DUMP` sends it to the client.
    let is_reply = call.command.name == "dump";
    let grown = |budget: &mut Budget, total: usize, more: usize| {
        if total > STRING_BYTES_MAX {
            return Err(Fail::text(format!(
                "ERR string exceeds maximum allowed size (a payload has at most {STRING_BYTES_MAX} bytes)"
            )));
        }
        budget.note_value(total);
        if is_reply { budget.reply_bytes(more, more) } else { Ok(()) }
    };

    if matches!(found.kind, Kind::Json | Kind::Bloom) {
        let mut elements = None;
        if found.kind == Kind::Bloom {
            let of = call.keys.collection_of(call.db, key, &found)?;
            elements =
                Some(call.keys.txn().scan(Table::Elements, &of.element(b""), Some(&of.end()), false)?);
        }

        let mut value = vec![rdb::TYPE_MODULE];
        let budget = call.keys.budget();
        let out = &mut |bytes: &[u8]| {
            value.extend_from_slice(bytes);
            grown(budget, value.len(), bytes.len())
        };
        match elements {
            Some(mut elements) => rdb::module::write_bloom(key, &mut *elements, out)?,
            None => rdb::module::write_json(&found.value, out)?,
        }
        return Ok(Some(rdb::payload(value)));
    }

    let mut payload = Writer::new(found.kind);
    if found.kind == Kind::String {
        payload.single(&found.value);
        return Ok(Some(payload.finish()));
    }

    let collection = call.keys.collection_of(call.db, key, &found)?;
    if found.kind == Kind::Stream {
        let mut value = vec![rdb::TYPE_OF_STREAMS];
        let (txn, budget) = call.keys.txn_and_budget();
        let mut scan = |lower: &[u8], upper: &[u8]| {
            let lower = collection.element(lower);
            let upper = collection.element(upper);
            txn.scan(Table::Elements, &lower, Some(&upper), false)
        };
        rdb::write_stream(&collection.head, &collection.stream, &mut scan, &mut |bytes| {
            value.extend_from_slice(bytes);
            grown(budget, value.len(), bytes.len())
        })?;
        return Ok(Some(rdb::payload(value)));
    }

    let target = call.session.settings.rdb_target;
    if let Some(of) = hash_expiry::written_type(&collection.head, target) {
        let offset_ms = call.keys.clock_offset_ms();
        let mut value = vec![of];
        let (txn, budget) = call.keys.txn_and_budget();
        let scan =
            |table, from: &[u8]| txn.scan(table, &collection.element(from), Some(&collection.end()), false);
        let to_unix = |time: u64| time.saturating_add_signed(offset_ms).max(1);
        hash_expiry::write(&collection.head, target, scan, to_unix, &mut |bytes| {
            value.extend_from_slice(bytes);
            grown(budget, value.len(), bytes.len())
        })?;
        return Ok(Some(rdb::payload(value)));
    }

    let mut cursor = call.keys.all_elements(&collection)?;
    while cursor.advance()? {
        let before = payload.bytes();
        match found.kind {
            Kind::Set => payload.single(part_of(cursor.key())),
            Kind::Hash => payload.pair(part_of(cursor.key()), &cursor.entry()?.value),
            Kind::SortedSet => payload.scored(part_of(cursor.key()), score(&cursor.entry()?.value)?),
            _ => payload.single(&cursor.entry()?.value),
        }
        grown(call.keys.budget(), payload.bytes(), payload.bytes() - before)?;
    }
    Ok(Some(payload.finish()))
}

#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(mut rest: &[&[u8]]) -> Answer<Self> {
        let mut of = Self::default();
        loop {
            rest = match rest {
                [] => return Ok(of),
                [word, after @ ..] if is(word, "replace") => {
                    of.replaces = true;
                    after
                }
                [word, after @ ..] if is(word, "absttl") => {
                    of.is_absolute = true;
                    after
                }
                [word, seconds, after @ ..] if is(word, "idletime") && of.frequency.is_none() => {
                    let seconds = u64::try_from(integer(seconds)?);
                    of.idle_seconds =
                        Some(seconds.map_err(|_| Fail::of("ERR Invalid IDLETIME value, must be >= 0"))?);
                    after
                }
                [word, frequency, after @ ..] if is(word, "freq") && of.idle_seconds.is_none() => {
                    let frequency = u8::try_from(integer(frequency)?);
                    of.frequency = Some(
                        frequency.map_err(|_| Fail::of("ERR Invalid FREQ value, must be >= 0 and <= 255"))?,
                    );
                    after
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
    }
}

fn restore(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let payload = call.args[3];
    let options = Options::parse(&call.args[4..])?;

    let slot = call.keys.metadata_slot(call.db, key)?;
    if slot.found.is_some() && !options.replaces {
        return Err(Fail::of("BUSYKEY Target key name already exists."));
    }

    let time =
        u64::try_from(integer(call.args[2])?).map_err(|_| Fail::of("ERR Invalid TTL value, must be >= 0"))?;
    let body = rdb::body(payload).ok_or(Fail::of("ERR DUMP payload version or checksum are wrong"))?;
    if let Some(name) = rdb::unsupported::of_payload(body) {
        let key = rdb::unsupported::shown(key);
        return Err(Fail::text(format!("ERR key {key} has the unsupported type {name}")));
    }

    // Validate the whole payload before changing anything.
    if let Some(len) = rdb::strings::len_of(body) {
        call.check_store_limit(len)?;
        call.keys.budget().check_tentative(len)?;
        call.keys.budget().note_value(len);
    }
    let kind = rdb::check(body, check_name)?;
    if kind == Kind::Json {
        rdb::each(body, |element| match element {
            Element::Single(text) => crate::commands::json::check_size(call, text),
            _ => Ok(()),
        })?;
    }

    let now = call.keys.now();
    let expires_at =
        if time == 0 || options.is_absolute { call.keys.store_time(time) } else { time.saturating_add(now) };
    let was_there = call.keys.remove(&slot)?;
    if expires_at != 0 && expires_at <= now {
        if was_there {
            call.event(Class::GENERIC, "del", key);
        }
        return Ok(Reply::Ok);
    }

    let mut value = ValueWriter::new(call.keys, call.db, key, kind);
    rdb::each(body, |element| value.add(call.keys, element))?;
    value.finish(call.keys, expires_at)?;
    if call.keys.effects().stream.is_on {
        replicate_portably(call, kind, body, expires_at)?;
    }
    let space = call.keys.space(call.db);
    if let Some(seconds) = options.idle_seconds {
        call.keys.uses().set_idle(space, key, seconds, now);
    }
    if let Some(frequency) = options.frequency {
        call.keys.uses().set_counter(space, key, frequency, now);
    }

    call.event(Class::GENERIC, "restore", key);
    Ok(Reply::Ok)
}

fn has_field_expiry(body: rdb::Body<'_>) -> bool {
    body.bytes.first().and_then(|byte| body.dialect.value_type(*byte)).is_some_and(hash_expiry::is_type)
}

/// Replicates a `RESTORE` in a form that both Redis and Valkey accept. They refuse each other's newer
/// payloads, and a replica then silently drops the key.
fn replicate_portably(call: &mut Call<'_>, kind: Kind, body: rdb::Body<'_>, expires_at: u64) -> Answer<()> {
    /// The last version of a payload that Redis 7.0 and all of Valkey read.
    const COMMON_VERSION: u16 = 10;
    let key = call.args[1];
    let time = expires_at.to_string();
    let words = |words: &[&[u8]]| Vec::from_iter(words.iter().map(|word| word.to_vec()));

    if has_field_expiry(body) {
        let now = call.keys.now();
        let mut commands = vec![words(&[b"DEL", key])];
        rdb::each(body, |element| {
            match element {
                Element::Pair(field, value) | Element::Expiring(field, value, 0) => {
                    commands.push(words(&[b"HSET", key, field, value]))
                }
                Element::Expiring(field, value, at) if at > now => {
                    commands.push(words(&[b"HSET", key, field, value]));
                    commands.push(words(&[
                        b"HPEXPIREAT",
                        key,
                        at.to_string().as_bytes(),
                        b"FIELDS",
                        b"1",
                        field,
                    ]));
                }
                _ => {}
            }
            Ok(())
        })?;
        commands.extend((expires_at != 0).then(|| words(&[b"PEXPIREAT", key, time.as_bytes()])));
        call.replicate_as(|| commands);
        return Ok(());
    }

    let sent = call.args[3];
    let own = match body.bytes {
        _ if body.version <= COMMON_VERSION => None,
        // Every version has this form, and it may be much shorter than the string.
        [rdb::TYPE_STRING, ..] => Some(rdb::payload(body.bytes.to_vec())),
        _ => payload(call, key)?,
    };
    if let Some(own) = own {
        let time = time.as_bytes();
        call.replicate_as(|| vec![words(&[b"RESTORE", key, time, &own, b"REPLACE", b"ABSTTL"])]);
        // Only the original has a stream's idempotent producers, and the active times of its consumers. The
        // envelope must fit into one argument.
        if kind == Kind::Stream && sent.len() <= STRING_BYTES_MAX / 2 {
            call.replicate_as(|| vec![envelope::seal(&[b"RESTORE", key, time, sent, b"REPLACE", b"ABSTTL"])]);
        }
    }
    Ok(())
}
