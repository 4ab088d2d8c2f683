//! What a native function is given, and what it gives back.

use std::rc::Rc;

use crate::heap::{Heap, STEP_BYTES};
use crate::numbers::{parse_number, show_number, to_long};
use crate::value::{TableId, Value};

/// Why a function has failed.
#[derive(Debug, Clone, PartialEq)]
pub enum Error {
    /// A message. The place in the program is put before it.
    Message(Vec<u8>),
    /// Any value, as `error` throws it.
    Value(Value),
    /// The program ends here, whatever it would do about errors.
    Stop(Vec<u8>),
}

impl From<&str> for Error {
    fn from(message: &str) -> Self {
        Self::Message(message.into())
    }
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self::Message(message.into_bytes())
    }
}

/// Results of one call of a native function.
pub(crate) const RESULTS_MAX: usize = 1_000_000;

/// The error of a function that would return more than [`RESULTS_MAX`] values.
pub(crate) fn too_many_results() -> Error {
    format!("too many results to unpack (limit is {RESULTS_MAX})").into()
}

/// The end of a program that takes too much memory.
pub(crate) fn no_memory() -> Error {
    Error::Stop(b"not enough memory".to_vec())
}

/// Lua's core adds no position to an error that it raises inside a native function.
pub(crate) fn without_position(heap: &mut Heap, error: Error) -> Error {
    match error {
        Error::Message(message) => Error::Value(heap.text(&message)),
        other => other,
    }
}

/// The arguments of a call, from 0, and its results.
pub struct Args<'a> {
    /// Where texts and tables are.
    pub heap: &'a mut Heap,
    pub(crate) stack: &'a mut Vec<Value>,
    pub(crate) from: usize,
    pub(crate) count: usize,
    pub(crate) given: usize,
    pub(crate) name: &'a str,
}

impl Args<'_> {
    /// How many arguments there are.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Are there none?
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// An argument; `nil` if there is none.
    #[inline]
    pub fn get(&self, at: usize) -> Value {
        if at < self.count { self.stack[self.from + at] } else { Value::Nil }
    }

    /// Gives one more result.
    pub fn give(&mut self, value: impl Into<Value>) {
        let at = self.from + self.count + self.given;
        if at >= self.stack.len() {
            self.stack.resize((at + 1).next_power_of_two(), Value::Nil);
        }
        self.stack[at] = value.into();
        self.given += 1;
    }

    /// Gives a text.
    pub fn give_text(&mut self, text: &[u8]) {
        let text = self.heap.text(text);
        self.give(text);
    }

    /// The error of an argument that is not right.
    pub fn bad(&self, at: usize, what: &str) -> Error {
        Error::from(format!("bad argument #{} to '{}' ({what})", at + 1, self.name))
    }

    /// The error of an argument of another type.
    pub fn expected(&self, at: usize, what: &str) -> Error {
        let got = if at < self.count { self.get(at).type_name() } else { "no value" };
        self.bad(at, &format!("{what} expected, got {got}"))
    }

    /// A number, or a text that means one.
    ///
    /// # Errors
    /// It is none.
    pub fn number(&self, at: usize) -> Result<f64, Error> {
        to_number(self.heap, self.get(at)).ok_or_else(|| self.expected(at, "number"))
    }

    /// A number without its fraction.
    ///
    /// # Errors
    /// It is none.
    pub fn integer(&self, at: usize) -> Result<i64, Error> {
        self.number(at).map(|number| number as i64)
    }

    /// A number as Lua's libraries take a position in a string.
    pub(crate) fn long_or(&self, at: usize, otherwise: i64) -> Result<i64, Error> {
        if self.get(at).is_nil() { Ok(otherwise) } else { self.number(at).map(to_long) }
    }

    /// A number as they take any other integer: by its lowest 32 bits.
    pub(crate) fn int(&self, at: usize) -> Result<i32, Error> {
        self.number(at).map(|number| to_long(number) as i32)
    }

    pub(crate) fn int_or(&self, at: usize, otherwise: i32) -> Result<i32, Error> {
        if self.get(at).is_nil() { Ok(otherwise) } else { self.int(at) }
    }

    pub(crate) fn function(&self, at: usize) -> Result<Value, Error> {
        Some(self.get(at)).filter(|value| value.is_function()).ok_or_else(|| self.expected(at, "function"))
    }

    /// A text, or a number as a text.
    ///
    /// # Errors
    /// It is neither.
    pub fn text(&self, at: usize) -> Result<Rc<[u8]>, Error> {
        to_text(self.heap, self.get(at)).ok_or_else(|| self.expected(at, "string"))
    }

    /// A table.
    ///
    /// # Errors
    /// It is none.
    pub fn table(&self, at: usize) -> Result<TableId, Error> {
        match self.get(at) {
            Value::Table(table) => Ok(table),
            _ => Err(self.expected(at, "table")),
        }
    }

    /// An argument that must be there.
    ///
    /// # Errors
    /// It is not.
    pub fn any(&self, at: usize) -> Result<Value, Error> {
        if at < self.count { Ok(self.get(at)) } else { Err(self.bad(at, "value expected")) }
    }

    /// Is there room for a text of this length?
    ///
    /// # Errors
    /// There is not: the program ends.
    pub fn has_room(&self, bytes: usize) -> Result<(), Error> {
        if self.heap.has_room(bytes) { Ok(()) } else { Err(no_memory()) }
    }
}

/// A value as a number, as arithmetic takes it.
pub(crate) fn to_number(heap: &Heap, value: Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(number),
        Value::Text(text) => {
            heap.spend(heap.bytes(text).len() / STEP_BYTES);
            parse_number(heap.bytes(text))
        }
        _ => None,
    }
}

/// A value as a text, as `..` takes it.
pub(crate) fn to_text(heap: &Heap, value: Value) -> Option<Rc<[u8]>> {
    match value {
        Value::Text(text) => {
            // Callers may read all of it.
            heap.spend(heap.bytes(text).len() / STEP_BYTES);
            Some(heap.shared(text))
        }
        Value::Number(number) => {
            let mut text = Vec::new();
            show_number(number, &mut text);
            Some(text.into())
        }
        _ => None,
    }
}
