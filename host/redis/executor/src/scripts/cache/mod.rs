//! The script cache: texts by SHA-1, and an interpreter that holds the compiled code of some of them.
//!
//! 1. Scripts of `EVAL` and of `SCRIPT LOAD` have separate limits, so neither kind displaces the other.
//! 2. The least recently used script of `EVAL` is evicted. A loaded script is evicted only on a gateway,
//!    which can fetch it again; a standalone server refuses further ones.
//! 3. A script is not evicted while something else holds its text, as a deferred unit does.
//! 4. Compiled code can be dropped at any time. The next call compiles the text again.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_lua::{Kept, Lua, Value};
use nokv_redis_data::unit::Code;
use nokv_redis_data::within_budget;

use super::flags::{self, ScriptFlags};
use super::libraries::Libraries;
use super::run::Source;
use super::sha1::{self, Name};
use super::{SCRIPT_BYTES_MAX, STORED_BYTES_MAX, api};
use crate::fail::{Answer, Fail};

/// The most `EVAL` scripts that stay cached, as in Redis 7.4 and Valkey 8.
const EVAL_SCRIPTS_MAX: usize = 500;
/// A worker or region leader gets this fraction of the server's limit, because a process has many of them.
const DETACHED_SHARE: usize = 32;
/// Approximate memory overhead per cached script.
const SCRIPT_OVERHEAD: usize = 384;
/// One eviction gives up after this many scripts that are in use.
const SKIPS_MAX: usize = 8;
/// The least garbage for which a compilation starts a collection.
const GARBAGE_BYTES_MIN: usize = 1 << 20;

/// How a script entered the cache. It indexes [`Contents::pools`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Eval,
    Load,
}

#[derive(Debug)]
struct Script {
    text: Arc<[u8]>,
    flags: ScriptFlags,
    /// Its compiled code in the present interpreter.
    function: Option<Kept>,
    origin: Origin,
    /// Its key in [`Pool::order`]. A call only sets `used_at`, and eviction catches up with that.
    queued_at: u64,
    used_at: u64,
}

/// The scripts of one origin.
#[derive(Debug, Default)]
struct Pool {
    order: BTreeMap<u64, Name>,
    bytes: usize,
}

/// The cached scripts and their interpreter: all that `SCRIPT FLUSH` discards.
#[derive(Debug, Default)]
struct Contents {
    /// The interpreter. `None` before the first script, and while one runs.
    lua: Option<Box<Lua>>,
    /// The heap size above which a compilation collects garbage first.
    collect_at: usize,
    scripts: BTreeMap<Name, Script>,
    /// The SHA-1 of each text, so that `EVAL` need not hash its script on every call.
    names: BTreeMap<Arc<[u8]>, Name>,
    pools: [Pool; 2],
    /// A logical clock for the LRU order, which advances with each use of a script.
    clock: u64,
}

impl Contents {
    fn name_of(&self, body: &[u8]) -> Name {
        self.names.get(body).copied().unwrap_or_else(|| sha1::name_of(body))
    }

    fn touch(&mut self, name: &Name) -> Option<&mut Script> {
        let script = self.scripts.get_mut(name)?;
        self.clock += 1;
        script.used_at = self.clock;
        Some(script)
    }

    fn insert(
        &mut self,
        name: Name,
        text: Arc<[u8]>,
        (function, flags): (Kept, ScriptFlags),
        origin: Origin,
    ) {
        self.clock += 1;
        let pool = &mut self.pools[origin as usize];
        let now = self.clock;
        pool.order.insert(now, name);
        pool.bytes += text.len() + SCRIPT_OVERHEAD;
        self.names.insert(text.clone(), name);
        let script = Script { text, flags, function: Some(function), origin, queued_at: now, used_at: now };
        self.scripts.insert(name, script);
    }

    fn remove(&mut self, name: &Name) {
        let Some(script) = self.scripts.remove(name) else { return };
        let pool = &mut self.pools[script.origin as usize];
        pool.order.remove(&script.queued_at);
        pool.bytes -= script.text.len() + SCRIPT_OVERHEAD;
        self.names.remove(&script.text);
        if let (Some(lua), Some(function)) = (&mut self.lua, script.function) {
            lua.heap.release(function);
        }
    }

