//! Bloom filter commands, compatible with RedisBloom.

use super::args::{float, integer, is};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::resp::reply::Protocol;
use crate::types::bloom::{Bloom, FULL, Wanted};
use nokv_core::formats::bloom::{Filter, Layer};
use nokv_core::formats::redis::Kind;

const GROWS: Flags = Flags::WRITE.and(Flags::GROWS);
const READ: Flags = Flags::READ_VALUES.and(Flags::FAST);
const BLOOM: Command = Command { keys: Keys::ONE, group: "bf", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "bf.add",
        arity: 3,
        flags: GROWS,
        handler: add,
        summary: "Records one item in a Bloom filter and reports whether it was new.",
        usage: "key item",
        ..BLOOM
    },
    Command {
        name: "bf.card",
        arity: 2,
        flags: READ,
        handler: card,
        since: "2.4.4",
        summary: "Counts the items that a Bloom filter accepted as new.",
        usage: "key",
        ..BLOOM
    },
    Command {
        name: "bf.debug",
        arity: 2,
        flags: READ,
        handler: debug,
        summary: "Describes each layer of a Bloom filter.",
        usage: "key",
        ..BLOOM
    },
    Command {
        name: "bf.exists",
        arity: 3,
        flags: READ,
        handler: exists,
        summary: "Tests one item against a Bloom filter; false positives are possible.",
        usage: "key item",
        ..BLOOM
    },
    Command {
        name: "bf.info",
        arity: -2,
        flags: READ,
        handler: info,
        summary: "Reports a Bloom filter's capacity, size, layers, items and growth factor.",
        usage: "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
        ..BLOOM
    },
    Command {
        name: "bf.insert",
        arity: -4,
        flags: GROWS,
        handler: insert,
        summary: "Like BF.MADD, with parameters for a filter that does not exist yet.",
        usage: "key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item \
                [item ...]",
        ..BLOOM
    },
    Command {
        name: "bf.loadchunk",
        arity: 4,
        flags: GROWS,
        handler: loadchunk,
        summary: "Writes one chunk from BF.SCANDUMP into a Bloom filter.",
        usage: "key iterator data",
        ..BLOOM
    },
    Command {
        name: "bf.madd",
        arity: -3,
        flags: GROWS,
        handler: madd,
        summary: "Records several items in a Bloom filter and reports which were new.",
        usage: "key item [item ...]",
        ..BLOOM
    },
    Command {
        name: "bf.mexists",
        arity: -3,
        flags: READ,
        handler: mexists,
        summary: "Tests several items against a Bloom filter.",
        usage: "key item [item ...]",
        ..BLOOM
    },
    Command {
        name: "bf.reserve",
        arity: -4,
        flags: GROWS,
        handler: reserve,
        summary: "Sets up an empty Bloom filter for an error rate and a capacity.",
        usage: "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
        ..BLOOM
    },
    Command {
        name: "bf.scandump",
        arity: 3,
        flags: Flags::READ_VALUES,
        handler: scandump,
        summary: "Exports the next chunk of a Bloom filter.",
        usage: "key iterator",
        ..BLOOM
    },
];

/// The default filter parameters.
const USUAL: Wanted = Wanted { capacity: 100, error: 0.01, growth: 2 };
/// The highest false positive rate. As in RedisBloom, a higher one is clamped to it.
const ERROR_MAX: f64 = 0.25;
/// Maximum chunk size of `BF.SCANDUMP`.
const DUMPED_BYTES_MAX: u64 = 16 << 20;
const NOT_FOUND: Fail = Fail::of("ERR not found");

fn open<'k>(call: &mut Call<'_>, key: &'k [u8]) -> Answer<Option<Bloom<'k>>> {
    let found = call.keys.collection(call.db, key, Kind::Bloom)?;
    found.map(|of| Bloom::open(call.keys, of)).transpose()
}

fn create<'k>(call: &mut Call<'_>, key: &'k [u8], wanted: Wanted) -> Answer<Bloom<'k>> {
    let wanted = Wanted { error: wanted.error.min(ERROR_MAX), ..wanted };
    Bloom::new(call.keys.new_collection(call.db, key, Kind::Bloom), wanted)
}

