//! The instructions. The loop works on the registers of one function; what needs more leaves it.

use std::rc::Rc;

use super::events::{Event, Found, calculate, calculate_values, cannot};
use super::{Call, Frame, Host, Lua, Then};
use crate::args::{Error, to_number};
use crate::code::{CONSTANT, Compare, OPEN, Op, Proto, Source, decode_size};
use crate::heap::{Closure, Heap, STEP_BYTES};
use crate::numbers::to_long;
use crate::value::{FunctionId, Text, Value};

/// Why the loop was left. Registers are counted from the function's first one.
enum Leave {
    /// To free memory, or to pause.
    Look,
    Call {
        at: u8,
        args: u8,
        then: Then,
    },
    Tail {
        at: u8,
        args: u8,
    },
    Return {
        from: u8,
        count: u8,
    },
    /// A function of a metatable.
    Ask {
        function: Value,
        args: [Value; 3],
        count: u8,
        then: Then,
    },
    Concat {
        to: u8,
        from: u8,
        count: u8,
    },
    Vararg {
        to: u8,
        count: u8,
    },
    Arguments {
        to: u8,
    },
}

/// What the loop works on.
struct Work<'a> {
    heap: &'a mut Heap,
    registers: &'a mut [Value],
    proto: &'a Proto,
    function: FunctionId,
    base: usize,
    top: usize,
    steps: &'a mut u32,
}

impl Lua {
    /// Runs the innermost function until it calls, returns, fails or pauses.
    pub(super) fn go_on(&mut self, host: &mut dyn Host) -> Result<(), Error> {
        let Self { heap, thread, steps, .. } = self;
        let Some(Frame::Lua(call)) = thread.frames.last_mut() else { return Ok(()) };
        let proto = Rc::clone(&call.proto);
        let base = call.base;
        let function = call.function;
        let registers = &mut thread.stack[base..];
        let mut work = Work { heap, registers, proto: &proto, function, base, top: thread.top, steps };
        let left = work.run(&mut call.at)?;

        match left {
            Leave::Look => {
                if self.heap.is_due() {
                    self.collect()?;
                }
                Ok(())
            }
            Leave::Call { at, args, then } => {
                let at = base + usize::from(at);
                let count = if args == OPEN { self.thread.top - at - 1 } else { usize::from(args) };
                self.call(host, at, count, then)
            }
            Leave::Tail { at, args } => {
                let at = base + usize::from(at);
                let count = if args == OPEN { self.thread.top - at - 1 } else { usize::from(args) };

                // A script keeps its frame when it calls the prelude, as it would for a native function.
                let called = self.thread.stack[at];
                let is_lua = match self.heap.event(called, Event::Call).unwrap_or(called) {
                    Value::Function(id) => !self.heap.closure(id).proto.is_library() || proto.is_library(),
                    _ => false,
                };
                if !is_lua {
                    // Its results are returned by the next instruction.
                    return self.call(host, at, count, Then::Registers { to: at as u32, count: OPEN });
                }

                // The callee replaces this frame, so the stack does not grow.
                let Some(Frame::Lua(Call { varargs, tails, then, .. })) = self.thread.frames.pop() else {
                    return Ok(());
                };
                let to = if varargs > 0 { base - varargs - usize::from(proto.params) - 1 } else { base - 1 };
                self.thread.stack.copy_within(at..=at + count, to);
                self.call(host, to, count, then)?;
                if let Some(Frame::Lua(call)) = self.thread.frames.last_mut() {
                    call.tails = tails.saturating_add(1);
                }
                Ok(())
            }
            Leave::Return { from, count } => {
                let from = base + usize::from(from);
                let count = if count == OPEN { self.thread.top - from } else { usize::from(count) };
                match self.thread.frames.pop() {
                    Some(Frame::Lua(call)) => self.deliver(host, call.then, from, count),
                    _ => Ok(()),
                }
            }
            Leave::Ask { function, args, count, then } => {
                self.invoke(host, function, &args[..usize::from(count)], then)
            }
            Leave::Concat { to, from, count } => {
                self.concat(host, base + usize::from(to), base + usize::from(from), usize::from(count))
            }
            Leave::Vararg { to, count } => {
                let Some(Frame::Lua(Call { varargs, .. })) = self.thread.frames.last() else { return Ok(()) };
                self.deliver(
                    host,
                    Then::Registers { to: (base + usize::from(to)) as u32, count },
                    base - varargs,
                    *varargs,
                )
            }
            Leave::Arguments { to } => {
                let Some(&Frame::Lua(Call { varargs, .. })) = self.thread.frames.last() else {
                    return Ok(());
                };
                let table = self.heap.table_with_sizes(0, 1);
                self.heap.set_items(table, 0, &self.thread.stack[base - varargs..base]);
                self.heap.set_field(table, "n", Value::Number(varargs as f64));
                self.thread.stack[base + usize::from(to)] = Value::Table(table);
                Ok(())
            }
        }
    }
}

