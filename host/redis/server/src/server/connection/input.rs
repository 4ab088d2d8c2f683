//! Reads from a client's socket into its query buffer, within the memory that the pool grants.

use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::sync::Notify;

use super::{Connection, Flow, READ_BYTES, requests, sleep_until};
use crate::server::request::{Meter, Pool, Transfer, WaitEvent};

/// The smallest read, and the room that a growing query buffer keeps.
const STEP_BYTES: usize = 256;
/// How much of a pipeline is read behind a request that waits.
const WATCHED_BYTES_MAX: usize = 4 << 20;
/// A client that has taken no output for this long has stopped reading.
const STALL: Duration = Duration::from_secs(1);

/// Reads into the spare capacity of `input`, or through the stack. So a buffer grows only by what has
/// arrived.
pub(super) fn read_next(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
    pool: &Pool,
) -> impl Future<Output = std::io::Result<usize>> {
    poll_fn(|context| {
        let most = pool.unreserved_bytes().saturating_sub(input.len()).min(READ_BYTES);
        if input.capacity() - input.len() >= most.max(1) {
            return pin!(reader.read_buf(input)).poll(context);
        }
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut space = ReadBuf::uninit(&mut space[..most.max(STEP_BYTES)]);
        ready!(Pin::new(&mut *reader).poll_read(context, &mut space))?;
        let read = space.filled();
        if read.len() > input.capacity() - input.len() {
            input.reserve_exact(read.len() + STEP_BYTES + input.len() / 4);
        }
        input.extend_from_slice(read);
        Poll::Ready(Ok(read.len()))
    })
}

/// Reads at most `room` bytes more, while a write is pending. `blocked` is when the write stopped making
/// progress. A client that reads its replies only has to wait. One that does not may be sending a whole
/// pipeline first.
pub(super) async fn read_ahead(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
    unread: usize,
    room: usize,
    blocked: &mut Option<Instant>,
    pool: &Pool,
) -> std::io::Result<usize> {
    let stalled_at = *blocked.get_or_insert_with(Instant::now) + STALL;
    if unread >= pool.unreserved_bytes() && Instant::now() < stalled_at {
        sleep_until(Some(stalled_at)).await;
    }
    read_next(&mut reader.take(room as u64), input, pool).await
}

