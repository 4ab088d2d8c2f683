//! Argument parsing for the hash field expiry commands. Errors match Redis 8. Valkey's additional options are
//! accepted: `XX` together with `GT` or `LT`, and `NX` or `XX` in `HSETEX`.

use crate::commands::args::{check_name, integer, is, parse_integer};
use crate::commands::{Answer, Call, Fail};
use crate::store::field_expiry::TIME_MAX;
use crate::types::hash::Expiry;

pub(super) type Words<'c> = &'c [&'c [u8]];

const TWICE: Fail = Fail::of("ERR FIELDS keyword specified multiple times");
const MISSING: Fail = Fail::of("ERR missing FIELDS argument");
const TOO_FEW: Fail = Fail::of("ERR wrong number of arguments");

/// The unit of a time argument, and whether it is absolute.
#[derive(Clone, Copy)]
pub(super) struct Unit {
    pub(super) ms: u64,
    pub(super) is_absolute: bool,
}

impl Unit {
    pub(super) const EX: Self = Self { ms: 1000, is_absolute: false };
    pub(super) const PX: Self = Self { ms: 1, is_absolute: false };
    pub(super) const EXAT: Self = Self { ms: 1000, is_absolute: true };
    pub(super) const PXAT: Self = Self { ms: 1, is_absolute: true };

    fn named(word: &[u8]) -> Option<Self> {
        let all = [("ex", Self::EX), ("px", Self::PX), ("exat", Self::EXAT), ("pxat", Self::PXAT)];
        all.into_iter().find(|(name, _)| is(word, name)).map(|(_, unit)| unit)
    }

    /// Parses a time argument and converts it to the backend's clock. The result is never 0.
    pub(super) fn time(self, call: &Call<'_>, arg: &[u8]) -> Answer<u64> {
        let given =
            u64::try_from(integer(arg)?).map_err(|_| Fail::of("ERR invalid expire time, must be >= 0"))?;
        let base = if self.is_absolute { 0 } else { call.keys.wall_time(call.wall_ms()) };
        let unix_ms = given.saturating_mul(self.ms).saturating_add(base);
        // A Valkey master may send times above Redis's maximum.
        if unix_ms > TIME_MAX && !call.session.is_master {
            return Err(Fail::text(format!("ERR invalid expire time in '{}' command", call.command.name)));
        }
        Ok(call.keys.store_time(unix_ms.clamp(1, TIME_MAX)))
    }
}

fn unknown(word: &[u8]) -> Fail {
    Fail::text(format!("ERR unknown argument: {}", String::from_utf8_lossy(&word[..word.len().min(128)])))
}

fn positive(word: &[u8]) -> Option<usize> {
    parse_integer(word).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0)
}

/// Splits `count` fields off the arguments. Each is followed by `width - 1` other words.
fn split_fields(words: Words<'_>, count: usize, width: usize) -> Answer<(Words<'_>, Words<'_>)> {
    let (fields, rest) = words.split_at_checked(count.saturating_mul(width)).ok_or(TOO_FEW)?;
    for field in fields.iter().step_by(width) {
        check_name(field)?;
    }
    Ok((fields, rest))
}

