//! The context of a running data command.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_core::formats::redis::Kind;
use nokv_core::read::point::Value;

use super::{Answer, Command, Fail, Host, Reply, Session, Wait, args};
use crate::store::effects::Class;
use crate::store::keyspace::{Found, Keyspace, Parts, Slot};

/// The context passed to a command handler.
pub struct Call<'c> {
    /// All arguments, the command's name first.
    pub args: &'c [&'c [u8]],
    /// The command.
    pub command: &'static Command,
    /// The database of the client.
    pub db: u8,
    /// The keyspace, within the current transaction.
    pub keys: &'c mut Keyspace,
    /// Client state and settings, and the command's outputs other than its reply.
    pub session: &'c mut Session,
    /// Services of the server or node that runs the command.
    pub host: &'c dyn Host,
    /// Whether the command runs inside a transaction (`EXEC`) and so must not block.
    pub in_exec: bool,
    /// The key whose write woke this blocked command; see [`Call::candidates`].
    pub ready: Option<&'c [u8]>,
}

impl Call<'_> {
    /// The time to record in stored data. For a master's commands it is the system time, because
    /// [`Keyspace::now`] is then 0.
    pub fn wall_ms(&self) -> u64 {
        if self.session.is_master { since_epoch().as_millis() as u64 } else { self.keys.now() }
    }

    /// Looks up a key for a read-only command, and counts a hit or a miss.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn read(&mut self, key: &[u8]) -> Answer<Option<Found>> {
        let found = self.keys.find(self.db, key)?;
        self.counted(key, found)
    }

    /// Looks up a key like [`Call::read`], but with [`Keyspace::find_stored`].
    pub(super) fn read_stored(&mut self, key: &[u8]) -> Answer<Option<Found>> {
        let found = self.keys.find_stored(self.db, key)?;
        self.counted(key, found)
    }

    /// Looks up a key like [`Call::read`], but with [`Keyspace::find_metadata`].
    pub(super) fn read_metadata(&mut self, key: &[u8]) -> Answer<Option<Found>> {
        let found = self.keys.find_metadata(self.db, key)?;
        self.counted(key, found)
    }

    /// Looks up a string like [`Call::read_string`], for a command that needs only parts of it.
    pub(super) fn read_parts<'k>(&mut self, key: &'k [u8]) -> Answer<Parts<'k>> {
        let found = self.keys.find_for_part(self.db, key).and_then(|found| self.counted(key, found))?;
        Parts::of(self.keys, Slot { db: self.db, key, found })
    }

    /// Counts a lookup as a hit or a miss, charges the value to the budget, and returns `found`.
    fn counted(&mut self, key: &[u8], found: Option<Found>) -> Answer<Option<Found>> {
        self.note_read(key, found.is_some());
        if let Some(found) = &found {
            self.keys.budget().note_read(key, found.value.len())?;
        }
        Ok(found)
    }

    /// The string of a key, for a command that only reads; counts as a hit or a miss.
    ///
    /// # Errors
    /// As [`Call::read`]; [`Fail::WRONG_TYPE`].
    pub fn read_string(&mut self, key: &[u8]) -> Answer<Option<Value>> {
        match self.read(key)? {
            Some(found) if found.kind != Kind::String => Err(Fail::WRONG_TYPE),
            found => Ok(found.map(|found| found.value)),
        }
    }

    /// Fails if a string of `bytes` would be too long. Call it before allocating.
    pub(crate) fn check_string_length(&self, bytes: usize) -> Answer<()> {
        self.check_string_limit(bytes)?;
        self.keys.budget_ref().check_tentative(bytes)
    }

    /// Checks the length like [`Call::check_string_length`], for a string that need not be in memory.
    pub(super) fn check_string_limit(&self, bytes: usize) -> Answer<()> {
        let client_max = if self.session.is_master {
            args::STRING_BYTES_MAX
        } else {
            self.session.settings.bulk_bytes_max
        };
        // The lower of the two limits is the one to report.
        self.check_store_limit(bytes.min(client_max))?;
        if bytes > client_max { Err(Fail::STRING_TOO_LONG) } else { Ok(()) }
    }

    /// Fails if the store takes no string of `bytes`, even in chunks.
    pub(super) fn check_store_limit(&self, bytes: usize) -> Answer<()> {
        match self.keys.value_bytes_max() {
            Some(most) if bytes > most => Err(Fail::text(format!(
                "ERR string exceeds maximum allowed size (the cluster's limit of {most} bytes)"
            ))),
            _ => Ok(()),
        }
    }

    /// Fails for a command with [`Flags::OF_MASTERS`](super::Flags::OF_MASTERS), unless a master or an
    /// append-only file has sent it.
    pub(super) fn require_master(&self) -> Answer<()> {
        if self.session.is_master {
            return Ok(());
        }
        Err(Fail::text(format!("ERR unknown command '{}'", self.command.name)))
    }

    /// Counts a keyspace hit or miss. A miss also emits a `keymiss` event.
    pub fn note_read(&mut self, key: &[u8], is_hit: bool) {
        self.count_lookup(is_hit);
        if !is_hit {
            self.event(Class::KEY_MISS, "keymiss", key);
        }
    }

    /// Counts a keyspace hit or miss, without an event.
    pub(super) fn count_lookup(&mut self, is_hit: bool) {
        if is_hit {
            self.session.hits += 1;
        } else {
            self.session.misses += 1;
        }
    }

    /// Records a keyspace event in the client's database.
    pub fn event(&mut self, class: Class, name: &'static str, key: &[u8]) {
        self.keys.event(class, name, self.db, key);
    }

    /// Reports the command's number of changes. Needed only if its arguments and reply do not show that
    /// number.
    pub(super) const fn count_changes(&mut self, changes: u64) {
        self.keys.effects().stream.changes += changes;
    }

    /// Makes replicas run `commands` in place of this command, after those of earlier calls.
    pub(super) fn replicate_as(&mut self, commands: impl FnOnce() -> Vec<Vec<Vec<u8>>>) {
        let stream = &mut self.keys.effects().stream;
        if stream.is_on && !self.session.is_master {
            stream.replacement.get_or_insert_default().extend(commands());
        }
    }

    /// The keys that a blocking command tries: only the one that woke it, or else all of `keys`.
    pub fn candidates<'k>(&self, keys: &'k [&'k [u8]]) -> &'k [&'k [u8]] {
        candidates(self.ready, keys)
    }

    /// Blocks the client until one of `keys` is written, then reruns the command. Replies with `otherwise`
    /// after `seconds` (0 = no timeout), or immediately inside a transaction.
    pub fn wait_for(&mut self, keys: &[&[u8]], seconds: f64, otherwise: Reply) -> Reply {
        self.wait_as(self.args, keys, seconds, otherwise)
    }

    /// Blocks the client like [`Call::wait_for`], but reruns the command with `args`.
    pub fn wait_as(&mut self, args: &[&[u8]], keys: &[&[u8]], seconds: f64, otherwise: Reply) -> Reply {
        if self.in_exec {
            return otherwise;
        }
        let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
        self.session.wait =
            Some(Wait { args: owned(args), keys: owned(keys), seconds, otherwise, is_for_count: false });
        Reply::None
    }

    /// Blocks the client until the background key count has finished, then reruns the command.
    ///
    /// # Errors
    /// The command is inside a transaction, which cannot block.
    pub fn wait_for_count(&mut self) -> Answer<Reply> {
        const LOADING: &str = "LOADING The keys are being counted; try again";
        if self.in_exec {
            return Err(Fail::of(LOADING));
        }
        let reply = self.wait_for(&[], 0.0, Reply::Error(LOADING.into()));
        if let Some(wait) = &mut self.session.wait {
            wait.is_for_count = true;
        }
        Ok(reply)
    }
}

/// All of `keys`, or only `ready` if the command was woken for that key.
pub fn candidates<'k>(ready: Option<&[u8]>, keys: &'k [&'k [u8]]) -> &'k [&'k [u8]] {
    let Some(ready) = ready else { return keys };
    let at = keys.iter().position(|key| *key == ready);
    at.and_then(|at| keys.get(at..=at)).unwrap_or_default()
}

/// The time of the system's clock.
pub(super) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
