//! String commands.

pub mod bitfield;
mod bitop;
pub mod bits;
pub(super) mod conditions;
pub mod hyperloglog;
pub(super) mod increx;
pub mod lcs;
pub mod numbers;

use self::conditions::Comparison;
use super::args::{check_name, integer, is};
use super::collections::at_least;
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Slot;
use nokv_core::formats::redis::Kind;
use nokv_core::read::point::Value;

const READ_FAST: Flags = Flags::READ_VALUES.and(Flags::FAST);
const GROWS: Flags = Flags::WRITE.and(Flags::GROWS);
const GROWS_FAST: Flags = GROWS.and(Flags::FAST);
const PAIRS: Keys = Keys::Range { first: 1, last: -1, step: 2 };

/// Template for single-key string commands.
const STRING: Command = Command { keys: Keys::ONE, group: "string", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "get",
        arity: 2,
        flags: READ_FAST.and(Flags::CHEAP),
        handler: get,
        summary: "Reads a string, or null if the key is missing.",
        usage: "key",
        ..STRING
    },
    Command {
        name: "set",
        arity: -3,
        flags: GROWS.and(Flags::CHEAP),
        handler: set,
        summary: "Writes a string, with an optional condition and expiry.",
        usage: "key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX \
                milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        ..STRING
    },
    Command {
        name: "setnx",
        arity: 3,
        flags: GROWS_FAST.and(Flags::CHEAP),
        handler: setnx,
        summary: "Writes a string unless the key is already present.",
        usage: "key value",
        ..STRING
    },
    Command {
        name: "setex",
        arity: 4,
        flags: GROWS.and(Flags::CHEAP),
        handler: setex,
        since: "2.0.0",
        summary: "Writes a string that expires after a number of seconds.",
        usage: "key seconds value",
        ..STRING
    },
    Command {
        name: "psetex",
        arity: 4,
        flags: GROWS.and(Flags::CHEAP),
        handler: psetex,
        since: "2.6.0",
        summary: "Writes a string that expires after a number of milliseconds.",
        usage: "key milliseconds value",
        ..STRING
    },
    Command {
        name: "getset",
        arity: 3,
        flags: GROWS_FAST.and(Flags::CHEAP),
        handler: getset,
        summary: "Replaces a string and returns the old one.",
        usage: "key value",
        ..STRING
    },
    Command {
        name: "getdel",
        arity: 2,
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CHEAP),
        handler: getdel,
        since: "6.2.0",
        summary: "Reads a string, then deletes its key.",
        usage: "key",
        ..STRING
    },
    Command {
        name: "getex",
        arity: -2,
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::CHEAP),
        handler: getex,
        since: "6.2.0",
        summary: "Reads a string, and can change or cancel its expiry.",
        usage: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        ..STRING
    },
    Command {
        name: "mget",
        arity: -2,
        flags: READ_FAST.and(Flags::CHEAP),
        keys: Keys::ALL,
        handler: mget,
        summary: "Reads several strings, with null for each key that holds none.",
        usage: "key [key ...]",
        ..STRING
    },
    Command {
        name: "mset",
        arity: -3,
        flags: GROWS.and(Flags::CHEAP),
        keys: PAIRS,
        handler: mset,
        since: "1.0.1",
        summary: "Writes several strings in one atomic step.",
        usage: "key value [key value ...]",
        ..STRING
    },
    Command {
        name: "msetex",
        arity: -4,
        flags: GROWS.and(Flags::MOVABLE_KEYS),
        keys: Keys::Range { first: 2, last: 0, step: 2 },
        handler: msetex,
        since: "8.4.0",
        summary: "Like MSET, with an optional condition and a common expiry.",
        usage: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
                PXAT unix-time-milliseconds | KEEPTTL]",
        ..STRING
    },
    Command {
        name: "msetnx",
        arity: -3,
        flags: GROWS.and(Flags::CHEAP),
        keys: PAIRS,
        handler: msetnx,
        since: "1.0.1",
        summary: "Like MSET, but writes nothing if any of the keys is present.",
        usage: "key value [key value ...]",
        ..STRING
    },
    Command {
        name: "append",
        arity: 3,
        flags: GROWS_FAST.and(Flags::CHEAP),
        handler: append,
        since: "2.0.0",
        summary: "Adds bytes at the end of a string and returns the new length.",
        usage: "key value",
        ..STRING
    },
    Command {
        name: "strlen",
        arity: 2,
        flags: READ_FAST.and(Flags::CHEAP),
        handler: strlen,
        since: "2.2.0",
        summary: "Measures a string in bytes.",
        usage: "key",
        ..STRING
    },
    Command {
        name: "getrange",
        arity: 4,
        flags: Flags::READ_VALUES,
        handler: getrange,
        since: "2.4.0",
        summary: "Reads the bytes of a string between two offsets.",
        usage: "key start end",
        ..STRING
    },
    Command {
        name: "substr",
        arity: 4,
        flags: Flags::READ_VALUES,
        handler: getrange,
        summary: "Another name for GETRANGE.",
        usage: "key start end",
        ..STRING
    },
    Command {
        name: "setrange",
        arity: 4,
        flags: GROWS,
        handler: setrange,
        since: "2.2.0",
        summary: "Writes bytes into a string at an offset, padding any gap with zeros.",
        usage: "key offset value",
        ..STRING
    },
];

