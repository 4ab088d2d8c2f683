//! What a worker or leader keeps between units: compiled scripts and parsed users. It is only a cache, because every
//! [`Caller`] brings its code and its ACL rules along.

use std::rc::Rc;

use nokv_redis_data::unit::{Args, Caller};

use crate::acl::User;
use crate::scripts::Scripts;

const USERS_MAX: usize = 16;

/// The script and user caches of a worker or leader.
pub struct Runtime {
    pub(crate) scripts: Scripts,
    users: Vec<(Args, Rc<User>)>,
}

impl Runtime {
    /// With `slices_max`, loading a library fails after that many slices of steps, and reads no clock.
    pub(crate) fn new(slices_max: Option<u32>) -> Self {
        Self { scripts: Scripts::detached(slices_max), users: Vec::new() }
    }

    /// Compiles the caller's code, and returns its user. `Err` if the code or the rules are not accepted here.
    pub(crate) fn prepare(&mut self, caller: &Caller) -> Result<Option<Rc<User>>, ()> {
        self.scripts.install(&caller.code).map_err(drop)?;
        caller.user.as_ref().map(|rules| self.user(rules).ok_or(())).transpose()
    }

    fn user(&mut self, rules: &Args) -> Option<Rc<User>> {
        if let Some((_, user)) = self.users.iter().find(|(known, _)| known == rules) {
            return Some(user.clone());
        }
        let (name, rest) = rules.split_first()?;
        let mut user = User::nothing(std::str::from_utf8(name).ok()?);
        rest.iter().try_for_each(|rule| user.apply(rule)).ok()?;
        if self.users.len() == USERS_MAX {
            self.users.remove(0);
        }
        let user = Rc::new(user);
        self.users.push((rules.clone(), user.clone()));
        Some(user)
    }
}
