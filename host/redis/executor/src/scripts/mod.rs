//! Lua scripting: the `EVAL` family and function libraries.
//!
//! ```text
//! run         runs a script in slices
//!   bridge      runs the commands that a script calls
//!   convert     converts between replies and Lua values
//! cache       cached scripts and their eviction
//! libraries   stored function libraries
//! api         the `redis` table
//! ```
//! 1. A script is part of its command's transaction. Its writes are kept if it raises an error, but discarded
//!    after a storage error or an exceeded request limit.
//! 2. A script may run more than once, so no effect is visible before its commit: see the module `executor`.
//! 3. Interpreters are reused, and no script can change the environment of the next.

use nokv_lua::Value;

use crate::resp::reply::Reply;

pub mod api;
pub mod bridge;
mod cache;
pub mod convert;
pub mod flags;
pub mod libraries;
pub mod run;
pub mod sha1;

pub use cache::ScriptCache;
use flags::ScriptFlags;
use libraries::Libraries;
use run::Run;

/// Bytes that an interpreter may hold while it loads code. A running script has the budget of its request
/// instead.
const SCRIPT_BYTES_MAX: usize = crate::budget::REQUEST_BYTES;
/// A garbage collection runs after a script that has grown the interpreter's heap by this much.
const GARBAGE_BYTES_MAX: usize = 16 << 20;
/// The limit for the texts of loaded scripts, and for function libraries. A memory budget lowers it. It stays
/// well below the interpreter's heap limit, near which garbage collection would run constantly.
const STORED_BYTES_MAX: usize = SCRIPT_BYTES_MAX / 3 * 2;

/// The scripts and functions that a unit can call.
pub struct Scripts<'s> {
    pub cache: &'s mut ScriptCache,
    pub libraries: &'s mut Libraries,
    /// Set by `DEBUG`: scripts may run `NO_SCRIPT` commands.
    pub may_run_all: bool,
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

impl Scripts<'_> {
    /// Takes back the interpreter of a finished script.
    pub fn put_back(self, mut run: Run) {
        if run.lua.heap.bytes_used()
            > self.cache.bytes_before + GARBAGE_BYTES_MAX.min(self.cache.bytes_max / 2)
        {
            run.lua.collect_now();
        }
        run.lua.heap.set_limit(SCRIPT_BYTES_MAX);
        if run.is_function {
            self.libraries.put_back(run.lua);
        } else {
            self.cache.put_back(run.lua);
        }
    }
}