fn get(call: &mut Call<'_>) -> Answer<Reply> {
    call.read_string(call.args[1]).map(Reply::value_or_nil)
}

/// Converts an expiry argument of `SET` or a similar command to Unix milliseconds.
///
/// # Errors
/// The argument is not a positive integer, or the result overflows.
pub fn expiry(arg: &[u8], unit_ms: i64, is_relative: bool, now: u64, command: &str) -> Answer<u64> {
    let wrong = || Fail::text(format!("ERR invalid expire time in '{command}' command"));
    let given = integer(arg)?;
    let base = if is_relative { now as i64 } else { 0 };
    if given <= 0 {
        return Err(wrong());
    }
    let at = given.checked_mul(unit_ms).and_then(|ms| ms.checked_add(base));
    at.and_then(|at| u64::try_from(at).ok()).ok_or_else(wrong)
}

/// An expiry option with its argument: `EX`, `PX`, `EXAT` or `PXAT`.
#[derive(Clone, Copy)]
pub(super) struct Expiry<'a> {
    time: &'a [u8],
    unit_ms: i64,
    is_relative: bool,
}

impl<'a> Expiry<'a> {
    pub(super) fn named(word: &[u8], time: &'a [u8]) -> Option<Self> {
        let units = [("ex", 1000, true), ("px", 1, true), ("exat", 1000, false), ("pxat", 1, false)];
        let (_, unit_ms, is_relative) = units.into_iter().find(|(name, ..)| is(word, name))?;
        Some(Self { time, unit_ms, is_relative })
    }

    /// The absolute expiry time in milliseconds, on the backend's clock.
    pub(super) fn deadline(self, call: &Call<'_>) -> Answer<u64> {
        let at = expiry(self.time, self.unit_ms, self.is_relative, call.keys.now(), call.command.name)?;
        Ok(if self.is_relative { at } else { call.keys.store_time(at) })
    }
}

/// The commands that take [`Options`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Set,
    Msetex,
    Getex,
}

