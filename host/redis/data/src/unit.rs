//! Self-contained requests (units) that can be sent from the connection thread to a worker or a region
//! leader.
//!
//! A *unit* is a request that runs atomically: a command, a `MULTI` or a script.

use std::sync::Arc;
use std::time::Duration;

pub use bytes::Bytes;
use nokv_core::formats::redis::SPACES;

use crate::commands::Settings;
use crate::resp::reply::Protocol;
use crate::store::backend::Unchanged;
use crate::store::effects::{Class, Listeners};

/// A command with its arguments.
pub type Args = Vec<Bytes>;
/// The rules of a user, as `ACL SETUSER` takes them.
pub type Rules = Vec<Vec<u8>>;

/// Copies borrowed arguments.
pub fn owned(args: &[&[u8]]) -> Args {
    args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()
}

/// A key with its key space.
pub type SpaceKey = (u8, Vec<u8>);

/// A key of `WATCH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    /// Its database.
    pub db: u8,
    /// The condition that the key is unchanged since `WATCH`.
    pub condition: Unchanged,
    /// The key existed at `WATCH`.
    pub existed: bool,
    /// The key is known to have changed since `WATCH`, for example by `SWAPDB`.
    pub is_dirty: bool,
}

/// A `MULTI` transaction, as `EXEC` runs it.
#[derive(Debug, Clone, Default)]
pub struct Multi {
    /// The queued commands.
    pub commands: Vec<Args>,
    /// The keys that the client watches.
    pub watches: Vec<Watched>,
    /// A command could not be queued, so `EXEC` refuses.
    pub is_broken: bool,
}

/// A unit that owns its arguments.
#[derive(Debug, Clone, Default)]
pub struct Unit {
    /// The command; `EXEC` for a transaction.
    pub args: Args,
    /// The transaction, if the command is `EXEC`.
    pub multi: Option<Multi>,
    /// The key that woke the command, if it was blocked.
    pub ready: Option<Vec<u8>>,
}

impl Unit {
    /// The queued commands of a transaction, or else the one command.
    pub fn commands(&self) -> &[Args] {
        self.multi.as_ref().map_or(std::slice::from_ref(&self.args), |multi| &multi.commands)
    }
}

/// A script or function library that the units call, sent along because the executing interpreter may not
/// have loaded it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Code {
    /// The SHA-1 of a script in hexadecimal; `None` for a library of functions.
    pub sha1: Option<[u8; 40]>,
    /// The source text.
    pub text: Arc<[u8]>,
}

/// The subscribers on the caller's server, for the reply of `PUBLISH`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audience {
    /// Channels with the number of their subscribers, including those by pattern.
    pub channels: Vec<(Listeners, Vec<u8>, usize)>,
    /// Patterns with the number of their subscribers. They apply to channels that are not listed.
    pub patterns: Vec<(Vec<u8>, usize)>,
    /// Whether the lists are exhaustive: unlisted channels have no direct subscribers, and `patterns` has
    /// every pattern.
    pub is_complete: bool,
}

/// Everything that the result of a unit depends on, apart from its arguments, the keys and the time.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The selected database.
    pub db: u8,
    /// The key space of each database.
    pub spaces: [u8; SPACES],
    /// The protocol of replies.
    pub protocol: Protocol,
    /// The settings that affect command results.
    pub settings: Settings,
    /// The classes of keyspace events to report.
    pub events: Class,
    /// The name and ACL rules of the user; `None` if the user is allowed everything that the units could do.
    pub user: Option<Rules>,
    /// The scripts and libraries that the units call.
    pub code: Vec<Code>,
    /// The subscribers.
    pub audience: Audience,
}

/// Statistics of one command's calls inside transactions and scripts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Calls {
    /// How often it ran.
    pub calls: u64,
    /// How often it failed.
    pub failed: u64,
    /// How often it was refused.
    pub rejected: u64,
    /// The time spent in it; zero at a leader, which reads no clock.
    pub spent: Duration,
}
