//! Runs programs: calls, results, errors.
//!
//! A call of Lua code is a frame, not a call of Rust. So a program can be paused between any two
//! instructions, deep recursion takes memory only, and `pcall` and coroutines cross everything.

use std::rc::Rc;

use crate::args::{Args, Error, no_memory};
use crate::code::OPEN;
use crate::heap::{Closure, Heap, STEP_SLOTS};
use crate::lexer::SyntaxError;
use crate::machine::thread::{Call, Frame, Status, Then, Thread, Waiter};
use crate::value::{NativeId, TableId, ThreadId, Value};

mod errors;
mod events;
mod run;
mod special;
pub(crate) mod thread;

pub(crate) use events::{Event, calculate};
pub(crate) use special::Special;

/// Calls in one another.
const FRAMES_MAX: usize = 20_000;
/// Registers of all calls together.
const REGISTERS_MAX: usize = 1_200_000;
/// Registers that a function finds after its own ones, for calls that the machine makes.
const SPARE: usize = 8;
/// Functions of the machine that call one another without Lua code between them, as in
/// `pcall(pcall, pcall, ...)`. Each takes stack of the process.
const NESTED_SPECIALS_MAX: u32 = 200;
/// Steps that a call of the host counts by default: the machine cannot see how long it takes.
const HOST_CALL_STEPS: usize = 1000;
/// Memory that the parser needs for a token, about.
const TOKEN_BYTES: usize = 128;

/// A function of Rust that programs call.
pub type Function = fn(&mut Args<'_>) -> Result<(), Error>;

/// Where programs find what is not part of the language: the functions that [`Lua::host_function`] has made.
pub trait Host {
    /// A program calls one of them.
    ///
    /// # Errors
    /// The program gets them.
    fn call(&mut self, function: u32, args: &mut Args<'_>) -> Result<(), Error>;

    /// The steps that each call counts, if not the default. That is high, so that a program with slow calls
    /// pauses often.
    fn steps_per_call(&mut self) -> Option<usize> {
        None
    }
}

#[derive(Debug, Clone, Copy)]
enum Native {
    Plain(Function),
    /// Part of a function of the prelude: its errors have the position of that function's caller.
    Helper(Function),
    Special(Special),
    Host(u32),
}

/// How far a program came.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// It has ended with these values.
    Done(Vec<Value>),
    /// It goes on with the next [`Lua::run`].
    Paused,
}

/// An error that a program did not catch.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// What was thrown.
    pub value: Value,
    /// The name of the program's text and the line.
    pub place: Option<(String, u32)>,
}

/// Who waits for a coroutine.
#[derive(Debug)]
struct Parent {
    thread: Thread,
    id: Option<ThreadId>,
    at: u32,
    then: Then,
}

/// A call of the function in register `at` with `count` arguments.
#[derive(Debug, Clone, Copy)]
struct NativeCall {
    at: usize,
    count: usize,
    then: Then,
}

/// An interpreter: memory, libraries, and one program that runs.
#[derive(Debug)]
pub struct Lua {
    /// Where the values are.
    pub heap: Heap,
    natives: Vec<(Box<str>, Native)>,
    globals: TableId,
    thread: Thread,
    /// Which coroutine that is.
    current: Option<ThreadId>,
    parents: Vec<Parent>,
    done: Option<Vec<Value>>,
    /// A native call that has to be repeated.
    unfinished: Option<NativeCall>,
    /// Calls and turns of loops until a pause.
    steps: u32,
    nested_specials: u32,
    was_stopped: bool,
}

impl Lua {
    /// An interpreter whose programs may use so many bytes, with the libraries.
    pub fn new(bytes_max: usize) -> Self {
        let mut heap = Heap::new(bytes_max);
        heap.prepare_events();
        let globals = heap.table();
        heap.keep(Value::Table(globals));
        let mut lua = Self {
            heap,
            natives: Vec::new(),
            globals,
            thread: Thread::default(),
            current: None,
            parents: Vec::new(),
            done: None,
            unfinished: None,
            steps: 0,
            nested_specials: 0,
            was_stopped: false,
        };
        crate::library::open(&mut lua);
        lua
    }

