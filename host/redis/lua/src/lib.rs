//! Lua 5.1 for scripts that run inside a server.
//!
//! The server owns the interpreter and calls it; a script calls the server through [`Host`]. Three things
//! make it fit for scripts of others:
//!
//! 1. A script runs for a number of steps and is paused then, wherever it is. The server decides what comes
//!    next.
//! 2. Its memory is bounded. A script that needs more ends, and nothing that it does can prevent that.
//! 3. It reaches nothing but its values and what the server gives it: no files, no programs, no threads.
//!
//! Beside `string`, `table`, `math` and `coroutine` there are the libraries that scripts of Redis know:
//! `cjson`, `cmsgpack`, `struct` and `bit`.
//!
//! ```
//! use nokv_lua::{Args, Error, Host, Lua, Step, Value};
//!
//! /// Adds what a script tells it.
//! struct Sum(f64);
//!
//! impl Host for Sum {
//!     fn call(&mut self, _function: u32, args: &mut Args<'_>) -> Result<(), Error> {
//!         self.0 += args.number(0)?;
//!         args.give(self.0);
//!         Ok(())
//!     }
//! }
//!
//! let mut lua = Lua::new(64 << 20);
//! let add = lua.host_function("add", 0);
//! let globals = lua.globals();
//! lua.heap.set_field(globals, "add", add);
//!
//! let script = lua.load(b"for i = 1, 1000 do add(i) end return add(0)", "script").unwrap();
//! lua.start(script, &[]);
//! let mut sum = Sum(0.0);
//! let mut pauses = 0;
//! let values = loop {
//!     match lua.run(&mut sum, 100).unwrap() {
//!         Step::Done(values) => break values,
//!         Step::Paused => pauses += 1,
//!     }
//! };
//! assert_eq!(values, [Value::Number(500_500.0)]);
//! assert!(pauses > 10);
//! ```
#![forbid(unsafe_code)]

mod args;
mod ast;
mod code;
mod compile;
mod heap;
mod lexer;
mod library;
mod machine;
mod numbers;
mod parser;
mod table;
mod value;

pub use args::{Args, Error};
pub use heap::{Heap, Kept};
pub use lexer::SyntaxError;
pub use machine::{Failure, Function, Host, Lua, Step};
pub use numbers::number_text;
pub use value::{CellId, FunctionId, NativeId, TableId, Text, ThreadId, Value};
