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
//! 2. A script may run more than once, so nothing of it shows before its commit: see the module `executor`.
//! 3. Interpreters are kept between scripts; no script can change what the next one finds.

use std::collections::BTreeMap;
use std::rc::Rc;

use std::sync::Arc;

use nokv_lua::{Kept, Lua, Value};
use nokv_redis_data::unit::Code;

use crate::commands::Command;
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply};
use crate::server::client::{Client, ClientRef};
use crate::server::state::State;

pub mod api;
pub mod bridge;
pub mod convert;
pub mod flags;
pub mod libraries;
pub mod run;
pub mod sha1;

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
/// The same for a worker or leader, of which a process has many.
const DETACHED_CACHE_BYTES_MAX: usize = 8 << 20;
/// What a script takes beside its text, about.
const SCRIPT_OVERHEAD: usize = 512;

/// A script that was sent once.
#[derive(Debug)]
struct Script {
    function: Kept,
    flags: ScriptFlags,
    /// Its source, for workers and leaders.
    text: Arc<[u8]>,
}

/// The cache with its interpreter, while a transaction that has flushed it has not committed.
#[derive(Debug)]
struct Flushed {
    lua: Option<Box<Lua>>,
    cache: BTreeMap<sha1::Name, Script>,
    hidden: BTreeMap<sha1::Name, Script>,
    cache_bytes: usize,
}

/// What the server knows of scripts.
#[derive(Debug, Default)]
pub struct Scripts {
    /// The interpreter of EVAL; there is none before the first script, nor while one runs.
    lua: Option<Box<Lua>>,
    cache: BTreeMap<sha1::Name, Script>,
    /// On a cluster: scripts that are compiled, but whose `SCRIPT LOAD` may not have committed.
    hidden: BTreeMap<sha1::Name, Script>,
    /// What the running attempt of a cluster transaction has loaded, and what it has flushed.
    staged: (Vec<sha1::Name>, Option<Flushed>),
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
    /// This server takes no writes now, so only its connection thread can answer a script that tries.
    pub(crate) denies_writes: bool,
    /// It belongs to a worker or leader, where it is only a cache of the server's scripts.
    is_detached: bool,
    /// Who runs the server commands of scripts.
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
        if let Some(script) = self.hidden.remove(&name) {
            self.cache.insert(name, script);
            return Ok(name);
        }
        let (flags, source) = flags::of_script(body)?;
        if self.cache_bytes > CACHE_BYTES_MAX && !self.is_detached {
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
        self.cache_bytes += body.len() + SCRIPT_OVERHEAD + compiled;
        self.cache.insert(name, Script { function, flags, text: body.into() });
        Ok(name)
    }

    /// For a worker or leader. See [`Libraries::with_slices_max`].
    pub(crate) fn detached(slices_max: Option<u32>) -> Self {
        Self { is_detached: true, libraries: Libraries::with_slices_max(slices_max), ..Self::default() }
    }

    /// On a worker or leader: compiles the code that the next units call, unless it is cached.
    pub(crate) fn install(&mut self, code: &[Code]) -> Answer<()> {
        if self.cache_bytes > DETACHED_CACHE_BYTES_MAX {
            self.flush();
        }
        for script in code
            .iter()
            .filter(|code| code.sha1.is_some_and(|name| !self.cache.contains_key(&name)))
            .collect::<Vec<_>>()
        {
            self.load(&script.text)?;
        }
        let libraries: Vec<_> =
            code.iter().filter(|code| code.sha1.is_none()).map(|code| code.text.clone()).collect();
        self.libraries.install(&libraries, DETACHED_CACHE_BYTES_MAX)
    }

    /// The code and the flags of the script that a command runs; `None` if it is unknown or does not compile. `EVAL`
    /// adds its script to the cache.
    pub(crate) fn code_of(&mut self, command: &Command, script: &[u8]) -> Option<(Code, ScriptFlags)> {
        let name = match run::Source::of(command) {
            run::Source::Function => {
                let (text, flags) = self.libraries.text_of(script)?;
                return Some((Code { sha1: None, text }, flags));
            }
            run::Source::Text => self.load(script).ok()?,
            run::Source::Sha1 => script.to_ascii_lowercase().try_into().ok()?,
        };
        let script = self.cache.get(&name)?;
        Some((Code { sha1: Some(name), text: script.text.clone() }, script.flags))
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
        self.hidden.clear();
        self.cache_bytes = 0;
        self.lua = None;
    }

    /// Loads a script until [`Scripts::unstage`].
    pub(crate) fn stage_load(&mut self, body: &[u8]) -> Answer<sha1::Name> {
        let is_new = !self.cache.contains_key(&sha1::name_of(body));
        let name = self.load(body)?;
        self.staged.0.extend((is_new && self.staged.1.is_none()).then_some(name));
        Ok(name)
    }

    /// Empties the cache until [`Scripts::unstage`].
    pub(crate) fn stage_flush(&mut self) {
        use std::mem::take;
        let (cache, hidden) = (take(&mut self.cache), take(&mut self.hidden));
        let flushed =
            Flushed { lua: self.lua.take(), cache, hidden, cache_bytes: take(&mut self.cache_bytes) };
        self.staged.1.get_or_insert(flushed);
    }

    /// Takes back what an attempt has loaded and flushed.
    pub(crate) fn unstage(&mut self) {
        let (loaded, flushed) = std::mem::take(&mut self.staged);
        if let Some(Flushed { lua, cache, hidden, cache_bytes }) = flushed {
            (self.cache, self.hidden, self.lua, self.cache_bytes) = (cache, hidden, lua, cache_bytes);
        }
        self.hidden.extend(loaded.iter().filter_map(|name| self.cache.remove_entry(name)));
    }

    /// Does this client run the commands of scripts?
    pub fn is_client(&self, client: &ClientRef) -> bool {
        self.client.as_ref().is_some_and(|own| Rc::ptr_eq(own, client))
    }

    /// Scripts, their bytes, and those of the interpreter.
    pub fn usage(&mut self) -> (usize, usize, usize) {
        let bytes: usize = self.cache.values().map(|script| script.text.len() + SCRIPT_OVERHEAD).sum();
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

impl State {
    /// The client in whose name a script runs server commands: the caller, but without its connection.
    pub(crate) fn script_client(&mut self, caller: &ClientRef, db: u8, protocol: Protocol) -> ClientRef {
        let common = &self.common;
        let make = || ClientRef::new(Client::new(0, "lua".to_owned(), String::new(), common.clone()).into());
        let client = self.scripts.client.get_or_insert_with(make).clone();
        {
            let (caller, mut client) = (caller.borrow(), client.borrow_mut());
            client.user.clone_from(&caller.user);
            client.name.clone_from(&caller.name);
            (client.db, client.protocol, client.is_master) = (db, protocol, caller.is_master);
            client.out.clear();
        }
        client
    }
}

#[cfg(test)]
mod tests;
