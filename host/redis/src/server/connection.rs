//! One client's connection: bytes in, requests to the server, bytes out.
//!
//! 1. Requests are answered in order. While one waits for keys, those behind it stay in the buffer.
//! 2. Requests are read and run also while replies wait to leave: a client may send all of its requests before it reads.
//!    Behind [`OUT_PAUSE`] bytes of replies they wait in the buffer, which takes as much as `client-query-buffer-limit` says.
//!    While a command waits reading goes on, so that the end of the stream is seen; a client over the limits is let go.
//! 3. Plain requests that arrived together share a commit ([`super::pipeline`]). What is undone runs again from the buffer.
//!    On a cluster, requests that arrived together are dispatched together.
//! 4. With `appendfsync always` replies and messages leave when what they tell of is durable.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

use super::client::{ClientRef, Close};
use super::dispatch::Pending;
use super::exec::Server;
use super::pipeline::Pipeline;
use super::prefetch::Ahead;
use super::steps::UNREAD_BYTES_MAX;
use super::syncer::{Durable, SyncHandle};
use crate::cluster::Later;
use crate::resp::request::Parser;

mod requests;

/// Room for what arrives.
const READ_BYTES: usize = 16 << 10;
/// Bytes that are read first from a client without a buffer.
const FIRST_BYTES: usize = 256;
/// A buffer for requests that was larger once is let go when it is empty.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// The same for replies.
const KEPT_OUT_BYTES: usize = 16 << 10;
/// Room for the rest of a large argument, in parts of what has arrived.
const AHEAD: usize = 16;
/// Replies that wait to leave before requests wait too: small requests may have large replies.
const OUT_PAUSE: usize = 32 << 20;
/// The same while all clients together hold [`CROWD_BYTES`]: those who are slow are not to push each other out.
const OUT_PAUSE_IN_CROWD: usize = 1 << 20;
const CROWD_BYTES: usize = 512 << 20;
/// How long the other side may take to hear that the connection ends.
const GOODBYE: Duration = Duration::from_secs(1);

/// Its connection is to end.
pub(super) async fn told_to_end(client: &ClientRef) {
    let wake = client.borrow().wake.clone();
    while client.borrow().close.is_none() {
        wake.notified().await;
    }
}

/// What connections share.
pub(crate) struct Shared {
    pub(crate) server: RefCell<Server>,
    sync: SyncHandle,
    spawner: Box<dyn Fn(Later<()>)>,
}

impl Shared {
    pub(super) fn new(server: Server, sync: SyncHandle, spawner: impl Fn(Later<()>) + 'static) -> Rc<Self> {
        Rc::new(Self { server: RefCell::new(server), sync, spawner: Box::new(spawner) })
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
    talk(&shared, &client, &mut stream).await;
    // Whoever goes in peace takes its last replies along.
    let _ = tokio::time::timeout(GOODBYE, stream.shutdown()).await;
    shared.server.borrow_mut().forget(&client);
}

/// Answers requests until the connection is to end.
pub(super) async fn talk(shared: &Rc<Shared>, client: &ClientRef, stream: impl AsyncRead + AsyncWrite) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut link = Link::new(shared, client);
    let mut durable = shared.sync.watch();
    let wake = client.borrow().wake.clone();
    shared.server.borrow().state.greet(client);
    loop {
        link.is_more = link.take_requests();
        // What it tells of may have to be durable first.
        if !link.flush(&mut reader, &mut writer, &mut durable).await {
            break;
        }
        if client.borrow().in_flight {
            wake.notified().await;
            continue;
        }
        // A flight may have ended during the flush.
        if std::mem::take(&mut link.was_in_flight) {
            continue;
        }
        if client.borrow().is_done() {
            break;
        }
        if client.borrow_mut().send_dump() {
            continue;
        }
        if link.is_more {
            tokio::task::yield_now().await;
            continue;
        }
        if link.is_at_end {
            break;
        }
        let until = client.borrow().blocked.as_ref().and_then(|blocked| blocked.until);
        link.make_room();
        tokio::select! {
            biased;
            () = sleep_until(until) => {
                shared.server.borrow_mut().state.stop_waiting(client, None);
            }
            read = read_next(&mut reader, &mut link.input) => {
                if !link.has_read(read) {
                    break;
                }
            }
            () = wake.notified() => {}
        }
    }
    // It waits for nothing any more, while its goodbye may take a while.
    client.borrow_mut().end(Close::Now);
}

/// Reads into the room that `input` has; without any, a few bytes.
async fn read_next(reader: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) -> std::io::Result<usize> {
    if input.capacity() > input.len() {
        return reader.read_buf(input).await;
    }
    let mut first = [0; FIRST_BYTES];
    let read = reader.read(&mut first).await?;
    input.extend_from_slice(first.get(..read).unwrap_or_default());
    Ok(read)
}

