//! Streamed replies: a large reply is written in steps, so that it does not stall other clients.
//!
//! 1. The cursor reads one snapshot, so the reply equals the unstreamed one.
//! 2. The client's later requests and push messages wait until the reply is complete.
//! 3. A cursor pins old data, so streaming waits for the client only once `UNREAD_BYTES_MAX` bytes are
//!    unread.
//! 4. A reply that must be buffered whole is subject to the usual reply limits, and fails with their error.

pub use nokv_redis_data::steps::Rest;

use nokv_redis_data::steps::STEP_BYTES;

use super::clients::client::{Client, ClientRef, Close, ReplyMode};
use super::dispatch::Flight;
use super::state::Server;
use crate::commands::Call;
use crate::fail::Answer;
use crate::resp::reply::Reply;

/// Bytes that a client may leave unread before the next step waits.
pub(super) const UNREAD_BYTES_MAX: usize = 128 << 20;

impl Call<'_> {
    /// Returns whether the client and the store allow streamed replies.
    pub(crate) fn may_stream(&self) -> bool {
        self.client.borrow().output.reply_mode == ReplyMode::On
            // A shared store may not keep a cursor's snapshot for long.
            && !self.keys.is_shared()
    }
}

impl Server {
    /// Writes the next step of a streamed reply. Returns whether more steps remain.
    pub fn go_on(&mut self, client: &ClientRef) -> bool {
        let mut client = client.borrow_mut();
        let Some(mut rest) = client.output.rest.take() else { return false };
        let protocol = client.protocol;
        let stepped = rest.step(protocol, &mut client.output.buffer);
        self.after_step(&mut client, rest, stepped)
    }

    /// Writes the next step of a streamed reply like [`Server::go_on`], but on a worker if there are any,
    /// because a step may read the disk.
    pub(super) fn stream_reply(&mut self, client: &ClientRef) {
        let Some(scheduler) = &self.state.scheduler else {
            self.go_on(client);
            return;
        };

        let flight = Flight::start(client, &[]);
        let client = client.clone();
        scheduler.spawn(|task| async move {
            let step = async {
                // A step cannot be repeated, so reserve its memory first.
                client.borrow_mut().want_memory(STEP_BYTES);
                task.until_reserved(&client, |client| client.output.rest.is_none()).await;
                let worker = task.scheduler.worker(false).await?;
                let protocol = client.borrow().protocol;
                let mut rest = client.borrow_mut().output.rest.take()?;
                let mut bytes = Vec::new();
                let (stepped, rest, mut bytes) =
                    worker.run(move || (rest.step(protocol, &mut bytes), rest, bytes)).await?;

                let client = &mut *client.borrow_mut();
                bytes.shrink_to_fit();
                client.append(bytes);
                if client.close != Some(Close::Now) {
                    task.server().after_step(client, rest, stepped);
                }
                Some(())
            };
            flight.end(&task, step.await);
        });
    }

    fn after_step(&mut self, client: &mut Client, rest: Box<Rest>, stepped: Answer<bool>) -> bool {
        let stepped = stepped.and_then(|is_more| match &*rest {
            Rest::Found { written, .. } => {
                self.state.budget_for(client).reply_bytes(written.len(), written.len()).map(|()| is_more)
            }
            Rest::Elements { .. } => Ok(is_more),
        });

        client.note_reply();
        client.request.memory.collected_bytes = match (&stepped, &*rest) {
            (Ok(true), Rest::Found { written, .. }) => written.capacity(),
            _ => 0,
        };

        match stepped {
            Ok(true) => {
                client.output.rest = Some(rest);
                client.hold_to_limits();
                self.state.note_bytes(client);
                client.output.rest.is_some()
            }
            Ok(false) => {
                client.hold_to_limits();
                client.answer(&Reply::None);
                false
            }
            Err(fail) if matches!(*rest, Rest::Found { .. }) => {
                let line = fail.line().into_owned();
                self.state.diagnostics.note_error(&line);
                client.answer(&Reply::Error(line.into()));
                false
            }
            Err(fail) => {
                // Part of the reply may be sent already, so the only option is to disconnect.
                tracing::error!(client = client.id, error = %fail.line(), "a reply breaks off; its client is let go");
                client.drop_now();
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
