//! Commands on JSON numbers, strings, booleans and objects.

use super::{GROWS, JSON, NO_KEY, document, missing, path, save, to_change, value, work_on};
use crate::commands::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply, help_of};
use crate::resp::reply::Protocol;
use crate::types::json::{self, Number, Path, Style, Value, Work, at_mut, type_name};

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "json.clear",
        arity: -2,
        flags: Flags::WRITE,
        handler: clear,
        summary: "Empties matching JSON arrays and objects, and zeroes matching numbers.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.debug",
        arity: -2,
        flags: JSON.flags.and(Flags::KEYLESS),
        summary: "Groups the subcommands that inspect JSON documents.",
        subcommands: &[
            Command {
                name: "memory",
                arity: -3,
                flags: Flags::READ_VALUES,
                keys: Keys::Range { first: 2, last: 2, step: 1 },
                handler: memory,
                summary: "Measures each matching JSON value in bytes of compact text.",
                usage: "key [path]",
                ..JSON
            },
            Command { handler: |_| Ok(help_of("json.debug")), ..HELP },
        ],
        keys: Keys::None,
        ..JSON
    },
    Command {
        name: "json.numincrby",
        arity: 4,
        flags: GROWS,
        handler: |call| calculate(call, "json.numincrby", i64::checked_add, |a, b| a + b),
        summary: "Adds to each matching JSON number.",
        usage: "key path value",
        ..JSON
    },
    Command {
        name: "json.nummultby",
        arity: 4,
        flags: GROWS,
        handler: |call| calculate(call, "json.nummultby", i64::checked_mul, |a, b| a * b),
        summary: "Scales each matching JSON number by a factor.",
        usage: "key path value",
        ..JSON
    },
    Command {
        name: "json.numpowby",
        arity: 4,
        flags: GROWS,
        handler: |call| calculate(call, "json.numpowby", |a, b| a.checked_pow(b.try_into().ok()?), f64::powf),
        summary: "Raises each matching JSON number to a power.",
        usage: "key path value",
        ..JSON
    },
    Command {
        name: "json.objkeys",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: objkeys,
        summary: "Lists the member names of each matching JSON object.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.objlen",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: objlen,
        summary: "Counts the members of each matching JSON object.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.resp",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: resp,
        summary: "Reads JSON values as nested RESP replies.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.strappend",
        arity: -3,
        flags: GROWS,
        handler: strappend,
        summary: "Adds text at the end of each matching JSON string.",
        usage: "key [path] value",
        ..JSON
    },
    Command {
        name: "json.strlen",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: strlen,
        summary: "Measures each matching JSON string.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.toggle",
        arity: 3,
        flags: Flags::WRITE,
        handler: toggle,
        summary: "Negates each matching JSON boolean.",
        usage: "key path",
        ..JSON
    },
];

/// The error for a value that is missing or has the wrong type.
fn unexpected(path: &Path, found: Option<&Value>, expected: &str) -> Fail {
    match found {
        None => Fail::text(format!("{} or not {expected}", missing(path).line())),
        Some(found) => Fail::text(format!(
            "WRONGTYPE wrong type of path value - expected {expected} but found {}",
            type_name(found)
        )),
    }
}

