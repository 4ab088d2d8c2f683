//! The context of a command that needs the server's state.

use nokv_core::read::point::Value;

use super::{Answer, Command};
use crate::server::client::ClientRef;
use crate::server::exec::now_ms;
use crate::server::state::State;
use crate::store::keyspace::{Found, Keyspace};

/// What it takes to run a command.
pub struct Call<'c> {
    /// All arguments, the command's name first.
    pub args: &'c [&'c [u8]],
    /// The command.
    pub command: &'static Command,
    /// The database of the client.
    pub db: u8,
    /// The keys, within the transaction that is under way.
    pub keys: &'c mut Keyspace,
    /// What the clients share.
    pub state: &'c mut State,
    /// Who asks. Borrow it briefly: commands about clients look at all of them.
    pub client: &'c ClientRef,
    /// It runs in a transaction (`EXEC`): it must not wait.
    pub in_exec: bool,
    /// It waited, and this key was written; see [`Call::candidates`].
    pub ready: Option<&'c [u8]>,
}

impl Call<'_> {
    /// The time that is noted with what is stored. Keys are seen as of [`Keyspace::now`], which is before all times where a
    /// master's commands run.
    pub fn wall_ms(&self) -> u64 {
        if self.client.borrow().is_master { now_ms() } else { self.keys.now() }
    }

    /// What a key holds, for a command that only reads; counts as a hit or a miss.
    ///
    /// # Errors
    /// What the store met.
    pub fn read(&mut self, key: &[u8]) -> Answer<Option<Found>> {
        self.with_data(|call| call.read(key))
    }

    /// The string of a key, for a command that only reads; counts as a hit or a miss.
    ///
    /// # Errors
    /// As [`Call::read`]; the key holds another type.
    pub fn read_string(&mut self, key: &[u8]) -> Answer<Option<Value>> {
        self.with_data(|call| call.read_string(key))
    }

    /// A command that gives what a key held has looked it up: a hit or a miss.
    pub fn note_read(&mut self, key: &[u8], is_hit: bool) {
        self.with_data(|call| call.note_read(key, is_hit));
    }
}
