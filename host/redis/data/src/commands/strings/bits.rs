//! Bitmap commands. Bit 0 is the most significant bit of the first byte.

use crate::commands::args::{STRING_BYTES_MAX, integer, is, parse_integer};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Parts;

const BITS: Command = Command { keys: Keys::ONE, group: "bitmap", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "setbit",
        arity: 4,
        flags: Flags::WRITE.and(Flags::GROWS),
        handler: setbit,
        since: "2.2.0",
        summary: "Writes one bit of a string and returns the old bit.",
        usage: "key offset value",
        ..BITS
    },
    Command {
        name: "getbit",
        arity: 3,
        flags: Flags::READ_VALUES.and(Flags::FAST),
        handler: getbit,
        since: "2.2.0",
        summary: "Reads one bit of a string; bits past the end are 0.",
        usage: "key offset",
        ..BITS
    },
    Command {
        name: "bitcount",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: bitcount,
        since: "2.6.0",
        summary: "Counts the 1 bits of a string, or of a range of it.",
        usage: "key [start [end [BYTE | BIT]]]",
        ..BITS
    },
    Command {
        name: "bitpos",
        arity: -3,
        flags: Flags::READ_VALUES,
        handler: bitpos,
        since: "2.8.7",
        summary: "Reports where a 0 or a 1 bit first occurs in a string.",
        usage: "key bit [start [end [BYTE | BIT]]]",
        ..BITS
    },
    Command {
        name: "bitop",
        arity: -4,
        flags: Flags::WRITE.and(Flags::GROWS),
        keys: Keys::Range { first: 2, last: -1, step: 1 },
        handler: super::bitop::run,
        since: "2.6.0",
        summary: "Combines strings bit by bit into a destination key.",
        usage: "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
        ..BITS
    },
];

/// Parses a bit offset. If `width` is given, `#n` means `n * width`.
///
/// # Errors
/// The argument is not an integer or is out of range.
pub fn offset(arg: &[u8], width: Option<u32>) -> Answer<u64> {
    let wrong = Fail::of("ERR bit offset is not an integer or out of range");
    let (digits, unit) = match (arg, width) {
        ([b'#', digits @ ..], Some(width)) => (digits, i64::from(width)),
        _ => (arg, 1),
    };
    let at = parse_integer(digits).and_then(|at| at.checked_mul(unit)).and_then(|at| u64::try_from(at).ok());
    at.filter(|at| at >> 3 < STRING_BYTES_MAX as u64).ok_or(wrong)
}

/// Pads the string with zeros to include bit `last`. Returns whether it grew.
pub(super) fn grow(call: &mut Call<'_>, string: &mut Parts<'_>, last: u64) -> Answer<bool> {
    let bytes = usize::try_from(last / 8 + 1).map_err(|_| Fail::STRING_TOO_LONG)?;
    let grows = string.len() < bytes;
    if grows {
        call.check_string_limit(bytes)?;
        string.grow(call.keys, bytes)?;
    }
    Ok(grows)
}

/// The index and value of the byte that holds bit `at`.
fn byte_of(call: &mut Call<'_>, string: &Parts<'_>, at: u64) -> Answer<(usize, u8)> {
    let index = (at / 8) as usize;
    Ok((index, string.read(call.keys, index..index + 1)?[0]))
}

fn setbit(call: &mut Call<'_>) -> Answer<Reply> {
    let at = offset(call.args[2], None)?;
    let on = match call.args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Fail::of("ERR bit is not an integer or out of range")),
    };
    let key = call.args[1];
    let mut string = call.keys.parts(call.db, key)?;
    let (index, byte) = byte_of(call, &string, at)?;
    let mask = 0x80u8 >> (at % 8);
    let old = byte & mask != 0;
    if grow(call, &mut string, at)? || old != on {
        string.write(call.keys, index, &[if on { byte | mask } else { byte & !mask }])?;
        string.save(call.keys)?;
        call.event(Class::STRING, "setbit", key);
    }
    Ok(Reply::flag(old))
}

fn getbit(call: &mut Call<'_>) -> Answer<Reply> {
    let at = offset(call.args[2], None)?;
    let string = call.read_parts(call.args[1])?;
    let (_, byte) = byte_of(call, &string, at)?;
    Ok(Reply::flag(byte & (0x80 >> (at % 8)) != 0))
}

/// Resolves range arguments to an inclusive range of bits.
fn span(len: usize, start: i64, end: i64, in_bits: bool) -> Option<(u64, u64)> {
    let len = i64::try_from(len).ok()? * if in_bits { 8 } else { 1 };
    let clamp = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (start, end) = (clamp(start), clamp(end).min(len - 1));
    if start > end {
        return None;
    }
    let start = u64::try_from(start).ok()?;
    let end = u64::try_from(end).ok()?;
    Some(if in_bits { (start, end) } else { (8 * start, 8 * end + 7) })
}

