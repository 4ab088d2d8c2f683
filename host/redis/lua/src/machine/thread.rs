//! A program that runs, or that waits: its registers and its calls.

use std::rc::Rc;

use crate::code::{Op, Proto};
use crate::value::{FunctionId, Value};

/// What becomes of the results of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Then {
    /// They go into registers: so many, or all.
    Registers { to: u32, count: u8 },
    /// The first one decides about the jump that comes next.
    Compare { is: bool },
    /// The first one is the last part of what is joined.
    Concat { to: u32, from: u32, count: u8 },
    /// The native function below gets them.
    Native,
    /// The program ends with them.
    Finish,
}

/// One call.
#[derive(Debug)]
pub(crate) enum Frame {
    /// Of a function in Lua.
    Lua(Call),
    /// Of a native function that waits for the results of a call. Its own results go to `at`.
    Native { at: u32, then: Then, waiter: Waiter },
}

/// Why a native function has made a call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Waiter {
    /// With `unwraps`, an error that is a table is replaced by its field `err`.
    Pcall {
        unwraps: bool,
    },
    /// With `failures`, it is the handler that runs.
    Xpcall {
        handler: Value,
        failures: u8,
    },
    /// `pcall` asks the metatable of this error for `err`.
    ErrorField(Value),
    ToString,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) function: FunctionId,
    pub(crate) proto: Rc<Proto>,
    /// Its first register.
    pub(crate) base: usize,
    /// The next instruction.
    pub(crate) at: usize,
    /// Arguments beyond its parameters; they are right before `base`.
    pub(crate) varargs: usize,
    /// Calls that it has replaced by tail calls. They count as levels of errors.
    pub(crate) tails: u32,
    pub(crate) then: Then,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Status {
    #[default]
    Dead,
    Suspended,
    Running,
    /// It waits for one that it has resumed.
    Normal,
}

/// The state of a program, or of a coroutine.
#[derive(Debug, Default)]
pub(crate) struct Thread {
    pub(crate) stack: Vec<Value>,
    pub(crate) frames: Vec<Frame>,
    /// Where a list of open length ends.
    pub(crate) top: usize,
    pub(crate) status: Status,
    /// What becomes of what it is resumed with; `None` before its start.
    pub(crate) waits: Option<(u32, Then)>,
}

impl Thread {
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.stack.capacity() * size_of::<Value>()
            + self.frames.capacity() * size_of::<Frame>()
    }

    /// Everything that it needs.
    pub(crate) fn values(&self) -> impl Iterator<Item = Value> {
        let frames = self.frames.iter().map(|frame| match frame {
            Frame::Lua(call) => Value::Function(call.function),
            Frame::Native {
                waiter: Waiter::Xpcall { handler: value, .. } | Waiter::ErrorField(value),
                ..
            } => *value,
            Frame::Native { .. } => Value::Nil,
        });
        self.stack.iter().copied().chain(frames)
    }

    /// Forgets what registers hold that nobody reads again.
    pub(crate) fn tidy(&mut self) {
        let registers = match self.frames.last() {
            Some(Frame::Lua(call)) => call.base + usize::from(call.proto.registers),
            _ => self.top,
        };
        let used = self.top.max(registers).min(self.stack.len());
        self.stack[used..].fill(Value::Nil);
    }

    /// Makes sure that there are so many registers.
    #[inline]
    pub(crate) fn reserve(&mut self, count: usize) {
        if self.stack.len() < count {
            self.stack.resize(count.next_power_of_two().max(64), Value::Nil);
        }
    }

    /// Puts values where the results of a call are looked for.
    pub(crate) fn put(&mut self, at: usize, values: &[Value]) {
        self.reserve(at + values.len());
        self.stack[at..at + values.len()].copy_from_slice(values);
    }

    /// The line of the call `level` levels above the innermost frame. Native functions, the prelude and calls
    /// that a tail call has replaced have none.
    pub(crate) fn source_line(&self, mut level: usize) -> Option<(&str, u32)> {
        let mut was_library = false;
        for frame in self.frames.iter().rev() {
            let (call, is_library) = match frame {
                Frame::Lua(call) if call.proto.is_library() => (None, true),
                Frame::Lua(call) => (Some(call), false),
                Frame::Native { .. } => (None, false),
            };
            if std::mem::replace(&mut was_library, is_library) && is_library {
                continue;
            }
            if level == 0 {
                return call.map(Call::source_line);
            }
            level = level.checked_sub(1 + call.map_or(0, |call| call.tails as usize))?;
        }
        None
    }

    /// Lua 5.1 cannot yield across a library function, a metamethod or the iterator of a loop.
    pub(crate) fn can_yield(&self) -> bool {
        self.frames.iter().all(|frame| match frame {
            Frame::Lua(Call { proto, at, .. }) => {
                !proto.is_library() && matches!(proto.code[at - 1], Op::Call { .. } | Op::TailCall { .. })
            }
            Frame::Native { .. } => false,
        })
    }

    /// The line of the program that runs.
    pub(crate) fn line(&self) -> Option<(&str, u32)> {
        self.frames.iter().rev().find_map(|frame| match frame {
            Frame::Lua(call) if !call.proto.is_library() => Some(call.source_line()),
            _ => None,
        })
    }
}

impl Call {
    fn source_line(&self) -> (&str, u32) {
        (&self.proto.source, self.proto.lines.get(self.at.saturating_sub(1)).copied().unwrap_or(0))
    }
}
