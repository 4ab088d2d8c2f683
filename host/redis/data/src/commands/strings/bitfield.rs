//! BITFIELD: integers of any width within a string.

use std::ops::Range;

use super::bits::{grow, offset};
use crate::commands::args::{integer, is, parse_integer};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "bitfield",
        arity: -2,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::ONE,
        handler: bitfield,
        group: "bitmap",
        since: "3.2.0",
        summary: "Reads, writes and increments integers packed at bit offsets of a string.",
        usage: "key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] SET encoding offset value | INCRBY encoding \
                offset increment [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] SET encoding offset value | \
                INCRBY encoding offset increment ...]]",
        ..Command::NEW
    },
    Command {
        name: "bitfield_ro",
        arity: -2,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        keys: Keys::ONE,
        handler: bitfield_ro,
        group: "bitmap",
        since: "6.0.0",
        summary: "Reads integers packed at bit offsets of a string.",
        usage: "key [GET encoding offset [GET encoding offset ...]]",
        ..Command::NEW
    },
];

/// The `OVERFLOW` mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// The type of an integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Type {
    is_signed: bool,
    bits: u32,
}

impl Type {
    fn parse(arg: &[u8]) -> Answer<Self> {
        let wrong = Fail::of(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        );
        let (is_signed, bits) = match arg {
            [b'i', bits @ ..] => (true, bits),
            [b'u', bits @ ..] => (false, bits),
            _ => return Err(wrong),
        };
        let bits = parse_integer(bits).and_then(|bits| u32::try_from(bits).ok());
        let bits = bits.filter(|bits| *bits >= 1 && *bits <= if is_signed { 64 } else { 63 });
        bits.map(|bits| Self { is_signed, bits }).ok_or(wrong)
    }

    const fn max(self) -> i128 {
        (1 << (if self.is_signed { self.bits - 1 } else { self.bits })) - 1
    }

