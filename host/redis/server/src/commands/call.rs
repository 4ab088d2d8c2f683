//! The context of a command that needs the server's state.

use super::{Answer, Command};
use crate::server::attempt::Staged;
use crate::server::clients::client::ClientRef;
use crate::server::clock::now_ms;
use crate::server::state::State;
use crate::store::keyspace::{Found, Keyspace};

/// The context passed to a server command's handler.
pub struct Call<'c> {
    /// All arguments, the command's name first.
    pub args: &'c [&'c [u8]],
    /// The command.
    pub command: &'static Command,
    /// The database of the client.
    pub db: u8,
    /// The keyspace, with the open transaction.
    pub keys: &'c mut Keyspace,
    /// Server-wide state.
    pub state: &'c mut State,
    /// The calling client. Keep borrows short: `CLIENT` commands borrow every client.
    pub client: &'c ClientRef,
    /// What its attempt has changed outside the transaction.
    pub(crate) staged: &'c mut Staged,
    /// The command is inside `EXEC` or a script, so it must not block.
    pub in_exec: bool,
}

impl Call<'_> {
    /// The time to record in stored data. It differs from [`Keyspace::now`] only for a master's commands,
    /// which run at time 0.
    pub fn wall_ms(&self) -> u64 {
        if self.client.borrow().replication.is_master { now_ms() } else { self.keys.now() }
    }

    /// Looks up a key for a read-only command, and counts a hit or miss.
    ///
    /// # Errors
    /// A storage error.
    pub fn read(&mut self, key: &[u8]) -> Answer<Option<Found>> {
        self.with_data(|call| call.read(key))
    }
}
