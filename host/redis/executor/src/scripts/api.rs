//! The Lua `redis` table: constants and host functions.

use nokv_lua::{Args, Error, Heap, Lua, TableId, Value};

use super::convert::{LINE_FACTOR, c_string, tagged, trim_newlines};
use super::sha1;

/// The version that scripts see.
const VERSION: &str = crate::REDIS_VERSION;

/// Functions that need the server, by the numbers of [`Lua::host_function`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// `redis.call`
    Call,
    /// `redis.pcall`
    Pcall,
    /// `redis.setresp`
    SetResp,
    /// `redis.set_repl`
    SetRepl,
    /// `redis.acl_check_cmd`
    AclCheck,
    /// `redis.register_function`
    Register,
}

impl Function {
    const ALL: [(Self, &str); 6] = [
        (Self::Call, "call"),
        (Self::Pcall, "pcall"),
        (Self::SetResp, "setresp"),
        (Self::SetRepl, "set_repl"),
        (Self::AclCheck, "acl_check_cmd"),
        (Self::Register, "register_function"),
    ];

    /// Looks up a function by its host function number.
    pub fn numbered(number: u32) -> Option<Self> {
        Self::ALL.get(number as usize).map(|(function, _)| *function)
    }
}

/// Creates the sandboxed interpreter for `EVAL` scripts.
pub fn for_scripts(bytes_max: usize) -> Lua {
    let mut lua = start(bytes_max);
    let globals = lua.globals();
    let redis = api(&mut lua);
    set_api(&mut lua, globals, redis);
    guard(&mut lua, globals);
    protect(&mut lua.heap, globals);
    lua
}

/// The two sets of Lua globals for function libraries: one used while a library loads, one while its
/// functions run.
#[derive(Debug, Clone, Copy)]
pub struct Globals {
    /// The environment of all functions: an empty table whose `__index` is one of the two.
    pub own: TableId,
    meta: TableId,
    loading: TableId,
    running: TableId,
}

impl Globals {
    /// Selects the load-time or the run-time globals.
    pub fn choose(&self, heap: &mut Heap, is_loading: bool) {
        let table = if is_loading { self.loading } else { self.running };
        heap.set_field(self.meta, "__index", Value::Table(table));
    }
}

/// Creates the sandboxed interpreter for function libraries.
pub fn for_functions(bytes_max: usize) -> (Lua, Globals) {
    let mut lua = start(bytes_max);
    let running = lua.globals();
    let redis = api(&mut lua);
    set_api(&mut lua, running, redis);
    guard(&mut lua, running);
    protect(&mut lua.heap, running);

    let loading = lua.heap.table();
    let redis = lua.heap.table();
    constants(&mut lua, redis);
    let register = host(&mut lua, Function::Register);
    lua.heap.set_field(redis, "register_function", register);
    guard(&mut lua, redis);
    set_api(&mut lua, loading, redis);
    guard(&mut lua, loading);
    protect(&mut lua.heap, loading);

    let own = lua.heap.table();
    let meta = lua.heap.table();
    lua.heap.set_meta(own, Some(meta));
    let globals = Globals { own, meta, loading, running };
    globals.choose(&mut lua.heap, false);
    for table in [own, meta, loading] {
        let _ = lua.heap.keep(Value::Table(table));
    }
    for table in [own, meta] {
        lua.heap.set_readonly(table, true);
    }
    (lua, globals)
}

fn start(bytes_max: usize) -> Lua {
    let mut lua = Lua::new(bytes_max);
    let globals = lua.globals();
    let pcall = lua.unwrapping_pcall();
    lua.heap.set_field(globals, "pcall", pcall);
    // These functions would let one script change the environment that the next script sees.
    for name in ["getfenv", "setfenv", "newproxy"] {
        lua.heap.set_field(globals, name, Value::Nil);
    }
    let mut seed = [0; 4];
    // If the system RNG fails, the seed stays zero and `math.random` gives the same numbers after each start.
    let _ = getrandom::fill(&mut seed);
    lua.heap.seed(i32::from_le_bytes(seed));
    lua
}

/// Stores the API table as the global `redis`, and as `server`, which Valkey also offers.
fn set_api(lua: &mut Lua, globals: TableId, api: TableId) {
    for name in ["redis", "server"] {
        lua.heap.set_field(globals, name, Value::Table(api));
    }
}

fn host(lua: &mut Lua, function: Function) -> Value {
    let at = Function::ALL.iter().position(|(known, _)| *known == function).unwrap_or(0);
    lua.host_function(Function::ALL[at].1, at as u32)
}

/// The table `redis`.
fn api(lua: &mut Lua) -> TableId {
    let redis = lua.heap.table();
    constants(lua, redis);
    for (function, name) in Function::ALL {
        if function != Function::Register {
            let value = host(lua, function);
            lua.heap.set_field(redis, name, value);
        }
    }

    let functions: [(&str, nokv_lua::Function); 6] = [
        ("breakpoint", |args| {
            args.give(false);
            Ok(())
        }),
        ("debug", |_| Ok(())),
        ("error_reply", |args| reply(args, "err")),
        ("replicate_commands", |args| {
            args.give(true);
            Ok(())
        }),
        ("sha1hex", sha1hex),
        ("status_reply", |args| reply(args, "ok")),
    ];

    for (name, function) in functions {
        let function = lua.function(name, function);
        lua.heap.set_field(redis, name, function);
    }
    redis
}

