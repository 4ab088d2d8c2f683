//! Errors on their way to `pcall`, `xpcall`, the resumer of a coroutine, or the host.

use super::events::Found;
use super::thread::{Frame, Status, Then, Waiter};
use super::{Failure, Host, Lua};
use crate::args::{Error, no_memory};
use crate::heap::STEP_SLOTS;
use crate::value::Value;

/// How often the handler of `xpcall` is called with its own error.
const HANDLER_FAILURES_MAX: u8 = 200;

impl Lua {
    /// A message with the position of the call `level` levels up, as an error.
    pub(super) fn positioned(&mut self, message: &[u8], level: usize) -> Error {
        if !self.heap.has_room(message.len()) {
            return no_memory();
        }
        let place = self.thread.source_line(level).map(|(source, line)| format!("{source}:{line}: "));
        self.heap.spend(level.min(self.thread.frames.len()) / STEP_SLOTS);
        Error::Value(self.heap.text(&[place.unwrap_or_default().as_bytes(), message].concat()))
    }

    /// Brings an error to the function that catches it.
    pub(super) fn unwind(&mut self, host: &mut dyn Host, mut error: Error) -> Result<(), Failure> {
        loop {
            let (value, is_final) = match error {
                Error::Value(value) => (value, false),
                Error::Message(message) => {
                    error = self.positioned(&message, 0);
                    continue;
                }
                Error::Stop(message) => (self.heap.text(&message), true),
            };

            let catches = |frame: &Frame| {
                matches!(frame, Frame::Native { waiter: Waiter::Pcall { .. } | Waiter::Xpcall { .. }, .. })
            };
            let next = match self.thread.frames.iter().rposition(catches) {
                Some(depth) if !is_final => self.catch(host, depth, value),
                None if !is_final && !self.parents.is_empty() => {
                    self.switch_back(host, Status::Dead, false, &[value])
                }
                _ => {
                    let place = self.thread.line().map(|(source, line)| (source.to_owned(), line));
                    self.was_stopped = is_final;
                    self.end();
                    return Err(Failure { value, place });
                }
            };

            match next {
                Ok(()) => return Ok(()),
                Err(again) => error = again,
            }
        }
    }

    /// Gives an error to the `pcall` or `xpcall` of a frame.
    fn catch(&mut self, host: &mut dyn Host, depth: usize, error: Value) -> Result<(), Error> {
        let Some(Frame::Native { at, then, waiter }) = self.thread.frames.drain(depth..).next() else {
            return Ok(());
        };
        let at = at as usize;
        match (waiter, error) {
            (Waiter::Xpcall { handler, failures }, _)
                if handler.is_function() && failures < HANDLER_FAILURES_MAX =>
            {
                self.thread.put(at, &[handler, error]);
                self.wait(at, then, Waiter::Xpcall { handler, failures: failures + 1 });
                self.call(host, at, 1, Then::Native)
            }
            (Waiter::Xpcall { .. }, _) => {
                let error = self.heap.text(b"error in error handling");
                self.give(host, then, at, &[Value::Bool(false), error])
            }
            (Waiter::Pcall { unwraps: true }, Value::Table(_)) => {
                let name = self.heap.text(b"err");
                match self.heap.index(error, name)? {
                    Some(Found::Value(field)) => self.give_unwrapped(host, then, at, error, field),
                    // A native function could raise the error again, in a loop that never pauses.
                    Some(Found::Ask(function @ Value::Function(_), of)) => {
                        self.thread.put(at, &[function, of, name]);
                        self.wait(at, then, Waiter::ErrorField(error));
                        self.call(host, at, 2, Then::Native)
                    }
                    _ => self.give_unwrapped(host, then, at, error, Value::Nil),
                }
            }
            _ => self.give(host, then, at, &[Value::Bool(false), error]),
        }
    }

    /// Lets the native function in register `at` wait for the next call.
    pub(super) fn wait(&mut self, at: usize, then: Then, waiter: Waiter) {
        self.thread.frames.push(Frame::Native { at: at as u32, then, waiter });
    }

    /// Returns from the `pcall` of Redis, which gives a field `err` that is not a string as a third result.
    pub(super) fn give_unwrapped(
        &mut self,
        host: &mut dyn Host,
        then: Then,
        at: usize,
        error: Value,
        field: Value,
    ) -> Result<(), Error> {
        match field {
            Value::Text(_) | Value::Number(_) => self.give(host, then, at, &[Value::Bool(false), field]),
            _ => self.give(host, then, at, &[Value::Bool(false), error, field]),
        }
    }
}
