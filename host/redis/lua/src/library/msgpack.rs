//! `cmsgpack`: values as MessagePack, and back.

use super::encoding::Output;
use crate::args::{Args, Error, RESULTS_MAX, no_memory, too_many_results, without_position};
use crate::heap::Heap;
use crate::machine::Function;
use crate::numbers::to_long;
use crate::value::{TableId, Value};

/// Tables in one another that are written. What is deeper becomes nil, so that a table may hold itself.
const WRITTEN_DEPTH: usize = 16;
/// The same for what is read.
const READ_DEPTH: usize = 500;

pub(super) const FUNCTIONS: &[(&str, Function)] =
    &[("pack", pack), ("unpack", unpack), ("unpack_limit", unpack_limit), ("unpack_one", unpack_one)];

fn pack(args: &mut Args<'_>) -> Result<(), Error> {
    if args.is_empty() {
        return Err("bad argument #0 to 'pack' (MessagePack pack needs input.)".into());
    }
    let mut out = Output::new(args.heap);
    for at in 0..args.len() {
        write(args.get(at), 0, &mut out)?;
    }
    let packed = out.bytes;
    args.give_text(&packed);
    Ok(())
}

/// A length: in the tag itself, or after it in 1, 2 or 4 bytes (a tag of 0 has no such form).
fn head(into: &mut Vec<u8>, len: usize, small: u8, small_max: usize, tags: [u8; 3]) {
    if len <= small_max {
        into.push(small | len as u8);
    } else if len <= 0xff && tags[0] != 0 {
        into.extend_from_slice(&[tags[0], len as u8]);
    } else if len <= 0xffff {
        into.push(tags[1]);
        into.extend_from_slice(&(len as u16).to_be_bytes());
    } else {
        into.push(tags[2]);
        into.extend_from_slice(&(len as u32).to_be_bytes());
    }
}

fn write(value: Value, depth: usize, out: &mut Output<'_>) -> Result<(), Error> {
    out.reserve(0)?;
    match value {
        Value::Text(text) => {
            let bytes = out.heap.bytes(text);
            out.reserve(bytes.len())?;
            head(&mut out.bytes, bytes.len(), 0xa0, 31, [0xd9, 0xda, 0xdb]);
            out.bytes.extend_from_slice(bytes);
        }
        Value::Bool(is) => out.bytes.push(if is { 0xc3 } else { 0xc2 }),
        Value::Number(number) => write_number(number, &mut out.bytes),
        Value::Table(table) if depth < WRITTEN_DEPTH => write_table(table, depth, out)?,
        _ => out.bytes.push(0xc0),
    }
    Ok(())
}

fn write_number(number: f64, into: &mut Vec<u8>) {
    const RANGE: f64 = 9_223_372_036_854_775_808.0;
    if number.trunc() != number || !(-RANGE..RANGE).contains(&number) {
        if f64::from(number as f32) == number {
            into.push(0xca);
            into.extend_from_slice(&(number as f32).to_be_bytes());
        } else {
            into.push(0xcb);
            into.extend_from_slice(&number.to_be_bytes());
        }
        return;
    }

    let whole = number as i64;
    let bytes = whole.to_be_bytes();
    let (tag, size) = match whole {
        -32..=127 => return into.push(whole as u8),
        128..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..=-33 => (0xd0, 1),
        -0x8000..=-0x81 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        _ => (0xd3, 8),
    };

    into.push(tag);
    into.extend_from_slice(&bytes[8 - size..]);
}

fn write_table(table: TableId, depth: usize, out: &mut Output<'_>) -> Result<(), Error> {
    let heap = out.heap;
    out.visit(1 + heap.at(table).slots())?;
    let after = |key| heap.next(table, key).filter(|(key, _)| !key.is_nil());
    let entries = || std::iter::successors(after(Value::Nil), |(key, _)| after(*key));
    let len = entries().count();
    let is_index =
        |key| matches!(key, Value::Number(at) if at >= 1.0 && at.trunc() == at && at <= len as f64);
    if entries().all(|(key, _)| is_index(key)) {
        head(&mut out.bytes, len, 0x90, 15, [0, 0xdc, 0xdd]);
        return (1..=len).try_for_each(|at| write(heap.get(table, Value::Number(at as f64)), depth + 1, out));
    }
    head(&mut out.bytes, len, 0x80, 15, [0, 0xde, 0xdf]);
    for (key, value) in entries() {
        write(key, depth + 1, out)?;
        write(value, depth + 1, out)?;
    }
    Ok(())
}