fn constants(lua: &mut Lua, redis: TableId) {
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ];
    for (name, number) in numbers {
        lua.heap.set_field(redis, name, Value::Number(f64::from(number)));
    }
    let version = lua.heap.text(VERSION.as_bytes());
    lua.heap.set_field(redis, "REDIS_VERSION", version);
    let parts = VERSION.split('.').filter_map(|part| part.parse::<u32>().ok());
    let number = parts.fold(0, |number, part| number << 8 | part);
    lua.heap.set_field(redis, "REDIS_VERSION_NUM", Value::Number(f64::from(number)));
    let log = lua.host_function("log", LOG);
    lua.heap.set_field(redis, "log", log);
}

/// Makes reading an undefined name in `table` an error.
fn guard(lua: &mut Lua, table: TableId) {
    let missing = lua.function("__index", |args| {
        let name = args.text(1).unwrap_or_else(|_| b"?"[..].into());
        args.has_room(LINE_FACTOR * name.len())?;
        let name = String::from_utf8_lossy(&name).into_owned();
        Err(Error::from(format!("Script attempted to access nonexistent global variable '{name}'")))
    });
    let meta = lua.heap.table();
    lua.heap.set_field(meta, "__index", missing);
    lua.heap.set_meta(table, Some(meta));
}

/// Makes a table read-only, recursively and including metatables.
fn protect(heap: &mut Heap, table: TableId) {
    let mut open = vec![table];
    while let Some(table) = open.pop() {
        if heap.is_readonly(table) {
            continue;
        }
        heap.set_readonly(table, true);
        open.extend(heap.meta_of(Value::Table(table)));

        let mut key = Value::Nil;
        while let Some((next, value)) = heap.next(table, key)
            && !next.is_nil()
        {
            if let Value::Table(inner) = value {
                open.push(inner);
            }
            key = next;
        }
    }

    // The metatable of strings is not reachable from the table.
    if let Some(texts) = {
        let text = heap.text(b"");
        heap.meta_of(text)
    } && !heap.is_readonly(texts)
    {
        protect(heap, texts);
    }
}

/// The error that a function of `redis` throws: a table, with a code before the message.
pub fn error(heap: &mut Heap, message: &str) -> Error {
    Error::Value(error_table(heap, message.as_bytes()))
}

/// Builds an error table as Redis does: `-CODE message` keeps its code, and other messages get `ERR`.
pub fn error_table(heap: &mut Heap, message: &[u8]) -> Value {
    let message = c_string(message);
    let (code, message) = match message.strip_prefix(b"-") {
        Some(rest) => match rest.iter().position(|byte| *byte == b' ') {
            Some(space) => (&rest[..space], &rest[space + 1..]),
            None => (&b"ERR"[..], rest),
        },
        None => (&b"ERR"[..], message),
    };
    tagged(heap, "err", &[code, b" ", trim_newlines(message)].concat())
}

/// `redis.error_reply` and `redis.status_reply`. They return their own error, and do not raise it.
fn reply(args: &mut Args<'_>, tag: &str) -> Result<(), Error> {
    let value = match (args.get(0), args.len()) {
        (Value::Text(text), 1) => {
            let text = args.heap.shared(text);
            args.has_room(LINE_FACTOR * text.len())?;
            if tag == "err" {
                error_table(args.heap, &[b"-", text.trim_prefix(b"-")].concat())
            } else {
                tagged(args.heap, tag, &text)
            }
        }
        _ => error_table(args.heap, b"wrong number or type of arguments"),
    };
    args.give(value);
    Ok(())
}

fn sha1hex(args: &mut Args<'_>) -> Result<(), Error> {
    if args.len() != 1 {
        return Err(error(args.heap, "wrong number of arguments"));
    }
    let text = args.text(0).unwrap_or_else(|_| b""[..].into());
    args.give_text(&sha1::name_of(&text));
    Ok(())
}

/// The number of the host function `redis.log`.
pub(super) const LOG: u32 = 100;

/// The level and the text of a call of `redis.log`.
pub(super) fn log_line(args: &mut Args<'_>) -> Result<(u8, String), Error> {
    if args.len() < 2 {
        return Err(error(args.heap, "redis.log() requires two arguments or more."));
    }
    let Ok(level) = args.number(0) else {
        return Err(error(args.heap, "First argument must be a number (log level)."));
    };
    let parts: Vec<_> = (1..args.len()).filter_map(|at| args.text(at).ok()).collect();

    args.has_room(parts.iter().map(|part| LINE_FACTOR * part.len()).sum())?;
    let text = String::from_utf8_lossy(&parts.join(&b' ')).into_owned();
    match level.trunc() {
        level @ 0.0..=3.0 => Ok((level as u8, text)),
        _ => Err(error(args.heap, "Invalid debug level.")),
    }
}

/// Writes a line of `redis.log` to the server's log.
pub fn write_log(level: u8, text: &str) {
    const TARGET: &str = "nokv_redis::scripts::api";
    match level {
        0 => tracing::debug!(target: TARGET, "{text}"),
        1 | 2 => tracing::info!(target: TARGET, "{text}"),
        _ => tracing::warn!(target: TARGET, "{text}"),
    }
}