fn reserve(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let error = float(args[2]).map_err(|_| Fail::of("ERR bad error rate"))?;
    if !(error > 0.0 && error < 1.0) {
        return Err(Fail::of("ERR (0 < error rate range < 1)"));
    }
    let capacity = integer(args[3]).map_err(|_| Fail::of("ERR bad capacity"))?;
    if capacity <= 0 {
        return Err(Fail::of("ERR (capacity should be larger than 0)"));
    }

    let mut growth = None;
    let mut is_fixed = false;
    let mut rest = &args[4..];
    while !rest.is_empty() {
        rest = match rest {
            [word, after @ ..] if is(word, "nonscaling") => {
                is_fixed = true;
                after
            }
            [word] if is(word, "expansion") => return Err(Fail::of("ERR no expansion")),
            [word, number, after @ ..] if is(word, "expansion") => {
                growth = Some(expansion(number, "ERR bad expansion")?);
                after
            }
            _ => return Err(Fail::SYNTAX),
        };
    }

    if is_fixed && growth.is_some_and(|growth| growth > 0) {
        return Err(Fail::of("ERR Nonscaling filters cannot expand"));
    }

    if open(call, args[1])?.is_some() {
        return Err(Fail::of("ERR item exists"));
    }
    let growth = if is_fixed { 0 } else { growth.unwrap_or(USUAL.growth) };
    create(call, args[1], Wanted { capacity: capacity as u64, error, growth })?.save(call.keys)?;
    Ok(Reply::Ok)
}

/// Parses the expansion rate of a filter. 0 means `NONSCALING`.
fn expansion(arg: &[u8], otherwise: &'static str) -> Answer<u32> {
    integer(arg).ok().and_then(|number| u32::try_from(number).ok()).ok_or(Fail::of(otherwise))
}

/// Adds items, creating a missing filter if `wanted` is given. Returns whether each item is new. Stops at the
/// first item that a full filter rejects.
fn add_all(call: &mut Call<'_>, items: &[&[u8]], wanted: Option<Wanted>) -> Answer<Vec<Reply>> {
    let key = call.args[1];
    let mut bloom = match (open(call, key)?, wanted) {
        (Some(bloom), _) => bloom,
        (None, Some(wanted)) => create(call, key, wanted)?,
        (None, None) => return Err(NOT_FOUND),
    };

    let mut replies = Vec::with_capacity(items.len());
    for item in items {
        match bloom.add(call.keys, item) {
            Ok(is_new) => replies.push(Reply::Bool(is_new)),
            Err(full) if full.line() == FULL.line() => {
                replies.push(Reply::Error(full.line().into_owned().into()));
                break;
            }
            Err(fail) => return Err(fail),
        }
    }

    // If the filter was full at the first item, nothing was added. Skipping the save keeps the command from
    // being replicated.
    if !replies.first().is_some_and(Reply::is_error) {
        bloom.save(call.keys)?;
    }
    Ok(replies)
}

fn add(call: &mut Call<'_>) -> Answer<Reply> {
    let mut replies = add_all(call, &call.args[2..], Some(USUAL))?;
    Ok(replies.pop().unwrap_or(Reply::Nil))
}

fn madd(call: &mut Call<'_>) -> Answer<Reply> {
    add_all(call, &call.args[2..], Some(USUAL)).map(Reply::Array)
}

fn insert(call: &mut Call<'_>) -> Answer<Reply> {
    let mut wanted = USUAL;
    let mut creates = true;
    let mut is_fixed = false;
    let mut rest = &call.args[2..];

    let items = loop {
        rest = match rest {
            [word, items @ ..] if is(word, "items") && !items.is_empty() => break items,
            [word, after @ ..] if is(word, "nocreate") => {
                creates = false;
                after
            }
            [word, after @ ..] if is(word, "nonscaling") => {
                is_fixed = true;
                after
            }
            [word, number, after @ ..] if is(word, "capacity") => {
                let capacity = integer(number).map_err(|_| Fail::of("ERR Bad capacity"))?;
                wanted.capacity = u64::try_from(capacity).unwrap_or(0);
                after
            }
            [word, number, after @ ..] if is(word, "error") => {
                wanted.error = float(number).map_err(|_| Fail::of("ERR Bad error rate"))?;
                after
            }
            [word, number, after @ ..] if is(word, "expansion") => {
                wanted.growth = expansion(number, "ERR Bad expansion")?;
                after
            }
            // A Valkey master sends these for each new filter.
            [word, _, ..] if is(word, "tightening") || is(word, "seed") => {
                return Err(Fail::of("ERR filters of valkey-bloom (bloomfltr) are not supported"));
            }
            [] | [_] => return Err(Fail::arity(call.command.name)),
            _ => return Err(Fail::of("ERR Unknown argument received")),
        };
    };

    if wanted.capacity == 0 || !(wanted.error > 0.0 && wanted.error < 1.0) {
        return Err(Fail::of("ERR Bad argument received"));
    }
    if is_fixed {
        wanted.growth = 0;
    }
    add_all(call, items, creates.then_some(wanted)).map(Reply::Array)
}

