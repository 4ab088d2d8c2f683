//! Functions that need the machine itself: guards, coroutines, places in programs, metatables that are asked.

use super::events::Event;
use super::thread::{Frame, Status, Then, Thread, Waiter};
use super::{Host, Lua, Parent};
use crate::args::{Args, Error, to_text};
use crate::heap::{STEP_BYTES, STEP_SLOTS};
use crate::numbers::{c_string, show_number};
use crate::value::{NativeId, Value};

/// Coroutines that wait for one another.
const RESUMED_MAX: usize = 190;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Special {
    Pcall { unwraps: bool },
    Xpcall,
    Error,
    ToString,
    CollectGarbage,
    Resume,
    Yield,
    Status,
    Running,
    GetGlobals,
    SetGlobals,
    Load,
}

/// A value as `tostring` has it without a metatable.
pub(crate) fn show(heap: &crate::Heap, value: Value) -> Vec<u8> {
    let numbered =
        |id: u32| format!("{}: 0x{:014x}", value.type_name(), 0x5000_0000u64 + u64::from(id) * 64).into();
    match value {
        Value::Nil => b"nil".to_vec(),
        Value::Bool(is) => is.to_string().into_bytes(),
        Value::Number(number) => {
            let mut text = Vec::new();
            show_number(number, &mut text);
            text
        }
        Value::Text(text) => heap.bytes(text).to_vec(),
        Value::Table(id) => numbered(id.0),
        Value::Function(id) => numbered(id.0),
        Value::Native(NativeId(id)) => numbered(!id),
        Value::Thread(id) => numbered(id.0),
        Value::Null | Value::Cell(_) => b"userdata: (nil)".to_vec(),
    }
}

impl Lua {
    pub(super) fn call_special(
        &mut self,
        host: &mut dyn Host,
        special: Special,
        at: usize,
        count: usize,
        then: Then,
    ) -> Result<(), Error> {
        let name = match self.thread.stack[at] {
            Value::Native(id) => self.natives[id.0 as usize].0.as_ref(),
            _ => "?",
        };
        let heap = &mut self.heap;
        let stack = &mut self.thread.stack;
        let args = Args { heap, stack, from: at + 1, count, given: 0, name };

        let result = match special {
            Special::Pcall { unwraps: true } if count == 0 => {
                vec![Value::Bool(false), self.heap.text(b"attempt to call a boolean value")]
            }
            Special::Pcall { unwraps } => {
                args.any(0)?;
                self.wait(at, then, Waiter::Pcall { unwraps });
                return self.call(host, at + 1, count - 1, Then::Native);
            }
            Special::Xpcall => {
                let handler = args.any(1)?;
                self.wait(at, then, Waiter::Xpcall { handler, failures: 0 });
                return self.call(host, at + 1, 0, Then::Native);
            }
            Special::Error => {
                let value = args.get(0);
                let level = args.int_or(1, 1)?;
                return Err(match to_text(&self.heap, value) {
                    Some(message) if level > 0 => self.positioned(&message, level as usize - 1),
                    _ => Error::Value(value),
                });
            }
            Special::ToString => {
                let value = args.any(0)?;
                if let Some(function) = self.heap.event(value, Event::ToString) {
                    self.thread.stack[at] = function;
                    self.wait(at, then, Waiter::ToString);
                    return self.call(host, at, 1, Then::Native);
                }
                let text = show(&self.heap, value);
                vec![self.heap.text(&text)]
            }
            Special::CollectGarbage => {
                let option = if args.get(0).is_nil() { b"collect"[..].into() } else { args.text(0)? };
                args.int_or(1, 0)?;
                vec![match c_string(&option) {
                    b"collect" => {
                        // The registers after a call hold only leftovers.
                        self.thread.stack[at + 1..].fill(Value::Nil);
                        self.heap.spend(
                            self.heap.bytes_used() / STEP_BYTES + self.thread.stack.len() / STEP_SLOTS,
                        );
                        self.collect()?;
                        Value::Number(0.0)
                    }
                    b"count" => Value::Number(self.heap.bytes_used() as f64 / 1024.0),
                    b"stop" | b"restart" => Value::Number(0.0),
                    b"setpause" | b"setstepmul" => Value::Number(200.0),
                    b"step" => Value::Bool(true),
                    other => {
                        let shown = String::from_utf8_lossy(&other[..other.len().min(100)]);
                        return Err(args.bad(0, &format!("invalid option '{shown}'")));
                    }
                }]
            }
            Special::Resume if matches!(args.get(0), Value::Thread(_)) => {
                return self.resume(host, at, count, then);
            }
            Special::Resume => return Err(args.bad(0, "coroutine expected")),
            Special::Yield => {
                self.heap.spend(self.thread.frames.len() / STEP_SLOTS);
                if self.parents.is_empty() || !self.thread.can_yield() {
                    return Err(Error::Value(
                        self.heap.text(b"attempt to yield across metamethod/C-call boundary"),
                    ));
                }
                let values = self.thread.stack[at + 1..=at + count].to_vec();
                self.thread.waits = Some((at as u32, then));
                return self.switch_back(host, Status::Suspended, true, &values);
            }
            Special::Status => {
                let Value::Thread(id) = args.get(0) else { return Err(args.bad(0, "coroutine expected")) };
                let is_waiting = self.parents.iter().any(|parent| parent.id == Some(id));
                let status = if is_waiting { Status::Normal } else { self.heap.thread_mut(id).status };
                let text: &[u8] = match status {
                    Status::Dead => b"dead",
                    Status::Suspended => b"suspended",
                    Status::Running => b"running",
                    Status::Normal => b"normal",
                };
                vec![self.heap.text(text)]
            }
            Special::Running => vec![self.current.map_or(Value::Nil, Value::Thread)],
            Special::GetGlobals => {
                let globals = match self.function_of(at, count)? {
                    Some(Value::Function(id)) => self.heap.closure(id).globals,
                    _ => self.globals,
                };
                vec![Value::Table(globals)]
            }
            Special::SetGlobals => {
                let globals = args.table(1)?;
                let Some(function @ Value::Function(_)) = self.function_of(at, count)? else {
                    return Err("'setfenv' cannot change environment of given object".into());
                };
                self.set_globals(function, globals);
                vec![function]
            }
            Special::Load => {
                let source = args.text(0)?;
                args.heap.spend(source.len() / 4);
                let name = if args.get(1).is_nil() { source.clone() } else { args.text(1)? };
                match super::load(&mut self.heap, &source, &shown_source(&name, 60), self.globals) {
                    Ok(function) => vec![function],
                    Err(error) => {
                        let mut text = format!("{}:{}: ", shown_source(&name, 80), error.line).into_bytes();
                        text.extend_from_slice(&error.message);
                        vec![Value::Nil, self.heap.text(&text)]
                    }
                }
            }
        };

        self.give(host, then, at + 1 + count, &result)
    }