    /// The table of global variables.
    pub const fn globals(&self) -> TableId {
        self.globals
    }

    fn native(&mut self, name: &str, native: Native) -> Value {
        self.natives.push((name.into(), native));
        Value::Native(NativeId(self.natives.len() as u32 - 1))
    }

    /// A function of Rust as a value.
    pub fn function(&mut self, name: &str, function: Function) -> Value {
        self.native(name, Native::Plain(function))
    }

    /// The `pcall` of Redis: it replaces an error that is a table by the string in its field `err`.
    pub fn unwrapping_pcall(&mut self) -> Value {
        self.special("pcall", Special::Pcall { unwraps: true })
    }

    pub(crate) fn helper(&mut self, name: &str, function: Function) -> Value {
        self.native(name, Native::Helper(function))
    }

    pub(crate) fn special(&mut self, name: &str, special: Special) -> Value {
        self.native(name, Native::Special(special))
    }

    /// A function that the [`Host`] runs, under this number.
    pub fn host_function(&mut self, name: &str, number: u32) -> Value {
        self.native(name, Native::Host(number))
    }

    /// Compiles a program into a function. `name` is what messages call its text. A first line that starts
    /// with `#` is skipped.
    ///
    /// # Errors
    /// It is no program.
    pub fn load(&mut self, source: &[u8], name: &str) -> Result<Value, SyntaxError> {
        let globals = self.globals;
        let is_skipped = |byte: &&u8| source.starts_with(b"#") && !matches!(byte, b'\n' | b'\r');
        load(&mut self.heap, &source[source.iter().take_while(is_skipped).count()..], name, globals)
    }

    /// Gives a function another table of global variables.
    pub fn set_globals(&mut self, function: Value, globals: TableId) {
        if let Value::Function(id) = function {
            self.heap.closure_mut(id).globals = globals;
        }
    }

    /// Begins a program; [`Lua::run`] runs it. One that ran before is forgotten.
    pub fn start(&mut self, function: Value, args: &[Value]) {
        self.end();
        self.thread.status = Status::Running;
        self.was_stopped = false;
        self.heap.take_steps();
        self.thread.put(0, &[function]);
        self.thread.put(1, args);
        self.thread.waits = Some((args.len() as u32, Then::Finish));
    }

    /// Did the last program end with [`Error::Stop`]: at a limit of the interpreter, or by the host's
    /// decision?
    pub const fn was_stopped(&self) -> bool {
        self.was_stopped
    }

    /// Forgets the program that runs.
    pub fn end(&mut self) {
        const STACK_KEPT: usize = 4096;
        if let Some(first) = self.parents.drain(..).next() {
            self.thread = first.thread;
        }
        self.heap.end_waiting();
        self.current = None;
        self.done = None;
        self.unfinished = None;
        self.heap.unfinished = None;
        self.thread.frames.clear();
        self.thread.stack.truncate(STACK_KEPT);
        self.thread.stack.shrink_to(STACK_KEPT);
        self.thread.top = 0;
        self.thread.waits = None;
        self.thread.tidy();
    }

    /// Runs the program until it ends, or for about so many calls and turns of loops.
    ///
    /// # Errors
    /// What the program did not catch.
    pub fn run(&mut self, host: &mut dyn Host, steps: u32) -> Result<Step, Failure> {
        self.steps = steps.max(1);
        let mut result = match self.thread.waits.take() {
            Some((args, then)) if self.thread.frames.is_empty() => self.call(host, 0, args as usize, then),
            _ => Ok(()),
        };
        loop {
            if let Err(error) = result {
                self.unwind(host, error)?;
            }
            if let Some(values) = self.done.take() {
                return Ok(Step::Done(values));
            }
            if self.steps == 0 {
                return Ok(Step::Paused);
            }
            result = match self.unfinished.take() {
                Some(NativeCall { at, count, then }) => self.call(host, at, count, then),
                None => self.go_on(host),
            };
        }
    }