/// Tests each item argument against the filter. A missing filter contains none.
fn has_all(call: &mut Call<'_>) -> Answer<Vec<Reply>> {
    let bloom = open(call, call.args[1])?;
    call.note_read(call.args[1], bloom.is_some());
    let items = &call.args[2..];
    let Some(mut bloom) = bloom else { return Ok(vec![Reply::Bool(false); items.len()]) };
    items.iter().map(|item| bloom.has(call.keys, item).map(Reply::Bool)).collect()
}

fn exists(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(has_all(call)?.pop().unwrap_or(Reply::Nil))
}

fn mexists(call: &mut Call<'_>) -> Answer<Reply> {
    has_all(call).map(Reply::Array)
}

fn card(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::count(open(call, call.args[1])?.map_or(0, |bloom| bloom.filter.items)))
}

fn info(call: &mut Call<'_>) -> Answer<Reply> {
    let filter = open(call, call.args[1])?.ok_or(NOT_FOUND)?.filter;
    let sum = |of: fn(&Layer) -> u64| Reply::count(filter.layers.iter().map(of).fold(0, u64::saturating_add));
    let growth =
        if filter.options & Filter::FIXED == 0 { Reply::Int(i64::from(filter.growth)) } else { Reply::Nil };
    let fields = [
        ("capacity", "Capacity", sum(|layer| layer.capacity)),
        ("size", "Size", sum(|layer| layer.bytes)),
        ("filters", "Number of filters", Reply::count(filter.layers.len())),
        ("items", "Number of items inserted", Reply::count(filter.items)),
        ("expansion", "Expansion rate", growth),
    ];

    match call.args[2..] {
        [] => {
            let pairs = fields.into_iter().map(|(_, name, field)| (Reply::Status(name.into()), field));
            Ok(Reply::Map(pairs.collect()))
        }
        [word] => {
            let field = fields.into_iter().find(|(name, ..)| is(word, name));
            let (_, name, field) = field.ok_or(Fail::of("ERR Invalid information value"))?;
            Ok(match call.session.protocol {
                Protocol::V2 => Reply::Array(vec![field]),
                Protocol::V3 => Reply::Map(vec![(Reply::Status(name.into()), field)]),
            })
        }
        _ => Err(Fail::arity(call.command.name)),
    }
}

fn debug(call: &mut Call<'_>) -> Answer<Reply> {
    let filter = open(call, call.args[1])?.ok_or(NOT_FOUND)?.filter;
    let layers = filter.layers.iter().map(|layer| {
        let Layer { bytes, bits, hashes, capacity, items, error, .. } = layer;
        format!("bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{items} ratio:{error}")
    });
    Ok(Reply::Array(
        std::iter::once(format!("size:{}", filter.items)).chain(layers).map(Reply::bulk).collect(),
    ))
}

/// Parses the iterator of `BF.SCANDUMP` or `BF.LOADCHUNK`: 0 is the filter's header, and layer bytes are
/// numbered from 1.
fn iterator(arg: &[u8]) -> Answer<u64> {
    let number = integer(arg).ok().and_then(|number| u64::try_from(number).ok());
    number.ok_or(Fail::of("ERR Second argument must be numeric"))
}

fn scandump(call: &mut Call<'_>) -> Answer<Reply> {
    let bloom = open(call, call.args[1])?.ok_or(NOT_FOUND)?;
    let (next, data) = match iterator(call.args[2])?.checked_sub(1) {
        None => (1, bloom.filter.to_bytes()),
        Some(place) => {
            let data = bloom.dump(call.keys, place, DUMPED_BYTES_MAX)?;
            (if data.is_empty() { 0 } else { place + 1 + data.len() as u64 }, data)
        }
    };
    Ok(Reply::Array(vec![Reply::count(next), Reply::Bulk(data)]))
}

fn loadchunk(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let data = call.args[3];
    let next = iterator(call.args[2])?;
    let bloom = match open(call, key)? {
        None if next == 1 => {
            let of = call.keys.new_collection(call.db, key, Kind::Bloom);
            Bloom::described(of, data)?
        }
        None => return Err(NOT_FOUND),
        Some(mut bloom) => {
            let place = next.checked_sub(data.len() as u64 + 1).ok_or(Fail::of("ERR received bad data"))?;
            bloom.load(call.keys, place, data)?;
            bloom
        }
    };
    bloom.save(call.keys)?;
    Ok(Reply::Ok)
}
