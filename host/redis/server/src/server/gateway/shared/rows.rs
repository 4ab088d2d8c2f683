//! The rows of users and settings, and their precedence over a gateway's own configuration.
//!
//! ```text
//! shared/user/NAME      (length:u32be word)*   the words of ACL LIST after the name; passwords are SHA-256 hashes
//! shared/created/NAME   timestamp:u64be        tells a user from a deleted one of the same name
//! shared/saved/NAME     unix_ms:u64be was_of_cluster:u8 FILE     the last ACL SAVE; FILE = SHA-256(host 0x00 path)
//! shared/setting/NAME   text                   as CONFIG GET shows it
//! shared/owner/NAME     see `owners.rs`
//! shared/adopted/HASH   empty                  HASH = SHA-256(key 0x00 value) of a gateway's own definition
//! shared/protected      as a user              the default user when it last required a password, or was off
//! shared/loaded         timestamp:u64be twice  the last ACL LOAD, and the last one that defined the default user
//! shared/scripts        timestamp:u64be        the epoch of the script cache: the last SCRIPT FLUSH
//! ```
//! 1. A setting that a gateway's own configuration defines applies there, until a change through that gateway
//!    makes the cluster *adopt* that value. The cluster's row then applies at all gateways with the same own
//!    value.
//! 2. `owners.rs` has the rule for users. Release 0.3.0 adopted them like settings. Its rows hold for the
//!    definitions that no owner row lists, and are still written for its gateways.
//! 3. No row lets clients in without a password where the gateway's own configuration requires one. The last
//!    password that the cluster stored applies there instead, because the one in the file may have been
//!    revoked.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use super::owners::{ALWAYS, Ownership};
use crate::acl::user::{Hash, hash};
use crate::acl::{DEFAULT, User};
use crate::config::Config;
use crate::fail::Answer;
use crate::server::state::State;
use crate::settings::{self, Setting};
use crate::store::backend::Cursor;

pub(super) const PREFIX: &[u8] = b"shared/";
/// The first key after all that start with [`PREFIX`].
pub(super) const END: &[u8] = b"shared0";
pub(super) const SCRIPT_EPOCH: &[u8] = b"shared/scripts";
pub(super) const PROTECTED: &[u8] = b"shared/protected";
pub(super) const LOADED: &[u8] = b"shared/loaded";
const USER: &[u8] = b"shared/user/";
const CREATED: &[u8] = b"shared/created/";
const SAVED: &[u8] = b"shared/saved/";
const OWNER: &[u8] = b"shared/owner/";
const SETTING: &[u8] = b"shared/setting/";
const ADOPTED: &[u8] = b"shared/adopted/";

/// The kinds of system table rows that a restore treats specially.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharedRow<'a> {
    /// A part of the user with this name.
    User(&'a [u8]),
    /// A row that decides whether a gateway's own definition applies.
    Adopted,
    /// A setting.
    Setting,
    /// The guard row, whose commit timestamp is the version of the shared state.
    Guard,
}

impl<'a> SharedRow<'a> {
    /// The key of [`SharedRow::Guard`].
    pub const GUARD: &'static [u8] = super::GUARD;
    /// A new value under this key disconnects the clients of the default user.
    pub const DEFAULT_CREATED: &'static [u8] = b"shared/created/default";

    /// The key of a row that exists during a restore. Gateways read it together with the guard, so writing it
    /// needs no change of the guard.
    pub const RESTORING: &'static [u8] = b"restoring";

    /// Returns whether a row holds scripts or functions, which clients load when they connect.
    pub fn is_script(key: &[u8]) -> bool {
        key == SCRIPT_EPOCH
            || key.starts_with(super::scripts::PREFIX)
            || key.starts_with(super::SYSTEM_FUNCTION)
    }

    /// The key of the default user's definition.
    pub const DEFAULT_USER: &'static [u8] = b"shared/user/default";

    /// Returns whether a value of [`SharedRow::DEFAULT_USER`] lets clients in without a password.
    pub fn is_open(definition: &[u8]) -> bool {
        decode_user(DEFAULT, definition).is_ok_and(|user| is_open(&user))
    }