/// Options of SET, MSETEX and GETEX.
#[derive(Default)]
struct Options<'a> {
    nx: bool,
    xx: bool,
    get: bool,
    keep: bool,
    persist: bool,
    expiry: Option<Expiry<'a>>,
    condition: Option<(Comparison, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// Parses the options. An option may be repeated; the last one counts.
    fn parse(mut rest: &[&'a [u8]], form: Form) -> Answer<Self> {
        let mut of = Self::default();
        let sets = form != Form::Getex;

        while let [word, after @ ..] = rest {
            rest = after;
            if sets && is(word, "nx") {
                of.nx = true;
            } else if sets && is(word, "xx") {
                of.xx = true;
            } else if form == Form::Set && is(word, "get") {
                of.get = true;
            } else if sets && is(word, "keepttl") {
                of.keep = true;
            } else if !sets && is(word, "persist") {
                of.persist = true;
            } else {
                let [value, after @ ..] = rest else { return Err(Fail::SYNTAX) };
                rest = after;
                let conflicts = if let Some(new) = Expiry::named(word, value) {
                    let old = of.expiry.replace(new);
                    old.is_some_and(|old| (old.unit_ms, old.is_relative) != (new.unit_ms, new.is_relative))
                } else {
                    if form != Form::Set {
                        return Err(Fail::SYNTAX);
                    }
                    let new = Comparison::named(word).ok_or(Fail::SYNTAX)?;
                    of.condition.replace((new, value)).is_some_and(|(old, _)| old != new) || of.nx || of.xx
                };
                if conflicts {
                    return Err(Fail::SYNTAX);
                }
            }
        }

        if (of.nx && (of.xx || of.condition.is_some())) || ((of.keep || of.persist) && of.expiry.is_some()) {
            return Err(Fail::SYNTAX);
        }
        Ok(of)
    }

    /// Returns whether the conditions allow the key to be set.
    fn allow(&self, slot: &Slot<'_>) -> Answer<bool> {
        let is_excluded = if slot.found.is_some() { self.nx } else { self.xx };
        let holds =
            self.condition.map_or(Ok(true), |(comparison, operand)| comparison.holds(slot, operand))?;
        Ok(holds && !is_excluded)
    }
}

fn set(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let value = call.args[2];
    let options = Options::parse(&call.args[3..], Form::Set)?;
    let at = options.expiry.map(|expiry| expiry.deadline(call)).transpose()?;
    let slot = if options.get || options.condition.is_some() {
        call.keys.slot(call.db, key)?
    } else {
        call.keys.metadata_slot(call.db, key)?
    };
    let mut old = Reply::Nil;
    if options.get {
        call.note_read(key, slot.found.is_some());
        old = string_reply(&slot)?;
    }
    if !options.allow(&slot)? {
        return Ok(old);
    }
    let kept = if options.keep { slot.expires_at() } else { 0 };
    store(call, slot, value, at.unwrap_or(kept), at.is_some())?;
    Ok(if options.get { old } else { Reply::Ok })
}

/// Sets a key. An expiry in the past deletes it immediately.
fn store(call: &mut Call<'_>, slot: Slot<'_>, value: &[u8], at: u64, is_new_time: bool) -> Answer<()> {
    let key = slot.key;
    let is_over = at != 0 && at <= call.keys.now();
    if !is_over {
        call.keys.put(slot, value.to_vec(), at)?;
    } else if !call.keys.remove(&slot)? {
        call.event(Class::NEW, "new", key);
    }
    call.event(Class::STRING, "set", key);
    if is_new_time {
        call.event(Class::GENERIC, "expire", key);
    }
    if is_over {
        call.event(Class::EXPIRED, "expired", key);
    }
    Ok(())
}

fn string_reply(slot: &Slot<'_>) -> Answer<Reply> {
    match &slot.found {
        Some(found) if found.kind != Kind::String => Err(Fail::WRONG_TYPE),
        found => Ok(Reply::value_or_nil(found.as_ref().map(|found| found.value.clone()))),
    }
}

fn setnx(call: &mut Call<'_>) -> Answer<Reply> {
    let slot = call.keys.metadata_slot(call.db, call.args[1])?;
    if slot.found.is_some() {
        return Ok(Reply::Int(0));
    }
    store(call, slot, call.args[2], 0, false)?;
    Ok(Reply::Int(1))
}

fn setex(call: &mut Call<'_>) -> Answer<Reply> {
    set_until(call, 1000)
}

fn psetex(call: &mut Call<'_>) -> Answer<Reply> {
    set_until(call, 1)
}

fn set_until(call: &mut Call<'_>, unit_ms: i64) -> Answer<Reply> {
    let at = expiry(call.args[2], unit_ms, true, call.keys.now(), call.command.name)?;
    let slot = call.keys.metadata_slot(call.db, call.args[1])?;
    store(call, slot, call.args[3], at, true)?;
    Ok(Reply::Ok)
}

fn getset(call: &mut Call<'_>) -> Answer<Reply> {
    let slot = call.keys.slot(call.db, call.args[1])?;
    call.note_read(slot.key, slot.found.is_some());
    let old = string_reply(&slot)?;
    store(call, slot, call.args[2], 0, false)?;
    Ok(old)
}

fn getdel(call: &mut Call<'_>) -> Answer<Reply> {
    let slot = call.keys.slot(call.db, call.args[1])?;
    call.note_read(slot.key, slot.found.is_some());
    let old = string_reply(&slot)?;
    if call.keys.remove(&slot)? {
        call.event(Class::GENERIC, "del", slot.key);
    }
    Ok(old)
}

fn getex(call: &mut Call<'_>) -> Answer<Reply> {
    let options = Options::parse(&call.args[2..], Form::Getex)?;
    let slot = call.keys.slot(call.db, call.args[1])?;
    let key = slot.key;
    call.note_read(key, slot.found.is_some());
    let old = string_reply(&slot)?;
    if slot.found.is_none() {
        return Ok(old);
    }

    let now = call.keys.now();
    match options.expiry {
        Some(option) => {
            let at = option.deadline(call)?;
            if at <= now {
                call.keys.remove(&slot)?;
                call.event(Class::GENERIC, "del", key);
            } else {
                call.keys.set_expiry(slot, at)?;
                call.event(Class::GENERIC, "expire", key);
            }
        }
        None if options.persist && slot.expires_at() != 0 => {
            call.keys.set_expiry(slot, 0)?;
            call.event(Class::GENERIC, "persist", key);
        }
        None => {}
    }
    Ok(old)
}

fn mget(call: &mut Call<'_>) -> Answer<Reply> {
    let mut values = Vec::with_capacity(call.args.len() - 1);
    for key in &call.args[1..] {
        let found = call.read(key)?.filter(|found| found.kind == Kind::String);
        values.push(call.keys.budget().reply(Reply::value_or_nil(found.map(|found| found.value)))?);
    }
    Ok(Reply::Array(values))
}

/// Validates and returns the key-value arguments.
fn pairs<'c>(call: &Call<'c>) -> Answer<&'c [[&'c [u8]; 2]]> {
    let (pairs, rest) = call.args[1..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(Fail::arity(call.command.name));
    }
    for [key, _] in pairs {
        check_name(key)?;
    }
    Ok(pairs)
}

