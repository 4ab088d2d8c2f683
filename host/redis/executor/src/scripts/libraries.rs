//! Function libraries. Each library's source is stored in a row of `redis.system`.
//!
//! The libraries in memory mirror the stored ones. A transaction changes both; if it does not commit, they
//! are reloaded from the store ([`Libraries::restore`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::formats::redis::SYSTEM_FUNCTION;
use nokv_lua::{Args, Error, Host, Kept, Lua, Step, TableId, Value};

use super::api::{self, Function as Api, Globals};
use super::convert::LINE_FACTOR;
use super::flags::{self, ScriptFlags};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, Table};

/// How long a library may take to register its functions.
const LOAD_TIME: Duration = Duration::from_millis(500);
/// Interpreter steps between timeout checks.
const STEPS: u32 = 20_000;
/// The end of the errors for a library or function whose name is in use.
const NAME_TAKEN: &str = "already exists";

/// Returns whether [`Libraries::load`] has failed because a name is in use.
pub fn is_name_taken(fail: &Fail) -> bool {
    fail.line().ends_with(NAME_TAKEN)
}

/// A function of a library.
#[derive(Debug)]
pub struct Function {
    /// Its name, as the library wrote it.
    pub name: String,
    callback: Kept,
    /// The declared flags.
    pub flags: ScriptFlags,
    /// The description given at registration.
    pub description: Option<Vec<u8>>,
}

/// A library.
#[derive(Debug)]
pub struct Library {
    /// The source, including the shebang.
    pub code: Vec<u8>,
    /// The functions by lowercase name, since names are case-insensitive.
    pub functions: BTreeMap<String, Function>,
}

/// The interpreter of all libraries. `lua` is `None` while a function runs in it.
#[derive(Debug)]
struct Interpreter {
    lua: Option<Box<Lua>>,
    globals: Globals,
}

/// All libraries.
#[derive(Debug, Default)]
pub struct Libraries {
    lua: Option<Interpreter>,
    by_name: BTreeMap<String, Library>,
    /// Shared copies of the sources, for sending to workers and leaders.
    texts: BTreeMap<String, Arc<[u8]>>,
    slices_max: Option<u32>,
    /// The open transaction has changed the libraries.
    pub is_changed: bool,
}

/// The key of a library's row.
pub fn row_of(name: &str) -> Vec<u8> {
    [SYSTEM_FUNCTION, name.as_bytes()].concat()
}

/// Reads the texts of all libraries.
pub fn stored_texts(backend: &dyn Backend) -> Answer<Vec<Arc<[u8]>>> {
    let mut cursor = backend.scan(Table::System, SYSTEM_FUNCTION, None, false)?;
    let mut texts = Vec::new();
    while cursor.advance()? && cursor.key().starts_with(SYSTEM_FUNCTION) {
        texts.push(Arc::from(&cursor.entry()?.value[..]));
    }
    Ok(texts)
}

impl Libraries {
    /// Creates an empty set of libraries. With `slices_max`, loading one is limited to that many slices of
    /// steps, instead of by the clock.
    pub(crate) fn with_slices_max(slices_max: Option<u32>) -> Self {
        Self { slices_max, ..Self::default() }
    }

    /// The texts of all libraries.
    pub fn texts(&self) -> Vec<Arc<[u8]>> {
        self.texts.values().cloned().collect()
    }

    /// The text of a function's library, and the function's flags.
    pub(super) fn text_of(&self, function: &[u8]) -> Option<(Arc<[u8]>, ScriptFlags)> {
        let function = str::from_utf8(function).ok()?.to_ascii_lowercase();
        self.by_name.iter().find_map(|(name, library)| {
            let flags = library.functions.get(&function)?.flags;
            Some((self.texts.get(name)?.clone(), flags))
        })
    }

    fn has(&self, text: &Arc<[u8]>) -> bool {
        self.texts.values().any(|known| Arc::ptr_eq(known, text) || known == text)
    }

    /// On a worker or leader: loads the libraries that the next units call, unless they are cached.
    pub(super) fn install(&mut self, texts: &[Arc<[u8]>], bytes_max: usize) -> Answer<()> {
        if texts.iter().all(|text| self.has(text)) {
            return Ok(());
        }
        let fits = !self.exceed(bytes_max);
        if !fits || texts.iter().any(|text| !self.has(text) && self.load(text, true).is_err()) {
            // A cached library that has been deleted since may have a function of the same name.
            self.flush();
            texts
                .iter()
                .try_for_each(|text| self.load(text, true).map(drop))
                .inspect_err(|_| drop(self.flush()))?;
        }
        Ok(())
    }