/// Parses `key FIELDS numfields field [field ...]`, and returns the fields.
pub(super) fn only_fields<'c>(call: &Call<'c>) -> Answer<Words<'c>> {
    let args = call.args;
    // Valkey does not check the `FIELDS` keyword and replicates the command as given, so any word is accepted
    // from a master.
    if !is(args[2], "fields") && !call.session.is_master {
        return Err(Fail::of("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = positive(args[3]).ok_or(Fail::of("ERR Number of fields must be a positive integer"))?;
    if count != args.len() - 4 {
        return Err(Fail::of("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(split_fields(&args[4..], count, 1)?.0)
}

/// The conditions of `HEXPIRE`.
#[derive(Default, Clone, Copy)]
pub(super) struct Condition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Condition {
    /// Returns whether the conditions allow changing the expiry from `old` (0: none) to `new`.
    pub(super) const fn holds(self, old: u64, new: u64) -> bool {
        if old == 0 {
            !self.xx && !self.gt
        } else {
            !self.nx && (!self.gt || new > old) && (!self.lt || new < old)
        }
    }

    /// Parses the conditions and the `FIELDS` list, which may come in any order.
    pub(super) fn parse(mut rest: Words<'_>) -> Answer<(Self, Words<'_>)> {
        let mut of = Self::default();
        let mut fields = None;

        while let [word, after @ ..] = rest {
            rest = after;
            match &word.to_ascii_lowercase()[..] {
                b"nx" => of.nx = true,
                b"xx" => of.xx = true,
                b"gt" => of.gt = true,
                b"lt" => of.lt = true,
                b"fields" if fields.is_some() => return Err(TWICE),
                b"fields" if after.len() < 2 => {
                    return Err(Fail::of("ERR FIELDS requires at least numfields and one field argument"));
                }
                b"fields" => {
                    let count = positive(after[0]);
                    let count =
                        count.ok_or(Fail::of("ERR Parameter `numFields` should be greater than 0"))?;
                    let (named, after) = split_fields(&after[1..], count, 1)?;
                    fields = Some(named);
                    rest = after;
                }
                _ => return Err(unknown(word)),
            }
        }

        let fields = fields.ok_or(MISSING)?;
        if (of.nx && (of.xx || of.gt || of.lt)) || (of.gt && of.lt) {
            return Err(Fail::of("ERR Multiple condition flags specified"));
        }
        Ok((of, fields))
    }
}

/// The arguments of `HGETEX` and `HSETEX`.
#[derive(Default)]
pub(super) struct Options<'c> {
    /// The fields; for `HSETEX` each with its value.
    pub(super) fields: Words<'c>,
    pub(super) expiry: Option<Expiry>,
    /// Whether all fields must exist (`FXX`), or none (`FNX`).
    pub(super) fields_exist: Option<bool>,
    /// Whether the key must exist (`XX`), or not (`NX`).
    pub(super) key_exists: Option<bool>,
}

impl<'c> Options<'c> {
    /// Parses the arguments of `HSETEX` if `sets` is true, and otherwise those of `HGETEX`.
    pub(super) fn parse(call: &Call<'c>, sets: bool) -> Answer<Self> {
        let mut of = Self::default();
        let mut rest = &call.args[2..];
        let (plain_word, plain) = if sets { ("KEEPTTL", Expiry::Keep) } else { ("PERSIST", Expiry::At(0)) };
        let only_one =
            |words: &str| Fail::text(format!("ERR Only one of {words} arguments can be specified"));

        while let [word, after @ ..] = rest {
            rest = after;
            let unit = Unit::named(word);
            if is(word, "fields") {
                if !of.fields.is_empty() {
                    return Err(TWICE);
                }
                let [count, _, ..] = after else { return Err(TOO_FEW) };
                let count = positive(count).ok_or(Fail::of("ERR invalid number of fields"))?;
                (of.fields, rest) = split_fields(&after[1..], count, 1 + usize::from(sets))?;
            } else if unit.is_some() || is(word, plain_word) {
                if of.expiry.replace(plain).is_some() {
                    return Err(only_one(&format!("EX, PX, EXAT, PXAT or {plain_word}")));
                }
                if let Some(unit) = unit {
                    let (time, after) = after.split_first().ok_or(Fail::of("ERR missing expire time"))?;
                    of.expiry = Some(Expiry::At(unit.time(call, time)?));
                    rest = after;
                }
            } else if sets && (is(word, "fxx") || is(word, "fnx")) {
                if of.fields_exist.replace(is(word, "fxx")).is_some() {
                    return Err(only_one("FXX or FNX"));
                }
            } else if sets && (is(word, "xx") || is(word, "nx")) {
                if of.key_exists.replace(is(word, "xx")).is_some() {
                    return Err(only_one("XX or NX"));
                }
            } else {
                return Err(unknown(word));
            }
        }

        if of.fields.is_empty() { Err(MISSING) } else { Ok(of) }
    }
}
