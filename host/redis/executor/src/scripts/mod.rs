//! Lua scripting: the `EVAL` family and function libraries.
//!
//! ```text
//! run         runs a script in slices
//!   bridge      runs the commands that a script calls
//!   convert     converts between replies and Lua values
//! libraries   stored function libraries
//! api         the `redis` table
//! ```
//! 1. A script is part of its command's transaction. Its writes are kept if it raises an error, but discarded
//!    after a storage error or an exceeded request limit.
//! 2. A script may run more than once, so no effect is visible before its commit: see the module `executor`.
//! 3. Interpreters are reused, and no script can change the environment of the next.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_lua::{Kept, Lua, Value};
use nokv_redis_data::unit::Code;

use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;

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
/// A garbage collection runs after a script that has grown the interpreter's heap by this much.
const GARBAGE_BYTES_MAX: usize = 16 << 20;
/// The size limit of the script cache (source and compiled code), so that generated scripts cannot fill
/// memory. It stays well below the interpreter's heap limit, near which garbage collection would run
/// constantly.
const CACHE_BYTES_MAX: usize = SCRIPT_BYTES_MAX / 3 * 2;
/// The limit of the script cache on a worker or region leader. It is lower because a process has many of them.
const DETACHED_CACHE_BYTES_MAX: usize = 8 << 20;
/// Approximate memory overhead per cached script.
const SCRIPT_OVERHEAD: usize = 512;

/// A cached script.
#[derive(Debug)]
struct Script {
    function: Kept,
    flags: ScriptFlags,
    /// Its source, for workers and leaders.
    text: Arc<[u8]>,
}

/// The script cache and interpreter from before an uncommitted `SCRIPT FLUSH`, kept for rollback.
#[derive(Debug)]
struct Flushed {
    lua: Option<Box<Lua>>,
    cache: BTreeMap<sha1::Name, Script>,
    hidden: BTreeMap<sha1::Name, Script>,
    names: BTreeMap<Arc<[u8]>, sha1::Name>,
    cache_bytes: usize,
}

/// The compiled scripts of `EVAL`, and their interpreter.
#[derive(Debug, Default)]
pub struct ScriptCache {
    /// The interpreter of EVAL; there is none before the first script, nor while one runs.
    lua: Option<Box<Lua>>,
    cache: BTreeMap<sha1::Name, Script>,
    /// On a cluster: scripts that are compiled, but whose `SCRIPT LOAD` may not have committed.
    hidden: BTreeMap<sha1::Name, Script>,
    /// The SHA-1 of each source in `cache` and `hidden`, so that `EVAL` need not hash its script on every call.
    names: BTreeMap<Arc<[u8]>, sha1::Name>,
    /// The scripts that the running attempt of a cluster transaction has loaded, and those that it has flushed.
    staged: (Vec<sha1::Name>, Option<Flushed>),
    /// The bytes counted against [`CACHE_BYTES_MAX`].
    cache_bytes: usize,
    /// This instance belongs to a worker or region leader, where it is only a cache of the server's scripts.
    is_detached: bool,
    /// The interpreter's heap size when the script started. This is cached code, and is not charged to the
    /// script.
    bytes_before: usize,
}

/// The scripts and functions that a unit can call.
pub struct Scripts<'s> {
    pub cache: &'s mut ScriptCache,
    pub libraries: &'s mut Libraries,
    /// Set by `DEBUG`: scripts may run `NO_SCRIPT` commands.
    pub may_run_all: bool,
    /// `maxmemory` is exceeded: the first write of a script without a shebang must not add data.
    pub lacks_room: bool,
}

/// Where the connection thread keeps a paused script.
pub struct Paused<'p> {
    pub run: &'p mut Option<Run>,
    /// If the script is inside `EXEC`: the replies of the preceding commands.
    pub replies: &'p mut Option<Vec<Reply>>,
}

/// A script or function invocation.
pub struct Request<'r> {
    /// The function.
    pub function: Value,
    /// The declared flags.
    pub flags: ScriptFlags,
    /// The SHA-1 of the script, or the name of the function.
    pub name: String,
    /// It was called by FCALL.
    pub is_function: bool,
    /// The script was called by a read-only command, such as `EVAL_RO`.
    pub is_read_only: bool,
    /// `KEYS` and `ARGV`.
    pub lists: [&'r [&'r [u8]]; 2],
}

impl ScriptCache {
    fn lua(&mut self) -> &mut Lua {
        self.lua.get_or_insert_with(|| Box::new(api::for_scripts(SCRIPT_BYTES_MAX)))
    }

    fn name_of(&self, body: &[u8]) -> sha1::Name {
        self.names.get(body).copied().unwrap_or_else(|| sha1::name_of(body))
    }

    /// Compiles and caches a script, and returns its SHA-1.
    ///
    /// # Errors
    /// The shebang is invalid, or the script does not compile.
    pub fn load(&mut self, body: &[u8]) -> Answer<sha1::Name> {
        let name = self.name_of(body);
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
        let text: Arc<[u8]> = body.into();
        self.names.insert(text.clone(), name);
        self.cache.insert(name, Script { function, flags, text });
        Ok(name)
    }

    /// For a worker or leader.
    pub(crate) fn detached() -> Self {
        Self { is_detached: true, ..Self::default() }
    }

