//! One client's connection: bytes in, requests to the server, bytes out.
//!
//! 1. Requests are answered in order. While one is blocked, later ones stay in the query buffer.
//! 2. Requests are read and run while replies are pending, since a client may send everything before it
//!    reads. Above [`OUT_PAUSE`] bytes of pending replies, requests wait. They are buffered only once the client has
//!    stopped reading, up to `client-query-buffer-limit`. Reading continues while a command is blocked, to detect EOF.
//!    Large buffers need [admission](super::admission). A client over the limits is disconnected.
//! 3. Cheap requests that arrived together share a commit ([`super::pipeline`]); after a rollback they rerun
//!    from the buffer. On a cluster, requests that arrived together are dispatched together.
//! 4. With `appendfsync always`, replies and messages are sent only once the writes they reflect are durable.
//! 5. Connections that are ready together proceed in phases: all read, all run their requests, all write. That keeps
//!    the kernel's code and ours from evicting each other from the CPU caches, and wakes a client's process once.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use nokv_db::internal::within_budget;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

use self::retry::Retry;
use super::admission::{Need, RATION_BYTES, STALL};
use super::client::{Client, ClientRef, Close};
use super::dispatch::Pending;
use super::exec::Server;
use super::pipeline::Pipeline;
use super::prefetch::Ahead;
use super::remote::Later;
use super::steps::UNREAD_BYTES_MAX;
use super::syncer::{Durable, SyncHandle};
use crate::resp::reply::{Protocol, Reply};
use crate::resp::request::Parser;
use crate::server::remote::Event;

mod requests;
mod retry;

/// Capacity reserved for each read.
const READ_BYTES: usize = 16 << 10;
/// The size of the first read for a client that has no query buffer yet.
const FIRST_BYTES: usize = 256;
/// Largest capacity to which an empty, oversized query buffer is shrunk.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// Capacity to which an empty output buffer is shrunk.
const KEPT_OUT_BYTES: usize = 16 << 10;
/// For a large argument, reserve at most this multiple of the bytes received so far.
const AHEAD: usize = 16;
/// Pending output above which execution pauses: small requests may have large replies.
const OUT_PAUSE: usize = 32 << 20;
/// Timeout of the stream shutdown.
const GOODBYE: Duration = Duration::from_secs(1);

/// Waits until the client is marked for closing.
pub(super) async fn close_requested(client: &ClientRef) {
    let wake = client.borrow().wake.clone();
    while client.borrow().close.is_none() {
        wake.notified().await;
    }
}

/// The state that all connection tasks share.
pub struct Shared {
    pub server: RefCell<Server>,
    sync: SyncHandle,
    spawner: Box<dyn Fn(Later<()>)>,
}

impl Shared {
    pub(super) fn new(server: Server, sync: SyncHandle, spawner: impl Fn(Later<()>) + 'static) -> Rc<Self> {
        Rc::new(Self { server: RefCell::new(server), sync, spawner: Box::new(spawner) })
    }

    /// Whether connections should proceed in phases. On a cluster, dispatch already groups them.
    fn has_many_local_clients(&self) -> bool {
        let state = &self.server.borrow().state;
        state.clients.len() > 1 && !state.is_routed()
    }

    /// Runs a task on the server's thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        (self.spawner)(Box::pin(task));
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
    let _ = tokio::time::timeout(GOODBYE, stream.shutdown()).await;
    shared.server.borrow_mut().forget(&client);
}

/// Answers requests until the connection should close.
pub(super) async fn serve_requests(
    shared: &Rc<Shared>,
    client: &ClientRef,
    stream: impl AsyncRead + AsyncWrite,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut link = Link::new(shared, client);
    let mut durable = shared.sync.watch();
    let wake = client.borrow().wake.clone();
    shared.server.borrow_mut().state.notify_remote(Event::Connected(client));
    loop {
        // A client that has left must stop waiting before another one's push can serve it.
        let in_phases = !link.is_at_end && shared.has_many_local_clients();
        if in_phases {
            after_ready_tasks().await;
        }
        link.is_more = link.take_requests();
        if in_phases {
            after_ready_tasks().await;
        }
        // May wait for writes to become durable.
        if !link.flush(&mut reader, &mut writer, &mut durable).await {
            break;
        }
        // The runtime polls the sockets only after dozens of turns while a task stays ready, as a bulk load's does.
        if std::mem::take(&mut link.has_run_long) && in_phases && !link.is_more {
            tokio::task::yield_now().await;
        }
        if client.borrow().in_flight {
            wake.notified().await;
            continue;
        }
        // In-flight units may have finished during the flush.
        if std::mem::take(&mut link.was_in_flight) {
            continue;
        }
        if client.borrow().is_done() {
            break;
        }
        link.leave_queue();
        if client.borrow_mut().send_dump() {
            continue;
        }
        if link.is_more {
            tokio::task::yield_now().await;
            continue;
        }
        if link.is_at_end && link.retry.is_none() {
            break;
        }
        let until = client.borrow().blocked.as_ref().and_then(|blocked| blocked.until);
        let may_read = link.make_room();
        tokio::select! {
            biased;
            () = sleep_until(until) => {
                shared.server.borrow_mut().state.stop_waiting(client, None);
            }
            read = read_next(&mut reader, &mut link.input), if may_read => {
                if !link.has_read(read) || !link.read_rest_of_batch(&mut reader).await {
                    break;
                }
            }
            () = wake.notified() => {}
        }
    }
    // Unblock the client now, because the stream shutdown may take a while.
    client.borrow_mut().end(Close::Now);
}