    /// The function that `getfenv` and `setfenv` mean: itself, or by its level.
    fn function_of(&self, at: usize, count: usize) -> Result<Option<Value>, Error> {
        let first = if count > 0 { self.thread.stack[at + 1] } else { Value::Number(1.0) };
        match first {
            Value::Number(level) if level >= 0.0 => {
                let calls = self.thread.frames.iter().rev().filter_map(|frame| match frame {
                    Frame::Lua(call) => Some(Value::Function(call.function)),
                    Frame::Native { .. } => None,
                });
                let up = level as usize;
                if up == 0 {
                    return Ok(None);
                }
                let found = calls.into_iter().nth(up - 1);
                found.map(Some).ok_or_else(|| "bad argument #1 to 'getfenv' (invalid level)".into())
            }
            Value::Function(_) | Value::Native(_) => Ok(Some(first)),
            Value::Nil => Ok(self.thread.frames.iter().rev().find_map(|frame| match frame {
                Frame::Lua(call) => Some(Value::Function(call.function)),
                Frame::Native { .. } => None,
            })),
            _ => Err("bad argument #1 to 'getfenv' (number expected)".into()),
        }
    }

    fn resume(&mut self, host: &mut dyn Host, at: usize, count: usize, then: Then) -> Result<(), Error> {
        let Value::Thread(id) = self.thread.stack[at + 1] else { return Ok(()) };
        let is_free = self.heap.thread_mut(id).status == Status::Suspended;
        if !is_free || self.parents.len() >= RESUMED_MAX {
            let why: &[u8] = if is_free {
                b"C stack overflow"
            } else if self.current == Some(id) {
                b"cannot resume running coroutine"
            } else if self.parents.iter().any(|parent| parent.id == Some(id)) {
                b"cannot resume normal coroutine"
            } else {
                b"cannot resume dead coroutine"
            };
            let why = self.heap.text(why);
            return self.give(host, then, at, &[Value::Bool(false), why]);
        }

        let values = self.thread.stack[at + 2..=at + count].to_vec();
        let mut thread = self.heap.resume(id, &self.thread);
        self.heap.thread_mut(id).status = Status::Running;
        thread.status = Status::Running;
        let waiting = std::mem::replace(&mut self.thread, thread);
        self.parents.push(Parent { thread: waiting, id: self.current.replace(id), at: at as u32, then });

        match self.thread.waits.take() {
            None => {
                self.thread.put(1, &values);
                self.call(host, 0, values.len(), Then::Finish)
            }
            Some((at, then)) => {
                self.thread.put(at as usize, &values);
                self.deliver(host, then, at as usize, values.len())
            }
        }
    }

    /// Goes on with who resumed this coroutine.
    pub(super) fn switch_back(
        &mut self,
        host: &mut dyn Host,
        status: Status,
        is_good: bool,
        values: &[Value],
    ) -> Result<(), Error> {
        let Some(parent) = self.parents.pop() else { return Ok(()) };
        let mut thread = std::mem::replace(&mut self.thread, parent.thread);
        if status == Status::Dead {
            thread = Thread::default();
        }
        thread.status = status;
        if let Some(id) = std::mem::replace(&mut self.current, parent.id) {
            self.heap.suspend(id, thread, &self.thread);
        }
        let at = parent.at as usize;
        self.thread.put(at, &[Value::Bool(is_good)]);
        self.thread.put(at + 1, values);
        self.deliver(host, parent.then, at, values.len() + 1)
    }
}

/// How messages name a chunk in `room` bytes: by a name after `=` or `@`, or by its beginning.
fn shown_source(name: &[u8], room: usize) -> String {
    let lossy = String::from_utf8_lossy;
    match c_string(name) {
        [b'=', name @ ..] => lossy(&name[..name.len().min(room - 1)]).into_owned(),
        [b'@', name @ ..] if name.len() > room - 8 => {
            format!("...{}", lossy(&name[name.len() - (room - 8)..]))
        }
        [b'@', name @ ..] => lossy(name).into_owned(),
        name => {
            let len = name.iter().take(room - 17).take_while(|byte| !matches!(byte, b'\n' | b'\r')).count();
            format!("[string \"{}{}\"]", lossy(&name[..len]), if len < name.len() { "..." } else { "" })
        }
    }
}
