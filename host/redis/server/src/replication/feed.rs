//! Fills a replica's output buffer, one piece at a time: first from its dump, then from its cursor in the
//! backlog.
//!
//! Its connection asks only when the buffer is empty, so a slow replica takes no more memory than a fast one.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::sync::mpsc::Receiver;

use super::dump::Piece;
use super::replicas::Stage;
use crate::fail::Fail;
use crate::replication::Replication;
use crate::server::clients::client::{Client, Close};

/// What a replica's client has beyond that of others.
#[derive(Debug, Default)]
pub struct Feed {
    /// The rest of its dump. A panic leaves a channel intact.
    pub(super) dump: Option<AssertUnwindSafe<Receiver<Piece>>>,
    /// A part of the dump has been sent.
    pub(super) has_begun: bool,
    pub(super) limited_bytes: usize,
}

impl Feed {
    /// The unsent part of the stream that counts towards `client-output-buffer-limit`.
    pub(crate) const fn waiting_bytes(&self) -> usize {
        self.limited_bytes
    }
}

impl Client {
    /// Sends bytes to a replica, once they are as durable as `appendfsync` promises to clients.
    pub(crate) fn push_stream(&mut self, bytes: &[u8]) {
        if self.replication.feed.is_some() && self.close.is_none() {
            self.output.buffer.extend_from_slice(bytes);
            self.output.needs_durable = self.output.needs_durable.max(self.common.committed.get());
        }
    }

    fn has_dump(&self) -> bool {
        self.replication.feed.as_ref().is_some_and(|feed| feed.dump.is_some())
    }

    fn poll_dump(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(feed) = &mut self.replication.feed else { return Poll::Ready(()) };
        let Some(dump) = &mut feed.dump else { return Poll::Ready(()) };
        let piece =
            ready!(dump.poll_recv(context)).unwrap_or(Piece::End(Err(Fail::of("ERR the dump ended early"))));
        let had_begun = std::mem::replace(&mut feed.has_begun, true);
        match piece {
            Piece::Bytes(bytes) => self.push_stream(&bytes),
            Piece::End(Ok(bytes)) => {
                feed.dump = None;
                self.push_stream(&bytes);
            }
            Piece::End(Err(fail)) => {
                // The error may name a key, which only a server without a password logs.
                let is_open = self.user.as_ref().is_some_and(|user| user.takes_any_password);
                let error = is_open.then(|| fail.line().into_owned());
                tracing::error!(error, "a replica gets no dump; it is let go");
                if !had_begun {
                    self.push_stream(format!("-{}\r\n", fail.line()).as_bytes());
                }
                self.end(Close::AfterReplies);
            }
        }
        Poll::Ready(())
    }
}

impl Replication {
    /// Moves the next piece of the backlog to the replica's output. Returns `None` if the backlog has lost
    /// the bytes at its cursor.
    fn poll_stream(&mut self, client: &mut Client, context: &mut Context<'_>) -> Poll<Option<()>> {
        let Some(replica) = self.replicas.get_mut(&client.id) else { return Poll::Ready(None) };
        if let Some(bytes) = self.backlog.as_ref().and_then(|backlog| backlog.chunk_from(replica.cursor)) {
            client.push_stream(bytes);
            replica.cursor += bytes.len() as u64;
            return Poll::Ready(Some(()));
        }
        if replica.reading.is_none() {
            *replica.reading =
                self.resync.retention.spill.as_mut().and_then(|spill| spill.read(replica.cursor));
        }
        let Some(reading) = &mut *replica.reading else { return Poll::Ready(None) };
        let read = ready!(Pin::new(reading).poll(context));
        *replica.reading = None;
        let Ok(bytes) = read else { return Poll::Ready(None) };
        client.push_stream(&bytes);
        replica.cursor += bytes.len() as u64;
        Poll::Ready(Some(()))
    }

    /// Ready once the replica's client has new output, or is closing. The caller may stop polling at any
    /// time.
    pub(crate) fn poll_feed(&mut self, client: &mut Client, context: &mut Context<'_>) -> Poll<()> {
        if client.close.is_some() {
            return Poll::Ready(());
        }

        let Some(replica) = self.replicas.get_mut(&client.id) else { return Poll::Pending };
        replica.drained = Instant::now();
        match replica.stage {
            Stage::Dumping | Stage::Sending => {
                ready!(client.poll_dump(context));
                replica.stage = if client.has_dump() { Stage::Sending } else { replica.stage_after_dump() };
                replica.heard = Instant::now();
                Poll::Ready(())
            }
            Stage::Online if replica.cursor < self.offset => {
                if ready!(self.poll_stream(client, context)).is_none() {
                    drop_outrun(client);
                }
                Poll::Ready(())
            }
            // Only now is the last piece sent, however long that took.
            Stage::Loading if replica.is_rdb_only => {
                client.end(Close::AfterReplies);
                Poll::Ready(())
            }
            Stage::Greeting | Stage::Loading | Stage::Online => {
                replica.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

pub(super) fn drop_outrun(client: &mut Client) {
    tracing::warn!(
        client = client.id,
        "a replica needs a full sync: a lack of disk space, or an erasure, has taken its part of the backlog"
    );
    client.drop_now();
}
