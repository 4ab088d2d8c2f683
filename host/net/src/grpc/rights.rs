//! What a caller may do with which keys. Keys are those of the cluster's one key space; an empty end means "to the last key".

use std::fmt;
use std::sync::Arc;

use tonic::Status;

/// What may be done with a key. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Read it.
    Read,
    /// Write and lock it.
    Write,
    /// Change its region.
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

/// A level for a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Right {
    /// What may be done.
    pub level: Level,
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the range.
    pub end: Vec<u8>,
}

/// What a token stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// What errors call the token.
    pub name: String,
    /// Its rights, which add up.
    pub rights: Vec<Right>,
}

/// Who sent a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A store; without TLS, anybody. It may do everything.
    Store,
    /// A client with a certificate, at a store that has no tokens. It may do everything but speak as a store.
    Client,
    /// A client with a token.
    Token(Arc<Grant>),
}

impl Caller {
    /// Refuses all but stores.
    ///
    /// # Errors
    /// It is a client.
    pub(super) fn require_store(&self) -> Result<(), Status> {
        match self {
            Self::Store => Ok(()),
            Self::Client | Self::Token(_) => Err(Status::permission_denied(format!(
                "only a store may send this: its certificate has the name {}",
                super::STORE_NAME
            ))),
        }
    }

    /// The end of the unbroken range from `start` on for which it has `level`. `None` if it lacks it for `start`.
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

    /// Does it have `level` for this key?
    pub fn may(&self, level: Level, key: &[u8]) -> bool {
        self.reach(level, key).is_some()
    }

    /// May it end the lock on `key` of a transaction that is decided at `primary`? That takes writes to both keys.
    pub fn may_resolve(&self, key: &[u8], primary: &[u8]) -> bool {
        self.may(Level::Write, key) && self.may(Level::Write, primary)
    }

    /// Asks for `level` on each of `keys`.
    ///
    /// # Errors
    /// What it lacks, for people.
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

    /// Asks for `level` on all of `start..end`.
    ///
    /// # Errors
    /// What it lacks, for people.
    pub fn require_range(&self, level: Level, start: &[u8], end: &[u8]) -> Result<(), String> {
        let is_far_enough = |reach: &[u8]| reach.is_empty() || (!end.is_empty() && end <= reach);
        self.require(
            self.reach(level, start).is_some_and(is_far_enough),
            level,
            "a part of this range of keys",
        )
    }

    /// Asks for `level` on all keys.
    ///
    /// # Errors
    /// What it lacks, for people.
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
