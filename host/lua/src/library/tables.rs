//! `table`, without what calls functions of the program: that is in the prelude.

use crate::args::{Args, Error, to_text};
use crate::heap::STEP_BYTES;
use crate::machine::Function;
use crate::value::{TableId, Value};

/// How far below the list something may be put in.
const PLACES_MAX: i64 = 1_000_000;
/// Bytes of strings that are sorted natively. More are sorted by the prelude, which can be paused.
const SORTED_BYTES_MAX: usize = 64 << 20;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("concat", concat),
    ("getn", getn),
    ("insert", insert),
    ("maxn", maxn),
    ("remove", remove),
    ("setn", |_| Err("'setn' is obsolete".into())),
];

fn number(at: usize) -> Value {
    Value::Number(at as f64)
}

fn writable(args: &Args<'_>) -> Result<TableId, Error> {
    let table = args.table(0)?;
    if args.heap.at(table).is_readonly {
        return Err("Attempt to modify a readonly table".into());
    }
    Ok(table)
}

fn concat(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let separator = if args.get(1).is_nil() { b""[..].into() } else { args.text(1)? };
    let (from, to) = (args.integer_or(2, 1)?, args.integer_or(3, args.heap.len(table) as i64)?);
    let mut joined = Vec::new();
    for at in from..=to {
        args.heap.spend(1);
        match args.heap.get(table, Value::Number(at as f64)) {
            Value::Text(text) => {
                args.has_room(joined.len() + args.heap.bytes(text).len())?;
                joined.extend_from_slice(args.heap.bytes(text));
            }
            value => match to_text(args.heap, value) {
                Some(text) => joined.extend_from_slice(&text),
                None => {
                    let kind = value.type_name();
                    return Err(format!("invalid value ({kind}) at index {at} in table for 'concat'").into());
                }
            },
        }
        if at < to {
            joined.extend_from_slice(&separator);
        }
        args.has_room(joined.len())?;
    }
    args.give_text(&joined);
    Ok(())
}

fn getn(args: &mut Args<'_>) -> Result<(), Error> {
    let len = args.heap.len(args.table(0)?);
    args.give(len as f64);
    Ok(())
}

fn maxn(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    args.heap.spend(args.heap.at(table).slots());
    let (mut key, mut max) = (Value::Nil, 0.0f64);
    while let Some((next, _)) = args.heap.next(table, key)
        && !next.is_nil()
    {
        if let Value::Number(number) = next {
            max = max.max(number);
        }
        key = next;
    }
    args.give(max);
    Ok(())
}

fn insert(args: &mut Args<'_>) -> Result<(), Error> {
    let table = writable(args)?;
    let len = args.heap.len(table);
    match args.len() {
        2 => args.heap.push(table, args.get(1)),
        3 => {
            let (at, value) = (args.integer(1)?, args.get(2));
            let is_inside = at >= 1 && at <= len as i64;
            if is_inside && !value.is_nil() && args.heap.shift_up(table, at as usize - 1, value) {
                return Ok(());
            }
            if at < -PLACES_MAX {
                return Err(args.bad(1, "position out of bounds"));
            }
            let end = (len as i64 + 1).max(at);
            for place in (at + 1..=end).rev() {
                args.heap.spend(1);
                let moved = args.heap.get(table, Value::Number((place - 1) as f64));
                args.heap.set(table, Value::Number(place as f64), moved);
            }
            args.heap.set(table, Value::Number(at as f64), value);
        }
        _ => return Err("wrong number of arguments to 'insert'".into()),
    }
    Ok(())
}

fn remove(args: &mut Args<'_>) -> Result<(), Error> {
    let table = writable(args)?;
    let len = args.heap.len(table);
    let at = args.integer_or(1, len as i64)?;
    if at < 1 || at > len as i64 {
        return Ok(());
    }
    let at = at as usize;
    args.heap.spend((len - at) / 16);
    if let Some(taken) = args.heap.at_mut(table).shift_down(at - 1) {
        args.give(taken);
        return Ok(());
    }
    let taken = args.heap.get(table, number(at));
    for place in at..len {
        let moved = args.heap.get(table, number(place + 1));
        args.heap.set(table, number(place), moved);
    }
    args.heap.set(table, number(len), Value::Nil);
    args.give(taken);
    Ok(())
}

/// Sorts a list of numbers or of texts. False: the prelude has to do it.
pub(super) fn sort_plain(args: &mut Args<'_>) -> Result<(), Error> {
    let table = writable(args)?;
    if !args.get(1).is_nil() {
        if !matches!(args.get(1), Value::Function(_) | Value::Native(_)) {
            return Err(args.expected(1, "function"));
        }
        args.give(false);
        return Ok(());
    }
    let mut values = args.heap.at_mut(table).list_mut().to_vec();
    let are_numbers = values.iter().all(|value| matches!(value, Value::Number(number) if !number.is_nan()));
    let text_bytes = values.iter().try_fold(0, |sum, value| match value {
        Value::Text(text) => Some(sum + args.heap.bytes(*text).len()),
        _ => None,
    });
    let are_texts = text_bytes.is_some_and(|bytes| bytes <= SORTED_BYTES_MAX);
    args.heap.spend(values.len() + text_bytes.unwrap_or(0) / STEP_BYTES);
    let is_whole = values.len() == args.heap.len(table);
    let is_plain = is_whole && (are_numbers || are_texts);
    if is_plain {
        let heap = &*args.heap;
        values.sort_by(|a, b| match (a, b) {
            (Value::Number(a), Value::Number(b)) => a.total_cmp(b),
            (Value::Text(a), Value::Text(b)) => heap.bytes(*a).cmp(heap.bytes(*b)),
            _ => std::cmp::Ordering::Equal,
        });
        args.heap.at_mut(table).list_mut().copy_from_slice(&values);
    }
    args.give(is_plain);
    Ok(())
}
