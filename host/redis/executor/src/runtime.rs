//! What a worker or leader keeps between units: compiled scripts and parsed users. It is only a cache,
//! because every [`Caller`] brings its code and its ACL rules along.

use std::rc::Rc;

use nokv_redis_data::unit::{Caller, Rules};

use crate::executor::WOULD_BLOCK;
use crate::fail::Answer;
use crate::scripts::ScriptCache;
use crate::scripts::libraries::Libraries;
use crate::site::{ParseUser, Permissions};

const USERS_MAX: usize = 16;

/// The script and user caches of a worker or leader.
pub struct Runtime {
    pub cache: ScriptCache,
    pub libraries: Libraries,
    parse_user: ParseUser,
    users: Vec<(Rules, Rc<dyn Permissions>)>,
}

impl Runtime {
    /// With `slices_max`, loading a library fails after that many slices of steps, and reads no clock.
    pub fn new(slices_max: Option<u32>, parse_user: ParseUser) -> Self {
        let cache = ScriptCache::default();
        let libraries = Libraries::with_slices_max(slices_max);
        Self { cache, libraries, parse_user, users: Vec::new() }
    }

    /// Compiles the caller's code, and returns its user. [`WOULD_BLOCK`] if the code or the rules are not
    /// accepted here.
    pub fn prepare(&mut self, caller: &Caller) -> Answer<Option<Rc<dyn Permissions>>> {
        self.cache.install(&caller.code, &mut self.libraries).map_err(|_| WOULD_BLOCK)?;
        caller.user.as_ref().map(|rules| self.user(rules).ok_or(WOULD_BLOCK)).transpose()
    }

    /// Shrinks the caches to their limits. A worker calls it after a job, because it may then be idle for
    /// long.
    pub fn trim(&mut self) {
        self.cache.trim();
        if self.libraries.exceed(self.cache.detached_bytes_max()) {
            self.libraries.flush();
        }
    }

    fn user(&mut self, rules: &Rules) -> Option<Rc<dyn Permissions>> {
        if let Some((_, user)) = self.users.iter().find(|(known, _)| known == rules) {
            return Some(user.clone());
        }
        let user = (self.parse_user)(rules)?;
        if self.users.len() == USERS_MAX {
            self.users.remove(0);
        }
        self.users.push((rules.clone(), user.clone()));
        Some(user)
    }
}
