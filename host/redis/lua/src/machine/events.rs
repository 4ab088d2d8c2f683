//! Metatables: what a value does where the language itself has no answer.

use super::{Host, Lua, Then};
use crate::args::{Error, no_memory, to_number, to_text};
use crate::code::{Arithmetic, Proto};
use crate::heap::Heap;
use crate::numbers::show_number;
use crate::value::{TableId, Value};

/// Names in a metatable, in the order of [`Event`].
pub(crate) const EVENTS: &[&str] = &[
    "__index",
    "__newindex",
    "__call",
    "__eq",
    "__lt",
    "__le",
    "__concat",
    "__unm",
    "__add",
    "__sub",
    "__mul",
    "__div",
    "__mod",
    "__pow",
    "__tostring",
    "__metatable",
    "__mode",
    "__is_cjson_array",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Index,
    NewIndex,
    Call,
    Equal,
    Less,
    LessEqual,
    Concat,
    Minus,
    Add,
    Sub,
    Mul,
    Div,
    Mod,
    Pow,
    ToString,
    Metatable,
    Mode,
    /// `cjson` writes the table as an array, even if it is empty.
    JsonArray,
}

impl From<Arithmetic> for Event {
    fn from(how: Arithmetic) -> Self {
        match how {
            Arithmetic::Add => Self::Add,
            Arithmetic::Sub => Self::Sub,
            Arithmetic::Mul => Self::Mul,
            Arithmetic::Div => Self::Div,
            Arithmetic::Mod => Self::Mod,
            Arithmetic::Pow => Self::Pow,
        }
    }
}

/// What a key of a value means.
pub(super) enum Found {
    Value(Value),
    /// This function says it, for this object.
    Ask(Value, Value),
}

/// Metatables that lead to one another.
const CHAIN_MAX: usize = 100;

impl Heap {
    pub(super) fn prepare_events(&mut self) {
        for name in EVENTS {
            let name = self.text(name.as_bytes());
            self.keep(name);
            self.events.push(name);
        }
    }

    pub(crate) fn meta(&self, value: Value) -> Option<TableId> {
        match value {
            Value::Table(table) => self.at(table).meta,
            Value::Text(_) => self.text_meta,
            _ => None,
        }
    }

    /// What a value's metatable has for an event.
    pub(crate) fn event(&self, value: Value, event: Event) -> Option<Value> {
        let found = self.get(self.meta(value)?, self.events[event as usize]);
        (!found.is_nil()).then_some(found)
    }

    /// `None`: the value has no keys.
    pub(super) fn index(&self, mut value: Value, key: Value) -> Result<Option<Found>, Error> {
        for _ in 0..CHAIN_MAX {
            let event = if let Value::Table(table) = value {
                let found = self.get(table, key);
                if !found.is_nil() {
                    return Ok(Some(Found::Value(found)));
                }
                match self.event(value, Event::Index) {
                    Some(event) => event,
                    None => return Ok(Some(Found::Value(Value::Nil))),
                }
            } else {
                match self.event(value, Event::Index) {
                    Some(event) => event,
                    None => return Ok(None),
                }
            };
            if event.is_function() {
                return Ok(Some(Found::Ask(event, value)));
            }
            value = event;
        }
        Err("loop in gettable".into())
    }

    /// Sets a key as programs do. Gives the function that has to do it, and for what.
    pub(super) fn set_index(
        &mut self,
        mut of: Value,
        key: Value,
        value: Value,
    ) -> Result<Option<(Value, Value)>, Option<Error>> {
        for _ in 0..CHAIN_MAX {
            let event = if let Value::Table(table) = of {
                let meta = self.at(table).meta;
                let event = match meta {
                    Some(_) if self.get(table, key).is_nil() => self.event(of, Event::NewIndex),
                    _ => None,
                };
                // Lua checks the table and adds the key before it looks for a metamethod.
                self.set_checked(table, key, if event.is_some() { Value::Nil } else { value })?;
                let Some(event) = event else { return Ok(None) };
                event
            } else {
                self.event(of, Event::NewIndex).ok_or(None)?
            };

            if event.is_function() {
                return Ok(Some((event, of)));
            }
            of = event;
        }
        Err(Some("loop in settable".into()))
    }

