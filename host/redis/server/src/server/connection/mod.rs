//! One client's connection: bytes in, requests to the server, bytes out.
//!
//! 1. Requests are answered in order. While one is blocked, later ones stay in the query buffer.
//! 2. Requests are read and run while replies are pending, since a client may send everything before it
//!    reads. Above [`OUT_PAUSE`] bytes of pending replies, requests wait. They are buffered only once the
//!    client has stopped reading, up to `client-query-buffer-limit`. Reading continues while a request is
//!    held up, to detect EOF. Large buffers come from the [pool](super::request). A client over the limits is
//!    disconnected.
//! 3. Cheap requests that arrived together share a commit ([`super::pipeline`]); after a rollback they rerun
//!    from the buffer. On a cluster, requests that arrived together are dispatched together.
//! 4. With `appendfsync always`, replies and messages are sent only once the writes they reflect are durable.
//! 5. Connections that are ready together proceed in phases: all read, all run their requests, all write.
//!    That keeps the kernel's code and ours from evicting each other from the CPU caches, and wakes a
//!    client's process once.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Context;
use std::time::{Duration, Instant};

use nokv_db::internal::within_budget;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, watch};

use self::input::{read_ahead, read_next};
pub(super) use self::output::Output;
use super::background::syncer::Durable;
use super::clients::client::{ClientRef, Close};
use super::dispatch::after_ready_tasks;
use super::net::io::Piped;
use super::parsed::Requests;
use super::pending::Pending;
use super::pipeline::Pipeline;
use super::prepare::Lookahead;
use super::request::{Transfer, WaitEvent};
use super::state::{Server, Shared};
use super::streamed::UNREAD_BYTES_MAX;
use crate::resp::reply::{Protocol, Reply};
use crate::resp::request::Parser;
use crate::server::clients::client::Unblock;
use crate::server::remote::Event;

mod input;
mod output;
mod requests;

/// The most bytes of a read for which the query buffer has no room yet.
const READ_BYTES: usize = 16 << 10;
/// An empty query buffer is freed if it has twice the size of its last requests, or of this.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// A larger output buffer is freed once it is sent.
const KEPT_OUT_BYTES: usize = 16 << 10;
/// Pending output above which execution pauses: small requests may have large replies.
const OUT_PAUSE: usize = 32 << 20;
/// Timeout of the stream shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the connection goes on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Continue,
    Close,
}

/// What is left after [`Connection::take_requests`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// There may be more to do without anything new from the client.
    More,
    /// The connection has to wait for input, or for its units.
    Idle,
}

/// What the connection does after it has run its requests and sent their replies.
enum Step {
    /// Looks at its requests again at once.
    Run,
    /// Lets other tasks run first.
    Yield,
    /// Waits for its units in flight.
    AwaitUnits,
    /// Waits for units that are held up, and reads meanwhile to see the client leave.
    WatchUnits,
    /// Waits for input, a message, memory, or the timeout of a blocked command.
    AwaitInput,
    /// Sends what is still buffered, and closes.
    Finish,
}

/// Waits until the client is marked for closing.
pub(super) async fn close_requested(client: &ClientRef) {
    let wake = client.borrow().wake.clone();
    while client.borrow().close.is_none() {
        wake.notified().await;
    }
}

/// Serves a client until either side ends it.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Rc<Shared>,
    client: ClientRef,
    mut stream: S,
) {
    serve_requests(&shared, &client, &mut stream).await;
    // Flush pending replies on a graceful close.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, stream.shutdown()).await;
    shared.server.borrow_mut().forget(&client);
}

/// As [`serve`], for a stream on an I/O thread.
pub(super) async fn serve_piped(shared: Rc<Shared>, client: ClientRef, piped: Piped) {
    client.borrow_mut().request.is_piped = true;
    serve_halves(&shared, &client, &piped, &piped, Some(&piped.lookahead)).await;
    shared.server.borrow_mut().forget(&client);
}

/// Answers requests until the connection should close.
pub(super) async fn serve_requests(
    shared: &Rc<Shared>,
    client: &ClientRef,
    stream: impl AsyncRead + AsyncWrite,
) {
    let (reader, writer) = tokio::io::split(stream);
    serve_halves(shared, client, reader, writer, None).await;
}

