//! The server's scripts and functions. [`nokv_redis_executor::scripts`] runs them, and its modules are
//! re-exported.

use std::rc::Rc;

use nokv_lua::Value;
use nokv_redis_executor::scripts::{self as executor, ScriptCache};
pub use nokv_redis_executor::scripts::{api, flags, libraries, run, sha1};

use self::flags::ScriptFlags;
use self::libraries::Libraries;
use self::run::Run;
use crate::fail::Answer;
use crate::resp::reply::{Protocol, Reply};
use crate::server::clients::client::{Client, ClientRef};
use crate::server::state::State;

/// The script cache, the function libraries and the state of the running script.
#[derive(Debug, Default)]
pub struct Scripts {
    pub cache: ScriptCache,
    /// Functions.
    pub libraries: Libraries,
    /// The script that is paused on the connection thread.
    pub paused: Option<Run>,
    /// If the paused script is inside `EXEC`: the replies of the preceding commands.
    pub replies: Option<Vec<Reply>>,
    /// Set by `DEBUG`: scripts may run `NO_SCRIPT` commands.
    pub may_run_all: bool,
    /// The pseudo-client that runs server commands for scripts.
    client: Option<ClientRef>,
}

impl Scripts {
    /// The parts that the executor uses.
    pub(crate) const fn lend(&mut self) -> executor::Scripts<'_> {
        let Self { cache, libraries, may_run_all, .. } = self;
        executor::Scripts { cache, libraries, may_run_all: *may_run_all }
    }

    /// Compiles and caches a script, and returns its SHA-1.
    ///
    /// # Errors
    /// The shebang is invalid, the script does not compile, or the loaded scripts have reached their memory
    /// limit.
    pub fn load(&mut self, body: &[u8]) -> Answer<sha1::Name> {
        self.cache.load(body)
    }

    /// Finds a cached script by SHA-1. If a full cache has dropped its compiled code, the value is nil until
    /// [`Scripts::load`] compiles it again.
    pub fn find(&self, name: &[u8]) -> Option<(Value, ScriptFlags)> {
        self.cache.find(name)
    }

    /// Forgets all scripts.
    pub fn flush(&mut self) {
        self.cache.flush();
    }

    /// See [`ScriptCache::stage_flush`].
    pub(crate) fn stage_flush(&mut self) {
        self.cache.stage_flush();
    }

    /// See [`ScriptCache::usage`].
    pub fn usage(&mut self) -> (usize, usize, usize) {
        self.cache.usage()
    }

    /// Returns whether this is the scripts' pseudo-client.
    pub(crate) fn is_client(&self, client: &ClientRef) -> bool {
        self.client.as_ref().is_some_and(|own| Rc::ptr_eq(own, client))
    }

    /// The declared flags of the script that `command` would run, if it is known.
    pub(crate) fn said_by(&self, command: &str, script: &[u8]) -> Option<ScriptFlags> {
        match command {
            "evalsha" | "evalsha_ro" => self.find(script).map(|(_, flags)| flags),
            "eval" | "eval_ro" => flags::of_script(script).ok().map(|(flags, _)| flags),
            "fcall" | "fcall_ro" => self.libraries.flags_of(script),
            _ => None,
        }
    }

    /// Aborts the paused script, if any.
    pub(crate) fn abandon(&mut self) {
        self.replies = None;
        if let Some(mut run) = self.paused.take() {
            run.lua.end();
            self.lend().put_back(run);
        }
    }
}

impl State {
    /// The client in whose name a script runs server commands: the caller, but without its connection.
    pub(crate) fn script_client(&mut self, caller: &ClientRef, db: u8, protocol: Protocol) -> ClientRef {
        let common = &self.clients.common;
        let make = || ClientRef::new(Client::new(0, "lua".to_owned(), String::new(), common.clone()).into());
        let client = self.scripts.client.get_or_insert_with(make).clone();
        {
            let caller = caller.borrow();
            let mut client = client.borrow_mut();
            client.user.clone_from(&caller.user);
            client.profile.name.clone_from(&caller.profile.name);
            client.db = db;
            client.protocol = protocol;
            client.replication.is_master = caller.replication.is_master;
            client.output.buffer.clear();
        }
        client
    }
}

#[cfg(test)]
mod tests;
