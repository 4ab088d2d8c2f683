//! Users: who may log in, run which commands, on which keys and channels.
//!
//! 1. A command is checked before it runs or is queued, and again when EXEC runs it.
//! 2. Rules of commands are read from the last to the first; the first that names the command decides.
//! 3. A user has one set of rights or more ([`Selector`]); a command must fit one of them as a whole.

pub mod categories;
mod check;
mod file;
pub mod lacking;
mod requirepass;
pub mod selector;
pub mod user;

use std::collections::BTreeMap;
use std::rc::Rc;

pub use check::Denied;
pub(crate) use requirepass::Conflict;
pub use selector::Selector;
pub use user::User;

use crate::config::Config;
use crate::server::diagnostics::latency::LogLimit;

/// The user of clients that have not sent `AUTH`.
pub const DEFAULT: &str = "default";

/// Precedes the quoted rule in the error for an invalid one.
const BAD_RULE: &str = "ERR Error in ACL SETUSER modifier ";

/// All users.
pub struct Acl {
    users: BTreeMap<String, Rc<User>>,
    /// The `ACL LOG` entries, newest first.
    pub log: std::collections::VecDeque<Refusal>,
    log_limit: LogLimit,
    next_refusal: u64,
    /// A new user may use all channels: `acl-pubsub-default`.
    pub all_channels: bool,
    /// The names of the users that the configuration or `aclfile` defines explicitly.
    declared: Vec<String>,
    /// The rules of the line that defines the default user.
    default_rules: Vec<Vec<u8>>,
    /// The `requirepass` of the files and flags, which the next start has again.
    pub(crate) start_password: Option<String>,
    /// The last `requirepass` that `ACL SETUSER` has replaced.
    pub(crate) outdated_password: Option<String>,
}

/// An entry of `ACL LOG`.
#[derive(Debug, Clone)]
pub struct Refusal {
    /// The entry id.
    pub id: u64,
    /// The number of denials merged into this entry.
    pub count: u64,
    /// `auth`, `command`, `key`, `channel`.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The denied command, key or channel.
    pub object: Vec<u8>,
    /// The user name.
    pub user: String,
    /// The `CLIENT LIST` line of the most recently denied client.
    pub client: String,
    /// The first denial, in Unix milliseconds.
    pub created_ms: u64,
    /// The latest denial, in Unix milliseconds.
    pub updated_ms: u64,
}

/// A rule as an error quotes it. [`without_secrets`] searches for this form.
fn quote_rule(rule: &[u8]) -> String {
    format!("'{}'", String::from_utf8_lossy(rule))
}

/// Replaces the rule that an error quotes by its position, if the rule may be a password.
fn without_secrets(error: &str, rules: &[&[u8]]) -> String {
    let rules = user::merged(rules).unwrap_or_else(|_| rules.iter().map(|rule| rule.to_vec()).collect());
    let secrets = rules.iter().zip(1_usize..).filter(|(rule, _)| user::may_be_secret(rule));
    let quoted = secrets.map(|(rule, position)| (quote_rule(rule), position));
    // One rule may be a part of another.
    match quoted.filter(|(rule, _)| error.contains(rule.as_str())).max_by_key(|(rule, _)| rule.len()) {
        Some((rule, position)) => error.replace(&rule, &format!("number {position}")),
        None => error.to_owned(),
    }
}

impl Acl {
    /// Builds the users from the settings or `aclfile`.
    ///
    /// # Errors
    /// A rule is invalid, the file is unreadable, both sources define users, or `requirepass` would have no
    /// effect.
    pub fn new(config: &Config) -> Result<Self, String> {
        let mut acl = Self::of_lines(config)?;
        if let Some(file) = &config.acl_file {
            if !config.users.is_empty() {
                return Err(
                    "users are defined in the settings and in aclfile: keep one of the two".to_owned()
                );
            }
            acl = Self::of_file(file, config.all_channels)?;
        }
        acl.require(config.password.as_deref()).map_err(|conflict| conflict.to_string())?;
        acl.start_password.clone_from(&config.password);
        Ok(acl)
    }

    /// The users that the settings themselves define, without those of `aclfile`.
    ///
    /// # Errors
    /// A user definition is invalid.
    pub(crate) fn of_lines(config: &Config) -> Result<Self, String> {
        let mut acl = Self::empty(config.all_channels);
        for line in &config.users {
            acl.add(line)?;
        }
        Ok(acl)
    }

    fn empty(all_channels: bool) -> Self {
        let users = [(DEFAULT.to_owned(), Rc::new(User::everything(DEFAULT)))].into();
        Self {
            users,
            log: Default::default(),
            log_limit: LogLimit::default(),
            next_refusal: 0,
            all_channels,
            declared: Vec::new(),
            default_rules: Vec::new(),
            start_password: None,
            outdated_password: None,
        }
    }

    /// Returns whether a `user` line defines `name`.
    pub(crate) fn is_declared(&self, name: &str) -> bool {
        self.declared.iter().any(|declared| declared == name)
    }