/// Lets the tasks that are ready run first. Unlike [`tokio::task::yield_now`], it does not wait for a poll of the sockets.
async fn after_ready_tasks() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Reads into the spare capacity of `input`, or through a small stack buffer if it has none.
async fn read_next(reader: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) -> std::io::Result<usize> {
    if input.capacity() > input.len() {
        return reader.read_buf(input).await;
    }
    let mut first = [0; FIRST_BYTES];
    let read = reader.read(&mut first).await?;
    input.extend_from_slice(first.get(..read).unwrap_or_default());
    Ok(read)
}

/// Reads at most `room` bytes more, while a write is pending. `blocked` is when the write stopped making progress.
/// A client that reads its replies only has to wait. One that does not may be sending a whole pipeline first.
async fn read_ahead(
    reader: &mut (impl AsyncRead + Unpin),
    (input, taken): (&mut Vec<u8>, usize),
    room: usize,
    blocked: &mut Option<Instant>,
) -> std::io::Result<usize> {
    let stalled_at = *blocked.get_or_insert_with(Instant::now) + STALL;
    if input.len() - taken >= RATION_BYTES && Instant::now() < stalled_at {
        sleep_until(Some(stalled_at)).await;
    }
    input.reserve(READ_BYTES.min(room));
    reader.take(room as u64).read_buf(input).await
}

fn has_large_queue(client: &Client) -> bool {
    client.queue.as_ref().is_some_and(|queue| queue.bytes > KEPT_BYTES_MAX)
}

async fn sleep_until(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until.into()).await,
        None => std::future::pending().await,
    }
}

pub(super) struct Link<'s> {
    shared: &'s Rc<Shared>,
    client: &'s ClientRef,
    parser: Parser,
    pub(super) input: Vec<u8>,
    /// Consumed bytes of `input`. They are removed once they exceed half of it, to amortize copying.
    taken: usize,
    /// Requests that ran and did not commit yet.
    pipeline: Pipeline,
    /// Offset in `input` of the pipeline's first request.
    pipeline_from: usize,
    /// Requests before this offset were rolled back and must run individually.
    alone_to: usize,
    ahead: Ahead,
    /// The bytes of `input` that `ahead` has covered.
    seen: Range<usize>,
    /// The next request did not finish inline, and runs again.
    retry: Option<Retry>,
    /// How often the next request has waited for the disk.
    loads: u32,
    /// A rehearsal has found no miss in the requests before this offset, so none needs to repeat them.
    rehearsed_to: usize,
    /// A request has run since the client last left the queue for memory.
    has_run: bool,
    /// Bytes received and sent since the client last reported progress.
    moved: usize,
    /// The last call of [`Link::take_requests`] ran many requests.
    has_run_long: bool,
    /// Units that wait to be dispatched together, and their size.
    batch: Vec<Pending>,
    batch_bytes: usize,
    /// On a cluster: the number of buffered bytes that arrived before the last refresh of the cached ACL and role.
    /// Requests within them are rejected without another refresh.
    fresh_bytes: usize,
    /// The last call of [`Link::take_requests`] left units in flight.
    was_in_flight: bool,
    /// There may be more to do without anything new from the client.
    is_more: bool,
    /// The input has reached EOF or failed.
    is_at_end: bool,
}

impl<'s> Link<'s> {
    pub(super) fn new(shared: &'s Rc<Shared>, client: &'s ClientRef) -> Self {
        Self {
            shared,
            client,
            parser: Parser::default(),
            input: Vec::new(),
            taken: 0,
            pipeline: Pipeline::default(),
            pipeline_from: 0,
            alone_to: 0,
            ahead: Ahead::default(),
            seen: 0..0,
            retry: None,
            loads: 0,
            rehearsed_to: 0,
            has_run: false,
            moved: 0,
            has_run_long: false,
            batch: Vec::new(),
            batch_bytes: 0,
            fresh_bytes: 0,
            was_in_flight: false,
            is_more: false,
            is_at_end: false,
        }
    }