    const fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.bits - 1)) } else { 0 }
    }

    /// Wraps `number` to this type's width.
    const fn of_bits(self, number: i128) -> i128 {
        let low = number & ((1 << self.bits) - 1);
        if low > self.max() { low - (1 << self.bits) } else { low }
    }

    /// Applies the overflow mode to `number`. Returns `None` if it is out of range and the mode is `FAIL`.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        if (self.min()..=self.max()).contains(&number) {
            return Some(number);
        }
        match overflow {
            Overflow::Wrap => Some(self.of_bits(number)),
            Overflow::Saturate => Some(if number > self.max() { self.max() } else { self.min() }),
            Overflow::Fail => None,
        }
    }

    /// Interprets the operand of `SET` as Redis does. An unsigned type casts a negative value to `u64`. For a
    /// signed type, a value more than `i64::MAX` below the type's maximum counts as an overflow, not an
    /// underflow.
    fn taken(self, number: i64) -> i128 {
        let wide = i128::from(number);
        if !self.is_signed {
            i128::from(number as u64)
        } else if self.bits < 64 && self.max() - wide > i128::from(i64::MAX) {
            wide + (1 << 64)
        } else {
            wide
        }
    }

    fn read(self, bytes: &[u8], at: u64) -> i128 {
        let mut number = 0i128;
        for bit in at..at + u64::from(self.bits) {
            let byte = bytes.get((bit / 8) as usize).copied().unwrap_or(0);
            number = number << 1 | i128::from(byte >> (7 - bit % 8) & 1);
        }
        self.of_bits(number)
    }

    /// Writes `number` at bit offset `at`. `bytes` must already be long enough.
    fn write(self, bytes: &mut [u8], at: u64, number: i128) {
        for (bit, from) in (at..at + u64::from(self.bits)).zip((0..self.bits).rev()) {
            if let Some(byte) = bytes.get_mut((bit / 8) as usize) {
                let mask = 0x80 >> (bit % 8);
                if number >> from & 1 == 1 {
                    *byte |= mask;
                } else {
                    *byte &= !mask;
                }
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// One `GET`, `SET` or `INCRBY` operation, on the field of type `of` at bit offset `at`.
#[derive(Debug, Clone, Copy)]
struct Step {
    of: Type,
    at: u64,
    action: Action,
    overflow: Overflow,
}

impl Step {
    /// The bytes that hold the field.
    const fn bytes(&self) -> Range<usize> {
        (self.at / 8) as usize..(self.at + self.of.bits as u64).div_ceil(8) as usize
    }
}

fn steps(mut rest: &[&[u8]], only_reads: bool) -> Answer<Vec<Step>> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut writes = false;

    loop {
        let (name, arguments, after) = match rest {
            [] => break,
            [word, how, after @ ..] if is(word, "overflow") => {
                overflow = if is(how, "wrap") {
                    Overflow::Wrap
                } else if is(how, "sat") {
                    Overflow::Saturate
                } else if is(how, "fail") {
                    Overflow::Fail
                } else {
                    return Err(Fail::of("ERR Invalid OVERFLOW type specified"));
                };
                rest = after;
                continue;
            }
            [word, of, at, after @ ..] if is(word, "get") => ("get", [*of, *at, b""], after),
            [word, of, at, by, after @ ..] if is(word, "set") => ("set", [*of, *at, *by], after),
            [word, of, at, by, after @ ..] if is(word, "incrby") => ("incrby", [*of, *at, *by], after),
            _ => return Err(Fail::SYNTAX),
        };

        rest = after;
        let of = Type::parse(arguments[0])?;
        let at = offset(arguments[1], Some(of.bits))?;
        let action = match name {
            "get" => Action::Get,
            "set" => Action::Set(integer(arguments[2])?),
            _ => Action::Add(integer(arguments[2])?),
        };
        writes |= !matches!(action, Action::Get);
        steps.push(Step { of, at, action, overflow });
    }

    if only_reads && writes {
        return Err(Fail::of("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(steps)
}

fn bitfield_ro(call: &mut Call<'_>) -> Answer<Reply> {
    let steps = steps(&call.args[2..], true)?;
    read(call, &steps)
}

fn read(call: &mut Call<'_>, steps: &[Step]) -> Answer<Reply> {
    let string = call.read_parts(call.args[1])?;
    let mut replies = Vec::with_capacity(steps.len());
    for step in steps {
        replies.push(number(step.of.read(&string.read(call.keys, step.bytes())?, step.at % 8)));
    }
    Ok(Reply::Array(replies))
}

fn number(number: i128) -> Reply {
    Reply::Int(number as i64)
}

fn bitfield(call: &mut Call<'_>) -> Answer<Reply> {
    let steps = steps(&call.args[2..], false)?;
    let ends = steps.iter().filter(|step| !matches!(step.action, Action::Get));
    let Some(last) = ends.map(|step| step.at + u64::from(step.of.bits) - 1).max() else {
        return read(call, &steps);
    };

    let key = call.args[1];
    let mut string = call.keys.parts(call.db, key)?;
    let grows = grow(call, &mut string, last)?;

    let mut replies = Vec::with_capacity(steps.len());
    let mut changes = 0;
    for step in steps {
        let Step { of, at, action, overflow } = step;
        let mut bytes = string.read(call.keys, step.bytes())?;
        let old = of.read(&bytes, at % 8);

        let (wanted, gives_old) = match action {
            Action::Get => {
                replies.push(number(old));
                continue;
            }
            Action::Set(new) => (of.taken(new), true),
            Action::Add(by) => (old + i128::from(by), false),
        };
        let Some(new) = of.fit(wanted, overflow) else {
            replies.push(Reply::Nil);
            continue;
        };

        changes += u64::from(grows || new != old);
        if new != old {
            of.write(&mut bytes, at % 8, new);
            string.write(call.keys, step.bytes().start, &bytes)?;
        }
        replies.push(number(if gives_old { old } else { new }));
    }

    // The string keeps its new length even if no field was written.
    if changes > 0 || grows {
        string.save(call.keys)?;
    }
    if changes > 0 {
        call.count_changes(changes);
        call.event(Class::STRING, "setbit", key);
    }
    Ok(Reply::Array(replies))
}