    /// Replaces all libraries with `texts`. These are already stored, so a library that fails to load is only
    /// logged.
    pub fn replace_all(&mut self, texts: &[Arc<[u8]>]) {
        if texts.len() != self.texts.len() || !texts.iter().all(|text| self.has(text)) {
            self.flush();
            for text in texts {
                if let Err(fail) = self.load(text, true) {
                    let name = flags::of_library(text).map(|(name, _)| name).unwrap_or_default();
                    tracing::warn!(library = %name, error = %fail.line(), "a library of functions is stored, but cannot be used");
                }
            }
        }
        self.is_changed = false;
    }

    /// The libraries by name.
    pub const fn all(&self) -> &BTreeMap<String, Library> {
        &self.by_name
    }

    /// The total number of functions.
    pub fn functions(&self) -> usize {
        self.by_name.values().map(|library| library.functions.len()).sum()
    }

    /// Memory usage in bytes: the interpreter, and the library sources.
    pub fn usage(&self) -> (usize, usize) {
        let lua = self.lua.as_ref().and_then(|interpreter| interpreter.lua.as_ref());
        let texts = self.by_name.values().map(|library| library.code.len()).sum();
        (lua.map_or(0, |lua| lua.heap.bytes_used()), texts)
    }

    /// Returns whether the libraries take more than `bytes_max`, not counting garbage.
    pub(crate) fn exceed(&mut self, bytes_max: usize) -> bool {
        // Each source is held twice.
        let is_over = |(heap, texts): (usize, usize)| heap + 2 * texts > bytes_max;
        is_over(self.usage()) && {
            self.lua
                .iter_mut()
                .flat_map(|interpreter| &mut interpreter.lua)
                .for_each(|lua| lua.collect_now());
            is_over(self.usage())
        }
    }

    /// Refuses a client's library once the memory limit is reached, unless it replaces one that is at least
    /// as long. Libraries are data, so none can be evicted.
    pub fn admit(&mut self, code: &[u8]) -> Answer<()> {
        let bytes_max = nokv_redis_data::within_budget(super::STORED_BYTES_MAX);
        let old = self.by_name.get(&flags::of_library(code)?.0);
        if old.is_none_or(|old| old.code.len() < code.len()) && self.exceed(bytes_max) {
            return Err(Fail::text(format!(
                "OOM function libraries have reached their limit of {bytes_max} bytes. Use FUNCTION DELETE."
            )));
        }
        Ok(())
    }

    fn lookup(&self, name: &[u8]) -> Option<&Function> {
        let name = str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_name.values().find_map(|library| library.functions.get(&name))
    }

    /// A function by its name.
    pub fn find(&self, name: &[u8]) -> Option<(Value, ScriptFlags)> {
        let function = self.lookup(name)?;
        let lua = self.lua.as_ref().and_then(|interpreter| interpreter.lua.as_ref())?;
        Some((lua.heap.kept(&function.callback), function.flags))
    }

    /// The declared flags of a function.
    pub fn flags_of(&self, name: &[u8]) -> Option<ScriptFlags> {
        self.lookup(name).map(|function| function.flags)
    }

    /// Takes the interpreter to run a function.
    pub(super) fn take(&mut self) -> Option<Box<Lua>> {
        self.lua.as_mut().and_then(|interpreter| interpreter.lua.take())
    }

    pub(super) fn put_back(&mut self, lua: Box<Lua>) {
        if let Some(interpreter) = &mut self.lua {
            interpreter.lua = Some(lua);
        }
    }

