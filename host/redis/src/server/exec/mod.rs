//! The server as one value, and its blocking entry points. Connections use the module `dispatch`, which does
//! not block.

use super::clients::client::{Client, ClientRef, Close};
pub use super::clock::{Clock, now_ms};
use super::dispatch::{Admitted, take_multi};
use super::state::State;
use crate::commands::Entry;
use crate::executor::{Request, WOULD_BLOCK};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::store::keyspace::Keyspace;

/// The keyspace and the server-wide state.
pub struct Server {
    /// The keys.
    pub keys: Keyspace,
    /// All state other than keys.
    pub state: State,
    /// The cached clock.
    pub clock: Clock,
}

impl Server {
    /// Runs one request of a client on this thread, and writes its reply.
    pub fn request(&mut self, client: &ClientRef, args: &[&[u8]]) {
        if let Some(deferred) = self.try_inline(client, None, args, None, false) {
            let unit = deferred.into_unit(self, client, args);
            self.fail(client, &unit, WOULD_BLOCK);
        }
        // Write the first chunk of a streamed reply.
        self.go_on(client);
    }

    /// Runs a request on this thread, or queues it.
    ///
    /// # Errors
    /// An admission error, or as [`Server::run`].
    pub fn admit(&mut self, client: &ClientRef, args: &[&[u8]]) -> Answer<Reply> {
        match self.check(client, None, args)? {
            Admitted::Run(entry, _) => self.run(client, entry, args),
            Admitted::Answered(reply) => Ok(reply),
        }
    }

    /// Runs a command on this thread, in a transaction of its own.
    ///
    /// # Errors
    /// The error of the command, or of its commit.
    pub fn run(&mut self, client: &ClientRef, entry: &'static Entry, args: &[&[u8]]) -> Answer<Reply> {
        let multi = take_multi(client, entry.command);
        self.start(client, Request { multi: multi.as_ref(), ..Request::command(entry, args) }, false)
            .into_answer()
            .unwrap_or(Err(WOULD_BLOCK))
    }

    /// Removes a disconnected client.
    pub fn forget(&mut self, client: &ClientRef) {
        self.abandon(client);
        client.borrow_mut().stop_waiting();
        self.state.forget(&mut client.borrow_mut());
        self.state.notify_remote(super::remote::Event::RequestEnded);
    }
}

impl State {
    fn forget(&mut self, client: &mut Client) {
        self.tracking.stop(client);
        self.take_waiting(client);
        self.clients.remove(&client.id);
        self.forget_replica(client.id);
        self.release_buffers(client);
        if client.is_monitor {
            self.monitors = self.monitors.saturating_sub(1);
        }
        self.forget_subscriptions(client);
    }
}

/// Disconnects a client that has broken the protocol.
pub fn protocol_error(client: &ClientRef, what: &str) {
    let mut client = client.borrow_mut();
    client.reply(&Reply::Error(format!("ERR Protocol error: {what}").into()));
    client.end(Close::AfterReplies);
}

#[cfg(test)]
mod tests;
