//! `cjson`: values as JSON, and back. `null` stands for what `nil` cannot in a table.

use super::encoding::Output;
use crate::args::{Args, Error};
use crate::heap::Heap;
use crate::machine::Function;
use crate::numbers::{general, parse_number};
use crate::value::{TableId, Value};

mod decode;

/// Values in one another, whatever a program asks for.
const DEPTH_MAX: usize = 1000;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("decode", decode::decode),
    ("decode_invalid_numbers", |args| flag(args, |settings| &mut settings.takes_invalid)),
    ("decode_max_depth", |args| depth(args, |settings| &mut settings.decode_depth)),
    ("encode", encode),
    ("encode_invalid_numbers", invalid_numbers),
    ("encode_keep_buffer", keep_buffer),
    ("encode_max_depth", |args| depth(args, |settings| &mut settings.encode_depth)),
    ("encode_number_precision", precision),
    ("encode_sparse_array", sparse_array),
    ("new", new),
];

/// What programs have chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    encode_depth: usize,
    decode_depth: usize,
    digits: usize,
    /// How long a list may be beside its items, from which length on, and whether it becomes an object else.
    sparse: (bool, usize, usize),
    invalid: Invalid,
    takes_invalid: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Invalid {
    Refused,
    Written,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            digits: 14,
            sparse: (false, 2, 10),
            invalid: Invalid::Refused,
            takes_invalid: true,
        }
    }
}

fn choice(args: &Args<'_>, at: usize, old: bool) -> Result<bool, Error> {
    match args.get(at) {
        Value::Nil => Ok(old),
        Value::Bool(is) => Ok(is),
        Value::Text(text) if args.heap.bytes(text) == b"on" => Ok(true),
        Value::Text(text) if args.heap.bytes(text) == b"off" => Ok(false),
        _ => Err(args.expected(at, "boolean")),
    }
}

fn whole(args: &Args<'_>, at: usize, old: usize, from: usize, to: usize) -> Result<usize, Error> {
    let number = args.integer_or(at, old as i64)?;
    let is_in = |number: &usize| (from..=to).contains(number);
    let found = usize::try_from(number).ok().filter(is_in);
    found.ok_or_else(|| args.bad(at, &format!("expected integer between {from} and {to}")))
}

fn flag(args: &mut Args<'_>, which: impl Fn(&mut Settings) -> &mut bool) -> Result<(), Error> {
    let old = *which(&mut args.heap.json);
    let new = choice(args, 0, old)?;
    *which(&mut args.heap.json) = new;
    args.give(new);
    Ok(())
}

fn depth(args: &mut Args<'_>, which: impl Fn(&mut Settings) -> &mut usize) -> Result<(), Error> {
    let old = *which(&mut args.heap.json);
    let new = whole(args, 0, old, 1, i32::MAX as usize)?;
    *which(&mut args.heap.json) = new;
    args.give(new as f64);
    Ok(())
}

fn precision(args: &mut Args<'_>) -> Result<(), Error> {
    let new = whole(args, 0, args.heap.json.digits, 1, 17)?;
    args.heap.json.digits = new;
    args.give(new as f64);
    Ok(())
}

fn sparse_array(args: &mut Args<'_>) -> Result<(), Error> {
    let (converts, ratio, safe) = args.heap.json.sparse;
    let max = i32::MAX as usize;
    let new = (choice(args, 0, converts)?, whole(args, 1, ratio, 0, max)?, whole(args, 2, safe, 0, max)?);
    args.heap.json.sparse = new;
    args.give(new.0);
    args.give(new.1 as f64);
    args.give(new.2 as f64);
    Ok(())
}

fn invalid_numbers(args: &mut Args<'_>) -> Result<(), Error> {
    let old = args.heap.json.invalid;
    let new = match args.get(0) {
        Value::Text(text) if args.heap.bytes(text) == b"null" => Invalid::Null,
        _ if choice(args, 0, old == Invalid::Written)? => Invalid::Written,
        Value::Nil => old,
        _ => Invalid::Refused,
    };
    args.heap.json.invalid = new;
    match new {
        Invalid::Null => args.give_text(b"null"),
        other => args.give(other == Invalid::Written),
    }
    Ok(())
}

/// Buffers are kept as they are best.
fn keep_buffer(args: &mut Args<'_>) -> Result<(), Error> {
    let keeps = choice(args, 0, true)?;
    args.give(keeps);
    Ok(())
}

/// The same functions in a table of their own.
fn new(args: &mut Args<'_>) -> Result<(), Error> {
    let module = args.heap.table();
    if let Some(Value::Table(known)) = args.heap.json_module() {
        let mut key = Value::Nil;
        while let Some((next, value)) = args.heap.next(known, key)
            && !next.is_nil()
        {
            args.heap.set(module, next, value);
            key = next;
        }
    }
    args.give(Value::Table(module));
    Ok(())
}

fn encode(args: &mut Args<'_>) -> Result<(), Error> {
    if args.len() != 1 {
        return Err(args.bad(0, "expected 1 argument"));
    }
    let mut out = Output::new(args.heap);
    value(args.get(0), 0, &mut out)?;
    let text = out.bytes;
    args.give_text(&text);
    Ok(())
}

