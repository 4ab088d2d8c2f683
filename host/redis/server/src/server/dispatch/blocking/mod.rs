//! The entry points for callers that may wait. Connections never do.

use super::Admitted;
use crate::commands::Entry;
use crate::executor::{Request, WOULD_BLOCK};
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::server::clients::client::{ClientRef, take_multi};
use crate::server::memory::eviction::Room;
use crate::server::state::Server;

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
    /// An admission error, the error of the command, or that of its commit.
    pub(crate) fn admit(&mut self, client: &ClientRef, args: &[&[u8]]) -> Answer<Reply> {
        let answer = match self.check(client, None, args)? {
            Admitted::Run(entry, room) => self.run(client, entry, args, room),
            Admitted::Answered(reply) => Ok(reply),
        };
        client.borrow_mut().release_pushes();
        answer
    }

    /// Runs a command on this thread, in a transaction of its own.
    ///
    /// # Errors
    /// The error of the command, or of its commit.
    pub(super) fn run(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        args: &[&[u8]],
        room: Room,
    ) -> Answer<Reply> {
        let multi = take_multi(client, entry.command);
        let lacks_room = room == Room::Lacking;
        let request = Request { multi: multi.as_ref(), lacks_room, ..Request::command(entry, args) };
        self.start(client, request, false).into_answer().unwrap_or(Err(WOULD_BLOCK))
    }
}

#[cfg(test)]
mod tests;
