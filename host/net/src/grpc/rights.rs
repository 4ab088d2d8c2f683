//! Authorisation: a caller's permissions on ranges of cluster keys. An empty end key means the end of the key
//! space.

use std::fmt;
use std::sync::Arc;

use tonic::Status;

/// A permission level on a key. Each level includes the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Permission to read a key.
    Read,
    /// Permission to write and lock a key.
    Write,
    /// Permission to administer a key's region, for example to split or move it.
    Admin,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// A permission on a key range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Right {
    /// The permission level.
    pub level: Level,
    /// Inclusive start key.
    pub start: Vec<u8>,
    /// Exclusive end key; empty means the end of the key space.
    pub end: Vec<u8>,
}

/// The name and permissions of an access token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The token's name, used in error messages.
    pub name: String,
    /// The token's permissions. It has the union of them.
    pub rights: Vec<Right>,
}

/// The authenticated sender of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// Another store, or any admitted caller if TLS is off. It has all permissions.
    Store,
    /// A client with a certificate, on a store without tokens. It may send everything except store-to-store
    /// requests.
    Client,
    /// A client with a token.
    Token(Arc<Grant>),
}

impl Caller {
    /// Requires the caller to be a store.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller is a client.
    pub(super) fn require_store(&self) -> Result<(), Status> {
        match self {
            Self::Store => Ok(()),
            Self::Client | Self::Token(_) => Err(Status::permission_denied(format!(
                "only a node may send this request: it needs a certificate with the DNS name {}",
                super::STORE_NAME
            ))),
        }
    }

    /// Returns the end key of the contiguous range, beginning at `start`, on which the caller has the
    /// permission `level`; `None` if the caller lacks that permission on `start`.
    pub fn reach(&self, level: Level, start: &[u8]) -> Option<&[u8]> {
        let Self::Token(grant) = self else { return Some(&[]) };
        let end_after = |key: &[u8]| {
            let holds = |right: &&Right| {
                right.level >= level
                    && &right.start[..] <= key
                    && (right.end.is_empty() || key < &right.end[..])
            };
            grant.rights.iter().find(holds).map(|right| &right.end[..])
        };
        let mut end = end_after(start)?;
        while !end.is_empty()
            && let Some(next) = end_after(end)
        {
            end = next;
        }
        Some(end)
    }

    /// Returns whether the caller has `level` on `key`.
    pub fn may(&self, level: Level, key: &[u8]) -> bool {
        self.reach(level, key).is_some()
    }

    /// Returns whether the caller may resolve a lock on `key` whose primary key is `primary`. That requires
    /// write access to both.
    pub fn may_resolve(&self, key: &[u8], primary: &[u8]) -> bool {
        self.may(Level::Write, key) && self.may(Level::Write, primary)
    }

    /// Requires `level` on each of `keys`.
    ///
    /// # Errors
    /// A message that names the missing permission.
    pub fn require_keys(
        &self,
        level: Level,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<(), String> {
        self.require(
            keys.into_iter().all(|key| self.may(level, key.as_ref())),
            level,
            "a key of this request",
        )
    }

    /// Requires `level` on the whole range `start..end`.
    ///
    /// # Errors
    /// A message that names the missing permission.
    pub fn require_range(&self, level: Level, start: &[u8], end: &[u8]) -> Result<(), String> {
        let is_far_enough = |reach: &[u8]| reach.is_empty() || (!end.is_empty() && end <= reach);
        self.require(
            self.reach(level, start).is_some_and(is_far_enough),
            level,
            "a part of this range of keys",
        )
    }

    /// Requires `level` on the whole key space.
    ///
    /// # Errors
    /// A message that names the missing permission.
    pub fn require_all(&self, level: Level) -> Result<(), String> {
        self.require(self.reach(level, &[]).is_some_and(<[u8]>::is_empty), level, "the whole cluster")
    }

    fn require(&self, has: bool, level: Level, what: &str) -> Result<(), String> {
        match self {
            Self::Token(grant) if !has => {
                Err(format!("token {} lacks the right \"{level}\" for {what}", grant.name))
            }
            _ => Ok(()),
        }
    }
}