    /// Frees memory if it is time.
    ///
    /// # Errors
    /// There is none left.
    fn collect(&mut self) -> Result<(), Error> {
        self.collect_now();
        if self.heap.is_over() { Err(no_memory()) } else { Ok(()) }
    }

    /// Frees all memory that no program can reach.
    pub fn collect_now(&mut self) {
        self.thread.tidy();
        let parents = self.parents.iter().flat_map(|parent| {
            let id = parent.id.map(Value::Thread);
            parent.thread.values().chain(id)
        });
        let roots = self.thread.values().chain(parents).chain(self.current.map(Value::Thread));
        self.heap.collect(roots.chain(self.done.iter().flatten().copied()));
    }

    /// Calls what is in a register with the arguments after it.
    fn call(&mut self, host: &mut dyn Host, at: usize, count: usize, then: Then) -> Result<(), Error> {
        if self.heap.is_due() {
            self.thread.top = at + count + 1;
            self.collect()?;
        }

        match self.thread.stack[at] {
            Value::Function(function) => {
                let proto = Rc::clone(&self.heap.closure(function).proto);
                if self.thread.frames.len() >= FRAMES_MAX || at + count > REGISTERS_MAX {
                    return Err("stack overflow".into());
                }

                // With extra arguments, the frame starts behind them, so that `...` can still read them.
                let params = usize::from(proto.params);
                let (base, varargs) = if proto.is_vararg && count > params {
                    (at + 1 + count, count - params)
                } else {
                    (at + 1, 0)
                };

                self.thread.reserve(base + usize::from(proto.registers) + params + SPARE);
                let stack = &mut self.thread.stack;
                if varargs > 0 {
                    // The others are right before the first register.
                    stack.copy_within(at + 1..at + 1 + params, base);
                } else if count < params {
                    stack[base + count..base + params].fill(Value::Nil);
                }

                self.thread.frames.push(Frame::Lua(Call {
                    function,
                    proto,
                    base,
                    at: 0,
                    varargs,
                    tails: 0,
                    then,
                }));
                Ok(())
            }
            Value::Native(id) => self.call_native(host, id, at, count, then),
            other => {
                let Some(function) = self.heap.event(other, Event::Call) else {
                    return Err(self.no_function(other));
                };
                // The object becomes the first argument of its `__call` metamethod.
                self.thread.reserve(at + count + 2);
                self.thread.stack.copy_within(at..=at + count, at + 1);
                self.thread.stack[at] = function;
                if function.is_function() {
                    return self.call(host, at, count + 1, then);
                }
                Err(self.no_function(other))
            }
        }
    }

    fn call_native(
        &mut self,
        host: &mut dyn Host,
        id: NativeId,
        at: usize,
        count: usize,
        then: Then,
    ) -> Result<(), Error> {
        let native = self.natives[id.0 as usize].1;
        if let Native::Special(special) = native {
            if self.nested_specials >= NESTED_SPECIALS_MAX {
                return Err(format!("C stack overflow (limit is {NESTED_SPECIALS_MAX} nested calls)").into());
            }
            self.nested_specials += 1;
            let result = self.call_special(host, special, at, count, then);
            self.nested_specials -= 1;
            self.count_native_steps(count);
            return result;
        }

        let Self { heap, natives, thread, .. } = self;
        let name = &natives[id.0 as usize].0;
        let mut args = Args { heap, stack: &mut thread.stack, from: at + 1, count, given: 0, name };
        let result = match native {
            Native::Plain(function) | Native::Helper(function) => function(&mut args),
            Native::Host(number) => {
                args.heap.spend(host.steps_per_call().unwrap_or(HOST_CALL_STEPS));
                host.call(number, &mut args)
            }
            Native::Special(_) => Ok(()),
        };

        let given = args.given;
        self.count_native_steps(count + given);
        match (result, native) {
            (Err(Error::Message(message)), Native::Helper(_)) => return Err(self.positioned(&message, 1)),
            (result, _) => result?,
        }

        // The function used up its slice. `run` repeats the call, so its arguments must stay on the stack.
        if self.heap.unfinished.is_some() {
            self.thread.top = at + count + 1;
            self.unfinished = Some(NativeCall { at, count, then });
            return Ok(());
        }
        self.deliver(host, then, at + 1 + count, given)
    }