fn refused(value: Value, why: &str) -> Error {
    format!("Cannot serialise {}: {why}", value.type_name()).into()
}

fn value(of: Value, depth: usize, out: &mut Output<'_>) -> Result<(), Error> {
    out.reserve(0)?;
    let (heap, into) = (out.heap, &mut out.bytes);
    match of {
        Value::Nil | Value::Null => into.extend_from_slice(b"null"),
        Value::Bool(is) => into.extend_from_slice(if is { b"true" } else { b"false" }),
        Value::Number(_) => number(heap, of, into)?,
        Value::Text(text) => quoted(heap.bytes(text), out)?,
        Value::Table(id) => {
            let depth = depth + 1;
            if depth > heap.json.encode_depth.min(DEPTH_MAX) {
                return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
            }
            let slots = heap.at(id).slots();
            out.visit(1 + slots)?;
            match list_len(heap, id)? {
                Some(len) if len > 0 => {
                    out.visit(len.saturating_sub(slots))?;
                    list(id, len, depth, out)?;
                }
                _ => object(id, depth, out)?,
            }
        }
        _ => return Err(refused(of, "type not supported")),
    }
    Ok(())
}

/// The length of a list; `None` for an object.
fn list_len(heap: &Heap, table: TableId) -> Result<Option<usize>, Error> {
    let (mut key, mut items, mut max) = (Value::Nil, 0usize, 0usize);
    while let Some((next, _)) = heap.next(table, key)
        && !next.is_nil()
    {
        match next {
            Value::Number(number) if number >= 1.0 && number.trunc() == number => {
                max = max.max(number as usize)
            }
            _ => return Ok(None),
        }
        (key, items) = (next, items + 1);
    }
    let (converts, ratio, safe) = heap.json.sparse;
    if ratio > 0 && max > safe && max > items.saturating_mul(ratio) {
        return if converts {
            Ok(None)
        } else {
            Err(refused(Value::Table(table), "excessively sparse array"))
        };
    }
    Ok(Some(max))
}

fn list(table: TableId, len: usize, depth: usize, out: &mut Output<'_>) -> Result<(), Error> {
    let heap = out.heap;
    out.bytes.push(b'[');
    for at in 1..=len {
        if at > 1 {
            out.bytes.push(b',');
        }
        value(heap.get(table, Value::Number(at as f64)), depth, out)?;
    }
    out.bytes.push(b']');
    Ok(())
}

fn object(table: TableId, depth: usize, out: &mut Output<'_>) -> Result<(), Error> {
    let heap = out.heap;
    out.bytes.push(b'{');
    let mut key = Value::Nil;
    while let Some((next, item)) = heap.next(table, key)
        && !next.is_nil()
    {
        if !key.is_nil() {
            out.bytes.push(b',');
        }
        match next {
            Value::Text(text) => quoted(heap.bytes(text), out)?,
            Value::Number(_) => {
                out.bytes.push(b'"');
                number(heap, next, &mut out.bytes)?;
                out.bytes.push(b'"');
            }
            _ => return Err(refused(next, "table key must be a number or string")),
        }
        out.bytes.push(b':');
        value(item, depth, out)?;
        key = next;
    }
    out.bytes.push(b'}');
    Ok(())
}

fn number(heap: &Heap, of: Value, into: &mut Vec<u8>) -> Result<(), Error> {
    let Value::Number(number) = of else { return Ok(()) };
    if !number.is_finite() {
        match heap.json.invalid {
            Invalid::Refused => return Err(refused(of, "must not be NaN or Inf")),
            Invalid::Null => into.extend_from_slice(b"null"),
            Invalid::Written => into.extend_from_slice(crate::numbers::not_finite(number).as_bytes()),
        }
        return Ok(());
    }
    into.extend_from_slice(general(number, heap.json.digits, false).as_bytes());
    Ok(())
}

fn quoted(text: &[u8], out: &mut Output<'_>) -> Result<(), Error> {
    /// Escapes make a piece up to six times as long.
    const PIECE_BYTES: usize = 4096;
    out.bytes.push(b'"');
    for piece in text.chunks(PIECE_BYTES) {
        out.reserve(piece.len())?;
        escape(piece, &mut out.bytes);
    }
    out.bytes.push(b'"');
    Ok(())
}

fn escape(text: &[u8], into: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => into.extend_from_slice(&[b'\\', *byte]),
            8 => into.extend_from_slice(b"\\b"),
            b'\t' => into.extend_from_slice(b"\\t"),
            b'\n' => into.extend_from_slice(b"\\n"),
            12 => into.extend_from_slice(b"\\f"),
            b'\r' => into.extend_from_slice(b"\\r"),
            0..=31 | 127 => into.extend_from_slice(&[
                b'\\',
                b'u',
                b'0',
                b'0',
                HEX[usize::from(byte >> 4)],
                HEX[usize::from(byte & 15)],
            ]),
            _ => into.push(*byte),
        }
    }
}

/// A number as JSON has it, or as C reads it.
fn parse(text: &[u8]) -> Option<f64> {
    parse_number(text)
}
