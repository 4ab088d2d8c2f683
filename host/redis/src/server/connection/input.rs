//! Reads from a client's socket into its query buffer, within the memory that the pool grants.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Notify;

use super::{Connection, READ_BYTES, requests, sleep_until};
use crate::server::request::{Meter, RATION_BYTES, Transfer};

/// The size of the first read for a client that has no query buffer yet.
const FIRST_BYTES: usize = 256;
/// How much of a pipeline is read behind a request that waits.
const WATCHED_BYTES_MAX: usize = 4 << 20;
/// A client that has taken no output for this long has stopped reading.
const STALL: Duration = Duration::from_secs(1);

/// Reads into the spare capacity of `input`, or through a small stack buffer if it has none.
pub(super) async fn read_next(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
) -> std::io::Result<usize> {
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
pub(super) async fn read_ahead(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
    unread: usize,
    room: usize,
    blocked: &mut Option<Instant>,
) -> std::io::Result<usize> {
    let stalled_at = *blocked.get_or_insert_with(Instant::now) + STALL;
    if unread >= RATION_BYTES && Instant::now() < stalled_at {
        sleep_until(Some(stalled_at)).await;
    }
    input.reserve(READ_BYTES.min(room));
    reader.take(room as u64).read_buf(input).await
}

impl Connection<'_> {
    /// Handles the result of a read. Returns false if the connection must close now.
    pub(super) fn has_read(&mut self, read: std::io::Result<usize>) -> bool {
        match read {
            Ok(0) | Err(_) => {
                self.is_at_end = true;
                self.client.borrow_mut().note_end_of_input();
                read.is_ok() || self.outlives_peer()
            }
            Ok(bytes) => {
                self.shared.server.borrow_mut().state.counters.bytes_in += bytes as u64;
                self.client.borrow_mut().request.note_received(bytes);
                self.holds_to_limits()
            }
        }
    }

    /// On a cluster, each batch costs round trips. So after a read that filled the buffer, this takes what else has
    /// arrived. Returns false if the connection must close now.
    pub(super) async fn read_rest_of_batch(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> bool {
        let may_grow = |connection: &Self| {
            let (state, len) = (&connection.shared.server.borrow().state, connection.input.len());
            state.is_gateway()
                && (READ_BYTES..requests::BATCH_BYTES_MAX.min(connection.room())).contains(&len)
                && connection.client.borrow().user.is_some()
                && !state.is_memory_short()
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

    /// Waits for `wake` while units are held up in flight, and reads meanwhile to see the client leave. Returns false if the
    /// connection must close now.
    pub(super) async fn watch_in_flight(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        wake: &Notify,
    ) -> bool {
        // The end of a long pipeline arrives only after what precedes it is read.
        let most = {
            let (state, client) = (&self.shared.server.borrow().state, self.client.borrow());
            if client.user.is_some() { (state.reply_room() / 4).min(WATCHED_BYTES_MAX) } else { 0 }
        };
        let is_full = self.input.len() == self.input.capacity();
        let may_read = !self.is_at_end && (!is_full || self.input.len() < most.max(READ_BYTES));
        self.client.borrow_mut().request.transfer = if may_read { Transfer::Reading } else { Transfer::Idle };
        let is_open = tokio::select! {
            biased;
            read = read_next(reader, &mut self.input), if may_read => {
                self.has_read_in_flight |= matches!(read, Ok(1..));
                self.has_read(read)
            }
            () = wake.notified() => true,
        };
        self.client.borrow_mut().request.transfer = Transfer::Idle;
        is_open
    }

    /// Reserves capacity for the next read. New and idle clients get no buffer. Returns the reservation to wait for, if the
    /// pool has no room.
    pub(super) fn make_room(&mut self) -> Option<Arc<Meter>> {
        let mut client = self.client.borrow_mut();
        if std::mem::take(&mut client.is_idle) && self.input.is_empty() && client.out.is_empty() {
            (self.input, client.out) = (Vec::new(), Vec::new());
        }
        let (arrived, spare) = (self.unread(), self.input.capacity() - self.input.len());
        // A header alone reserves nothing. After it, an argument gets all of its memory at once, so that it can finish.
        let missing =
            if arrived < READ_BYTES { 0 } else { self.parser.wanted(self.input.len() - self.queue.end) };
        // A transaction grows like one request.
        let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
        if arrived + missing + queued <= RATION_BYTES {
            self.input.reserve(if self.input.capacity() > 0 { READ_BYTES } else { 0 });
        } else if missing > spare || spare == 0 || (queued > 0 && missing == 0) {
            let wanted = if missing > 0 { missing } else { READ_BYTES.max(arrived / 8) };
            let state = &mut self.shared.server.borrow_mut().state;
            if !state.reserve_upload(&mut client, wanted) {
                return client.request.memory.upload();
            }
            self.input.reserve_exact(wanted);
            client.query_free = self.input.capacity() - arrived;
            state.note_bytes(&mut client);
        }
        client.request.memory.end_upload();
        client.query_free = self.input.capacity() - arrived;
        None
    }

    /// Bytes left before the query buffer reaches its limit.
    pub(super) fn room(&self) -> usize {
        let max = self.shared.server.borrow().state.config.query_bytes_max;
        max.saturating_sub(self.unread())
    }

    /// Updates buffer accounting. Returns false if `client-query-buffer-limit` is exceeded.
    pub(super) fn holds_to_limits(&self) -> bool {
        let state = &mut self.shared.server.borrow_mut().state;
        {
            let mut client = self.client.borrow_mut();
            client.query_bytes = self.unread();
            client.args_bytes = self.parser.taken().min(client.query_bytes);
            client.query_free = self.input.capacity() - client.query_bytes;
            let queued = client.queue.as_ref().map_or(0, |queue| queue.bytes);
            if client.query_bytes + queued > state.config.query_bytes_max {
                tracing::warn!(client = client.id, "a command is too large; its client is let go");
                return false;
            }
            state.note_bytes(&mut client);
            if !client.is_in_flight() {
                client.end_attempt();
            }
        }
        state.shed_clients();
        true
    }
}
