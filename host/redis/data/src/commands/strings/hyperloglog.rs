//! HyperLogLog commands.

use super::take_string;
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::{Parts, Slot};
use crate::types::hll::{DENSE_BYTES, DenseHeader, Hll, REGISTERS, estimate, selftest};

/// The most elements that `PFADD` adds to a dense string in place. For more, one scan of the string costs
/// less than a lookup of each register.
const IN_PLACE_MAX: usize = 3;

const GROWS: Flags = Flags::WRITE.and(Flags::GROWS);
const HLL: Command = Command { group: "hyperloglog", since: "2.8.9", keys: Keys::ALL, ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "pfadd",
        arity: -2,
        flags: GROWS.and(Flags::FAST),
        keys: Keys::ONE,
        handler: pfadd,
        summary: "Records elements in a HyperLogLog and reports whether it changed.",
        usage: "key [element [element ...]]",
        ..HLL
    },
    Command {
        name: "pfcount",
        arity: -2,
        flags: Flags::READ,
        handler: pfcount,
        summary: "Estimates how many distinct elements the HyperLogLogs have seen together.",
        usage: "key [key ...]",
        ..HLL
    },
    Command {
        name: "pfdebug",
        arity: 3,
        flags: GROWS.and(Flags::ADMIN),
        keys: Keys::Range { first: 2, last: 2, step: 1 },
        handler: pfdebug,
        summary: "Shows a HyperLogLog's registers or encoding, or makes it dense.",
        usage: "subcommand key",
        ..HLL
    },
    Command {
        name: "pfmerge",
        arity: -2,
        flags: GROWS,
        handler: pfmerge,
        summary: "Adds the contents of source HyperLogLogs to a destination.",
        usage: "destkey [sourcekey [sourcekey ...]]",
        ..HLL
    },
    Command {
        name: "pfselftest",
        arity: 1,
        flags: Flags::ADMIN.and(Flags::KEYLESS),
        keys: Keys::None,
        handler: pfselftest,
        summary: "Runs a self-check of the HyperLogLog implementation.",
        ..HLL
    },
];

/// Takes the slot's value as a HyperLogLog, if the key exists.
fn taken(slot: &mut Slot<'_>) -> Answer<Option<Hll>> {
    slot.found.is_some().then(|| Hll::from_bytes(take_string(slot))).transpose()
}

fn put(call: &mut Call<'_>, slot: Slot<'_>, hll: Hll) -> Answer<()> {
    let expires_at = slot.expires_at();
    call.keys.put(slot, hll.into_bytes(), expires_at)
}

/// Reads a string that must be a HyperLogLog or missing. Also returns its bytes, for [`update`].
fn load(call: &mut Call<'_>, string: &Parts<'_>) -> Answer<(Option<Hll>, Vec<u8>)> {
    let bytes = string.read(call.keys, 0..string.len())?;
    Ok((string.exists().then(|| Hll::from_bytes(bytes.clone())).transpose()?, bytes))
}

/// Stores a HyperLogLog. Of a dense one, only the changed chunks are written.
fn update(call: &mut Call<'_>, mut string: Parts<'_>, old: &[u8], hll: Hll) -> Answer<()> {
    let new = hll.into_bytes();
    if (old.len(), new.len()) != (DENSE_BYTES, DENSE_BYTES) {
        return string.replace(call.keys, new);
    }
    string.update(call.keys, old, &new)?;
    string.save(call.keys)
}

fn pfadd(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let string = call.keys.parts(call.db, key)?;
    if call.args[2..].len() <= IN_PLACE_MAX
        && let Some(header) = DenseHeader::read(call.keys, &string)?
    {
        return add_in_place(call, string, header);
    }

    let (found, old) = load(call, &string)?;
    let mut changes = u64::from(found.is_none());
    let mut hll = found.unwrap_or_default();
    for element in &call.args[2..] {
        changes += u64::from(hll.add(element, call.session.settings.hll_sparse_bytes_max)?);
    }
    if changes > 0 {
        call.count_changes(changes);
        hll.set_stale();
        update(call, string, &old, hll)?;
        call.event(Class::STRING, "pfadd", key);
    }
    Ok(Reply::flag(changes > 0))
}