    /// Loads a library into memory and returns its name.
    ///
    /// # Errors
    /// The library is invalid, exists already without `replaces`, or defines a function that another library
    /// has.
    pub fn load(&mut self, code: &[u8], replaces: bool) -> Answer<String> {
        let (name, source) = flags::of_library(code)?;
        if !replaces && self.by_name.contains_key(&name) {
            return Err(Fail::text(format!("ERR Library '{name}' {NAME_TAKEN}")));
        }

        let functions = self.register(source)?;
        let others = self.by_name.iter().filter(|(other, _)| **other != name);
        let mut others = others.flat_map(|(_, library)| &library.functions);
        let taken = others.find_map(|(taken, _)| functions.get(taken)).map(|function| &function.name);
        let refusal = match taken {
            Some(taken) => Some(Fail::text(format!("ERR Function {taken} {NAME_TAKEN}"))),
            None if functions.is_empty() => Some(Fail::of("ERR No functions registered")),
            None => None,
        };
        if let Some(fail) = refusal {
            self.release(functions);
            return Err(fail);
        }

        self.texts.insert(name.clone(), code.into());
        let old = self.by_name.insert(name.clone(), Library { code: code.to_vec(), functions });
        if let Some(old) = old {
            self.release(old.functions);
        }
        self.is_changed = true;
        Ok(name)
    }

    fn release(&mut self, functions: BTreeMap<String, Function>) {
        if let Some(Interpreter { lua: Some(lua), .. }) = &mut self.lua {
            for function in functions.into_values() {
                lua.heap.release(function.callback);
            }
        }
    }

    /// Removes a library from memory. Returns false if it does not exist.
    pub fn delete(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else { return false };
        self.texts.remove(name);
        self.release(library.functions);
        self.is_changed = true;
        true
    }

    /// Removes all libraries from memory and returns their names.
    pub fn flush(&mut self) -> Vec<String> {
        self.lua = None;
        self.texts.clear();
        self.is_changed = true;
        std::mem::take(&mut self.by_name).into_keys().collect()
    }

    /// Reloads the libraries from the store.
    ///
    /// # Errors
    /// A storage error.
    pub fn restore(&mut self, backend: &dyn Backend) -> Answer<()> {
        self.replace_all(&stored_texts(backend)?);
        Ok(())
    }

    /// Runs a library, which registers its functions.
    fn register(&mut self, source: &[u8]) -> Answer<BTreeMap<String, Function>> {
        let Interpreter { lua, globals } = self.lua.get_or_insert_with(|| {
            let (lua, globals) = api::for_functions(super::SCRIPT_BYTES_MAX);
            Interpreter { lua: Some(Box::new(lua)), globals }
        });
        let Some(lua) = lua else { return Err(Fail::of("ERR another script is running")) };
        let program = lua.load(source, "user_function").map_err(|error| {
            let message = String::from_utf8_lossy(&error.message).into_owned();
            Fail::text(format!("ERR Error compiling function: user_function:{}: {message}", error.line))
        })?;

        lua.set_globals(program, globals.own);
        globals.choose(&mut lua.heap, true);
        let started = self.slices_max.is_none().then(Instant::now);
        let mut slices = 0..self.slices_max.unwrap_or(0);
        lua.start(program, &[]);
        let mut loader = Loader { functions: BTreeMap::new(), bytes: 0 };

        let result = loop {
            match lua.run(&mut loader, STEPS) {
                Ok(Step::Done(_)) => break Ok(()),
                Ok(Step::Paused)
                    if started
                        .map_or_else(|| slices.next().is_some(), |started| started.elapsed() < LOAD_TIME) => {
                }
                Ok(Step::Paused) => break Err("FUNCTION LOAD timeout".to_owned()),
                Err(failure) if lua.was_stopped() => {
                    break Err(format!(
                        "{} (the memory limit of a library is {} bytes)",
                        message(lua, failure.value),
                        super::SCRIPT_BYTES_MAX
                    ));
                }
                Err(failure) => break Err(message(lua, failure.value)),
            }
        };

        lua.end();
        if result.is_err() {
            lua.collect_now();
        }
        globals.choose(&mut lua.heap, false);

        match result {
            Ok(()) => Ok(loader.functions),
            Err(message) => {
                self.release(loader.functions);
                Err(Fail::text(format!("ERR Error registering functions: {message}")))
            }
        }
    }
}

fn message(lua: &mut Lua, value: Value) -> String {
    let text = match value {
        Value::Table(table) => lua.heap.field(table, "err"),
        other => other,
    };
    match text {
        Value::Text(text)
            if !lua.heap.has_room(LINE_FACTOR * lua.heap.bytes(text).len()) && !lua.was_stopped() =>
        {
            "the error message is too long for the memory limit of a library".to_owned()
        }
        Value::Text(text) => String::from_utf8_lossy(lua.heap.bytes(text)).into_owned(),
        other => other.type_name().to_owned(),
    }
}

