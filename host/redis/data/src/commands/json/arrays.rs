//! JSON array commands.

use super::values::{Absent, each, read_each};
use super::{GROWS, JSON, path, value};
use crate::commands::args::integer;
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::types::json::{self, Value, Work};

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "json.arrappend",
        arity: -4,
        flags: GROWS,
        handler: arrappend,
        summary: "Adds values at the end of each matching JSON array.",
        usage: "key path value [value ...]",
        ..JSON
    },
    Command {
        name: "json.arrindex",
        arity: -4,
        flags: Flags::READ_VALUES,
        handler: arrindex,
        summary: "Searches each matching JSON array for a value's position.",
        usage: "key path value [start [stop]]",
        ..JSON
    },
    Command {
        name: "json.arrinsert",
        arity: -5,
        flags: GROWS,
        handler: arrinsert,
        summary: "Adds values before a position in each matching JSON array.",
        usage: "key path index value [value ...]",
        ..JSON
    },
    Command {
        name: "json.arrlen",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: arrlen,
        summary: "Counts the elements of each matching JSON array.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.arrpop",
        arity: -2,
        flags: Flags::WRITE,
        handler: arrpop,
        summary: "Takes one element, by default the last, out of each matching JSON array.",
        usage: "key [path [index]]",
        ..JSON
    },
    Command {
        name: "json.arrtrim",
        arity: 5,
        flags: Flags::WRITE,
        handler: arrtrim,
        summary: "Cuts each matching JSON array down to a range of positions.",
        usage: "key path start stop",
        ..JSON
    },
];

const ARRAY: &str = "an array";

/// Values that a command adds to each array.
struct Added {
    values: Vec<Value>,
    /// Memory usage of one copy. The first copy was charged when they were parsed.
    bytes: usize,
    /// Whether the first copy has been handed out, so that further ones must be charged.
    has_copy: bool,
}

impl Added {
    fn parse(call: &mut Call<'_>, args: &[&[u8]]) -> Answer<Self> {
        let mut added = Self { values: Vec::new(), bytes: 0, has_copy: false };
        for arg in args {
            let given = value(call, arg)?;
            added.values.push(given.value);
            added.bytes += given.bytes;
        }
        Ok(added)
    }

    fn copy(&mut self, work: &mut Work<'_>) -> Answer<Vec<Value>> {
        if std::mem::replace(&mut self.has_copy, true) {
            work.budget.work(self.bytes)?;
        }
        Ok(self.values.clone())
    }
}

/// Charges the cost of shifting `items[from..]`.
fn spend_on_shift(items: &[Value], from: usize, work: &mut Work<'_>) -> Answer<()> {
    work.spend_on_bytes(size_of_val(&items[from..]))
}

/// Resolves an index, counted from the end if negative, and clamps it to `0..=len`.
fn clamp_index(index: i64, len: usize) -> usize {
    let far = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { len.saturating_sub(far) } else { far.min(len) }
}

fn arrappend(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let mut more = Added::parse(call, &call.args[3..])?;
    each(call, &path, ARRAY, "json.arrappend", |value, work| {
        let Value::Array(items) = value else { return Ok(None) };
        items.extend(more.copy(work)?);
        Ok(Some((Reply::count(items.len()), true)))
    })
}

fn arrinsert(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let index = integer(call.args[3])?;
    let mut more = Added::parse(call, &call.args[4..])?;
    each(call, &path, ARRAY, "json.arrinsert", |value, work| {
        let Value::Array(items) = value else { return Ok(None) };
        if index.unsigned_abs() > items.len() as u64 {
            return Err(Fail::of("ERR index out of bounds"));
        }
        let at = clamp_index(index, items.len());
        spend_on_shift(items, at, work)?;
        items.splice(at..at, more.copy(work)?);
        Ok(Some((Reply::count(items.len()), true)))
    })
}

fn arrindex(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let wanted = value(call, call.args[3])?.value;
    let (start, stop) = match call.args[4..] {
        [] => (0, 0),
        [start] => (integer(start)?, 0),
        [start, stop] => (integer(start)?, integer(stop)?),
        _ => return Err(Fail::arity(call.command.name)),
    };
    read_each(call, call.args[1], &path, ARRAY, Absent { key: [None, None], path: None }, |value, work| {
        let Some(items) = value.as_array() else { return Ok(None) };
        let start = clamp_index(start, items.len()).min(items.len().saturating_sub(1));
        // A `stop` of 0 means the end of the array.
        let stop = if stop == 0 { items.len() } else { clamp_index(stop, items.len()) };
        for (at, item) in items.iter().enumerate().take(stop).skip(start) {
            work.spend_on(item)?;
            if *item == wanted {
                return Ok(Some(Reply::count(at)));
            }
        }
        Ok(Some(Reply::Int(-1)))
    })
}

fn arrlen(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    read_each(call, call.args[1], &path, ARRAY, Absent::USUAL, |value, _| {
        Ok(value.as_array().map(|items| Reply::count(items.len())))
    })
}

fn arrpop(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let index = match call.args.get(3..).unwrap_or_default() {
        [] => -1,
        [index] => integer(index)?,
        _ => return Err(Fail::arity(call.command.name)),
    };
    each(call, &path, ARRAY, "json.arrpop", |value, work| {
        let Value::Array(items) = value else { return Ok(None) };
        let Some(last) = items.len().checked_sub(1) else { return Ok(Some((Reply::Nil, false))) };
        let at = clamp_index(index, items.len()).min(last);
        let mut text = Vec::new();
        spend_on_shift(items, at, work)?;
        json::print(&items.remove(at), &json::Style::default(), &mut text);
        Ok(Some((Reply::Bulk(text), true)))
    })
}

fn arrtrim(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let start = integer(call.args[3])?;
    let stop = integer(call.args[4])?;
    each(call, &path, ARRAY, "json.arrtrim", |value, work| {
        let Value::Array(items) = value else { return Ok(None) };
        let len = items.len();
        items.truncate(clamp_index(stop, len) + 1);
        let dropped = clamp_index(start, len).min(items.len());
        if dropped > 0 {
            spend_on_shift(items, dropped, work)?;
        }
        items.drain(..dropped);
        Ok(Some((Reply::count(items.len()), items.len() != len)))
    })
}