async fn serve_halves(
    shared: &Rc<Shared>,
    client: &ClientRef,
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl Output,
    lookahead: Option<&RefCell<Lookahead>>,
) {
    let mut connection = Connection { lookahead, ..Connection::new(shared, client) };
    let mut durable = shared.sync.watch();
    let wake = client.borrow().wake.clone();
    shared.server.borrow().state.resize_pool();
    shared.server.borrow_mut().state.notify_remote(Event::Connected(client));

    loop {
        // A client that has left must stop waiting before another one's push can serve it.
        let in_phases = !connection.is_at_end && shared.has_many_local_clients();
        if in_phases && lookahead.is_none() {
            after_ready_tasks().await;
        }
        if client.borrow().request.has_waited() && !client.borrow().is_in_flight() {
            // The end of the input may have arrived with the last bytes. The runtime sees it in its next
            // turn.
            tokio::task::yield_now().await;
        }
        connection.progress = connection.take_requests();

        // An I/O thread forms its own phases, but writers still have to share a sync.
        if in_phases && (lookahead.is_none() || client.borrow().output.needs_durable > 0) {
            after_ready_tasks().await;
        }

        // May wait for writes to become durable.
        if connection.flush(&mut reader, &mut writer, &mut durable).await == Flow::Close {
            break;
        }

        // The runtime polls the sockets only after dozens of turns while a task stays ready, as a bulk load's
        // does.
        if std::mem::take(&mut connection.has_run_long) && in_phases && connection.progress == Progress::Idle
        {
            tokio::task::yield_now().await;
        }

        match connection.next_step() {
            Step::Run => {}
            Step::Yield => tokio::task::yield_now().await,
            Step::AwaitUnits => wake.notified().await,
            Step::WatchUnits => {
                let flow = Box::pin(connection.watch_in_flight(&mut reader, &wake)).await;
                if flow == Flow::Close {
                    break;
                }
            }
            Step::AwaitInput => {
                let flow = connection.await_input(&mut reader, &wake).await;
                if flow == Flow::Close {
                    break;
                }
            }
            Step::Finish => {
                connection.drain(&mut writer).await;
                break;
            }
        }
    }

    // Unblock the client now, because the stream shutdown may take a while.
    client.borrow_mut().end(Close::Now);
}

async fn sleep_until(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until.into()).await,
        None => std::future::pending().await,
    }
}

pub(super) struct Connection<'s> {
    shared: &'s Rc<Shared>,
    client: &'s ClientRef,
    parser: Parser,
    /// Set if an I/O thread has the socket.
    pub(super) lookahead: Option<&'s RefCell<Lookahead>>,
    pub(super) input: Vec<u8>,
    /// The first complete requests of `input`.
    queue: Requests,
    /// The number of those that have run. They are removed in bulk, to amortize copying.
    next: usize,
    /// Requests that ran and did not commit yet. They are the last ones before `next`.
    pipeline: Pipeline,
    /// The first request in `queue` that is not prefetched.
    prefetched: usize,
    /// How often the next request has waited for the disk.
    loads: u32,
    /// Requests have arrived while units were in flight, so they do not share their deadline.
    has_read_in_flight: bool,
    /// The last call of [`Connection::take_requests`] ran many requests.
    has_run_long: bool,
    /// Units that wait to be dispatched together, and their size.
    batch: Vec<Pending>,
    batch_bytes: usize,
    /// On a cluster: the number of buffered bytes that arrived before the last refresh of the cached ACL and
    /// role. Requests within them are rejected without another refresh.
    fresh_bytes: usize,
    /// The last call of [`Connection::take_requests`] left units in flight.
    was_in_flight: bool,
    progress: Progress,
    /// The input has reached EOF or failed.
    is_at_end: bool,
}

impl<'s> Connection<'s> {
    pub(super) fn new(shared: &'s Rc<Shared>, client: &'s ClientRef) -> Self {
        Self {
            shared,
            client,
            parser: Parser::default(),
            lookahead: None,
            input: Vec::new(),
            queue: Requests::default(),
            next: 0,
            pipeline: Pipeline::default(),
            prefetched: 0,
            loads: 0,
            has_read_in_flight: false,
            has_run_long: false,
            batch: Vec::new(),
            batch_bytes: 0,
            fresh_bytes: 0,
            was_in_flight: false,
            progress: Progress::Idle,
            is_at_end: false,
        }
    }