/// Applies `change` to each match of a path. It returns a reply and whether it modified the value, or `None`
/// if the value is not of the `expected` type. A legacy path yields a single reply.
///
/// # Errors
/// A storage operation failed, the key is missing, or a legacy path has no match of this type.
pub(in crate::commands) fn each(
    call: &mut Call<'_>,
    path: &Path,
    expected: &str,
    event: &'static str,
    mut change: impl FnMut(&mut Value, &mut Work<'_>) -> Answer<Option<(Reply, bool)>>,
) -> Answer<Reply> {
    let (slot, root) = to_change(call, call.args[1])?;
    let mut root = root.ok_or(NO_KEY)?;
    let mut work = work_on(call, &slot);
    let places = path.locate_within(&root, &mut work)?;

    let mut replies = Vec::with_capacity(places.len());
    let mut has_changed = false;
    for place in &places {
        let changed = at_mut(&mut root, place).map(|value| change(value, &mut work)).transpose()?.flatten();
        has_changed |= changed.as_ref().is_some_and(|(_, changed)| *changed);
        replies.push(changed.map(|(reply, _)| work.budget.reply(reply)).transpose()?);
    }

    let reply = if path.is_old {
        let found = places.first().and_then(|place| at_mut(&mut root, place));
        replies
            .into_iter()
            .flatten()
            .next_back()
            .ok_or_else(|| unexpected(path, found.as_deref(), expected))?
    } else {
        Reply::Array(replies.into_iter().map(|reply| reply.unwrap_or(Reply::Nil)).collect())
    };

    if has_changed {
        save(call, slot, &root, event)?;
    }
    Ok(reply)
}

/// What a read command replies if its key or path does not exist. RedisJSON's commands differ in this. `None`
/// means that the command fails.
pub(in crate::commands) struct Absent {
    /// The replies if the key does not exist: first for a legacy path (`.a`), then for a JSONPath (`$.a`).
    pub(in crate::commands) key: [Option<Reply>; 2],
    /// The reply if the key exists and a legacy path matches nothing.
    pub(super) path: Option<Reply>,
}

impl Absent {
    /// Nil for a missing key with a legacy path, and an error otherwise.
    pub(in crate::commands) const USUAL: Self = Self { key: [Some(Reply::Nil), None], path: None };
    const OBJECT: Self = Self { key: [Some(Reply::Nil), None], path: Some(Reply::Nil) };
}

/// Applies `look` to each match of a path. It returns `None` if the value is not of the `expected` type.
///
/// # Errors
/// As [`each`].
pub(super) fn read_each(
    call: &mut Call<'_>,
    key: &[u8],
    path: &Path,
    expected: &str,
    absent: Absent,
    look: impl Fn(&Value, &mut Work<'_>) -> Answer<Option<Reply>>,
) -> Answer<Reply> {
    let Some((root, len)) = document(call, key)? else {
        let [old, new] = absent.key;
        return if path.is_old { old } else { new }.ok_or(NO_KEY);
    };

    let mut work = Work::new(call.keys.budget(), len);
    let found = path.select_within(&root, &mut work)?;
    if path.is_old {
        let found = found.values().next();
        let reply = found.map_or(Ok(absent.path), |value| look(value, &mut work))?;
        return reply.ok_or_else(|| unexpected(path, found, expected));
    }

    let replies = found.values().map(|value| {
        let reply = look(value, &mut work)?.unwrap_or(Reply::Nil);
        work.budget.reply(reply)
    });
    replies.collect::<Answer<_>>().map(Reply::Array)
}

/// Applies an arithmetic operation to each matching number: `whole` to integers, and `other` to floats or if
/// `whole` gives no result.
fn calculate(
    call: &mut Call<'_>,
    event: &'static str,
    whole: fn(i64, i64) -> Option<i64>,
    other: fn(f64, f64) -> f64,
) -> Answer<Reply> {
    let mut path = path(call.args.get(2))?;
    // RESP3 has one form for both kinds of path.
    let is_resp3 = call.session.protocol == Protocol::V3;
    path.is_old &= !is_resp3;
    let Value::Number(by) = value(call, call.args[3])?.value else {
        return Err(Fail::of("ERR expected a number"));
    };

    let mut results = Vec::new();
    let reply = each(call, &path, "a number", event, |value, work| {
        work.budget.work(size_of::<Value>())?;
        let Value::Number(number) = value else {
            results.push(Value::Null);
            return Ok(None);
        };

        let result = number.as_i64().zip(by.as_i64()).and_then(|(a, b)| whole(a, b));
        let result = match result {
            Some(result) => Some(Number::from(result)),
            None => number.as_f64().zip(by.as_f64()).and_then(|(a, b)| Number::from_f64(other(a, b))),
        };
        *number = result.ok_or(Fail::of("ERR result is not a finite number"))?;
        results.push(Value::Number(number.clone()));
        Ok(Some((if is_resp3 { number_reply(number) } else { Reply::bulk(number.to_string()) }, true)))
    })?;

    // RESP2 returns the results as JSON text, not as a RESP array.
    Ok(if path.is_old || is_resp3 { reply } else { Reply::bulk(Value::Array(results).to_string()) })
}

fn strappend(call: &mut Call<'_>) -> Answer<Reply> {
    let (path, more) = match call.args[2..] {
        [more] => (path(None)?, more),
        [path, more] => (json::parse(path)?, more),
        _ => return Err(Fail::arity(call.command.name)),
    };
    // Each match gets a copy of the string. Its stored size is that of the argument, escapes included.
    let copy_bytes = more.len();
    let Value::String(more) = value(call, more)?.value else { return Err(Fail::of("ERR expected a string")) };
    each(call, &path, "a string", "json.strappend", |value, work| {
        let Value::String(text) = value else { return Ok(None) };
        work.budget.work_item(copy_bytes)?;
        text.push_str(&more);
        Ok(Some((Reply::count(text.len()), true)))
    })
}

fn strlen(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    read_each(call, call.args[1], &path, "a string", Absent::USUAL, |value, _| {
        Ok(value.as_str().map(|text| Reply::count(text.len())))
    })
}

fn toggle(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    each(call, &path, "a boolean", "json.toggle", |value, _| {
        let Value::Bool(truth) = value else { return Ok(None) };
        *truth = !*truth;
        let reply = match (path.is_old, *truth) {
            (true, true) => Reply::Text("true"),
            (true, false) => Reply::Text("false"),
            (false, truth) => Reply::flag(truth),
        };
        Ok(Some((reply, true)))
    })
}

fn clear(call: &mut Call<'_>) -> Answer<Reply> {
    let mut path = path(call.args.get(2))?;
    path.is_old = false;
    let mut cleared = 0;
    each(call, &path, "a container", "json.clear", |value, _| {
        let has_changed = match value {
            Value::Array(items) => !std::mem::take(items).is_empty(),
            Value::Object(members) => !std::mem::take(members).is_empty(),
            Value::Number(number) => {
                let is_zero = number.as_f64() == Some(0.0);
                *number = Number::from(0);
                !is_zero
            }
            _ => false,
        };
        cleared += i64::from(has_changed);
        Ok(Some((Reply::Nil, has_changed)))
    })?;
    Ok(Reply::Int(cleared))
}

fn objkeys(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    read_each(call, call.args[1], &path, "an object", Absent::OBJECT, |value, _| {
        Ok(value.as_object().map(|members| Reply::Array(members.keys().map(Reply::bulk).collect())))
    })
}

fn objlen(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    read_each(call, call.args[1], &path, "an object", Absent::OBJECT, |value, _| {
        Ok(value.as_object().map(|members| Reply::count(members.len())))
    })
}

fn number_reply(number: &Number) -> Reply {
    number.as_i64().map(Reply::Int).or_else(|| number.as_f64().map(Reply::Double)).unwrap_or(Reply::Nil)
}

fn as_reply(value: &Value) -> Reply {
    let mark = |mark: &'static str| Reply::Status(mark.into());
    match value {
        Value::Null => Reply::Nil,
        Value::Bool(truth) => mark(if *truth { "true" } else { "false" }),
        Value::Number(number) => number_reply(number),
        Value::String(text) => Reply::bulk(text),
        Value::Array(items) => {
            Reply::Array(std::iter::once(mark("[")).chain(items.iter().map(as_reply)).collect())
        }
        Value::Object(members) => {
            let members = members.iter().flat_map(|(name, value)| [Reply::bulk(name), as_reply(value)]);
            Reply::Array(std::iter::once(mark("{")).chain(members).collect())
        }
    }
}

fn resp(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let absent = Absent { key: [Some(Reply::Nil), Some(Reply::Nil)], path: None };
    read_each(call, call.args[1], &path, "a value", absent, |value, _| Ok(Some(as_reply(value))))
}

fn memory(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(3))?;
    let absent = Absent { key: [Some(Reply::Int(0)), Some(Reply::Array(Vec::new()))], path: None };
    read_each(call, call.args[2], &path, "a value", absent, |value, work| {
        work.spend_on(value)?;
        let mut text = Vec::new();
        json::print(value, &Style::default(), &mut text);
        work.spend(text.len() / 8)?;
        Ok(Some(Reply::count(text.len())))
    })
}