impl Connection<'_> {
    /// Handles the result of a read.
    pub(super) fn on_read(&mut self, read: std::io::Result<usize>) -> Flow {
        match read {
            Ok(0) | Err(_) => {
                self.is_at_end = true;
                self.client.borrow_mut().note_end_of_input();
                if read.is_ok() { Flow::Continue } else { self.on_socket_error() }
            }
            Ok(bytes) => {
                self.shared.server.borrow_mut().state.diagnostics.counters.totals.bytes_in += bytes as u64;
                self.client.borrow_mut().request.note_received(bytes);
                self.enforce_input_limit()
            }
        }
    }

    /// Reads what else has arrived after a long read, because on a cluster each batch costs round trips.
    pub(super) async fn read_rest_of_batch(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> Flow {
        let may_grow = |connection: &Self| {
            let state = &connection.shared.server.borrow().state;
            let len = connection.input.len();
            state.is_gateway()
                && (READ_BYTES..requests::BATCH_BYTES_MAX.min(connection.room())).contains(&len)
                && connection.client.borrow().user.is_some()
                && !state.pool.is_short()
        };
        while !self.is_at_end && may_grow(self) {
            self.input.reserve(READ_BYTES);
            let read = tokio::select! {
                biased;
                read = reader.read_buf(&mut self.input) => read,
                () = std::future::ready(()) => break,
            };
            if self.on_read(read) == Flow::Close {
                return Flow::Close;
            }
        }
        Flow::Continue
    }

    /// Waits for `wake` while units are held up in flight, and reads meanwhile to see the client leave.
    pub(super) async fn watch_in_flight(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        wake: &Notify,
    ) -> Flow {
        // The end of a long pipeline arrives only after what precedes it is read.
        let most = {
            let state = &self.shared.server.borrow().state;
            let client = self.client.borrow();
            let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
            let left = state
                .config
                .clients_limit()
                .checked_sub(1)
                .map_or(usize::MAX, |limit| limit.saturating_sub(state.clients.bytes));
            let room = state.reply_room().min(left).min(state.config.query_bytes_max.saturating_sub(queued));
            if client.user.is_some() { (room / 4).min(WATCHED_BYTES_MAX) } else { 0 }
        };

        let may_read = !self.is_at_end && self.unread() < most.max(self.shared.pool.unreserved_bytes());
        self.client.borrow_mut().request.apply(WaitEvent::Backlogged(!may_read && !self.is_at_end));
        self.client.borrow_mut().request.transfer = if may_read { Transfer::Reading } else { Transfer::Idle };

        let flow = tokio::select! {
            biased;
            read = read_next(reader, &mut self.input, &self.shared.pool), if may_read => {
                self.has_read_in_flight |= matches!(read, Ok(1..));
                self.on_read(read)
            }
            () = wake.notified() => Flow::Continue,
        };
        self.client.borrow_mut().request.transfer = Transfer::Idle;
        flow
    }

    /// Reserves capacity for a large request. Returns the reservation to wait for, if the
    /// pool has no room.
    pub(super) fn reserve_input(&mut self) -> Option<Arc<Meter>> {
        let mut client = self.client.borrow_mut();
        let unreserved = self.shared.pool.unreserved_bytes();
        let arrived = self.unread();
        let spare = self.input.capacity() - self.input.len();
        // A header alone reserves nothing. After it, an argument gets all of its memory at once, so that it
        // can finish.
        let missing = if arrived < READ_BYTES.min(unreserved) {
            0
        } else {
            self.parser.wanted(self.input.len() - self.queue.end)
        };

        // A transaction grows like one request.
        let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
        if arrived + missing + queued >= unreserved
            && (missing > spare || spare == 0 || (queued > 0 && missing == 0))
        {
            let wanted = if missing > 0 { missing } else { READ_BYTES.max(arrived / 8) };
            let state = &mut self.shared.server.borrow_mut().state;
            if !state.reserve_upload(&mut client, wanted) {
                return client.request.memory.upload();
            }
            self.input.reserve_exact(wanted);
            client.input.free_bytes = self.input.capacity() - arrived;
            state.note_bytes(&mut client);
        }

        client.request.memory.end_upload();
        None
    }

    /// Frees the query buffer if it is empty, and larger than `kept_max`.
    #[inline]
    pub(super) fn free_input(&mut self, kept_max: usize) {
        if self.input.is_empty() && self.input.capacity() + self.queue.memory() > kept_max {
            self.input = Vec::new();
            self.queue = Default::default();
        }
    }

    /// Bytes left before the query buffer reaches its limit.
    pub(super) fn room(&self) -> usize {
        let max = self.shared.server.borrow().state.config.query_bytes_max;
        max.saturating_sub(self.unread())
    }

    /// Updates buffer accounting. Closes if `client-query-buffer-limit` is exceeded.
    pub(super) fn enforce_input_limit(&self) -> Flow {
        let state = &mut self.shared.server.borrow_mut().state;
        {
            let mut client = self.client.borrow_mut();
            client.input.bytes = self.unread();
            client.input.args_bytes = self.parser.taken().min(client.input.bytes);
            client.input.free_bytes = self.input.capacity() + self.queue.memory() - client.input.bytes;
            let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
            if client.input.bytes + queued > state.config.query_bytes_max {
                tracing::warn!(client = client.id, "a command is too large; its client is let go");
                return Flow::Close;
            }
            state.note_bytes(&mut client);
            if !client.is_in_flight() {
                client.end_attempt();
            }
        }
        state.shed_clients();
        Flow::Continue
    }
}
