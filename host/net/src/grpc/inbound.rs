//! Reassembles the gRPC request messages of one HTTP/2 stream.
//!
//! ```text
//! message := compressed u8 = 0, length u32 BE, bytes
//! ```
//! 1. Data is taken from HTTP/2 as it arrives, so that all of it is charged to the connection. Each message
//!    has its own buffer, which grows with the data received.
//! 2. Complete messages occupy the flow-control window until the service takes them, which provides
//!    backpressure. Partial messages never do, so streams that share a window cannot deadlock.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use h2::RecvStream;
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::codegen::http::Request;

use super::{Account, MemoryCharge, headers};

/// The size of a message's header: the compressed flag and the length.
pub(super) const HEAD_BYTES: usize = 5;
/// Bytes of memory charged for each message in addition to its payload.
pub(super) const OVERHEAD_BYTES: usize = 128;
/// While messages are queued, flow-control capacity is released in steps of at least this many bytes.
const RELEASE_BYTES: usize = 16 << 10;
/// Capacity, in messages, below which the queue is not shrunk.
const QUEUE_KEPT: usize = 128;

pub(super) struct Inbound {
    stream: RecvStream,
    bytes_max: usize,
    /// Whether the request headers name a compression algorithm.
    names_compression: bool,
    /// The header of the message being received.
    head: Vec<u8>,
    partial: Vec<u8>,
    complete: VecDeque<Vec<u8>>,
    /// Total wire size of the queued messages, in bytes.
    waiting: usize,
    /// Bytes received on the stream whose flow-control capacity has not been released yet.
    used: usize,
    charge: MemoryCharge,
    end: Option<Result<(), Status>>,
}

impl Inbound {
    pub fn new(request: Request<RecvStream>, bytes_max: usize, account: &Account) -> Self {
        let (head, partial, complete) = Default::default();
        Self {
            names_compression: headers::names_compression(request.headers()),
            stream: request.into_body(),
            bytes_max,
            head,
            partial,
            complete,
            waiting: 0,
            used: 0,
            charge: account.charge(0),
            end: None,
        }
    }

    /// Reads all data that has arrived on the stream. An error ends the call.
    pub fn fill(&mut self, cx: &mut Context<'_>, account: &Account) -> Result<(), Status> {
        let before = self.used;
        while self.end.is_none()
            && let Poll::Ready(data) = self.stream.poll_data(cx)
        {
            self.end = match data {
                Some(Ok(data)) => self.split_messages(&data).err().map(Err),
                Some(Err(error)) => Some(Err(Status::cancelled(error.to_string()))),
                None if self.head.is_empty() => Some(Ok(())),
                None => Some(Err(Status::internal("the stream ends inside a message"))),
            };
        }
        if self.used > before {
            account.touch();
            self.update_accounting();
        }
        self.end.clone().unwrap_or(Ok(()))
    }

    fn split_messages(&mut self, mut data: &[u8]) -> Result<(), Status> {
        self.used += data.len();
        loop {
            let (head, rest) = data.split_at(data.len().min(HEAD_BYTES - self.head.len()));
            self.head.extend_from_slice(head);
            let len = match self.head[..] {
                [0, a, b, c, d] => u32::from_be_bytes([a, b, c, d]) as usize,
                [] | [0, ..] => return Ok(()),
                [1, ..] if self.names_compression => return Err(headers::compression_is_unsupported()),
                _ => return Err(Status::internal("the compressed flag of a message is invalid")),
            };

            if len > self.bytes_max {
                let what = format!("a message of {len} bytes: the limit is {}", self.bytes_max);
                return Err(Status::resource_exhausted(what));
            }

            let (more, rest) = rest.split_at(rest.len().min(len - self.partial.len()));
            let arrived = self.partial.len() + more.len();
            // Grow with the data that has arrived, so that a declared length alone reserves no memory.
            if arrived > self.partial.capacity() {
                self.partial.reserve_exact(len.min(4 * arrived) - self.partial.len());
            }
            self.partial.extend_from_slice(more);
            if arrived < len {
                return Ok(());
            }

            self.head.clear();
            self.complete.push_back(std::mem::take(&mut self.partial));
            self.waiting += HEAD_BYTES + len;
            data = rest;
        }
    }

    /// Updates the memory charge and releases flow-control capacity.
    fn update_accounting(&mut self) {
        self.charge.set(self.partial.capacity() + self.waiting + self.complete.len() * OVERHEAD_BYTES);
        let free = self.used.saturating_sub(self.waiting);
        if free >= RELEASE_BYTES || (free > 0 && self.complete.is_empty()) {
            self.used -= free;
            // Ignore an error: releasing capacity fails only after the stream has ended, when flow control no
            // longer matters.
            let _ = self.stream.flow_control().release_capacity(free);
        }
    }

    /// Returns the next message, or `None` at the end of the stream. It registers no waker: [`Inbound::fill`]
    /// does that.
    pub fn next(&mut self) -> Poll<Option<Bytes>> {
        let Some(message) = self.complete.pop_front() else {
            return if self.end.is_some() { Poll::Ready(None) } else { Poll::Pending };
        };
        if self.complete.capacity() > QUEUE_KEPT.max(4 * self.complete.len()) {
            self.complete.shrink_to(QUEUE_KEPT);
        }
        self.waiting -= HEAD_BYTES + message.len();
        // Account for a run of small messages at once. Until then they stay charged.
        if self.complete.is_empty() || self.used.saturating_sub(self.waiting) >= RELEASE_BYTES {
            self.update_accounting();
        }
        Poll::Ready(Some(message.into()))
    }
}
