//! Scripts in Lua: EVAL and its relatives, and libraries of functions.
//!
//! ```text
//! commands/scripts.rs, functions.rs     arguments in, a reply out
//!   run         runs a script, in parts if it takes long
//!     bridge      its way back to the commands
//!     convert     replies into its values, its result into a reply
//!   libraries   functions: they are stored
//!   api         what it finds under `redis`
//! ```
//! 1. A script is part of the transaction of the command that runs it. What it did stays when it ends with an error, but for
//!    an error of the store or a limit of the request: then nothing of it was ever there.
//! 2. One script runs at a time. While it takes long nothing else touches the keys.
//! 3. Interpreters are kept between scripts; no script can change what the next one finds.

use std::collections::BTreeMap;
use std::rc::Rc;

use nokv_lua::{Heap, Kept, Lua, Value};

use crate::budget::ITEM_BYTES;
use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply};
use crate::server::client::{Client, ClientRef};

pub mod api;
pub mod bridge;
pub mod convert;
pub mod flags;
pub mod libraries;
pub mod run;
pub mod sha1;

use bridge::Context;
use flags::ScriptFlags;
use libraries::Libraries;
use run::Run;

/// Bytes that an interpreter may hold while it loads code. A running script has the budget of its request instead.
const SCRIPT_BYTES_MAX: usize = crate::budget::REQUEST_BYTES;
/// A script that leaves this much more in its interpreter is followed by a garbage collection.
const GARBAGE_BYTES_MAX: usize = 16 << 20;
/// Scripts that are kept: one that is sent anew each time must not fill the memory. Their text and their compiled code count. The
/// code is in the interpreter's heap, which collects garbage all the time when it is near its limit.
const CACHE_BYTES_MAX: usize = SCRIPT_BYTES_MAX / 3 * 2;
/// What a script takes beside its text, about.
const SCRIPT_OVERHEAD: usize = 512;

/// A script that was sent once.
#[derive(Debug)]
struct Script {
    function: Kept,
    flags: ScriptFlags,
    bytes: usize,
}

/// What the server knows of scripts.
#[derive(Debug, Default)]
pub struct Scripts {
    /// The interpreter of EVAL; there is none before the first script, nor while one runs.
    lua: Option<Box<Lua>>,
    cache: BTreeMap<sha1::Name, Script>,
    /// What counts towards [`CACHE_BYTES_MAX`].
    cache_bytes: usize,
    /// Functions.
    pub libraries: Libraries,
    /// The script that takes long.
    pub paused: Option<Run>,
    /// EXEC runs it: replies of the commands before it.
    pub replies: Option<Vec<Reply>>,
    /// DEBUG: scripts may run commands that are not for them.
    pub may_run_all: bool,
    /// There is more data than there may be: a script that says nothing of itself must not add to it.
    pub lacks_room: bool,
    /// Who runs the commands of scripts.
    client: Option<ClientRef>,
    /// What the interpreter of the running script held before that started: cached code, which is not the script's to pay for.
    bytes_before: usize,
}

/// What the commands that run scripts have in common.
pub struct Request<'r> {
    /// The function.
    pub function: Value,
    /// What it says of itself.
    pub flags: ScriptFlags,
    /// Its SHA-1, or its name.
    pub name: String,
    /// It was called by FCALL.
    pub is_function: bool,
    /// It was called by a command that only reads.
    pub is_read_only: bool,
    /// `KEYS` and `ARGV`.
    pub lists: [&'r [&'r [u8]]; 2],
}

impl Scripts {
    fn lua(&mut self) -> &mut Lua {
        self.lua.get_or_insert_with(|| Box::new(api::for_scripts(SCRIPT_BYTES_MAX)))
    }

    /// Keeps a script; gives its name.
    ///
    /// # Errors
    /// It is no script.
    pub fn load(&mut self, body: &[u8]) -> Answer<sha1::Name> {
        let name = sha1::name_of(body);
        if self.cache.contains_key(&name) {
            return Ok(name);
        }
        let (flags, source) = flags::of_script(body)?;
        if self.cache_bytes > CACHE_BYTES_MAX {
            self.flush();
        }
        let lua = self.lua();
        let heap_before = lua.heap.bytes_used();
        let function = lua.load(source, "user_script").map_err(|error| {
            let message = String::from_utf8_lossy(&error.message).into_owned();
            let line = error.line;
            Fail::text(format!("ERR Error compiling script (new function): user_script:{line}: {message}"))
        })?;
        let function = lua.heap.keep(function);
        let compiled = lua.heap.bytes_used().saturating_sub(heap_before);
        let bytes = body.len() + SCRIPT_OVERHEAD;
        self.cache_bytes += bytes + compiled;
        self.cache.insert(name, Script { function, flags, bytes });
        Ok(name)
    }

    /// A script by its name.
    pub fn find(&self, name: &[u8]) -> Option<(Value, ScriptFlags)> {
        let name: sha1::Name = name.to_ascii_lowercase().try_into().ok()?;
        let script = self.cache.get(&name)?;
        Some((self.lua.as_ref()?.heap.kept(&script.function), script.flags))
    }