    /// Evicts scripts of `origin` until the rest are within the limits. Returns how many.
    fn evict(&mut self, origin: Origin, scripts_max: usize, bytes_max: usize) -> u64 {
        let mut evicted = 0;
        let mut skips = 0;
        while let pool = &mut self.pools[origin as usize]
            && (pool.order.len() > scripts_max || pool.bytes > bytes_max)
            && skips < SKIPS_MAX
            && let Some((_, name)) = pool.order.pop_first()
            && let Some(script) = self.scripts.get_mut(&name)
        {
            // `scripts` and `names` hold one reference each.
            if Arc::strong_count(&script.text) > 2 {
                self.clock += 1;
                script.used_at = self.clock;
                skips += 1;
            }

            // A script that was used since it was queued goes to the back of the queue instead.
            if script.used_at == script.queued_at {
                self.remove(&name);
                evicted += 1;
            } else {
                script.queued_at = script.used_at;
                pool.order.insert(script.queued_at, name);
            }
        }
        evicted
    }

    /// Compiles a script. An interpreter that stays near `heap_bytes_max` after a collection is replaced
    /// first.
    fn compile(&mut self, body: &[u8], heap_bytes_max: usize) -> Answer<(Kept, ScriptFlags)> {
        let (flags, source) = flags::of_script(body)?;
        if self.heap_bytes() > self.collect_at {
            let live = self.collect();
            self.collect_at = (2 * live + GARBAGE_BYTES_MIN).min(heap_bytes_max);
            if live > heap_bytes_max / 4 * 3 {
                self.lua = None;
            }
        }
        let lua = self.lua.get_or_insert_with(|| {
            for script in self.scripts.values_mut() {
                script.function = None;
            }
            Box::new(api::for_scripts(SCRIPT_BYTES_MAX))
        });
        let function = lua.load(source, "user_script").map_err(|error| {
            let message = String::from_utf8_lossy(&error.message).into_owned();
            let line = error.line;
            Fail::text(format!("ERR Error compiling script (new function): user_script:{line}: {message}"))
        })?;
        Ok((lua.heap.keep(function), flags))
    }

    fn text_bytes(&self) -> usize {
        self.pools.iter().map(|pool| pool.bytes).sum()
    }

    fn heap_bytes(&self) -> usize {
        self.lua.as_ref().map_or(0, |lua| lua.heap.bytes_used())
    }

    /// Collects garbage, and returns the size of the heap.
    fn collect(&mut self) -> usize {
        if let Some(lua) = &mut self.lua {
            lua.collect_now();
        }
        self.heap_bytes()
    }
}

/// Changes to the cache that a rollback undoes.
#[derive(Debug, Default)]
struct Staged {
    loaded: Vec<Arc<[u8]>>,
    flushed: Option<Contents>,
}

/// The scripts of `EVAL` and `SCRIPT LOAD`, and their interpreter.
#[derive(Debug)]
pub struct ScriptCache {
    contents: Contents,
    /// The scripts that the running attempt of a cluster transaction has loaded, and those that it has
    /// flushed.
    staged: Staged,
    /// The limit for the texts of `SCRIPT LOAD`. Compiled code gets another half of it, and the texts of
    /// `EVAL` a quarter.
    pub(super) bytes_max: usize,
    /// The interpreter's heap size when the script started. This is cached code, and is not charged to the
    /// script.
    pub(super) bytes_before: usize,
    /// `evicted_scripts` of `INFO`.
    pub evicted: u64,
}

impl Default for ScriptCache {
    fn default() -> Self {
        let bytes_max = within_budget(STORED_BYTES_MAX);
        Self {
            contents: Contents::default(),
            staged: Default::default(),
            bytes_max,
            bytes_before: 0,
            evicted: 0,
        }
    }
}