    /// Adds a user from a line of a file: the name, then the rules.
    ///
    /// # Errors
    /// The name is invalid or a duplicate, or a rule is invalid.
    pub(crate) fn add(&mut self, line: &[Vec<u8>]) -> Result<(), String> {
        let (name, rules) = line.split_first().ok_or("a user needs a name")?;
        let name = std::str::from_utf8(name).map_err(|_| "the name of a user is not UTF-8")?;
        if name.bytes().any(|b| b.is_ascii_whitespace() || b == 0) {
            return Err("the name of a user has no spaces or null characters".to_owned());
        }
        if self.is_declared(name) {
            return Err(format!("Duplicate user '{name}' found: one line says all of a user"));
        }
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        if name == DEFAULT {
            // The default user always exists. Reset it, because a line of the file describes a user
            // completely.
            let fresh = self.fresh(DEFAULT);
            self.users.insert(DEFAULT.to_owned(), Rc::new(fresh));
            self.default_rules = line[1..].to_vec();
        }
        self.set(name, &rules).map_err(|what| {
            let what = what.trim_prefix(BAD_RULE);
            format!("user {name}: the rule {}", without_secrets(what, &rules))
        })?;
        self.declared.push(name.to_owned());
        Ok(())
    }

    /// Finds a user by name.
    pub fn get(&self, name: &str) -> Option<&Rc<User>> {
        self.users.get(name)
    }

    /// Iterates over the users in name order.
    pub fn all(&self) -> impl Iterator<Item = &Rc<User>> {
        self.users.values()
    }

    /// Applies rules to a user atomically, creating the user if needed.
    ///
    /// # Errors
    /// A rule is invalid.
    pub fn set(&mut self, name: &str, rules: &[&[u8]]) -> Result<Rc<User>, String> {
        self.changed(name, rules).map(|user| self.insert(user))
    }

    /// Returns the user that [`Acl::set`] would store, without storing it.
    pub(crate) fn changed(&self, name: &str, rules: &[&[u8]]) -> Result<User, String> {
        let mut user = self.users.get(name).map_or_else(|| self.fresh(name), |user| User::clone(user));
        for rule in user::merged(rules).map_err(|what| format!("ERR {what}"))? {
            user.apply(&rule).map_err(|what| format!("{BAD_RULE}{}: {what}", quote_rule(&rule)))?;
            if rule.eq_ignore_ascii_case(b"reset") {
                user = self.fresh(name);
            }
        }
        Ok(user)
    }

    /// Adds or replaces a user.
    pub fn insert(&mut self, user: User) -> Rc<User> {
        let user = Rc::new(user);
        self.users.insert(user.name.clone(), user.clone());
        user
    }

    /// Replaces all users.
    pub(crate) fn replace_all(&mut self, users: Vec<User>) {
        self.users = users.into_iter().map(|user| (user.name.clone(), Rc::new(user))).collect();
    }

    /// Builds a disabled user with no permissions, except the channel access that `acl-pubsub-default`
    /// grants.
    fn fresh(&self, name: &str) -> User {
        let mut user = User::nothing(name);
        user.root.all_channels = self.all_channels;
        user
    }

    /// Removes a user.
    pub fn remove(&mut self, name: &str) -> bool {
        self.users.remove(name).is_some()
    }

    /// Applies `requirepass` to the default user.
    pub(crate) fn set_default_password(&mut self, password: Option<&str>) -> Option<Rc<User>> {
        let mut user = User::clone(self.users.get(DEFAULT)?);
        user.set_only_password(password);
        let user = Rc::new(user);
        self.users.insert(DEFAULT.to_owned(), user.clone());
        Some(user)
    }

    /// The user of a new connection, or `None` if it must authenticate.
    pub(crate) fn at_start(&self) -> Option<Rc<User>> {
        self.users.get(DEFAULT).filter(|user| user.is_on && user.takes_any_password).cloned()
    }

    /// Returns the user if it is enabled and the password is valid.
    pub(crate) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Rc<User>> {
        let user = self.users.get(std::str::from_utf8(name).ok()?)?;
        (user.is_on && user.takes(password)).then(|| user.clone())
    }

    /// Returns whether every enabled user needs a password.
    pub fn is_closed(&self) -> bool {
        self.users.values().all(|user| !user.is_on || !user.takes_any_password)
    }

    /// Returns whether a client without a password has fewer rights than one with a password could have.
    pub(crate) fn has_passwords(&self) -> bool {
        let has_other = || self.users.values().any(|user| user.is_on && !user.takes_any_password);
        self.at_start().is_none_or(|anonymous| !anonymous.is_unrestricted() && has_other())
    }

    /// A copy without the log, on which to try a change.
    pub(crate) fn copy_of_users(&self) -> Self {
        Self {
            users: self.users.clone(),
            start_password: self.start_password.clone(),
            ..Self::empty(self.all_channels)
        }
    }

    /// Logs a denial, keeping `max` entries. As in Redis, it is merged into a matching entry of the last
    /// minute if that is among the newest ten.
    pub fn note(&mut self, mut refusal: Refusal, max: usize) {
        let bytes_of = |entry: &Refusal| entry.object.len() + entry.user.len() + entry.client.len();
        let is_same = |old: &Refusal| {
            old.reason == refusal.reason
                && old.context == refusal.context
                && old.object == refusal.object
                && old.user == refusal.user
                && refusal.updated_ms.saturating_sub(old.updated_ms) < 60_000
        };
        if let Some(at) = self.log.iter().take(10).position(is_same)
            && let Some(mut old) = self.log.remove(at)
        {
            old.count += 1;
            old.updated_ms = refusal.updated_ms;
            old.client = refusal.client;
            self.log_limit.push(&mut self.log, old, bytes_of);
            return;
        }
        refusal.id = self.next_refusal;
        self.next_refusal += 1;
        self.log_limit.push(&mut self.log, refusal, bytes_of);
        self.log.truncate(max);
    }
}