    /// Classifies a row by its key. Returns `None` if it is of none of these kinds.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        match key {
            Self::GUARD => Some(Self::Guard),
            PROTECTED => Some(Self::User(DEFAULT.as_bytes())),
            _ if key == LOADED || key.starts_with(ADOPTED) => Some(Self::Adopted),
            _ if key.starts_with(SETTING) => Some(Self::Setting),
            _ => [USER, CREATED, SAVED, OWNER]
                .iter()
                .find_map(|prefix| key.strip_prefix(*prefix))
                .map(Self::User),
        }
    }
}

pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn collect(mut cursor: Box<dyn Cursor>) -> Answer<Rows> {
    let mut rows = Rows::new();
    while cursor.advance()? {
        rows.insert(cursor.key().to_vec(), cursor.entry()?.value.to_vec());
    }
    Ok(rows)
}

pub(super) fn user_key(name: &str) -> Vec<u8> {
    [USER, name.as_bytes()].concat()
}

pub(super) fn created_key(name: &str) -> Vec<u8> {
    [CREATED, name.as_bytes()].concat()
}

pub(super) fn saved_key(name: &str) -> Vec<u8> {
    [SAVED, name.as_bytes()].concat()
}

/// The last `ACL SAVE` of a user.
pub(super) struct Saved {
    pub(super) unix_ms: u64,
    /// Whether a command has created the user, and not a file.
    pub(super) was_of_cluster: bool,
    pub(super) file: Hash,
}

impl Saved {
    pub(super) fn of(rows: &Rows, name: &str) -> Option<Self> {
        let (unix_ms, [flag, file @ ..]) = rows.get(&saved_key(name))?.split_first_chunk()? else {
            return None;
        };
        Some(Self {
            unix_ms: u64::from_be_bytes(*unix_ms),
            was_of_cluster: *flag == 1,
            file: file.try_into().ok()?,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.unix_ms.to_be_bytes()[..], &[self.was_of_cluster.into()], &self.file].concat()
    }
}

pub(super) fn owner_key(name: &str) -> Vec<u8> {
    [OWNER, name.as_bytes()].concat()
}

pub(super) fn ownership(rows: &Rows, name: &str) -> Ownership {
    rows.get(&owner_key(name)).map_or_else(Ownership::default, |row| Ownership::decode(row))
}

/// When `ACL LOAD` last replaced the user with this name, or 0.
pub(super) fn loaded_at(rows: &Rows, name: &str) -> u64 {
    let stamp = rows.get(LOADED).and_then(|row| row.as_chunks().0.get(usize::from(name == DEFAULT)));
    stamp.map_or(0, |stamp| u64::from_be_bytes(*stamp))
}

pub(super) fn setting_key(name: &str) -> Vec<u8> {
    [SETTING, name.as_bytes()].concat()
}

/// Identifies a gateway's own definition of a row.
pub(super) fn definition_hash(key: &[u8], value: &[u8]) -> Hash {
    hash(&[key, b"\0", value].concat())
}

pub(super) fn adopted_key(definition: &Hash) -> Vec<u8> {
    [ADOPTED, definition].concat()
}

/// The names of the users among some rows.
pub(super) fn user_names(rows: &Rows) -> impl Iterator<Item = &str> {
    rows.keys().filter_map(|key| str::from_utf8(key.strip_prefix(USER)?).ok())
}

pub(super) fn encode_user(user: &User) -> Vec<u8> {
    user.words()
        .iter()
        .skip(1)
        .flat_map(|word| [&(word.len() as u32).to_be_bytes()[..], word].concat())
        .collect()
}

fn decode_user(name: &str, mut row: &[u8]) -> Result<User, String> {
    let mut user = User::nothing(name);
    while !row.is_empty() {
        let split = row
            .split_first_chunk()
            .and_then(|(len, rest)| rest.split_at_checked(u32::from_be_bytes(*len) as usize));
        let (word, rest) = split.ok_or("the row is truncated")?;
        user.apply(word)?;
        row = rest;
    }
    Ok(user)
}

/// Returns whether clients can log in as `user` without a password.
pub(super) const fn is_open(user: &User) -> bool {
    user.is_on && user.takes_any_password
}

/// The settings that have rows. `requirepass` is part of the default user's row.
fn stored_settings() -> impl Iterator<Item = &'static Setting> {
    settings::all().filter(|setting| setting.is_shared && setting.name != "requirepass")
}