/// The host API available while a library loads.
struct Loader {
    functions: BTreeMap<String, Function>,
    /// Size of the names and descriptions copied out of the interpreter.
    bytes: usize,
}

/// Arguments of `redis.register_function`.
#[derive(Default)]
struct Given {
    name: Option<Vec<u8>>,
    callback: Option<Value>,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
}

impl Host for Loader {
    fn call(&mut self, function: u32, args: &mut Args<'_>) -> Result<(), Error> {
        if function == api::LOG {
            return api::log_line(args).map(|(level, text)| api::write_log(level, &text));
        }
        if Api::numbered(function) != Some(Api::Register) {
            return Err(api::error(
                args.heap,
                "redis.call/pcall can only be called inside a script invocation",
            ));
        }

        let given = read(args).map_err(|message| api::error(args.heap, message))?;
        args.has_room(LINE_FACTOR * given.name.as_ref().map_or(0, Vec::len))?;
        let name = String::from_utf8_lossy(&given.name.unwrap_or_default()).into_owned();
        if let Err(fail) = flags::check_name(&name) {
            return Err(api::error(args.heap, fail.line().trim_start_matches("ERR ")));
        }

        self.bytes += 2 * name.len() + given.description.as_ref().map_or(0, Vec::len);
        args.has_room(self.bytes)?;
        let key = name.to_ascii_lowercase();
        if self.functions.contains_key(&key) {
            return Err(api::error(args.heap, "Function already exists in the library"));
        }

        let callback = args.heap.keep(given.callback.unwrap_or_default());
        let function = Function { name, callback, flags: given.flags, description: given.description };
        self.functions.insert(key, function);
        Ok(())
    }
}

fn text(args: &Args<'_>, value: Value) -> Option<Vec<u8>> {
    match value {
        Value::Text(text) => Some(args.heap.bytes(text).to_vec()),
        _ => None,
    }
}

const fn is_function(value: Value) -> bool {
    matches!(value, Value::Function(_) | Value::Native(_))
}

fn read(args: &Args<'_>) -> Result<Given, &'static str> {
    match (args.len(), args.get(0)) {
        (1, Value::Table(table)) => read_named(args, table),
        (1, _) => {
            Err("calling redis.register_function with a single argument is only applicable to Lua table \
                       (representing named arguments).")
        }
        (2, name) => {
            let name =
                text(args, name).ok_or("first argument to redis.register_function must be a string")?;
            if !is_function(args.get(1)) {
                return Err("second argument to redis.register_function must be a function");
            }
            Ok(Given { name: Some(name), callback: Some(args.get(1)), ..Given::default() })
        }
        _ => Err("wrong number of arguments to redis.register_function"),
    }
}

fn read_named(args: &Args<'_>, table: TableId) -> Result<Given, &'static str> {
    let mut given = Given::default();
    let mut key = Value::Nil;
    while let Some((next, value)) = args.heap.next(table, key)
        && !next.is_nil()
    {
        key = next;
        let name =
            text(args, next).ok_or("named argument key given to redis.register_function is not a string")?;

        match name.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                const WHY: &str = "function_name argument given to redis.register_function must be a string";
                given.name = Some(text(args, value).ok_or(WHY)?);
            }
            b"description" => {
                const WHY: &str = "description argument given to redis.register_function must be a string";
                given.description = Some(text(args, value).ok_or(WHY)?);
            }
            b"callback" if is_function(value) => given.callback = Some(value),
            b"callback" => {
                return Err("callback argument given to redis.register_function must be a function");
            }
            b"flags" => {
                let Value::Table(list) = value else {
                    return Err(
                        "flags argument to redis.register_function must be a table representing function flags",
                    );
                };
                for at in 1..=args.heap.len(list) {
                    let flag = text(args, args.heap.get(list, Value::Number(at as f64)));
                    let flag = flag.and_then(|flag| ScriptFlags::named(&flag)).ok_or("unknown flag given")?;
                    given.flags = given.flags.and(flag);
                }
            }
            _ => return Err("unknown argument given to redis.register_function"),
        }
    }

    if given.name.is_none() {
        return Err("redis.register_function must get a function name argument");
    }
    if given.callback.is_none() {
        return Err("redis.register_function must get a callback argument");
    }
    Ok(given)
}
