//! Who owns a user: the files of gateways, or the cluster.
//!
//! 1. A user that a gateway's files define belongs to those files, and exists only where they define it. Any
//!    other user belongs to the cluster.
//! 2. A command changes a user of files at every gateway with the same definition, until that is edited.
//! 3. Removal and `off` win: what a file or a command takes away, only a later command gives back.
//!
//! `ACL LOAD`, `ACL SAVE` and `CONFIG REWRITE` hand users to the files. Gateways that are already running
//! have not read those, so they use the stored definitions until they restart. Timestamps tell which gateways
//! these are. A gateway that starts hands over the users of the cluster that its files define too.
//! A user that `ACL SAVE` has handed over also stays as it was saved at a gateway whose `aclfile` has not been edited since,
//! until the saving gateway starts without that definition.
//!
//! ```text
//! shared/owner/NAME := visible_until:u64 enabled_at:u64 status:u8 count:u8 (HASH until:u64){count} revoked*
//! ```
//! Numbers are big-endian. HASH is that of `shared/adopted/HASH`, and a revoked password is its SHA-256 hash.

use crate::acl::User;
use crate::acl::user::Hash;

/// The bound on start timestamps that includes every gateway.
pub(super) const ALWAYS: u64 = u64::MAX;
/// Stands for `nopass` among revoked passwords.
const NO_PASSWORD: Hash = [0; 32];
/// The oldest entries beyond these limits are dropped.
const DEFINITIONS_MAX: usize = 64;
const REVOKED_MAX: usize = 256;

/// The state in which the last command has left a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Allowed,
    Off,
    Deleted,
}

/// What the cluster remembers of a user besides its definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ownership {
    /// A gateway whose files lack the user has it only if it started up to this timestamp.
    pub(super) visible_until: u64,
    /// The timestamp at which a command last switched the user on. That overrides `off` in the files of
    /// gateways that were running.
    enabled_at: u64,
    status: Status,
    /// The definitions in files that the stored one replaces, each at the gateways that started up to a
    /// timestamp.
    replaced: Vec<(Hash, u64)>,
    revoked: Vec<Hash>,
}

impl Default for Ownership {
    fn default() -> Self {
        let replaced = Vec::new();
        let revoked = Vec::new();
        Self { visible_until: ALWAYS, enabled_at: 0, status: Status::Allowed, replaced, revoked }
    }
}