/// What a gateway's `redis.conf`, command line and `aclfile` defined at its start.
#[derive(Default)]
pub(super) struct Own {
    /// The users, and the settings that differ from their defaults, as rows.
    pub(super) rows: Rows,
    pub(super) config: Config,
    pub(super) users: Vec<Rc<User>>,
    /// The timestamp at which the gateway first loaded the shared state, or 0 before that.
    pub(super) started: u64,
    /// When the `aclfile` was last changed, in Unix milliseconds; 0 without one.
    file_changed_ms: u64,
    /// Tells the `aclfile` from those of other gateways.
    pub(super) file: Hash,
}

impl Own {
    pub(super) fn of(state: &State) -> Self {
        let config = state.config.clone();
        let defaults = Config::default();
        let users: Vec<_> =
            state.access.acl.all().filter(|user| ***user != User::everything(DEFAULT)).cloned().collect();
        let settings = stored_settings().filter(|setting| setting.get(&config) != setting.get(&defaults));
        let rows = settings
            .map(|setting| (setting_key(setting.name), setting.get(&config).into_bytes()))
            .chain(users.iter().map(|user| (user_key(&user.name), encode_user(user))))
            .collect();
        // A file whose time is unknown counts as edited, which grants nothing.
        let file_changed_ms = config.acl_file.as_ref().map_or(0, |file| {
            let changed = file.metadata().and_then(|about| about.modified()).ok();
            changed
                .and_then(|at| at.duration_since(UNIX_EPOCH).ok())
                .map_or(u64::MAX, |at| at.as_millis() as u64)
        });
        let path =
            config.acl_file.as_deref().and_then(|file| std::path::absolute(file).ok()).unwrap_or_default();
        let file =
            definition_hash(nokv_db::origin::machine().as_bytes(), path.as_os_str().as_encoded_bytes());
        Self { rows, config, users, started: 0, file_changed_ms, file }
    }

    /// The gateway's own value of a setting, unless the cluster has adopted it.
    pub(super) fn overriding(&self, stored: &Rows, key: &[u8]) -> Option<&Vec<u8>> {
        self.rows.get(key).filter(|value| !stored.contains_key(&adopted_key(&definition_hash(key, value))))
    }

    fn effective<'r>(&'r self, stored: &'r Rows, key: &[u8]) -> Option<&'r Vec<u8>> {
        self.overriding(stored, key).or_else(|| stored.get(key))
    }

    /// The definition of a user in the gateway's files, and its hash.
    pub(super) fn user(&self, name: &str) -> Option<(&User, Hash)> {
        let key = user_key(name);
        let definition = definition_hash(&key, self.rows.get(&key)?);
        Some((self.users.iter().find(|user| user.name == name)?, definition))
    }

    /// Whether this gateway takes a user from the cluster's row, and not from its files.
    pub(super) fn follows(&self, stored: &Rows, name: &str) -> bool {
        self.user(name).is_none_or(|(_, definition)| {
            let replaces = ownership(stored, name).replaces(&definition, self.started);
            let has_old_copy = self.config.acl_file.is_some() && replaces.is_some();
            self.is_reloaded(stored, name)
                || (has_old_copy && self.missed_save(stored, name).is_some())
                || replaces.unwrap_or_else(|| stored.contains_key(&adopted_key(&definition)))
        })
    }

    /// Whether `ACL LOAD` at any gateway has replaced what this one read from its `aclfile`.
    pub(super) fn is_reloaded(&self, stored: &Rows, name: &str) -> bool {
        self.config.acl_file.is_some() && (1..=loaded_at(stored, name)).contains(&self.started)
    }

    /// The users that this gateway's files define, and that still belong to the cluster.
    pub(super) fn unclaimed<'o>(&'o self, stored: &'o Rows) -> impl Iterator<Item = &'o str> {
        user_names(&self.rows).filter(|name| {
            *name != DEFAULT
                && stored.contains_key(&user_key(name))
                && ownership(stored, name).visible_until == ALWAYS
        })
    }

    /// Whether files own a user that this gateway has.
    pub(super) fn belongs_to_files(&self, stored: &Rows, name: &str) -> bool {
        self.user(name).is_some() || (name != DEFAULT && ownership(stored, name).visible_until != ALWAYS)
    }

    /// The last `ACL SAVE` of a user, if it wrote another file, and this gateway's has not been edited since.
    fn missed_save(&self, stored: &Rows, name: &str) -> Option<Saved> {
        Saved::of(stored, name)
            .filter(|saved| saved.file != self.file && self.file_changed_ms < saved.unix_ms)
    }