    #[inline]
    fn next_step(&self) -> Step {
        let client = self.client.borrow();
        if client.is_in_flight() {
            let is_held_up = client.request.has_waited() || client.blocked.is_some();
            return if is_held_up { Step::WatchUnits } else { Step::AwaitUnits };
        }

        // In-flight units may have finished during the flush.
        if self.was_in_flight {
            return Step::Run;
        }

        if client.is_done() {
            return Step::Finish;
        }
        if self.progress == Progress::More {
            return Step::Yield;
        }

        // The next turn cancels the blocked command of a client that has left.
        if self.is_at_end && client.waits_for_others() {
            return Step::Run;
        }
        if self.is_at_end && !client.is_postponed && client.blocked.is_none() {
            return Step::Finish;
        }
        Step::AwaitInput
    }

    /// Waits for input, a message, memory, or the timeout of a blocked command: see [`Step::AwaitInput`].
    async fn await_input(&mut self, reader: &mut (impl AsyncRead + Unpin), wake: &Notify) -> Flow {
        let shared = self.shared;
        let client = self.client;
        let until = client.borrow().blocked.as_ref().and_then(|blocked| blocked.until);
        let upload = if self.is_at_end { None } else { self.reserve_input() };
        let may_read = upload.is_none() && !self.is_at_end;
        client.borrow_mut().request.transfer = if may_read { Transfer::Reading } else { Transfer::Idle };

        let is_replica = client.borrow().replication.feed.is_some();
        let feed = |context: &mut Context<'_>| {
            shared.server.borrow_mut().state.replication.poll_feed(&mut client.borrow_mut(), context)
        };