/// Parses `BIT` (true) or `BYTE` (false).
fn in_bits(arg: &[u8]) -> Answer<bool> {
    if is(arg, "bit") {
        Ok(true)
    } else if is(arg, "byte") {
        Ok(false)
    } else {
        Err(Fail::SYNTAX)
    }
}

/// Reads the bytes that cover bits `start..=end`. Bits outside the range are taken from `outside`.
fn bytes_of(
    call: &mut Call<'_>,
    string: &Parts<'_>,
    (start, end): (u64, u64),
    outside: u8,
) -> Answer<Vec<u8>> {
    let mut bytes = string.read(call.keys, (start / 8) as usize..(end / 8) as usize + 1)?;
    let keep = |byte: &mut u8, mask: u8| *byte = *byte & mask | outside & !mask;
    if let Some(first) = bytes.first_mut() {
        keep(first, 0xff >> (start % 8));
    }
    if let Some(last) = bytes.last_mut() {
        keep(last, 0xff << (7 - end % 8));
    }
    Ok(bytes)
}

fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let in_words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    in_words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The offset of the first byte that is not `skipped`.
fn first_other_than(bytes: &[u8], skipped: u8) -> Option<usize> {
    const RUN_BYTES: usize = 32;
    let runs = bytes.as_chunks().0.iter().take_while(|run| **run == [skipped; RUN_BYTES]).count();
    (runs * RUN_BYTES..bytes.len()).find(|at| bytes[*at] != skipped)
}

/// Divides the bits `start..=end` into ranges of up to 1 MiB. They start small, because a search may end
/// early.
fn pieces(start: u64, end: u64) -> impl Iterator<Item = (u64, u64)> {
    let piece = move |from: u64| {
        (from <= end).then(|| (from, end.min(from + (from - start).clamp(8 << 10, 8 << 20))))
    };
    std::iter::successors(piece(start), move |(_, last)| piece(last + 1))
}

fn bitcount(call: &mut Call<'_>) -> Answer<Reply> {
    let (start, end, unit) = match call.args[2..] {
        [] => (0, -1, false),
        [start] => (integer(start)?, -1, false),
        [start, end] => (integer(start)?, integer(end)?, false),
        [start, end, unit] => (integer(start)?, integer(end)?, in_bits(unit)?),
        _ => return Err(Fail::SYNTAX),
    };
    let string = call.read_parts(call.args[1])?;
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Int(0));
    }
    let Some((start, end)) = span(string.len(), start, end, unit) else { return Ok(Reply::Int(0)) };
    call.keys.budget().check_tentative(((end - start) / 8) as usize)?;
    let mut count = 0;
    for (first, last) in pieces(start, end) {
        let bytes = string.view(call.keys, (first / 8) as usize..(last / 8) as usize + 1)?;
        let before = bytes[0] & !(0xff >> (first % 8));
        let after = bytes[bytes.len() - 1] & !(0xff << (7 - last % 8));
        count += count_ones(&bytes) - count_ones(&[before, after]);
    }
    Ok(Reply::count(count))
}

fn bitpos(call: &mut Call<'_>) -> Answer<Reply> {
    let bit = match integer(call.args[2])? {
        0 => false,
        1 => true,
        _ => return Err(Fail::of("ERR The bit argument must be 1 or 0.")),
    };
    let (start, end, unit) = match call.args[3..] {
        [] => (0, None, false),
        [start] => (integer(start)?, None, false),
        [start, end] => (integer(start)?, Some(integer(end)?), false),
        [start, end, unit] => (integer(start)?, Some(integer(end)?), in_bits(unit)?),
        _ => return Err(Fail::SYNTAX),
    };

    let string = call.read_parts(call.args[1])?;
    if !string.exists() {
        return Ok(Reply::Int(if bit { -1 } else { 0 }));
    }
    let Some((first, last)) = span(string.len(), start, end.unwrap_or(-1), unit) else {
        return Ok(Reply::Int(-1));
    };

    // Fill the bits outside the range with the opposite value, so that they never match.
    let outside = if bit { 0 } else { 0xff };
    let mut found = None;
    for piece in pieces(first, last) {
        let bytes = bytes_of(call, &string, piece, outside)?;
        if let Some(at) = first_other_than(&bytes, outside) {
            found = Some((piece.0 / 8 + at as u64, bytes[at]));
            break;
        }
    }

    Ok(match found {
        Some((at, byte)) => {
            let within = if bit { byte.leading_zeros() } else { byte.leading_ones() };
            Reply::count(8 * at + u64::from(within))
        }
        // A string is treated as zero-padded past its end.
        None if !bit && end.is_none() => Reply::count(8 * string.len()),
        None => Reply::Int(-1),
    })
}