    /// At a start: the users that `ACL SAVE` wrote to this gateway's file, whose lines were edited or deleted since.
    pub(super) fn unsaved<'o>(&'o self, stored: &'o Rows) -> impl Iterator<Item = &'o str> {
        user_names(stored).filter(|name| {
            Saved::of(stored, name).is_some_and(|saved| saved.file == self.file)
                && (self.user(name).is_none() || !self.follows(stored, name))
        })
    }

    fn effective_user(&self, stored: &Rows, name: &str) -> Option<User> {
        let owner = ownership(stored, name);
        let own = self.user(name).map(|(user, _)| user);
        let in_cluster = || {
            let user = decode_user(name, stored.get(&user_key(name))?).unwrap_or_else(|error| {
                tracing::warn!(user = name, %error, "a stored user cannot be read, and is disabled at this gateway");
                User::nothing(name)
            });
            Some(user)
        };
        match own {
            // Without its stored definition, the default user would need no password.
            None if name == DEFAULT || self.started <= owner.visible_until => in_cluster(),
            None if self.missed_save(stored, name).is_some_and(|saved| saved.was_of_cluster) => in_cluster(),
            None => None,
            Some(own) if self.follows(stored, name) => {
                let is_off = !own.is_on && owner.honours_off(self.started);
                in_cluster().map(|user| User { is_on: user.is_on && !is_off, ..user })
            }
            Some(own) => owner.restrict(own.clone()),
        }
    }

    /// Warns of each definition in the gateway's files that names something which a command has taken away.
    pub(super) fn warn_of_restrictions(&self, stored: &Rows) {
        for own in &self.users {
            let restricted = ownership(stored, &own.name).restrict(User::clone(own));
            if restricted.as_ref() != Some(own) {
                tracing::warn!(
                    user = own.name,
                    "a command has deleted this user, switched it off or revoked a password that this gateway's files still name: that holds until ACL SETUSER or ACL LOAD undoes it"
                );
            }
        }
    }

    /// If `user` would let clients in that the gateway's own default user keeps out, returns the latter.
    pub(super) fn protection_against(&self, user: &User) -> Option<&Rc<User>> {
        let is_opened = user.name == DEFAULT && is_open(user);
        self.users.iter().find(|own| is_opened && own.name == DEFAULT && !is_open(own))
    }

    /// The users that apply at this gateway.
    pub(super) fn effective_users(&self, stored: &Rows) -> Vec<User> {
        let mut users = BTreeMap::from([(DEFAULT, User::everything(DEFAULT))]);
        for name in user_names(stored).chain(user_names(&self.rows)) {
            users.extend(self.effective_user(stored, name).map(|user| (name, user)));
        }
        let last = stored
            .get(PROTECTED)
            .map(|row| decode_user(DEFAULT, row).unwrap_or_else(|_| User::nothing(DEFAULT)));
        let protect =
            |user: User| match self.protection_against(&user).map(|own| last.as_ref().unwrap_or(own)) {
                Some(own) => User {
                    is_on: own.is_on,
                    takes_any_password: own.takes_any_password,
                    passwords: own.passwords.clone(),
                    ..user
                },
                None => user,
            };
        users.into_values().map(protect).collect()
    }

    /// Gives the shared settings in `config` the values that apply at this gateway.
    pub(super) fn configure(&self, stored: &Rows, config: &mut Config) {
        for setting in stored_settings() {
            let row = self.effective(stored, &setting_key(setting.name));
            let value = row
                .map_or_else(|| setting.get(&self.config), |row| String::from_utf8_lossy(row).into_owned());
            if let Err(error) = setting.set(config, &value) {
                tracing::warn!(setting = setting.name, %error, "a stored setting is not valid at this gateway");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_row_has_its_documented_bytes_and_a_truncated_one_is_an_error() {
        let row = encode_user(&User::nothing("u"));
        assert_eq!(row, b"\0\0\0\x03off\0\0\0\x10sanitize-payload\0\0\0\x0dresetchannels\0\0\0\x05-@all");
        assert!(decode_user("u", &row[..row.len() - 1]).is_err());

        let mut user = User::nothing("u");
        for rule in [&b"on"[..], b">secret", b"%R~\xff*", b"&c", b"+@read", b"-get", b"(~a +set)"] {
            user.apply(rule).expect("a rule");
        }
        let row = encode_user(&user);
        assert!(!row.windows(6).any(|bytes| bytes == b"secret"));
        assert_eq!(decode_user("u", &row), Ok(user));
    }
}
