//! How `requirepass` and a `user default` line combine, at a start and in `ACL LOAD`.
//!
//! | the line | result |
//! |---|---|
//! | is absent, or is `on` without a password | the user gets the password, and keeps its rights |
//! | has the password | the line applies |
//! | removes the password with `<` or `!`, and is not open | the line applies |
//! | has only other passwords, or is `off` | [`Conflict`], because either may be the outdated one |
//!
//! A command can replace a password that a flag or another file still gives. The line that the server then
//! stores removes that password, so the next start neither fails nor admits it again.

use super::user::{Hash, hash};
use super::{Acl, DEFAULT, User};

/// A `user default` line that would leave `requirepass` without effect.
#[derive(Debug)]
pub(crate) struct Conflict;

impl std::fmt::Display for Conflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "requirepass would have no effect, because the line `user default` is off or has another password: \
             remove requirepass, or change that line",
        )
    }
}

impl Acl {
    /// Puts `password` in force for users that were just read from their lines.
    pub(crate) fn require(&mut self, password: Option<&str>) -> Result<(), Conflict> {
        let (Some(password), Some(user)) = (password, self.get(DEFAULT)) else { return Ok(()) };
        let digest = hash(password.as_bytes());
        if user.passwords.contains(&digest) || (self.is_removed(&digest) && self.at_start().is_none()) {
            return Ok(());
        }
        if !user.is_on || !user.passwords.is_empty() {
            return Err(Conflict);
        }
        self.set_default_password(Some(password));
        Ok(())
    }

    fn is_removed(&self, password: &Hash) -> bool {
        let digits = base16ct::lower::encode_string(password);
        self.default_rules.iter().any(|rule| match rule.split_first() {
            Some((b'<', removed)) => hash(removed) == *password,
            Some((b'!', removed)) => removed == digits.as_bytes(),
            _ => false,
        })
    }
}

impl User {
    /// The words of this user's line in a file, for a start with `requirepass`.
    pub(crate) fn stored_words(&self, requirepass: Option<&str>) -> Vec<Vec<u8>> {
        let mut words = self.words();
        let Some(password) = requirepass.filter(|_| self.name == DEFAULT) else { return words };
        let digest = hash(password.as_bytes());
        let gets_password = self.is_on && self.takes_any_password;
        if !self.passwords.contains(&digest) && !gets_password {
            // As in Redis, only a password that the user has can be removed. The pair comes before `nopass`,
            // which `#` would undo.
            let digits = base16ct::lower::encode_string(&digest);
            words.splice(1..1, [format!("#{digits}").into_bytes(), format!("!{digits}").into_bytes()]);
        }
        words
    }
}

#[cfg(test)]
mod tests;