/// Reads at most `room` bytes more.
async fn read_some(
    reader: &mut (impl AsyncRead + Unpin),
    room: usize,
    input: &mut Vec<u8>,
) -> std::io::Result<usize> {
    reader.take(room as u64).read_buf(input).await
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
    /// So many of its bytes were taken: they go when they are half of it, so that none is moved again and again.
    taken: usize,
    /// Requests that ran and did not commit yet.
    pipeline: Pipeline,
    /// Where the first of them begins.
    pipeline_from: usize,
    /// Requests before this place join none: they were undone.
    alone_to: usize,
    ahead: Ahead,
    /// Requests before this place were looked at by it.
    seen_to: usize,
    /// Units that wait to be dispatched together, and their size.
    batch: Vec<Pending>,
    batch_bytes: usize,
    /// On a cluster: so many of the next bytes had arrived when the shared state was last synchronized for them.
    fresh_bytes: usize,
    /// The last call of [`Link::take_requests`] left units in flight.
    was_in_flight: bool,
    /// There may be more to do without anything new from the client.
    is_more: bool,
    /// The client sends nothing more.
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
            seen_to: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            fresh_bytes: 0,
            was_in_flight: false,
            is_more: false,
            is_at_end: false,
        }
    }

    /// Takes note of what was read; false if the connection is to end now.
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
                self.holds_to_limits()
            }
        }
    }

    /// The socket has failed. Returns whether the connection stays until the requests that have arrived have run, as
    /// they would in Redis. Their replies are dropped.
    fn outlives_peer(&self) -> bool {
        let client = self.client.borrow();
        client.rest.is_none() && client.feed.is_none()
    }

    /// May requests run, or do too many replies wait?
    fn may_run(&self, server: &Server) -> bool {
        let is_crowded = server.state.clients_bytes > CROWD_BYTES;
        self.client.borrow().waiting_bytes() <= if is_crowded { OUT_PAUSE_IN_CROWD } else { OUT_PAUSE }
    }

    /// Makes room for what comes next; none for a client that sent nothing yet, or not for a while.
    fn make_room(&mut self) {
        let mut client = self.client.borrow_mut();
        if std::mem::take(&mut client.is_idle) && self.input.is_empty() && client.out.is_empty() {
            (self.input, client.out) = (Vec::new(), Vec::new());
        }
        let arrived = self.input.len() - self.taken;
        let missing = self.parser.wanted(arrived);
        if missing > 0 && arrived + missing > KEPT_BYTES_MAX {
            // Room for all of a large argument, as soon as enough of it has arrived: what is declared alone takes nothing.
            self.input.reserve_exact(missing.min(READ_BYTES.max(arrived.saturating_mul(AHEAD))));
        } else if self.input.capacity() > 0 {
            self.input.reserve(READ_BYTES);
        }
        client.query_free = self.input.capacity() - self.input.len();
    }

    /// How much more the buffer may take while replies wait.
    fn room(&self) -> usize {
        let max = self.shared.server.borrow().state.config.query_bytes_max;
        max.saturating_sub(self.input.len() - self.taken)
    }

    /// Notes what the buffers hold; false if it is too much.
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
            state.note_bytes(&mut client);
        }
        state.shed_clients();
        true
    }

    /// Sends what waits; false if the client is gone, or to go at once.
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
                // An empty one stays for the next reply.
                if client.out.is_empty() {
                    return true;
                }
                client.sending = client.out.len();
                std::mem::take(&mut client.out)
            };
            let needs = std::mem::take(&mut self.client.borrow_mut().needs_durable);
            if needs > durable.borrow().seq && !self.become_durable(needs, durable).await {
                return false;
            }
            if !self.send(reader, writer, &out).await {
                return false;
            }
            self.shared.server.borrow_mut().state.counters.bytes_out += out.len() as u64;
            let mut client = self.client.borrow_mut();
            client.sending = 0;
            if client.out.is_empty() {
                client.out =
                    if out.capacity() > KEPT_OUT_BYTES { Vec::with_capacity(KEPT_OUT_BYTES) } else { out };
                client.out.clear();
            }
        }
    }

    /// Writes `out`, and goes on with requests while the client does not take it; false if the client is gone, or to go at
    /// once.
    async fn send(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        out: &[u8],
    ) -> bool {
        let wake = self.client.borrow().wake.clone();
        let mut sent = 0;
        while sent < out.len() {
            let may_run = {
                let client = self.client.borrow();
                if client.close == Some(Close::Now) {
                    return false;
                }
                (client.rest.is_some() && client.waiting_bytes() <= UNREAD_BYTES_MAX)
                    || (client.close.is_none() && self.may_run(&self.shared.server.borrow()))
            };
            let room = if self.is_at_end { 0 } else { self.room() };
            self.input.reserve(READ_BYTES.min(room));
            tokio::select! {
                biased;
                written = writer.write(&out[sent..]) => match written {
                    Ok(0) | Err(_) => return self.outlives_peer(),
                    Ok(bytes) => {
                        sent += bytes;
                        self.client.borrow_mut().sending = out.len() - sent;
                    }
                },
                () = wake.notified() => self.is_more = true,
                () = tokio::task::yield_now(), if self.is_more && may_run => {
                    self.is_more = self.take_requests();
                }
                read = read_some(reader, room, &mut self.input), if room > 0 => {
                    if !self.has_read(read) {
                        return false;
                    }
                    self.is_more = true;
                }
            }
        }
        // What a layer of encryption holds back.
        writer.flush().await.is_ok() || self.outlives_peer()
    }

    /// Waits until everything up to `seq` is durable; false if it never will be: then no reply may claim it.
    async fn become_durable(&self, seq: u64, durable: &mut watch::Receiver<Durable>) -> bool {
        self.shared.sync.now();
        durable
            .wait_for(|durable| durable.seq >= seq || durable.failure.is_some())
            .await
            .is_ok_and(|d| d.seq >= seq)
    }
}