fn parse_name(name: &[u8]) -> Option<Name> {
    let mut name: Name = name.try_into().ok()?;
    name.make_ascii_lowercase();
    Some(name)
}

impl ScriptCache {
    /// Caches the script of an `EVAL`, and returns its SHA-1.
    pub(super) fn load_for_eval(&mut self, body: &[u8]) -> Answer<Name> {
        if let Some(name) = self.contents.names.get(body) {
            return Ok(*name);
        }
        let name = sha1::name_of(body);
        let compiled = self.contents.compile(body, self.bytes_max / 2)?;
        let room = (self.bytes_max / 4).saturating_sub(body.len() + SCRIPT_OVERHEAD);
        // Two texts can have the same SHA-1. The first one stays.
        if !self.contents.scripts.contains_key(&name) {
            self.evicted += self.contents.evict(Origin::Eval, EVAL_SCRIPTS_MAX - 1, room);
            self.contents.insert(name, body.into(), compiled, Origin::Eval);
        }
        Ok(name)
    }

    /// Compiles a script and keeps it until a flush. Returns its SHA-1.
    ///
    /// # Errors
    /// The shebang is invalid, the script does not compile, or the loaded scripts have reached their limit.
    pub fn load(&mut self, body: &[u8]) -> Answer<Name> {
        let name = self.contents.name_of(body);
        if self.contents.scripts.get(&name).is_some_and(|script| script.origin == Origin::Load) {
            return self.function(&name).map(|_| name);
        }
        if self.contents.pools[Origin::Load as usize].bytes + body.len() > self.bytes_max {
            return Err(Fail::text(format!(
                "OOM loaded scripts would exceed their limit of {} bytes. Use SCRIPT FLUSH, or EVAL for generated scripts.",
                self.bytes_max
            )));
        }
        self.add_loaded(name, body).map(|_| name)
    }

    fn add_loaded(&mut self, name: Name, body: &[u8]) -> Answer<Arc<[u8]>> {
        let compiled = self.contents.compile(body, self.bytes_max / 2)?;
        self.contents.remove(&name);
        let text: Arc<[u8]> = body.into();
        self.contents.insert(name, text.clone(), compiled, Origin::Load);
        Ok(text)
    }

    /// On a gateway: caches a script that the cluster stores. Returns its text, as [`ScriptCache::pin`] does.
    pub fn load_stored(&mut self, body: &[u8]) -> Answer<Arc<[u8]>> {
        let name = self.contents.name_of(body);
        if let Some(text) = self.pin(&name) {
            return Ok(text);
        }
        let text = self.add_loaded(name, body)?;
        self.evicted += self.contents.evict(Origin::Load, usize::MAX, self.bytes_max);
        Ok(text)
    }

    /// The text of a script. The script is not evicted while the caller holds it.
    pub fn pin(&mut self, name: &Name) -> Option<Arc<[u8]>> {
        self.contents.touch(name).map(|script| script.text.clone())
    }

    /// On a worker or leader: compiles the code that the next units call, unless it is cached.
    pub(crate) fn install(&mut self, code: &[Code], libraries: &mut Libraries) -> Answer<()> {
        let scripts = || code.iter().filter_map(|code| Some((code.sha1?, &code.text)));
        if scripts().any(|(name, _)| !self.contents.scripts.contains_key(&name)) {
            self.trim();
            for (name, text) in scripts() {
                if !self.contents.scripts.contains_key(&name) {
                    self.add_loaded(self.contents.name_of(text), text)?;
                }
            }
        }
        let texts: Vec<_> =
            code.iter().filter(|code| code.sha1.is_none()).map(|code| code.text.clone()).collect();
        libraries.install(&texts, self.detached_bytes_max())
    }

    pub(crate) const fn detached_bytes_max(&self) -> usize {
        self.bytes_max / DETACHED_SHARE
    }

    /// On a worker or leader, between batches: shrinks the cache to its limit.
    pub(crate) fn trim(&mut self) {
        let texts = self.contents.text_bytes();
        let bytes_max = self.detached_bytes_max();
        let bytes = texts + self.contents.heap_bytes();
        // A collection does not shrink the arenas of a heap that has grown far beyond the limit.
        if bytes > bytes_max && (bytes > 2 * bytes_max || texts + self.contents.collect() > bytes_max / 4 * 3)
        {
            self.flush();
        }
    }

