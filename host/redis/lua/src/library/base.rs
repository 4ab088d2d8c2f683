//! The functions that have no library's name.

use crate::args::{Args, Error, RESULTS_MAX, to_number, too_many_results, without_position};
use crate::machine::thread::{Status, Thread};
use crate::machine::{Event, Function};
use crate::numbers::{c_string, parse_in_base};
use crate::value::Value;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("assert", assert),
    ("gcinfo", gcinfo),
    ("getmetatable", getmetatable),
    ("ipairs", ipairs),
    ("newproxy", newproxy),
    ("next", next),
    ("pairs", pairs),
    ("rawequal", rawequal),
    ("rawget", rawget),
    ("rawset", rawset),
    ("select", select),
    ("setmetatable", setmetatable),
    ("tonumber", tonumber),
    ("type", type_of),
    ("unpack", unpack),
];

fn assert(args: &mut Args<'_>) -> Result<(), Error> {
    if !args.any(0)?.is_true() {
        return Err(match args.get(1) {
            Value::Nil => "assertion failed!".into(),
            _ => Error::Message(c_string(&args.text(1)?).to_vec()),
        });
    }
    for at in 0..args.len() {
        args.give(args.get(at));
    }
    Ok(())
}

pub(super) fn create_coroutine(args: &mut Args<'_>) -> Result<(), Error> {
    let function = args.get(0);
    if !args.heap.is_of_program(function) {
        return Err(args.bad(0, "Lua function expected"));
    }
    let thread =
        args.heap.thread(Thread { stack: vec![function], status: Status::Suspended, ..Thread::default() });
    args.give(Value::Thread(thread));
    Ok(())
}

fn gcinfo(args: &mut Args<'_>) -> Result<(), Error> {
    args.give((args.heap.bytes_used() / 1024) as f64);
    Ok(())
}

fn getmetatable(args: &mut Args<'_>) -> Result<(), Error> {
    let value = args.any(0)?;
    let meta = args.heap.meta(value).map_or(Value::Nil, Value::Table);
    let shown = args.heap.event(value, Event::Metatable);
    args.give(shown.unwrap_or(meta));
    Ok(())
}

fn setmetatable(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let meta = match args.get(1) {
        Value::Nil if args.len() > 1 => None,
        Value::Table(meta) => Some(meta),
        _ => return Err(args.bad(1, "nil or table expected")),
    };
    if args.heap.event(Value::Table(table), Event::Metatable).is_some() {
        return Err("cannot change a protected metatable".into());
    }
    if args.heap.at(table).is_readonly {
        return Err(Error::Value(args.heap.text(b"Attempt to modify a readonly table")));
    }
    args.heap.set_meta(table, meta);
    args.give(Value::Table(table));
    Ok(())
}

fn ipairs(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    args.give(args.heap.iterators[1]);
    args.give(Value::Table(table));
    args.give(0.0);
    Ok(())
}

pub(super) fn ipairs_step(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let at = f64::from(args.int(1)?.wrapping_add(1));
    let value = args.heap.get(table, Value::Number(at));
    if !value.is_nil() {
        args.give(at);
        args.give(value);
    }
    Ok(())
}

/// A value that is equal to itself alone.
fn newproxy(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.heap.table();
    if args.get(0).is_true() {
        let meta = args.heap.table();
        args.heap.set_meta(table, Some(meta));
    }
    args.give(Value::Table(table));
    Ok(())
}

pub(super) fn next(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let Some((key, value)) = args.heap.next(table, args.get(1)) else {
        return Err(Error::Value(args.heap.text(b"invalid key to 'next'")));
    };
    args.give(key);
    if !key.is_nil() {
        args.give(value);
    }
    Ok(())
}

fn pairs(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    args.give(args.heap.iterators[0]);
    args.give(Value::Table(table));
    args.give(Value::Nil);
    Ok(())
}

fn rawequal(args: &mut Args<'_>) -> Result<(), Error> {
    let is_equal = args.any(0)? == args.any(1)?;
    args.give(is_equal);
    Ok(())
}

fn rawget(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let key = args.any(1)?;
    args.give(args.heap.get(table, key));
    Ok(())
}

fn rawset(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let key = args.any(1)?;
    let value = args.any(2)?;
    args.heap.set_checked(table, key, value).map_err(|error| without_position(args.heap, error))?;
    args.give(Value::Table(table));
    Ok(())
}

fn select(args: &mut Args<'_>) -> Result<(), Error> {
    let count = args.len() as i64;
    if let Value::Text(text) = args.get(0)
        && args.heap.bytes(text).first() == Some(&b'#')
    {
        args.give((count - 1) as f64);
        return Ok(());
    }
    let from = i64::from(args.int(0)?);
    let from = if from < 0 { count + from } else { from };
    if from < 1 {
        return Err(args.bad(0, "index out of range"));
    }
    for at in from..count {
        args.give(args.get(at as usize));
    }
    Ok(())
}

fn tonumber(args: &mut Args<'_>) -> Result<(), Error> {
    let base = args.int_or(1, 10)?;
    if base == 10 {
        let value = args.any(0)?;
        args.give(to_number(args.heap, value).map_or(Value::Nil, Value::Number));
        return Ok(());
    }
    let Some(base) = u32::try_from(base).ok().filter(|base| (2..=36).contains(base)) else {
        return Err(args.bad(1, "base out of range"));
    };
    let text = args.text(0)?;
    args.give(parse_in_base(&text, base).map_or(Value::Nil, Value::Number));
    Ok(())
}

fn type_of(args: &mut Args<'_>) -> Result<(), Error> {
    let name = args.any(0)?.type_name();
    args.give_text(name.as_bytes());
    Ok(())
}

fn unpack(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let from = args.int_or(1, 1)?;
    let to = args.int_or(2, args.heap.len(table) as i32)?;
    if i64::from(to) - i64::from(from) >= RESULTS_MAX as i64 {
        return Err(too_many_results());
    }
    for at in from..=to {
        args.give(args.heap.get(table, Value::Number(f64::from(at))));
    }
    Ok(())
}