    /// Forgets all scripts.
    pub fn flush(&mut self) {
        self.cache.clear();
        self.cache_bytes = 0;
        self.lua = None;
    }

    /// Does this client run the commands of scripts?
    pub fn is_client(&self, client: &ClientRef) -> bool {
        self.client.as_ref().is_some_and(|own| Rc::ptr_eq(own, client))
    }

    /// Scripts, their bytes, and those of the interpreter.
    pub fn usage(&mut self) -> (usize, usize, usize) {
        let bytes: usize = self.cache.values().map(|script| script.bytes).sum();
        let lua = self.lua.as_mut().map_or(0, |lua| {
            lua.collect_now();
            lua.heap.bytes_used()
        });
        (self.cache.len(), bytes, lua)
    }

    /// What a script says of itself, if a command of this name runs one that is known.
    pub fn said_by(&self, command: &str, script: &[u8]) -> Option<ScriptFlags> {
        match command {
            "evalsha" | "evalsha_ro" => self.find(script).map(|(_, flags)| flags),
            "eval" | "eval_ro" => flags::of_script(script).ok().map(|(flags, _)| flags),
            "fcall" | "fcall_ro" => self.libraries.flags_of(script),
            _ => None,
        }
    }

    /// A script has ended.
    fn put_back(&mut self, mut run: Run) {
        if run.lua.heap.bytes_used() > self.bytes_before + GARBAGE_BYTES_MAX {
            run.lua.collect_now();
        }
        run.lua.heap.set_limit(SCRIPT_BYTES_MAX);
        if run.is_function {
            self.libraries.put_back(run.lua);
        } else {
            self.lua = Some(run.lua);
        }
    }

    /// The script that takes long does not go on.
    pub fn abandon(&mut self) {
        self.replies = None;
        if let Some(mut run) = self.paused.take() {
            run.lua.end();
            self.put_back(run);
        }
    }
}

impl Call<'_> {
    /// Runs a function with its lists.
    ///
    /// # Errors
    /// What the store met; the script may not run like this.
    pub fn begin_script(&mut self, request: Request<'_>) -> Answer<Reply> {
        let Request { function, flags, name, is_function, is_read_only, lists } = request;
        if is_read_only && !flags.are_unsaid() && !flags.is_read_only() {
            return Err(Fail::of("ERR Can not execute a script with write flag using *_ro command."));
        }
        let client = self.script_client();
        let scripts = &mut self.state.scripts;
        let lua = if is_function { scripts.libraries.take() } else { scripts.lua.take() };
        let Some(mut lua) = lua else { return Err(Fail::of("ERR another script is running")) };
        scripts.bytes_before = lua.heap.bytes_used();
        // EXEC has done this for all its commands.
        if !self.in_exec {
            self.keys.budget().allow(self.args.iter().map(|arg| arg.len() + ITEM_BYTES).sum());
        }
        let lists = lists.map(|items| {
            let list = lua.heap.table();
            for (at, item) in items.iter().enumerate() {
                let item = lua.heap.text(item);
                lua.heap.set(list, Value::Number(at as f64 + 1.0), item);
            }
            Value::Table(list)
        });
        if is_function {
            lua.start(function, &lists);
        } else {
            let globals = lua.globals();
            lua.heap.set_field(globals, "KEYS", lists[0]);
            lua.heap.set_field(globals, "ARGV", lists[1]);
            lua.start(function, &[]);
        }
        let is_read_only = is_read_only || (!flags.are_unsaid() && flags.is_read_only());
        let lacks_room = flags.are_unsaid() && self.state.scripts.lacks_room;
        let context =
            Context { client, is_read_only, lacks_room, has_read: false, has_written: false, failure: None };
        let started = std::time::Instant::now();
        self.run_script(Run { lua, context, name, is_function, started, is_killed: false })
    }

    /// Charges the values of the running script, and lets them grow by what is left of the request's budget.
    fn share_budget(&mut self, heap: &mut Heap) {
        let (before, budget) = (self.state.scripts.bytes_before, self.keys.budget());
        budget.set_script_values(0);
        heap.set_limit(before + budget.room());
        budget.set_script_values(heap.bytes_used().saturating_sub(before));
    }

    /// Who runs the commands of a script: as the caller, but without its connection.
    fn script_client(&mut self) -> ClientRef {
        let state = &mut *self.state;
        let common = &state.common;
        let make = || {
            let client = Client::new(0, "lua".to_owned(), String::new(), common.clone());
            ClientRef::new(client.into())
        };
        let client = state.scripts.client.get_or_insert_with(make).clone();
        {
            let (caller, mut client) = (self.client.borrow(), client.borrow_mut());
            client.user.clone_from(&caller.user);
            client.db = caller.db;
            client.is_master = caller.is_master;
            client.name.clone_from(&caller.name);
            client.protocol = Protocol::V2;
            client.out.clear();
        }
        client
    }
}

#[cfg(test)]
mod tests;