fn credentials(user: &User) -> impl Iterator<Item = Hash> {
    user.passwords.iter().copied().chain(user.takes_any_password.then_some(NO_PASSWORD))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

impl Ownership {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut row = [self.visible_until, self.enabled_at].map(u64::to_be_bytes).concat();
        row.extend([self.status as u8, self.replaced.len() as u8]);
        for (definition, until) in &self.replaced {
            row.extend(definition.iter().chain(&until.to_be_bytes()));
        }
        row.extend(self.revoked.iter().flatten());
        row
    }

    /// Decodes a row. A corrupt row locks the user out everywhere, until a command defines it again.
    pub(super) fn decode(row: &[u8]) -> Self {
        Self::parse(row).unwrap_or_else(|| Self { visible_until: 0, status: Status::Off, ..Self::default() })
    }

    fn parse(mut rest: &[u8]) -> Option<Self> {
        let rest = &mut rest;
        let visible_until = u64::from_be_bytes(take(rest)?);
        let enabled_at = u64::from_be_bytes(take(rest)?);
        let [status, count] = take(rest)?;
        let status = *[Status::Allowed, Status::Off, Status::Deleted].get(usize::from(status))?;
        let replaced = (0..count).map(|_| Some((take(rest)?, u64::from_be_bytes(take(rest)?))));
        let replaced = replaced.collect::<Option<_>>()?;
        let (revoked, []) = rest.as_chunks() else { return None };
        Some(Self { visible_until, enabled_at, status, replaced, revoked: revoked.to_vec() })
    }

    /// Whether the stored definition replaces this one at a gateway that has `started`; `None` if it is not
    /// listed.
    pub(super) fn replaces(&self, definition: &Hash, started: u64) -> Option<bool> {
        self.replaced.iter().find(|(known, _)| known == definition).map(|(_, until)| started <= *until)
    }

    /// Whether a file has ever defined the user, as far as the cluster knows.
    pub(super) const fn has_files(&self) -> bool {
        !self.replaced.is_empty() || self.visible_until != ALWAYS
    }

    /// Whether `off` in the files of a gateway that has `started` applies.
    pub(super) const fn honours_off(&self, started: u64) -> bool {
        started > self.enabled_at
    }

    /// Returns a definition from a file without what commands have revoked, or `None` if the user was
    /// deleted.
    pub(super) fn restrict(&self, mut user: User) -> Option<User> {
        user.passwords.retain(|password| !self.revoked.contains(password));
        user.takes_any_password &= !self.revoked.contains(&NO_PASSWORD);
        user.is_on &= self.status == Status::Allowed;
        (self.status != Status::Deleted).then_some(user)
    }

    /// Lets the stored definition replace another one. Returns the definition that is dropped to make room,
    /// if any.
    pub(super) fn replace(&mut self, definition: Hash, until: u64) -> Option<Hash> {
        self.replaced.retain(|(known, _)| *known != definition);
        self.replaced.push((definition, until));
        (self.replaced.len() > DEFINITIONS_MAX).then(|| self.replaced.remove(0).0)
    }

    /// Records that a command has switched the user off, whatever it was before.
    pub(super) const fn switch_off(&mut self) {
        self.status = Status::Off;
    }

    /// Hands the user to the files: a gateway that starts after the timestamp `now` has only what its files
    /// define.
    pub(super) fn hand_to_files(&mut self, now: u64) {
        self.visible_until = now;
        for (_, until) in &mut self.replaced {
            *until = now.min(*until);
        }
    }

    /// Records that a command has changed the user from `old` to `new`. `in_file` is its definition in the
    /// gateway's files.
    pub(super) fn note_change(
        &mut self,
        in_file: Option<&User>,
        old: Option<&User>,
        new: Option<&User>,
        now: u64,
    ) {
        let was_on = old.is_some_and(|old| old.is_on);
        let is_on = new.is_some_and(|new| new.is_on);
        self.status = match new {
            None => Status::Deleted,
            Some(_) if is_on => Status::Allowed,
            // Its definition was off already, so the command has taken nothing away.
            Some(_) if old.is_some() && !was_on => self.status,
            Some(_) => Status::Off,
        };

        if is_on && !was_on {
            self.enabled_at = now;
        }

        // Those of the file go last, so that they are the last to be dropped.
        for password in old.into_iter().chain(in_file).flat_map(credentials) {
            self.revoked.retain(|known| *known != password);
            self.revoked.push(password);
        }

        self.revoked.retain(|password| new.is_none_or(|new| credentials(new).all(|kept| kept != *password)));
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_row_round_trips_and_a_truncated_one_disables_the_user() {
        let user = User::everything("u");
        let mut owner = Ownership::default();
        owner.replace([7; 32], 5);
        owner.note_change(None, Some(&user), Some(&User { takes_any_password: false, ..user.clone() }), 9);
        let row = owner.encode();
        assert_eq!(row, [&[255; 8][..], &[0; 9], &[1], &[7; 32], &5_u64.to_be_bytes(), &[0; 32]].concat());
        assert_eq!(Ownership::decode(&row), owner);
        assert!(!Ownership::decode(&row[..row.len() - 1]).restrict(user).expect("a user").is_on);
    }

    #[test]
    fn the_password_of_the_file_stays_revoked_through_many_rotations() {
        let with = |number: u32| User {
            passwords: vec![crate::acl::user::hash(&number.to_be_bytes())],
            ..User::nothing("u")
        };
        let mut owner = Ownership::default();
        let in_file = with(0);
        for number in 0..1000 {
            owner.note_change(Some(&in_file), Some(&with(number)), Some(&with(number + 1)), 1);
        }
        assert_eq!(owner.revoked.len(), REVOKED_MAX);
        assert!(owner.restrict(in_file).expect("a user").passwords.is_empty());
    }
}