    /// The code and the flags of the script that a command runs; `None` if it is unknown or does not compile.
    /// `EVAL` adds its script to the cache.
    pub fn code_of(
        &mut self,
        command: &str,
        script: &[u8],
        libraries: &Libraries,
    ) -> Option<(Code, ScriptFlags)> {
        let name = match Source::of(command) {
            Source::Function => {
                let (text, flags) = libraries.text_of(script)?;
                return Some((Code { sha1: None, text }, flags));
            }
            Source::Text => self.load_for_eval(script).ok()?,
            Source::Sha1 => parse_name(script)?,
        };
        let script = self.contents.touch(&name)?;
        Some((Code { sha1: Some(name), text: script.text.clone() }, script.flags))
    }

    /// Finds a cached script by SHA-1. The value is nil if its compiled code has been dropped.
    pub fn find(&self, name: &[u8]) -> Option<(Value, ScriptFlags)> {
        let script = self.contents.scripts.get(&parse_name(name)?)?;
        let compiled = self.contents.lua.as_ref().zip(script.function.as_ref());
        Some((compiled.map_or(Value::Nil, |(lua, function)| lua.heap.kept(function)), script.flags))
    }

    /// Finds a script to run it, and compiles it if necessary.
    pub(super) fn function(&mut self, name: &[u8]) -> Answer<Option<(Value, ScriptFlags)>> {
        let Contents { lua, scripts, clock, .. } = &mut self.contents;
        let Some(name) = parse_name(name) else { return Ok(None) };
        let Some(script) = scripts.get_mut(&name) else { return Ok(None) };
        *clock += 1;
        script.used_at = *clock;
        if let (Some(lua), Some(function)) = (lua, &script.function) {
            return Ok(Some((lua.heap.kept(function), script.flags)));
        }
        let text = script.text.clone();
        let (function, _) = self.contents.compile(&text, self.bytes_max / 2)?;
        self.contents.scripts.entry(name).and_modify(|script| script.function = Some(function));
        Ok(self.find(&name))
    }

    /// Takes the interpreter to run a script.
    pub(super) const fn take(&mut self) -> Option<Box<Lua>> {
        self.contents.lua.take()
    }

    /// Takes the interpreter back, unless a compilation has replaced it while its script was paused.
    pub(super) fn put_back(&mut self, lua: Box<Lua>) {
        self.contents.lua.get_or_insert(lua);
    }

    /// Forgets all scripts.
    pub fn flush(&mut self) {
        self.contents = Contents::default();
    }

    /// Loads a script tentatively; [`ScriptCache::unstage`] rolls the load back.
    pub fn stage_load(&mut self, body: &[u8]) -> Answer<Name> {
        let name = self.contents.name_of(body);
        if self.contents.touch(&name).is_none() {
            let text = self.add_loaded(name, body)?;
            if self.staged.flushed.is_none() {
                self.staged.loaded.push(text);
            }
        }
        Ok(name)
    }

    /// Empties the cache tentatively; [`ScriptCache::unstage`] restores it.
    pub fn stage_flush(&mut self) {
        self.staged.flushed.get_or_insert(std::mem::take(&mut self.contents));
    }

    /// Rolls back an attempt's staged loads and flush.
    pub fn unstage(&mut self) {
        let Staged { loaded, flushed } = std::mem::take(&mut self.staged);
        if let Some(contents) = flushed {
            self.contents = contents;
        }
        for text in loaded {
            self.contents.remove(&self.contents.name_of(&text));
        }
    }

    /// Returns the number of cached scripts, their size, and the interpreter's heap size after a garbage
    /// collection.
    pub fn usage(&mut self) -> (usize, usize, usize) {
        (self.contents.scripts.len(), self.contents.text_bytes(), self.contents.collect())
    }
}

#[cfg(test)]
mod tests;