/// Adds the elements to a dense HyperLogLog without loading the whole string.
fn add_in_place(call: &mut Call<'_>, mut string: Parts<'_>, mut header: DenseHeader) -> Answer<Reply> {
    let mut changes = 0;
    for element in &call.args[2..] {
        changes += u64::from(header.add(call.keys, &mut string, element)?);
    }
    if changes > 0 {
        call.count_changes(changes);
        string.save(call.keys)?;
        call.event(Class::STRING, "pfadd", call.args[1]);
    }
    Ok(Reply::flag(changes > 0))
}

fn pfcount(call: &mut Call<'_>) -> Answer<Reply> {
    if let [_, key] = call.args {
        let string = call.read_parts(key)?;
        if let Some(count) = DenseHeader::read(call.keys, &string)?.and_then(|header| header.stored_count()) {
            return Ok(Reply::count(count));
        }

        let (Some(mut hll), old) = load(call, &string)? else { return Ok(Reply::Int(0)) };
        if let Some(count) = hll.stored_count() {
            return Ok(Reply::count(count));
        }
        call.keys.budget().spend(REGISTERS)?;
        let count = hll.count()?;
        if call.keys.may_cache() {
            update(call, string, &old, hll)?;
        }
        return Ok(Reply::count(count));
    }

    let mut all = [0; REGISTERS];
    call.keys.budget().spend(call.args.len() * REGISTERS)?;
    for key in &call.args[1..] {
        if let Some(value) = call.read_string(key)? {
            Hll::from_bytes(value.into_vec())?.merge_into(&mut all)?;
        }
    }
    Ok(Reply::count(estimate(&all)))
}

fn pfmerge(call: &mut Call<'_>) -> Answer<Reply> {
    let to = call.args[1];
    let from = &call.args[2..];
    let mut slot = call.keys.string(call.db, to)?;
    call.note_read(to, slot.found.is_some());
    let mut hll = taken(&mut slot)?.unwrap_or_default();

    let mut all = [0; REGISTERS];
    hll.merge_into(&mut all)?;
    let mut is_sparse = hll.is_sparse();
    call.keys.budget().spend((1 + from.len()) * REGISTERS)?;
    for key in from {
        if let Some(value) = call.read_string(key)? {
            let source = Hll::from_bytes(value.into_vec())?;
            source.merge_into(&mut all)?;
            is_sparse &= source.is_sparse();
        }
    }

    if !is_sparse {
        hll.make_dense()?;
    }
    hll.take_over(&all, call.session.settings.hll_sparse_bytes_max)?;
    put(call, slot, hll)?;
    call.event(Class::STRING, "pfadd", to);
    Ok(Reply::Ok)
}

fn pfdebug(call: &mut Call<'_>) -> Answer<Reply> {
    let mut slot = call.keys.string(call.db, call.args[2])?;
    let Some(mut hll) = taken(&mut slot)? else {
        return Err(Fail::of("ERR The specified key does not exist"));
    };
    let what = call.args[1].to_ascii_lowercase();
    match what.as_slice() {
        b"getreg" => {
            let mut all = [0; REGISTERS];
            hll.merge_into(&mut all)?;
            Ok(Reply::Array(all.iter().map(|value| Reply::Int(i64::from(*value))).collect()))
        }
        b"decode" => Ok(Reply::Bulk(hll.shown()?.into_bytes())),
        b"encoding" => Ok(Reply::Status(if hll.is_sparse() { "sparse" } else { "dense" }.into())),
        b"todense" => {
            let was_sparse = hll.make_dense()?;
            if was_sparse {
                put(call, slot, hll)?;
            }
            Ok(Reply::flag(was_sparse))
        }
        _ => Err(Fail::text(format!("ERR Unknown PFDEBUG subcommand '{}'", String::from_utf8_lossy(&what)))),
    }
}

fn pfselftest(call: &mut Call<'_>) -> Answer<Reply> {
    // Charge unlimited effort, so that a tentative attempt stops here.
    call.keys.budget().spend(usize::MAX)?;
    selftest(call.keys.now(), call.session.settings.hll_sparse_bytes_max)?;
    Ok(Reply::Ok)
}