fn unpack(args: &mut Args<'_>) -> Result<(), Error> {
    read_all(args, 0, 0)
}

fn unpack_one(args: &mut Args<'_>) -> Result<(), Error> {
    read_all(args, 1, args.long_or(1, 0)?)
}

fn unpack_limit(args: &mut Args<'_>) -> Result<(), Error> {
    read_all(args, to_long(args.number(1)?), args.long_or(2, 0)?)
}

/// Reads up to `limit` values, after the offset at which to go on, or -1. Without a limit and an offset it
/// gives just all values.
fn read_all(args: &mut Args<'_>, limit: i64, from: i64) -> Result<(), Error> {
    let data = args.text(0)?;
    let (Ok(start), Ok(limit)) = (usize::try_from(from), usize::try_from(limit)) else {
        return Err(
            format!("Invalid request to unpack with offset of {from} and limit of {}.", data.len()).into()
        );
    };
    if start > data.len() {
        return Err(format!("Start offset {from} greater than input length {}.", data.len()).into());
    }

    let is_all = limit == 0 && start == 0;
    let mut reader = Reader { heap: args.heap, rest: &data[start..] };
    let mut values = Vec::new();
    while !reader.rest.is_empty() && (is_all || values.len() < limit) {
        if values.len() == RESULTS_MAX {
            return Err(too_many_results());
        }
        values.push(reader.value(0)?);
    }

    let left = reader.rest.len();
    if !is_all {
        args.give(if left == 0 { -1.0 } else { (data.len() - left) as f64 });
    }
    for value in values {
        args.give(value);
    }
    Ok(())
}

struct Reader<'a> {
    heap: &'a mut Heap,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        let (taken, rest) =
            self.rest.split_at_checked(len).ok_or_else(|| Error::from("Missing bytes in input."))?;
        self.rest = rest;
        Ok(taken)
    }

    fn whole(&mut self, size: usize) -> Result<u64, Error> {
        Ok(self.take(size)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        if !self.heap.has_room(0) {
            return Err(no_memory());
        }
        self.heap.spend(1);

        let tag = self.take(1)?[0];
        let signed = |bits: u64, size: usize| {
            Value::Number(((bits << (64 - 8 * size)) as i64 >> (64 - 8 * size)) as f64)
        };
        Ok(match tag {
            0..=0x7f => Value::Number(f64::from(tag)),
            0xe0..=0xff => Value::Number(f64::from(tag as i8)),
            0x80..=0x8f => self.map(usize::from(tag & 15), depth)?,
            0x90..=0x9f => self.list(usize::from(tag & 15), depth)?,
            0xa0..=0xbf => self.text(usize::from(tag & 31))?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Bool(tag == 0xc3),
            0xca => Value::Number(f64::from(f32::from_bits(self.whole(4)? as u32))),
            0xcb => Value::Number(f64::from_bits(self.whole(8)?)),
            0xcc..=0xcf => Value::Number(self.whole(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let size = 1 << (tag - 0xd0);
                signed(self.whole(size)?, size)
            }
            0xd9..=0xdb => {
                let len = self.whole(1 << (tag - 0xd9))?;
                self.text(len as usize)?
            }
            0xdc | 0xdd => {
                let len = self.whole(2 << (tag - 0xdc))?;
                self.list(len as usize, depth)?
            }
            0xde | 0xdf => {
                let len = self.whole(2 << (tag - 0xde))?;
                self.map(len as usize, depth)?
            }
            _ => return Err("Bad data format in input.".into()),
        })
    }

    fn text(&mut self, len: usize) -> Result<Value, Error> {
        let bytes = self.take(len)?;
        Ok(self.heap.text(bytes))
    }

    fn enter(depth: usize) -> Result<(), Error> {
        if depth >= READ_DEPTH {
            return Err("Bad data format in input.".into());
        }
        Ok(())
    }

    fn list(&mut self, len: usize, depth: usize) -> Result<Value, Error> {
        Self::enter(depth)?;
        let table = self.heap.table();
        for at in 1..=len {
            let value = self.value(depth + 1)?;
            self.heap.set(table, Value::Number(at as f64), value);
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: usize, depth: usize) -> Result<Value, Error> {
        Self::enter(depth)?;
        let table = self.heap.table();
        for _ in 0..len {
            let key = self.value(depth + 1)?;
            let value = self.value(depth + 1)?;
            self.heap.set_checked(table, key, value).map_err(|error| without_position(self.heap, error))?;
        }
        Ok(Value::Table(table))
    }
}