        tokio::select! {
            biased;
            () = sleep_until(until) => {
                shared.server.borrow_mut().state.stop_waiting(client, Unblock::AsTimeout);
            }
            read = read_next(reader, &mut self.input, &shared.pool), if may_read => {
                if self.on_read(read) == Flow::Close || self.read_rest_of_batch(reader).await == Flow::Close {
                    return Flow::Close;
                }
            }
            () = std::future::poll_fn(feed), if is_replica => {}
            () = wake.notified() => {}
            () = async { if let Some(upload) = &upload { upload.granted().await } }, if upload.is_some() => {}
        }
        client.borrow_mut().request.transfer = Transfer::Idle;
        Flow::Continue
    }

    /// The bytes of the requests that have not run.
    fn unread(&self) -> usize {
        self.input.len() - self.queue.list.get(self.next).map_or(self.queue.end, |next| next.start)
    }

    /// Handles a socket failure. Returns whether the connection stays until the requests that have arrived
    /// have run, as they would in Redis. Their replies are dropped.
    fn on_socket_error(&self) -> Flow {
        let client = self.client.borrow();
        if client.output.rest.is_none() && client.replication.feed.is_none() {
            Flow::Continue
        } else {
            Flow::Close
        }
    }

    /// Returns whether pending output is small enough to run more requests, or to stream more of a reply.
    fn may_run(&self, server: &Server) -> bool {
        let client = self.client.borrow();
        let bytes = client.waiting_bytes();
        // While memory is short, requests still run if they take more of it than the replies.
        bytes + client.request.memory.spent_bytes <= server.state.allowance()
            || (bytes
                <= within_budget(if client.output.rest.is_some() { UNREAD_BYTES_MAX } else { OUT_PAUSE })
                && client.reply_bytes() <= server.state.reply_room().max(self.unread()))
    }

    /// Sends pending output.
    async fn flush(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut impl Output,
        durable: &mut watch::Receiver<Durable>,
    ) -> Flow {
        loop {
            let mut out = {
                let mut client = self.client.borrow_mut();
                if client.close == Some(Close::Now) {
                    return Flow::Close;
                }
                // Keep the empty buffer for the next reply.
                if client.output.buffer.is_empty() {
                    client.note_drained();
                    return Flow::Continue;
                }
                client.output.sending = client.output.buffer.len();
                client.request.memory.spent_bytes =
                    client.output.buffer.capacity() - client.output.buffer.len();
                std::mem::take(&mut client.output.buffer)
            };

            let needs = std::mem::take(&mut self.client.borrow_mut().output.needs_durable);
            if needs > durable.borrow().seq && !self.await_durable(needs, durable).await {
                // The buffer mixes any number of replies and messages, so one error stands for all, and ends
                // the connection.
                if self.client.borrow().replication.feed.is_none() {
                    self.client.borrow_mut().end(Close::AfterReplies);
                    let mut error = Vec::new();
                    Reply::Error(durable.borrow().failure_line().into()).write(Protocol::V2, &mut error);
                    self.send(reader, writer, &mut error).await;
                }
                return Flow::Close;
            }

            let len = out.len();
            let is_large = out.capacity() > KEPT_OUT_BYTES.min(self.shared.pool.allowance());
            if self.send(reader, writer, &mut out).await == Flow::Close {
                return Flow::Close;
            }

            let state = &mut self.shared.server.borrow_mut().state;
            let mut client = self.client.borrow_mut();
            state.diagnostics.counters.totals.bytes_out += len as u64;
            client.output.sending = 0;
            client.request.memory.spent_bytes = 0;
            client.request.transfer = Transfer::Idle;
            if is_large {
                state.note_bytes(&mut client);
            } else if client.output.buffer.is_empty() {
                out.clear();
                client.output.buffer = out;
            }
        }
    }

    /// Writes `out`, and keeps processing requests while the socket is full.
    async fn send(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut impl Output,
        out: &mut Vec<u8>,
    ) -> Flow {
        let len = out.len();
        // The client may have been killed during the sync.
        if self.client.borrow().close == Some(Close::Now) {
            return Flow::Close;
        }
        if writer.hand_over(out, self.shared.pool.allowance()) {
            self.client.borrow_mut().request.note_moved(len);
            return Flow::Continue;
        }

        let wake = self.client.borrow().wake.clone();
        let mut sent = 0;
        let mut blocked = None;
        while sent < len {
            let may_run = {
                self.client.borrow_mut().request.transfer = Transfer::Sending;
                let client = self.client.borrow();
                if client.close == Some(Close::Now) {
                    return Flow::Close;
                }
                !client.is_done() && self.may_run(&self.shared.server.borrow())
            };
            let room = if self.is_at_end { 0 } else { self.room() };
            let unread = self.unread();
            tokio::select! {
                biased;
                written = writer.write(out, sent) => {
                    let Ok(bytes @ 1..) = written else { return self.on_socket_error() };
                    sent += bytes;
                    blocked = None;
                    let mut client = self.client.borrow_mut();
                    client.request.note_moved(bytes);
                    client.request.memory.spent_bytes += bytes;
                    client.output.sending = len - sent;
                }
                // Each tick wakes a connection whose output is pending.
                () = wake.notified() => {
                    self.lookahead.inspect(|lookahead| lookahead.borrow_mut().clear());
                    self.progress = Progress::More;
                }
                () = tokio::task::yield_now(), if self.progress == Progress::More && may_run => {
                    self.progress = self.take_requests();
                }
                read = read_ahead(reader, &mut self.input, unread, room, &mut blocked, &self.shared.pool), if room > 0 => {
                    if self.on_read(read) == Flow::Close {
                        return Flow::Close;
                    }
                    self.progress = Progress::More;
                }
            }
        }

        self.drain(writer).await
    }

    /// Waits for the bytes that TLS or an I/O thread still holds.
    async fn drain(&mut self, writer: &mut impl Output) -> Flow {
        self.client.borrow_mut().request.transfer = Transfer::Sending;
        loop {
            tokio::select! {
                biased;
                flushed = writer.flush() => {
                    return if flushed.is_ok() { Flow::Continue } else { self.on_socket_error() };
                }
                () = async { let wake = self.client.borrow().wake.clone(); wake.notified().await } => self.progress = Progress::More,
            }
            if self.client.borrow().close == Some(Close::Now) {
                return Flow::Close;
            }
        }
    }

    /// Waits until `seq` is durable. Returns false if the sync failed; the replies must not be sent then.
    async fn await_durable(&self, seq: u64, durable: &mut watch::Receiver<Durable>) -> bool {
        self.shared.sync.now();
        self.client.borrow_mut().request.transfer = Transfer::Syncing;
        let synced = durable.wait_for(|durable| durable.seq >= seq || durable.failure.is_some()).await;
        let mut client = self.client.borrow_mut();
        client.request.transfer = Transfer::Idle;
        if client.held_up_by(false).is_none() {
            client.note_reply();
            if self.next == self.queue.list.len() {
                client.request.apply(WaitEvent::QueueEmpty);
            }
        }
        synced.is_ok_and(|durable| durable.seq >= seq)
    }
}
