//! `cjson`: values as JSON, and back. `null` stands for what `nil` cannot in a table.

use super::encoding::Output;
use crate::args::{Args, Error};
use crate::heap::Heap;
use crate::machine::{Event, Function};
use crate::numbers::{general, to_int};
use crate::value::{TableId, Value};

mod decode;
mod settings;

pub(crate) use settings::Settings;
pub(super) use settings::call_with_settings;
use settings::{Setting, configure};

/// Values in one another, whatever a program asks for.
const DEPTH_MAX: usize = 1000;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("decode", decode::decode),
    ("decode_array_with_array_mt", |args| configure(args, &[Setting::MarksArrays])),
    ("decode_invalid_numbers", |args| configure(args, &[Setting::DecodesInvalid])),
    ("decode_max_depth", |args| configure(args, &[Setting::DecodeDepth])),
    ("encode", encode),
    ("encode_invalid_numbers", |args| configure(args, &[Setting::EncodesInvalid])),
    ("encode_keep_buffer", |args| configure(args, &[Setting::KeepsBuffer])),
    ("encode_max_depth", |args| configure(args, &[Setting::EncodeDepth])),
    ("encode_number_precision", |args| configure(args, &[Setting::Digits])),
    ("encode_sparse_array", |args| {
        configure(args, &[Setting::ConvertsSparse, Setting::SparseRatio, Setting::SparseSafe])
    }),
];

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
    let heap = out.heap;
    let into = &mut out.bytes;
    match of {
        Value::Nil | Value::Null => into.extend_from_slice(b"null"),
        Value::Bool(is) => into.extend_from_slice(if is { b"true" } else { b"false" }),
        Value::Number(_) => number(heap, of, into)?,
        Value::Text(text) => quoted(heap.bytes(text), out)?,
        Value::Table(id) => {
            let depth = depth + 1;
            if depth > heap.json.get(Setting::EncodeDepth).min(DEPTH_MAX) {
                return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
            }
            let slots = heap.at(id).slots();
            out.visit(1 + slots)?;
            match list_len(heap, id)? {
                Some(len) => {
                    out.visit(len.saturating_sub(slots))?;
                    list(id, len, depth, out)?;
                }
                None => object(id, depth, out)?,
            }
        }
        _ => return Err(refused(of, "type not supported")),
    }
    Ok(())
}

/// The length of a list; `None` for an object.
fn list_len(heap: &Heap, table: TableId) -> Result<Option<usize>, Error> {
    if heap.event(Value::Table(table), Event::JsonArray).is_some_and(Value::is_true) {
        return Ok(Some(heap.len(table)));
    }

    let mut key = Value::Nil;
    let mut items = 0usize;
    let mut max = 0;
    while let Some((next, _)) = heap.next(table, key)
        && !next.is_nil()
    {
        match next {
            Value::Number(number) if number >= 1.0 && number.trunc() == number => {
                if number > f64::from(max) {
                    max = to_int(number);
                }
            }
            _ => return Ok(None),
        }
        key = next;
        items += 1;
    }

    let max = usize::try_from(max).unwrap_or(0);
    let ratio = heap.json.get(Setting::SparseRatio);
    let safe = heap.json.get(Setting::SparseSafe);
    if ratio > 0 && max > safe && max > items.saturating_mul(ratio) {
        return if heap.json.is_on(Setting::ConvertsSparse) {
            Ok(None)
        } else {
            Err(refused(Value::Table(table), "excessively sparse array"))
        };
    }
    Ok((max > 0).then_some(max))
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
        into.extend_from_slice(match heap.json.get(Setting::EncodesInvalid) {
            0 => return Err(refused(of, "must not be NaN or Inf")),
            1 if number.is_nan() => b"nan",
            1 if number > 0.0 => b"inf",
            1 => b"-inf",
            _ => b"null",
        });
        return Ok(());
    }
    into.extend_from_slice(general(number, heap.json.get(Setting::Digits), false).as_bytes());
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