    /// Sets a key if the table may change.
    pub(crate) fn set_checked(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Error> {
        if self.at(table).is_readonly {
            return Err("Attempt to modify a readonly table".into());
        }
        match key {
            Value::Nil => Err("table index is nil".into()),
            Value::Number(number) if number.is_nan() => Err("table index is NaN".into()),
            _ => {
                self.set(table, key, value);
                Ok(())
            }
        }
    }

    /// Texts and numbers in one text; `None` if there is something else.
    pub(super) fn join(&mut self, parts: &[Value]) -> Result<Option<Value>, Error> {
        let mut bytes = 0usize;
        for part in parts {
            bytes += match part {
                Value::Text(text) => self.bytes(*text).len(),
                Value::Number(_) => 24,
                _ => return Ok(None),
            };
        }
        if !self.has_room(bytes) {
            return Err(no_memory());
        }
        let mut joined = Vec::with_capacity(bytes);
        for part in parts {
            match part {
                Value::Text(text) => joined.extend_from_slice(self.bytes(*text)),
                Value::Number(number) => show_number(*number, &mut joined),
                _ => {}
            }
        }
        Ok(Some(self.text(&joined)))
    }
}

impl Lua {
    /// Joins registers from the right, where some are neither texts nor numbers.
    pub(super) fn concat(
        &mut self,
        host: &mut dyn Host,
        to: usize,
        from: usize,
        mut count: usize,
    ) -> Result<(), Error> {
        while count > 1 {
            let pair = [self.thread.stack[from + count - 2], self.thread.stack[from + count - 1]];
            if let Some(joined) = self.heap.join(&pair)? {
                count -= 1;
                self.thread.stack[from + count - 1] = joined;
                continue;
            }

            let event =
                self.heap.event(pair[0], Event::Concat).or_else(|| self.heap.event(pair[1], Event::Concat));
            let Some(event) = event else {
                let is_first_bad = to_text(&self.heap, pair[0]).is_none();
                let (operand, value) = if is_first_bad { (count - 2, pair[0]) } else { (count - 1, pair[1]) };
                return Err(self.cannot("concatenate", operand as u8, value));
            };
            let then = Then::Concat { to: to as u32, from: from as u32, count: count as u8 - 1 };
            return self.invoke(host, event, &pair, then);
        }

        self.thread.stack[to] = self.thread.stack[from];
        Ok(())
    }

    fn cannot(&self, what: &str, operand: u8, value: Value) -> Error {
        match self.thread.frames.last() {
            Some(super::Frame::Lua(call)) => cannot(&call.proto, call.at, operand, what, value),
            _ => format!("attempt to {what} a {} value", value.type_name()).into(),
        }
    }

    pub(super) fn no_function(&self, value: Value) -> Error {
        self.cannot("call", 0, value)
    }
}

/// The error of an operation that a value does not have. `at` is the instruction after it.
pub(super) fn cannot(proto: &Proto, at: usize, operand: u8, what: &str, value: Value) -> Error {
    let kind = value.type_name();
    let is_it = |name: &&crate::code::Name| name.at as usize + 1 == at && name.operand == operand;
    match proto.names.iter().find(is_it) {
        Some(name) => {
            let mut text = format!("attempt to {what} {} '", name.kind).into_bytes();
            text.extend_from_slice(&name.name);
            text.extend_from_slice(format!("' (a {kind} value)").as_bytes());
            Error::Message(text)
        }
        None => format!("attempt to {what} a {kind} value").into(),
    }
}

/// Arithmetic on two numbers.
#[inline]
pub(crate) fn calculate(how: Arithmetic, a: f64, b: f64) -> f64 {
    match how {
        Arithmetic::Add => a + b,
        Arithmetic::Sub => a - b,
        Arithmetic::Mul => a * b,
        Arithmetic::Div => a / b,
        Arithmetic::Mod => a - (a / b).floor() * b,
        Arithmetic::Pow => a.powf(b),
    }
}

/// The same on values; `None` if they are no numbers.
pub(super) fn calculate_values(heap: &Heap, how: Arithmetic, a: Value, b: Value) -> Option<Value> {
    Some(Value::Number(calculate(how, to_number(heap, a)?, to_number(heap, b)?)))
}