    /// Brings the next pause nearer by the work of a native call with so many arguments and results.
    fn count_native_steps(&mut self, values: usize) {
        self.heap.spend(values / STEP_SLOTS);
        self.steps = self.steps.saturating_sub(self.heap.take_steps());
    }

    /// Calls a function with these arguments, after everything that the frame uses.
    fn invoke(
        &mut self,
        host: &mut dyn Host,
        function: Value,
        args: &[Value],
        then: Then,
    ) -> Result<(), Error> {
        let at = match self.thread.frames.last() {
            Some(Frame::Lua(call)) => call.base + usize::from(call.proto.registers),
            _ => self.thread.top,
        };
        self.thread.put(at, &[function]);
        self.thread.put(at + 1, args);
        self.call(host, at, args.len(), then)
    }

    /// Brings results to where they are waited for.
    fn deliver(&mut self, host: &mut dyn Host, then: Then, from: usize, count: usize) -> Result<(), Error> {
        let first = if count > 0 { self.thread.stack[from] } else { Value::Nil };
        match then {
            Then::Registers { to, count: wanted } => {
                let to = to as usize;
                let wanted = if wanted == OPEN { count } else { usize::from(wanted) };
                self.thread.reserve(to + wanted + 1);

                let given = wanted.min(count);
                if given == 1 {
                    self.thread.stack[to] = first;
                } else {
                    self.thread.stack.copy_within(from..from + given, to);
                }
                self.thread.stack[to + given..to + wanted].fill(Value::Nil);
                self.thread.top = to + wanted;
                Ok(())
            }
            Then::Compare { is } => {
                if let Some(Frame::Lua(call)) = self.thread.frames.last_mut()
                    && first.is_true() != is
                {
                    call.at += 1;
                }
                Ok(())
            }
            Then::Concat { to, from, count } => {
                self.thread.stack[from as usize + usize::from(count) - 1] = first;
                self.concat(host, to as usize, from as usize, usize::from(count))
            }
            Then::Native => {
                let Some(Frame::Native { at, then, waiter }) = self.thread.frames.pop() else {
                    return Ok(());
                };
                let at = at as usize;
                match waiter {
                    Waiter::Pcall { .. } | Waiter::Xpcall { failures: 0, .. } => {
                        self.thread.reserve(at + count + 1);
                        self.thread.stack.copy_within(from..from + count, at + 1);
                        self.thread.stack[at] = Value::Bool(true);
                        self.deliver(host, then, at, count + 1)
                    }
                    Waiter::Xpcall { .. } => self.give(host, then, at, &[Value::Bool(false), first]),
                    Waiter::ErrorField(error) => self.give_unwrapped(host, then, at, error, first),
                    Waiter::ToString => self.give(host, then, at, &[first]),
                }
            }
            Then::Finish => {
                let values = self.thread.stack[from..from + count].to_vec();
                if self.parents.is_empty() {
                    self.done = Some(values);
                    return Ok(());
                }
                self.switch_back(host, Status::Dead, true, &values)
            }
        }
    }

    /// Returns these values from the native function in register `at`.
    fn give(&mut self, host: &mut dyn Host, then: Then, at: usize, values: &[Value]) -> Result<(), Error> {
        self.thread.put(at, values);
        self.deliver(host, then, at, values.len())
    }
}

/// Compiles a text into a function with these global variables.
pub(crate) fn load(
    heap: &mut Heap,
    source: &[u8],
    name: &str,
    globals: TableId,
) -> Result<Value, SyntaxError> {
    let body = crate::parser::parse(source, heap.limit() / TOKEN_BYTES)?;
    let proto = crate::compile::compile(heap, &body, &Rc::from(name))?;
    heap.add_code(&proto);
    Ok(heap.function(Closure { proto, cells: Box::default(), globals }))
}