    /// On a worker or leader: compiles the code that the next units call, unless it is cached.
    pub(crate) fn install(&mut self, code: &[Code], libraries: &mut Libraries) -> Answer<()> {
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
        let texts: Vec<_> =
            code.iter().filter(|code| code.sha1.is_none()).map(|code| code.text.clone()).collect();
        libraries.install(&texts, DETACHED_CACHE_BYTES_MAX)
    }

    /// The code and the flags of the script that a command runs; `None` if it is unknown or does not compile. `EVAL`
    /// adds its script to the cache.
    pub fn code_of(
        &mut self,
        command: &str,
        script: &[u8],
        libraries: &Libraries,
    ) -> Option<(Code, ScriptFlags)> {
        let name = match run::Source::of(command) {
            run::Source::Function => {
                let (text, flags) = libraries.text_of(script)?;
                return Some((Code { sha1: None, text }, flags));
            }
            run::Source::Text => self.load(script).ok()?,
            run::Source::Sha1 => script.to_ascii_lowercase().try_into().ok()?,
        };
        let script = self.cache.get(&name)?;
        Some((Code { sha1: Some(name), text: script.text.clone() }, script.flags))
    }

    /// Finds a cached script by SHA-1.
    pub fn find(&self, name: &[u8]) -> Option<(Value, ScriptFlags)> {
        let mut name: sha1::Name = name.try_into().ok()?;
        name.make_ascii_lowercase();
        let script = self.cache.get(&name)?;
        Some((self.lua.as_ref()?.heap.kept(&script.function), script.flags))
    }

    /// Forgets all scripts.
    pub fn flush(&mut self) {
        self.cache.clear();
        self.hidden.clear();
        self.names.clear();
        self.cache_bytes = 0;
        self.lua = None;
    }

    /// Loads a script tentatively; [`ScriptCache::unstage`] rolls the load back.
    pub fn stage_load(&mut self, body: &[u8]) -> Answer<sha1::Name> {
        let is_new = !self.cache.contains_key(&self.name_of(body));
        let name = self.load(body)?;
        self.staged.0.extend((is_new && self.staged.1.is_none()).then_some(name));
        Ok(name)
    }

    /// Empties the cache tentatively; [`ScriptCache::unstage`] restores it.
    pub fn stage_flush(&mut self) {
        use std::mem::take;
        let (cache, hidden, names) = (take(&mut self.cache), take(&mut self.hidden), take(&mut self.names));
        let flushed =
            Flushed { lua: self.lua.take(), cache, hidden, names, cache_bytes: take(&mut self.cache_bytes) };
        self.staged.1.get_or_insert(flushed);
    }

    /// Rolls back an attempt's staged loads and flush.
    pub fn unstage(&mut self) {
        let (loaded, flushed) = std::mem::take(&mut self.staged);
        if let Some(Flushed { lua, cache, hidden, names, cache_bytes }) = flushed {
            self.names = names;
            (self.cache, self.hidden, self.lua, self.cache_bytes) = (cache, hidden, lua, cache_bytes);
        }
        self.hidden.extend(loaded.iter().filter_map(|name| self.cache.remove_entry(name)));
    }

    /// Returns the number of cached scripts, their size, and the interpreter's heap size after a garbage
    /// collection.
    pub fn usage(&mut self) -> (usize, usize, usize) {
        let bytes: usize = self.cache.values().map(|script| script.text.len() + SCRIPT_OVERHEAD).sum();
        let lua = self.lua.as_mut().map_or(0, |lua| {
            lua.collect_now();
            lua.heap.bytes_used()
        });
        (self.cache.len(), bytes, lua)
    }
}

impl Scripts<'_> {
    /// Takes back the interpreter of a finished script.
    pub fn put_back(self, mut run: Run) {
        if run.lua.heap.bytes_used() > self.cache.bytes_before + GARBAGE_BYTES_MAX {
            run.lua.collect_now();
        }
        run.lua.heap.set_limit(SCRIPT_BYTES_MAX);
        if run.is_function {
            self.libraries.put_back(run.lua);
        } else {
            self.cache.lua = Some(run.lua);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_charged_for_compiled_code() {
        let body = |number: usize| format!("local a = {number} {}return a", "a = a + 1 ".repeat(100));
        let mut scripts = ScriptCache::default();
        scripts.load(b"return 0").expect("a script");
        let (_, _, heap_before) = scripts.usage();
        for number in 0..100 {
            scripts.load(body(number).as_bytes()).expect("a script");
        }
        let (_, texts, heap) = scripts.usage();
        assert!(heap - heap_before > texts, "the code is larger than its text");
        assert!(scripts.cache_bytes >= heap - heap_before);

        scripts.cache_bytes = CACHE_BYTES_MAX + 1;
        scripts.load(body(100).as_bytes()).expect("a script");
        assert_eq!(scripts.usage().0, 1);
        assert_eq!(scripts.names.len(), 1);
    }

    #[test]
    fn remembered_digests_follow_a_flush_and_its_rollback() {
        let mut scripts = ScriptCache::default();
        let name = scripts.load(b"return 1").expect("a script");
        scripts.stage_flush();
        let staged = scripts.stage_load(b"return 2").expect("a script");
        assert_eq!(scripts.names.values().collect::<Vec<_>>(), [&staged]);
        scripts.unstage();
        assert_eq!(scripts.names.values().collect::<Vec<_>>(), [&name]);
        assert_eq!(scripts.load(b"return 1").expect("a script"), sha1::name_of(b"return 1"));
        assert!(scripts.find(&name.to_ascii_uppercase()).is_some());
        assert!(scripts.find(&staged).is_none());
    }
}