    /// Handles the result of a read. Returns false if the connection must close now.
    fn has_read(&mut self, read: std::io::Result<usize>) -> bool {
        match read {
            Err(_) => {
                self.is_at_end = true;
                self.outlives_peer()
            }
            Ok(0) => {
                self.is_at_end = true;
                true
            }
            Ok(bytes) => {
                self.shared.server.borrow_mut().state.counters.bytes_in += bytes as u64;
                self.note_moved(bytes);
                self.holds_to_limits()
            }
        }
    }

    /// On a cluster, each batch costs round trips. So after a read that filled the buffer, this takes what else has
    /// arrived. Returns false if the connection must close now.
    async fn read_rest_of_batch(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> bool {
        let may_grow = |link: &Self| {
            let (state, len) = (&link.shared.server.borrow().state, link.input.len());
            state.is_routed()
                && (READ_BYTES..requests::BATCH_BYTES_MAX.min(link.room())).contains(&len)
                && link.client.borrow().user.is_some()
                && state.has_room_for(state.soft_limit() / 2 + len)
        };
        while self.input.len() == self.input.capacity() && may_grow(self) {
            self.input.reserve(READ_BYTES);
            let read = tokio::select! {
                biased;
                read = reader.read_buf(&mut self.input) => read,
                () = std::future::ready(()) => break,
            };
            if !self.has_read(read) {
                return false;
            }
        }
        true
    }

    /// The socket has failed. Returns whether the connection stays until the requests that have arrived have run, as
    /// they would in Redis. Their replies are dropped.
    fn outlives_peer(&self) -> bool {
        let client = self.client.borrow();
        client.rest.is_none() && client.feed.is_none()
    }

    /// Returns whether pending output is small enough to run more requests, or to stream more of a reply.
    fn may_run(&self, server: &Server) -> bool {
        let client = self.client.borrow();
        let bytes = client.waiting_bytes();
        // While memory is short, requests still run if they take more of it than the replies.
        bytes <= RATION_BYTES
            || (bytes <= within_budget(if client.rest.is_some() { UNREAD_BYTES_MAX } else { OUT_PAUSE })
                && (server.state.has_room_for(bytes) || bytes <= self.input.len() - self.taken))
    }

    /// Keeps the client's place in the queue for memory while its data moves.
    fn note_moved(&mut self, bytes: usize) {
        self.moved += bytes;
        if self.moved >= KEPT_BYTES_MAX {
            self.moved = 0;
            self.shared.server.borrow_mut().state.note_progress(&self.client.borrow());
        }
    }

    /// Leaves the queue for memory once the request that needed it is answered.
    fn leave_queue(&mut self) {
        let mut client = self.client.borrow_mut();
        if self.retry.is_none()
            && client.rest.is_none()
            && !has_large_queue(&client)
            && std::mem::take(&mut self.has_run)
            && client.place.is_some()
        {
            self.shared.server.borrow_mut().state.give_up_place(&mut client);
        }
    }

    /// Reserves capacity for the next read. New and idle clients get no buffer. Returns false if the client has to wait
    /// for memory.
    fn make_room(&mut self) -> bool {
        if self.retry.is_some() {
            return false;
        }
        let mut client = self.client.borrow_mut();
        if std::mem::take(&mut client.is_idle) && self.input.is_empty() && client.out.is_empty() {
            (self.input, client.out) = (Vec::new(), Vec::new());
        }
        let arrived = self.input.len() - self.taken;
        let missing = self.parser.wanted(arrived);
        let (spare, is_large) =
            (self.input.capacity() - self.input.len(), arrived + missing > KEPT_BYTES_MAX);
        // Grow in proportion to the bytes received, so that a declared length alone cannot force a large allocation.
        let wanted = match missing {
            0 if spare < READ_BYTES => arrived,
            _ => missing.min(READ_BYTES.max(arrived.saturating_mul(AHEAD))),
        };
        // A transaction grows like one request.
        if has_large_queue(&client) && !(is_large && wanted > spare) {
            let (state, wake) = (&mut self.shared.server.borrow_mut().state, client.wake.clone());
            if !state.admit(&mut client, (Need::Request, spare.max(READ_BYTES)), &wake) {
                return false;
            }
        }
        if !is_large {
            self.input.reserve(if self.input.capacity() > 0 { READ_BYTES } else { 0 });
        } else if wanted > spare {
            let (state, wake) = (&mut self.shared.server.borrow_mut().state, client.wake.clone());
            if !state.admit(&mut client, (Need::Request, wanted - spare), &wake) {
                return false;
            }
            self.input.reserve_exact(wanted);
            client.query_free = self.input.capacity() - self.input.len();
            state.settle_memory(&mut client);
        }
        client.query_free = self.input.capacity() - self.input.len();
        true
    }

    /// Bytes left before the query buffer reaches its limit.
    fn room(&self) -> usize {
        let max = self.shared.server.borrow().state.config.query_bytes_max;
        max.saturating_sub(self.input.len() - self.taken)
    }

    /// Updates buffer accounting. Returns false if `client-query-buffer-limit` is exceeded.
    fn holds_to_limits(&self) -> bool {
        let state = &mut self.shared.server.borrow_mut().state;
        {
            let mut client = self.client.borrow_mut();
            client.query_bytes = self.input.len() - self.taken;
            client.args_bytes = self.parser.taken().min(client.query_bytes);
            client.query_free = self.input.capacity() - client.query_bytes;
            let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
            if client.query_bytes + queued > state.config.query_bytes_max {
                tracing::warn!(client = client.id, "a command is too large; its client is let go");
                return false;
            }
            state.settle_memory(&mut client);
        }
        state.shed_clients();
        true
    }

    /// Sends pending output. Returns false if the connection must close now.
    async fn flush(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        durable: &mut watch::Receiver<Durable>,
    ) -> bool {
        loop {
            let out = {
                let mut client = self.client.borrow_mut();
                if client.close == Some(Close::Now) {
                    return false;
                }
                // Keep the empty buffer for the next reply.
                if client.out.is_empty() {
                    client.note_drained();
                    return true;
                }
                client.sending = client.out.len();
                std::mem::take(&mut client.out)
            };
            let needs = std::mem::take(&mut self.client.borrow_mut().needs_durable);
            if needs > durable.borrow().seq && !self.become_durable(needs, durable).await {
                // The buffer mixes any number of replies and messages, so one error stands for all, and ends the connection.
                if self.client.borrow().feed.is_none() {
                    self.client.borrow_mut().end(Close::AfterReplies);
                    let mut error = Vec::new();
                    Reply::Error(durable.borrow().failure_line().into()).write(Protocol::V2, &mut error);
                    self.send(reader, writer, &error).await;
                }
                return false;
            }
            if !self.send(reader, writer, &out).await {
                return false;
            }
            let (state, mut client) = (&mut self.shared.server.borrow_mut().state, self.client.borrow_mut());
            state.counters.bytes_out += out.len() as u64;
            let is_large = out.len() > KEPT_OUT_BYTES;
            client.sending = 0;
            if client.out.is_empty() {
                client.out =
                    if out.capacity() > KEPT_OUT_BYTES { Vec::with_capacity(KEPT_OUT_BYTES) } else { out };
                client.out.clear();
            }
            if is_large {
                state.settle_memory(&mut client);
            }
        }
    }

    /// Writes `out`, and keeps processing requests while the socket is full. Returns false if the connection
    /// must close now.
    async fn send(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        out: &[u8],
    ) -> bool {
        let wake = self.client.borrow().wake.clone();
        let (mut sent, mut blocked) = (0, None);
        while sent < out.len() {
            let may_run = {
                let client = self.client.borrow();
                if client.close == Some(Close::Now) {
                    return false;
                }
                !client.is_done() && self.may_run(&self.shared.server.borrow())
            };
            let room = if self.is_at_end { 0 } else { self.room() };
            tokio::select! {
                biased;
                written = writer.write(&out[sent..]) => match written {
                    Ok(0) | Err(_) => return self.outlives_peer(),
                    Ok(bytes) => {
                        (sent, blocked) = (sent + bytes, None);
                        self.note_moved(bytes);
                        self.client.borrow_mut().sending = out.len() - sent;
                    }
                },
                () = wake.notified() => self.is_more = true,
                () = tokio::task::yield_now(), if self.is_more && may_run => {
                    self.is_more = self.take_requests();
                }
                read = read_ahead(reader, (&mut self.input, self.taken), room, &mut blocked), if room > 0 => {
                    if !self.has_read(read) {
                        return false;
                    }
                    self.is_more = true;
                }
            }
        }
        // Flush data buffered by TLS.
        writer.flush().await.is_ok() || self.outlives_peer()
    }

    /// Waits until `seq` is durable. Returns false if the sync failed; the replies must not be sent then.
    async fn become_durable(&self, seq: u64, durable: &mut watch::Receiver<Durable>) -> bool {
        self.shared.sync.now();
        durable
            .wait_for(|durable| durable.seq >= seq || durable.failure.is_some())
            .await
            .is_ok_and(|d| d.seq >= seq)
    }
}
