//! Converts command replies to Lua values, and script results to replies.
//!
//! ```text
//! reply          RESP2 (default)        RESP3 (redis.setresp(3))
//! +OK            {ok='OK'}              the same
//! error          {err='ERR ...'}        the same
//! nothing        false                  nil
//! map            list of pairs          {map={...}}
//! set            list                   {set={member=true, ...}}
//! double         text                   {double=n}
//! ```

use nokv_lua::{Heap, TableId, Value};

use crate::budget::{Budget, REQUEST_BYTES};
use crate::fail::Answer;
use crate::resp::reply::{Protocol, Reply, double};

/// Maximum table nesting in a reply.
const DEPTH_MAX: usize = 500;
/// Maximum array elements preallocated before they are charged to the budget.
const RESERVED_MAX: usize = 64;

/// Memory factor for status and error lines: each invalid UTF-8 byte expands to three, and the line is
/// copied.
pub(super) const LINE_FACTOR: usize = 8;

/// The bytes before the first zero: Redis reads statuses and errors as C strings.
pub(super) fn c_string(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

pub(super) fn trim_newlines(mut bytes: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = bytes {
        bytes = rest;
    }
    bytes
}

/// Truncates a number to an integer. One that does not fit becomes the smallest integer, as in Redis on
/// x86-64.
fn integer(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// A string of a script as a status or error line.
pub(super) fn line_of(bytes: &[u8], budget: &mut Budget) -> Answer<String> {
    if bytes.len() > budget.room() / LINE_FACTOR {
        return Err(budget.refuse_memory("the reply"));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// Builds a table with one string field, such as `{err='...'}`.
pub fn tagged(heap: &mut Heap, tag: &str, text: &[u8]) -> Value {
    let table = heap.table();
    let text = heap.text(text);
    heap.set_field(table, tag, text);
    Value::Table(table)
}

/// Converts a reply to a Lua value.
pub fn to_value(heap: &mut Heap, reply: Reply, protocol: Protocol) -> Value {
    let is_v3 = protocol == Protocol::V3;
    let inside = |heap: &mut Heap, tag: &str, value: Value| {
        let table = heap.table();
        heap.set_field(table, tag, value);
        Value::Table(table)
    };

    match reply {
        Reply::Ok => tagged(heap, "ok", b"OK"),
        Reply::Status(text) => tagged(heap, "ok", text.as_bytes()),
        Reply::Error(text) => tagged(heap, "err", text.as_bytes()),
        Reply::Int(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => heap.text(&bytes),
        Reply::Value(bytes) => heap.text(&bytes),
        Reply::Text(text) => heap.text(text.as_bytes()),
        Reply::Double(number) if is_v3 => inside(heap, "double", Value::Number(number)),
        Reply::Double(number) => heap.text(double(number).as_bytes()),
        Reply::Decimal(digits) if is_v3 => {
            inside(heap, "double", Value::Number(digits.parse().unwrap_or_default()))
        }
        Reply::Decimal(digits) => heap.text(digits.as_bytes()),
        Reply::Bool(is) if is_v3 => Value::Bool(is),
        Reply::Bool(is) => Value::Number(f64::from(u8::from(is))),
        Reply::BigNumber(digits) if is_v3 => tagged(heap, "big_number", digits.as_bytes()),
        Reply::BigNumber(digits) => heap.text(digits.as_bytes()),
        Reply::Verbatim(format, text) => verbatim(heap, format.as_bytes(), text.as_bytes(), is_v3),
        Reply::VerbatimBytes(format, text) => verbatim(heap, &format, &text, is_v3),
        Reply::Nil | Reply::NilArray | Reply::None if is_v3 => Value::Nil,
        Reply::Nil | Reply::NilArray | Reply::None => Value::Bool(false),
        Reply::Set(items) if is_v3 => {
            let set = heap.table();
            for item in items {
                let item = to_value(heap, item, protocol);
                heap.set(set, item, Value::Bool(true));
            }
            inside(heap, "set", Value::Table(set))
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Many(items) => {
            let list = heap.table();
            for (at, item) in items.into_iter().enumerate() {
                let item = to_value(heap, item, protocol);
                heap.set(list, Value::Number(at as f64 + 1.0), item);
            }
            Value::Table(list)
        }
        Reply::Attributed(_, reply) => to_value(heap, *reply, protocol),
        Reply::Bulks(bulks) => {
            let list = heap.table();
            bulks.each(|bytes| {
                let text = heap.text(bytes);
                heap.push(list, text);
            });
            Value::Table(list)
        }
        Reply::Map(pairs) if is_v3 => {
            let map = heap.table();
            for (key, value) in pairs {
                let key = to_value(heap, key, protocol);
                let value = to_value(heap, value, protocol);
                heap.set(map, key, value);
            }
            inside(heap, "map", Value::Table(map))
        }
        Reply::Map(pairs) => {
            let list = heap.table();
            for (at, item) in pairs.into_iter().flat_map(|(key, value)| [key, value]).enumerate() {
                let item = to_value(heap, item, protocol);
                heap.set(list, Value::Number(at as f64 + 1.0), item);
            }
            Value::Table(list)
        }
    }
}

fn verbatim(heap: &mut Heap, format: &[u8], text: &[u8], is_v3: bool) -> Value {
    if !is_v3 {
        return heap.text(text);
    }
    let parts = heap.table();
    let format = heap.text(format);
    let text = heap.text(text);
    heap.set_field(parts, "format", format);
    heap.set_field(parts, "string", text);
    let table = heap.table();
    heap.set_field(table, "verbatim_string", Value::Table(parts));
    Value::Table(table)
}

/// The result of a script as a reply, or an error reply if it is too large. `protocol` is the one that the
/// script has chosen.
pub fn to_reply(heap: &mut Heap, value: Value, protocol: Protocol) -> Reply {
    to_reply_within(heap, value, protocol, &mut Budget::new(REQUEST_BYTES, None))
        .unwrap_or_else(|fail| Reply::Error(fail.line().into_owned().into()))
}

/// Converts a script's result like [`to_reply`], but charges `budget` piece by piece: a script may return the
/// same string or table any number of times.
pub(super) fn to_reply_within(
    heap: &mut Heap,
    value: Value,
    protocol: Protocol,
    budget: &mut Budget,
) -> Answer<Reply> {
    Results { heap, is_v3: protocol == Protocol::V3, budget }.reply(value, 0)
}

struct Results<'a> {
    heap: &'a mut Heap,
    is_v3: bool,
    budget: &'a mut Budget,
}

impl Results<'_> {
    fn reply(&mut self, value: Value, depth: usize) -> Answer<Reply> {
        let reply = match value {
            _ if depth > DEPTH_MAX => Reply::Error("ERR reached lua stack limit".into()),
            Value::Text(text) => {
                self.budget.reply_item(self.heap.bytes(text).len())?;
                return Ok(Reply::bulk(self.heap.bytes(text)));
            }
            Value::Number(number) => Reply::Int(integer(number)),
            Value::Bool(is) if self.is_v3 => Reply::Bool(is),
            Value::Bool(true) => Reply::Int(1),
            Value::Table(table) => match self.tagged(table)? {
                Some(reply) => reply,
                None => return self.collection(table, depth + 1),
            },
            _ => Reply::Nil,
        };
        self.budget.reply(reply)
    }

    /// Reads the string field `name` of a table, trimmed by `cut`, as a status or error line.
    fn text(&mut self, table: TableId, name: &str, cut: fn(&[u8]) -> &[u8]) -> Answer<Option<String>> {
        match self.heap.field(table, name) {
            Value::Text(text) => line_of(cut(self.heap.bytes(text)), self.budget).map(Some),
            _ => Ok(None),
        }
    }

    /// The single value that a table such as `{ok='OK'}` stands for.
    fn tagged(&mut self, table: TableId) -> Answer<Option<Reply>> {
        if let Some(mut text) = self.text(table, "err", c_string)? {
            text.truncate(text.trim_end_matches(['\r', '\n']).len());
            return Ok(Some(Reply::Error(text.into())));
        }
        if let Some(text) = self.text(table, "ok", c_string)? {
            return Ok(Some(Reply::Status(text.into())));
        }
        if let Value::Number(number) = self.heap.field(table, "double") {
            return Ok(Some(Reply::Double(number)));
        }
        if let Some(digits) = self.text(table, "big_number", |all| all)? {
            return Ok(Some(Reply::BigNumber(digits.replace(['\r', '\n'], " "))));
        }
        if let Value::Table(parts) = self.heap.field(table, "verbatim_string")
            && let (Value::Text(format), Value::Text(text)) =
                (self.heap.field(parts, "format"), self.heap.field(parts, "string"))
        {
            let mut three = *b"   ";
            c_string(self.heap.bytes(format)).iter().zip(&mut three).for_each(|(from, to)| *to = *from);
            return Ok(Some(Reply::VerbatimBytes(three, self.heap.bytes(text).to_vec())));
        }
        Ok(None)
    }

    fn collection(&mut self, table: TableId, depth: usize) -> Answer<Reply> {
        self.budget.reply_item(0)?;
        if let Value::Table(map) = self.heap.field(table, "map") {
            let pair = |this: &mut Self, key, value| Ok((this.reply(key, depth)?, this.reply(value, depth)?));
            return self.entries(map, pair).map(Reply::Map);
        }
        if let Value::Table(set) = self.heap.field(table, "set") {
            return self.entries(set, |this, key, _| this.reply(key, depth)).map(Reply::Set);
        }
        let mut items = Vec::with_capacity(self.heap.len(table).min(RESERVED_MAX));
        loop {
            let item = self.heap.get(table, Value::Number(items.len() as f64 + 1.0));
            if item.is_nil() {
                items.shrink_to_fit();
                return Ok(Reply::Array(items));
            }
            items.push(self.reply(item, depth)?);
        }
    }

    fn entries<T>(
        &mut self,
        table: TableId,
        convert: impl Fn(&mut Self, Value, Value) -> Answer<T>,
    ) -> Answer<Vec<T>> {
        // A traversal also passes the slots of removed keys, which make no reply.
        self.budget.work(self.heap.slots(table))?;
        let mut entries = Vec::new();
        let mut key = Value::Nil;
        while let Some((next, value)) = self.heap.next(table, key)
            && !next.is_nil()
        {
            entries.push(convert(self, next, value)?);
            key = next;
        }
        entries.shrink_to_fit();
        Ok(entries)
    }
}
