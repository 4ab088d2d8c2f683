//! `table`, without what calls functions of the program: that is in the prelude.

use crate::args::{Args, Error, to_text, without_position};
use crate::heap::{STEP_BYTES, STEP_SLOTS};
use crate::machine::Function;
use crate::value::{TableId, Value};

/// Absent items that one `insert` or `remove` may move.
const HOLES_MAX: i64 = 1_000_000;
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

fn get(args: &Args<'_>, table: TableId, at: i64) -> Value {
    args.heap.get(table, Value::Number(at as f64))
}

fn set(args: &mut Args<'_>, table: TableId, at: i64, value: Value) -> Result<(), Error> {
    args.heap
        .set_checked(table, Value::Number(at as f64), value)
        .map_err(|error| without_position(args.heap, error))
}

/// Counts the work of moving the items `from..to`. If they are a plain sequence, `shift` does it at once and
/// this returns true.
fn shift_at_once(
    args: &mut Args<'_>,
    table: TableId,
    from: i64,
    to: i64,
    shift: impl FnOnce(&mut [Value]),
) -> Result<bool, Error> {
    if to - from > HOLES_MAX + args.heap.slots(table) as i64 {
        return Err(args.bad(1, "position out of bounds"));
    }
    let is_plain = from >= 1 && !args.heap.is_readonly(table);
    let items = if is_plain { args.heap.at_mut(table).sequence_mut(to as usize) } else { None };
    let is_done = items.map(|items| shift(&mut items[from as usize - 1..])).is_some();
    args.heap.spend((to - from) as usize / if is_done { STEP_SLOTS } else { 1 });
    Ok(is_done)
}

fn concat(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let separator = if args.get(1).is_nil() { b""[..].into() } else { args.text(1)? };
    let from = args.int_or(2, 1)?;
    let to = args.int_or(3, args.heap.len(table) as i32)?;

    let mut joined = Vec::new();
    for at in from..=to {
        args.heap.spend(1);
        match get(args, table, at.into()) {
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
    let mut key = Value::Nil;
    let mut max = 0.0f64;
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
    let table = args.table(0)?;
    let end = args.heap.len(table) as i64 + 1;
    let at = match args.len() {
        2 => end,
        3 => args.int(1)?.into(),
        _ => return Err("wrong number of arguments to 'insert'".into()),
    };
    if at < end {
        set(args, table, end, get(args, table, end - 1))?;
        if !shift_at_once(args, table, at, end - 1, |items| items.rotate_right(1))? {
            for from in (at..end - 1).rev() {
                set(args, table, from + 1, get(args, table, from))?;
            }
        }
    }
    set(args, table, at, args.get(args.len() - 1))
}

fn remove(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let len = args.heap.len(table) as i64;
    let at = i64::from(args.int_or(1, len as i32)?);
    if at < 1 || at > len {
        return Ok(());
    }
    args.give(get(args, table, at));
    if !shift_at_once(args, table, at, len, |items| items.rotate_left(1))? {
        for to in at..len {
            set(args, table, to, get(args, table, to + 1))?;
        }
    }
    set(args, table, len, Value::Nil)
}

/// Sorts a list of numbers or of strings in which equal items cannot be told apart. Gives whether it did, and
/// whether the list has a metatable.
pub(super) fn sort_plain(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let is_sorted =
        if args.get(1).is_nil() { sort_natively(args, table) } else { args.function(1).map(|_| false)? };
    args.give(is_sorted);
    args.give(args.heap.at(table).meta.is_some());
    Ok(())
}

fn sort_natively(args: &mut Args<'_>, table: TableId) -> bool {
    let len = args.heap.len(table);
    let heap = &mut *args.heap;
    let Some(mut values) = heap.at_mut(table).sequence_mut(len).map(|values| values.to_vec()) else {
        return false;
    };

    // NaN has no order, and -0 equals 0 but can be told apart, so either needs Lua's own algorithm.
    let is_ordinary = |number: f64| !number.is_nan() && (number != 0.0 || number.is_sign_positive());
    let are_numbers =
        values.iter().all(|value| matches!(value, Value::Number(number) if is_ordinary(*number)));
    let text_bytes = values.iter().try_fold(0, |sum, value| match value {
        Value::Text(text) => Some(sum + heap.bytes(*text).len()),
        _ => None,
    });
    let are_texts = text_bytes.is_some_and(|bytes| bytes <= SORTED_BYTES_MAX);
    heap.spend(len + text_bytes.unwrap_or(0) / STEP_BYTES);
    if heap.is_readonly(table) || !(are_numbers || are_texts) {
        return false;
    }

    values.sort_by(|a, b| match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.total_cmp(b),
        (Value::Text(a), Value::Text(b)) => heap.bytes(*a).cmp(heap.bytes(*b)),
        _ => std::cmp::Ordering::Equal,
    });
    heap.at_mut(table).sequence_mut(len).map(|items| items.copy_from_slice(&values)).is_some()
}
