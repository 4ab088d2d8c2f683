//! The server as one value, and its blocking entry points. Connections use the module `dispatch`, which does
//! not block.

use super::clients::client::{Client, ClientRef, Close};
pub use super::clock::{Clock, now_ms};
use super::dispatch::{Admitted, take_multi};
use super::state::State;
use crate::commands::adapter::ServerHost;
use crate::commands::{Call, Entry};
use crate::executor::{Executor, Journal, Request, Site, WOULD_BLOCK};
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

impl Call<'_> {
    /// Runs `work` with an executor in this call's transaction, and applies its side effects at once. This is
    /// for programs that call handlers themselves; the server creates its executors in the module `dispatch`.
    pub(crate) fn with_executor(
        &mut self,
        work: impl FnOnce(&mut Executor<'_>) -> Answer<Reply>,
    ) -> Answer<Reply> {
        let mut session = self.state.execution(self.keys, self.client, true).session;
        let journal = &mut Journal::default();
        let catalog = self.state.table.catalog();
        let keys = &mut *self.keys;
        let db = self.db;
        let mut host = ServerHost { state: self.state, client: self.client };
        let site = Site::Server(&mut host);
        let answer = work(&mut Executor {
            catalog,
            keys,
            session: &mut session,
            journal,
            site,
            db,
            slices_left: None,
        });
        self.state.publish_journal(self.client, journal);
        let wait = self.apply_session(session);
        answer.map(|reply| self.reply_or_block(reply, wait))
    }

    /// Runs the queued commands as one transaction, and returns all replies. `replies` has those of the
    /// commands that have already run. If a script among them pauses, [`crate::scripts::Scripts::replies`]
    /// has the replies so far.
    ///
    /// # Errors
    /// A storage error, or an exceeded request limit: nothing was written then.
    pub fn run_queue(&mut self, queue: &[Vec<Vec<u8>>], replies: Vec<Reply>) -> Answer<Vec<Reply>> {
        let mut all = Vec::new();
        self.with_executor(|executor| {
            all = executor.queue(queue, replies)?;
            Ok(Reply::None)
        })?;
        Ok(all)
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