fn mset(call: &mut Call<'_>) -> Answer<Reply> {
    for [key, value] in pairs(call)? {
        let slot = call.keys.metadata_slot(call.db, key)?;
        store(call, slot, value, 0, false)?;
    }
    Ok(Reply::Ok)
}

fn msetex(call: &mut Call<'_>) -> Answer<Reply> {
    const INVALID: &str = "ERR invalid numkeys value";
    let args = call.args;
    let count = i32::try_from(at_least(args[1], 1, INVALID)?).map_err(|_| Fail::of(INVALID))?;
    let (pairs, options) = args[2..]
        .split_at_checked(2 * count as usize)
        .ok_or(Fail::of("ERR wrong number of key-value pairs"))?;
    let pairs = pairs.as_chunks::<2>().0;
    let options = Options::parse(options, Form::Msetex)?;
    let at = options.expiry.map(|expiry| expiry.deadline(call)).transpose()?;
    for [key, _] in pairs {
        if !options.allow(&call.keys.metadata_slot(call.db, key)?)? {
            return Ok(Reply::Int(0));
        }
    }
    for [key, value] in pairs {
        let slot = call.keys.metadata_slot(call.db, key)?;
        let kept = if options.keep { slot.expires_at() } else { 0 };
        store(call, slot, value, at.unwrap_or(kept), at.is_some())?;
    }
    Ok(Reply::Int(1))
}

fn msetnx(call: &mut Call<'_>) -> Answer<Reply> {
    let pairs = pairs(call)?;
    for [key, _] in pairs {
        if call.keys.find_metadata(call.db, key)?.is_some() {
            return Ok(Reply::Int(0));
        }
    }
    for [key, value] in pairs {
        let slot = call.keys.metadata_slot(call.db, key)?;
        store(call, slot, value, 0, false)?;
    }
    Ok(Reply::Int(1))
}

/// Takes the string out of a slot, for modification.
pub(super) fn take_string(slot: &mut Slot<'_>) -> Vec<u8> {
    let empty = || Value::owned(Vec::new());
    slot.found.as_mut().map_or_else(Vec::new, |found| std::mem::replace(&mut found.value, empty()).into_vec())
}

fn append(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let more = call.args[2];
    let mut string = call.keys.parts(call.db, key)?;
    let at = string.len();
    let len = string.len() + more.len();
    call.check_string_limit(len)?;
    if string.exists() {
        string.write(call.keys, at, more)?;
        string.save(call.keys)?;
    } else {
        string.set(call.keys, more)?;
    }
    call.event(Class::STRING, "append", key);
    Ok(Reply::count(len))
}

fn strlen(call: &mut Call<'_>) -> Answer<Reply> {
    let Some(found) = call.read_metadata(call.args[1])? else { return Ok(Reply::Int(0)) };
    if found.kind == Kind::Json {
        return Err(Fail::WRONG_TYPE);
    }
    found.value_len().map(Reply::count).ok_or(Fail::WRONG_TYPE)
}

/// The bytes from `start` to `end`, counted from the end where negative; both clamp to the string, as in
/// Redis.
fn part(len: usize, start: i64, end: i64) -> Option<(usize, usize)> {
    let len = i64::try_from(len).ok()?;
    if len == 0 || (start < 0 && end < 0 && start > end) {
        return None;
    }
    let clamp = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (start, end) = (clamp(start), clamp(end).min(len - 1));
    if start > end { None } else { Some((usize::try_from(start).ok()?, usize::try_from(end).ok()?)) }
}

fn getrange(call: &mut Call<'_>) -> Answer<Reply> {
    let start = integer(call.args[2])?;
    let end = integer(call.args[3])?;
    let string = call.read_parts(call.args[1])?;
    let Some((start, end)) = part(string.len(), start, end) else { return Ok(Reply::Text("")) };
    string.read(call.keys, start..end + 1).map(Reply::Bulk)
}

fn setrange(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let offset = integer(call.args[2])?;
    let part = call.args[3];
    let offset = usize::try_from(offset).map_err(|_| Fail::of("ERR offset is out of range"))?;
    let mut string = call.keys.parts(call.db, key)?;
    if part.is_empty() {
        return Ok(Reply::count(string.len()));
    }
    call.check_string_limit(offset.saturating_add(part.len()))?;
    string.write(call.keys, offset, part)?;
    let len = string.len();
    string.save(call.keys)?;
    call.event(Class::STRING, "setrange", key);
    Ok(Reply::count(len))
}