impl Work<'_> {
    #[inline(always)]
    fn operand(&self, at: u16) -> Value {
        if at < CONSTANT {
            self.registers[usize::from(at)]
        } else {
            self.proto.constants[usize::from(at - CONSTANT)]
        }
    }

    /// Compares two strings; long ones count as many steps.
    fn order(&mut self, a: Text, b: Text) -> std::cmp::Ordering {
        let (a, b) = (self.heap.bytes(a), self.heap.bytes(b));
        self.heap.spend(a.len().min(b.len()) / STEP_BYTES);
        *self.steps = self.steps.saturating_sub(self.heap.take_steps());
        a.cmp(b)
    }

    const fn result(&self, to: u8) -> Then {
        Then::Registers { to: (self.base + to as usize) as u32, count: 1 }
    }

    /// Counts one step, and the work of tables and strings since the last.
    #[inline(always)]
    fn step(&mut self) {
        *self.steps = self.steps.saturating_sub(1).saturating_sub(self.heap.take_steps());
    }

    /// A loop goes back: is it time to look at something else?
    #[inline(always)]
    fn turn(&mut self) -> bool {
        self.step();
        *self.steps == 0 || self.heap.is_due()
    }

    fn cannot(&self, at: usize, operand: u8, what: &str, value: Value) -> Error {
        cannot(self.proto, at, operand, what, value)
    }

    /// Runs from `next` on, which is right whenever this returns.
    fn run(&mut self, next: &mut usize) -> Result<Leave, Error> {
        let mut at = *next;
        /// Notes the place, and leaves.
        macro_rules! leave {
            ($($left:tt)*) => {{
                *next = at;
                return Ok(Leave::$($left)*);
            }};
        }
        macro_rules! attempt {
            ($result:expr) => {
                match $result {
                    Ok(value) => value,
                    Err(error) => {
                        *next = at;
                        return Err(error);
                    }
                }
            };
        }

        let proto = self.proto;
        loop {
            let op = proto.code[at];
            at += 1;
            match op {
                Op::Move { to, from } => self.registers[usize::from(to)] = self.registers[usize::from(from)],
                Op::Constant { to, at } => self.registers[usize::from(to)] = proto.constants[at as usize],
                Op::Bool { to, is } => self.registers[usize::from(to)] = Value::Bool(is),
                Op::Nil { to, count } => {
                    self.registers[usize::from(to)..usize::from(to) + usize::from(count)].fill(Value::Nil);
                }
                Op::Share { at } => {
                    let register = &mut self.registers[usize::from(at)];
                    *register = Value::Cell(self.heap.cell(*register));
                }
                Op::LoadShared { to, from } => {
                    if let Value::Cell(cell) = self.registers[usize::from(from)] {
                        self.registers[usize::from(to)] = self.heap.load(cell);
                    }
                }
                Op::StoreShared { to, from } => {
                    if let Value::Cell(cell) = self.registers[usize::from(to)] {
                        self.heap.store(cell, self.operand(from));
                    }
                }
                Op::LoadCaptured { to, at } => {
                    let cell = self.heap.closure(self.function).cells[usize::from(at)];
                    self.registers[usize::from(to)] = self.heap.load(cell);
                }
                Op::StoreCaptured { at, from } => {
                    let cell = self.heap.closure(self.function).cells[usize::from(at)];
                    self.heap.store(cell, self.operand(from));
                }
                Op::LoadGlobal { to, name } => {
                    let globals = Value::Table(self.heap.closure(self.function).globals);
                    let name = proto.constants[name as usize];
                    match attempt!(self.heap.index(globals, name)) {
                        Some(Found::Value(value)) => self.registers[usize::from(to)] = value,
                        Some(Found::Ask(function, of)) => {
                            leave!(Ask {
                                function,
                                args: [of, name, Value::Nil],
                                count: 2,
                                then: self.result(to)
                            })
                        }
                        None => {}
                    }
                }
                Op::StoreGlobal { from, name } => {
                    let globals = Value::Table(self.heap.closure(self.function).globals);
                    let name = proto.constants[name as usize];
                    let value = self.operand(from);
                    match self.heap.set_index(globals, name, value) {
                        Ok(None) | Err(None) => {}
                        Err(Some(error)) => attempt!(Err(error)),
                        Ok(Some((function, of))) => leave!(Ask {
                            function,
                            args: [of, name, value],
                            count: 3,
                            then: Then::Registers { to: 0, count: 0 }
                        }),
                    }
                }
                Op::Index { to, of, key } => {
                    let value = self.registers[usize::from(of)];
                    let key = self.operand(key);
                    if let Value::Table(table) = value {
                        let found = self.heap.get(table, key);
                        if !found.is_nil() {
                            self.registers[usize::from(to)] = found;
                            continue;
                        }
                    }

                    match attempt!(self.heap.index(value, key)) {
                        Some(Found::Value(value)) => self.registers[usize::from(to)] = value,
                        Some(Found::Ask(function, of)) => {
                            leave!(Ask {
                                function,
                                args: [of, key, Value::Nil],
                                count: 2,
                                then: self.result(to)
                            })
                        }
                        None => attempt!(Err(self.cannot(at, 0, "index", value))),
                    }
                }
                Op::SetIndex { of, key, value } => {
                    let table = self.registers[usize::from(of)];
                    let key = self.operand(key);
                    let value = self.operand(value);
                    match self.heap.set_index(table, key, value) {
                        Ok(None) => {}
                        Ok(Some((function, of))) => leave!(Ask {
                            function,
                            args: [of, key, value],
                            count: 3,
                            then: Then::Registers { to: 0, count: 0 }
                        }),
                        Err(Some(error)) => attempt!(Err(error)),
                        Err(None) => attempt!(Err(self.cannot(at, 0, "index", table))),
                    }
                }
                Op::Method { to, of, key } => {
                    let value = self.registers[usize::from(of)];
                    let key = self.operand(key);
                    self.registers[usize::from(to) + 1] = value;
                    match attempt!(self.heap.index(value, key)) {
                        Some(Found::Value(value)) => self.registers[usize::from(to)] = value,
                        Some(Found::Ask(function, of)) => {
                            leave!(Ask {
                                function,
                                args: [of, key, Value::Nil],
                                count: 2,
                                then: self.result(to)
                            })
                        }
                        None => attempt!(Err(self.cannot(at, 0, "index", value))),
                    }
                }
                Op::Arithmetic { how, to, a, b } => {
                    let (a, b) = (self.operand(a), self.operand(b));
                    if let (Value::Number(a), Value::Number(b)) = (a, b) {
                        self.registers[usize::from(to)] = Value::Number(calculate(how, a, b));
                        continue;
                    }
                    if let Some(value) = calculate_values(self.heap, how, a, b) {
                        self.registers[usize::from(to)] = value;
                        continue;
                    }

                    let event = Event::from(how);
                    let function = self.heap.event(a, event).or_else(|| self.heap.event(b, event));
                    let Some(function) = function else {
                        let is_second = to_number(self.heap, a).is_some();
                        let bad = if is_second { b } else { a };
                        attempt!(Err(self.cannot(at, u8::from(is_second), "perform arithmetic on", bad)))
                    };
                    leave!(Ask { function, args: [a, b, Value::Nil], count: 2, then: self.result(to) })
                }
                Op::Minus { to, of } => {
                    let value = self.registers[usize::from(of)];
                    if let Some(number) = to_number(self.heap, value) {
                        self.registers[usize::from(to)] = Value::Number(-number);
                        continue;
                    }
                    let Some(function) = self.heap.event(value, Event::Minus) else {
                        attempt!(Err(self.cannot(at, 0, "perform arithmetic on", value)))
                    };
                    leave!(Ask {
                        function,
                        args: [value, value, Value::Nil],
                        count: 2,
                        then: self.result(to)
                    })
                }
                Op::Not { to, of } => {
                    self.registers[usize::from(to)] = Value::Bool(!self.registers[usize::from(of)].is_true());
                }
                Op::Length { to, of } => {
                    let len = match self.registers[usize::from(of)] {
                        Value::Table(table) => self.heap.len(table),
                        Value::Text(text) => self.heap.bytes(text).len(),
                        other => attempt!(Err(self.cannot(at, 0, "get length of", other))),
                    };
                    self.registers[usize::from(to)] = Value::Number(len as f64);
                }
                Op::Concat { to, from, count } => {
                    // Collect before allocating, and then run this instruction again.
                    if self.heap.is_due() {
                        at -= 1;
                        leave!(Look);
                    }
                    let parts = &self.registers[usize::from(from)..usize::from(from) + usize::from(count)];
                    match attempt!(self.heap.join(parts)) {
                        Some(joined) => {
                            self.registers[usize::from(to)] = joined;
                            *self.steps = self.steps.saturating_sub(self.heap.take_steps());
                        }
                        None => leave!(Concat { to, from, count }),
                    }
                }
                Op::Jump { to } => {
                    let is_back = (to as usize) < at;
                    at = to as usize;
                    if is_back && self.turn() {
                        leave!(Look);
                    }
                }
                Op::JumpIf { of, is, to } => {
                    if self.registers[usize::from(of)].is_true() == is {
                        let is_back = (to as usize) < at;
                        at = to as usize;
                        if is_back && self.turn() {
                            leave!(Look);
                        }
                    }
                }
                Op::Compare { how, is, a, b } => {
                    let (a, b) = (self.operand(a), self.operand(b));
                    let answer = match (how, a, b) {
                        (Compare::Equal, ..) => {
                            a == b || {
                                if let (Value::Table(_), Value::Table(_)) = (a, b)
                                    && let Some(function) = self.heap.event(a, Event::Equal)
                                    && self.heap.event(b, Event::Equal) == Some(function)
                                {
                                    leave!(Ask {
                                        function,
                                        args: [a, b, Value::Nil],
                                        count: 2,
                                        then: Then::Compare { is }
                                    })
                                }
                                false
                            }
                        }
                        (Compare::Less, Value::Number(a), Value::Number(b)) => a < b,
                        (Compare::LessEqual, Value::Number(a), Value::Number(b)) => a <= b,
                        (Compare::Less, Value::Text(a), Value::Text(b)) => self.order(a, b).is_lt(),
                        (Compare::LessEqual, Value::Text(a), Value::Text(b)) => self.order(a, b).is_le(),
                        _ => {
                            let (function, args, is) = attempt!(self.compared_by(how, a, b, is));
                            leave!(Ask { function, args, count: 2, then: Then::Compare { is } })
                        }
                    };

                    if answer != is {
                        at += 1;
                    }
                }
                Op::Call { at: called, args, results } => {
                    self.step();
                    let to = (self.base + usize::from(called)) as u32;
                    leave!(Call { at: called, args, then: Then::Registers { to, count: results } })
                }
                Op::TailCall { at: called, args } => {
                    self.step();
                    leave!(Tail { at: called, args })
                }
                Op::Return { from, count } => leave!(Return { from, count }),
                Op::CountStart { at: first, end } => {
                    let first = usize::from(first);
                    for (part, name) in ["initial value", "limit", "step"].iter().enumerate() {
                        let value = self.registers[first + part];
                        let Some(number) = to_number(self.heap, value) else {
                            attempt!(Err(format!("'for' {name} must be a number").into()))
                        };
                        self.registers[first + part] = Value::Number(number);
                    }

                    if let [Value::Number(value), Value::Number(limit), Value::Number(step), variable, ..] =
                        &mut self.registers[first..]
                    {
                        // Lua starts one step early, which can round the first value.
                        *value = *value - *step + *step;
                        let is_in = if *step > 0.0 { *value <= *limit } else { *limit <= *value };
                        if is_in {
                            *variable = Value::Number(*value);
                        } else {
                            at = end as usize;
                        }
                    }
                }
                Op::CountNext { at: first, start } => {
                    if let [Value::Number(value), Value::Number(limit), Value::Number(step), variable, ..] =
                        &mut self.registers[usize::from(first)..]
                    {
                        *value += *step;
                        let is_in = if *step > 0.0 { *value <= *limit } else { *limit <= *value };
                        if is_in {
                            *variable = Value::Number(*value);
                            at = start as usize;
                            if self.turn() {
                                leave!(Look);
                            }
                        }
                    }
                }
                Op::Iterate { at: first, count } => {
                    let place = usize::from(first);
                    let [function, state, control] = [0, 1, 2].map(|at| self.registers[place + at]);
                    if let (Value::Native(_), Value::Table(table)) = (function, state)
                        && let Some((key, value)) = self.iterate(function, table, control)
                    {
                        self.registers[place + 3..place + 3 + usize::from(count)].fill(Value::Nil);
                        self.registers[place + 3] = key;
                        if count > 1 {
                            self.registers[place + 4] = value;
                        }
                        continue;
                    }

                    self.registers.copy_within(place..place + 3, place + 3);
                    let then = Then::Registers { to: (self.base + place + 3) as u32, count };
                    leave!(Call { at: first + 3, args: 2, then })
                }
                Op::IterateNext { at: first, start } => {
                    let first = usize::from(first);
                    if !self.registers[first + 3].is_nil() {
                        self.registers[first + 2] = self.registers[first + 3];
                        at = start as usize;
                        if self.turn() {
                            leave!(Look);
                        }
                    }
                }
                Op::Table { to, list, entries } => {
                    if self.heap.is_due() {
                        at -= 1;
                        leave!(Look);
                    }
                    let table = self.heap.table_with_sizes(decode_size(list), decode_size(entries));
                    self.registers[usize::from(to)] = Value::Table(table);
                }
                Op::Append { table, count, start } => {
                    let from = usize::from(table) + 1;
                    let to = if count == OPEN { self.top - self.base } else { from + usize::from(count) };
                    if let Value::Table(table) = self.registers[usize::from(table)] {
                        self.heap.set_items(table, start as usize, &self.registers[from..to]);
                    }
                }
                Op::Function { to, at: made } => {
                    if self.heap.is_due() {
                        at -= 1;
                        leave!(Look);
                    }
                    self.registers[usize::from(to)] = self.make(&proto.protos[usize::from(made)]);
                }
                Op::Vararg { to, count } => leave!(Vararg { to, count }),
                Op::Arguments { to } => leave!(Arguments { to }),
            }
        }
    }

    /// What `next` and `ipairs` give, without a call. `None`: the function has to be called.
    fn iterate(
        &self,
        function: Value,
        table: crate::value::TableId,
        control: Value,
    ) -> Option<(Value, Value)> {
        let [pairs, ipairs, next] = self.heap.iterators;
        if function == pairs || function == next {
            return self.heap.next(table, control);
        }
        if function == ipairs
            && let Value::Number(at) = control
        {
            let key = Value::Number(f64::from((to_long(at) as i32).wrapping_add(1)));
            let value = self.heap.get(table, key);
            return Some(if value.is_nil() { (Value::Nil, Value::Nil) } else { (key, value) });
        }
        None
    }

    fn make(&mut self, proto: &Rc<Proto>) -> Value {
        let around = self.heap.closure(self.function);
        let cells = proto.captures.iter().filter_map(|source| match source {
            Source::Captured(at) => Some(around.cells[usize::from(*at)]),
            Source::Register(at) => match self.registers[usize::from(*at)] {
                Value::Cell(cell) => Some(cell),
                _ => None,
            },
        });
        let closure = Closure { proto: Rc::clone(proto), cells: cells.collect(), globals: around.globals };
        self.heap.function(closure)
    }

    /// The function that compares two values, and what it is asked.
    fn compared_by(
        &self,
        how: Compare,
        a: Value,
        b: Value,
        is: bool,
    ) -> Result<(Value, [Value; 3], bool), Error> {
        let by = |event| {
            let function = self.heap.event(a, event)?;
            (self.heap.event(b, event) == Some(function)).then_some(function)
        };

        if how == Compare::Less
            && let Some(function) = by(Event::Less)
        {
            return Ok((function, [a, b, Value::Nil], is));
        }
        if how == Compare::LessEqual {
            if let Some(function) = by(Event::LessEqual) {
                return Ok((function, [a, b, Value::Nil], is));
            }
            // a <= b is not b < a.
            if let Some(function) = by(Event::Less) {
                return Ok((function, [b, a, Value::Nil], !is));
            }
        }

        let (a, b) = (a.type_name(), b.type_name());
        Err(if a == b {
            format!("attempt to compare two {a} values").into()
        } else {
            format!("attempt to compare {a} with {b}").into()
        })
    }
}
