//! Serves one client stream, which comes over the network or from the store's own process.
//!
//! ```text
//! admit     takes quota for each request, authorises it, and passes batches of them to the event loop
//! respond   executes permitted reads, and sends batches of responses
//! cold      queues the reads that need the read pool
//! ```
//! 1. A request needs quota from both its stream and the store. While it waits, no more requests are read
//!    from the stream.
//! 2. Store quota is released without waiting for the client, so a client that stops reading blocks only
//!    itself.
//! 3. Reads execute only after the client has consumed earlier responses. Other responses are produced
//!    regardless, so commands with large responses need a slot, and wait while the stream has a backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use nokv_db::{Db, MemIndex, Vfs};
use nokv_net::internal::audit::Actor;
use nokv_net::{Account, Call, Caller, MemoryCharge, ResponseBuffer};
use nokv_proto::tonic::Status;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Lock, Request, Response};
use tokio::sync::{Notify, mpsc};

use super::audit::Audited;
use super::diagnostics::Timed;
use super::input::{Inputs, Pool, Quota};
use super::messages::{OVERHEAD_BYTES, RawMessage, pack};
use super::threads::Readers;
use crate::group::Reply;
use crate::limits;

mod admit;
mod cold;
mod respond;

/// Small responses are coalesced into one write, up to this many bytes.
const PARCEL_BYTES: usize = 64 << 10;

/// State shared by all client streams of a store.
pub(super) struct Calls<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    pub inputs: Inputs,
    resolver: Option<mpsc::Sender<Lock>>,
    /// Store-wide quotas: bytes of executing commands, and slots for commands with large responses.
    commands: Pool,
    slots: Pool,
    readers: Readers,
}

/// The receiving half of a client stream.
pub(super) trait Requests: Send {
    /// A request that has no quota yet.
    type Arrived: Send;

    /// Returns the next request and its memory once decoded, in bytes; `None` after the last one.
    fn next(&mut self) -> impl Future<Output = Result<Option<(Self::Arrived, usize)>, Status>> + Send;

    /// Returns the decoded request, with its memory charge on the connection.
    fn decode(arrived: Self::Arrived) -> Result<(Request, MemoryCharge), Status>;
}

/// The sending half of a client stream.
pub(super) trait Responses: Send {
    /// Adds a response to the current batch. Returns whether the batch is full.
    fn push(&mut self, response: Response) -> bool;

    /// Sends the batch, and waits until the client can take another.
    fn flush(&mut self) -> impl Future<Output = Result<(), Status>> + Send;
}

impl Requests for &Call {
    type Arrived = RawMessage;

    async fn next(&mut self) -> Result<Option<(RawMessage, usize)>, Status> {
        let raw = RawMessage::next(self, limits::REQUEST_LISTS_BYTES_MAX).await?;
        Ok(raw.map(|raw| {
            let weight = raw.weight();
            (raw, weight)
        }))
    }

    fn decode(raw: RawMessage) -> Result<(Request, MemoryCharge), Status> {
        raw.decode()
    }
}

/// The encoded responses that a gRPC call sends in its next write.
struct Parcel<'a> {
    call: &'a Call,
    buffer: ResponseBuffer,
}

impl Responses for Parcel<'_> {
    fn push(&mut self, response: Response) -> bool {
        pack(&mut self.buffer, &response);
        self.buffer.as_ref().len() >= PARCEL_BYTES
    }

    async fn flush(&mut self) -> Result<(), Status> {
        self.call.send(std::mem::replace(&mut self.buffer, ResponseBuffer::new(self.call.account())))?;
        self.call.drained().await
    }
}

/// The bytes in a stream's large responses that are not sent yet.
#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    shrunk: Notify,
}

impl Backlog {
    fn remove(&self, bytes: usize) {
        if self.bytes.fetch_sub(bytes, Ordering::AcqRel) > limits::STREAM_BACKLOG_BYTES {
            self.shrunk.notify_one();
        }
    }

    async fn within_limit(&self) {
        while self.bytes.load(Ordering::Acquire) > limits::STREAM_BACKLOG_BYTES {
            self.shrunk.notified().await;
        }
    }
}

/// The stream resources that a command holds until its response is sent.
struct InFlight {
    id: u64,
    /// The kind of request and its time of arrival, if its latency is recorded.
    timed: Option<(Timed, Instant)>,
    /// When the client stops waiting for the response.
    deadline: Instant,
    held: MemoryCharge,
    /// `None` if this command's response does not count towards the backlog.
    backlog: Option<Arc<Backlog>>,
    quota: Quota,
}

/// The channel that returns a command's reply to its client stream.
pub(super) struct ReplyTo {
    stream: mpsc::UnboundedSender<(Reply, InFlight)>,
    in_flight: InFlight,
    audited: Option<Box<Audited>>,
}

impl ReplyTo {
    /// Queues the reply. It is dropped if the client has disconnected. Of several replies in a row, only the
    /// first wakes the stream.
    pub fn send(mut self, reply: Reply) {
        if let Some(audited) = &mut self.audited {
            audited.answered(&reply);
        }
        if let Reply::Answer(answer) = &reply {
            self.in_flight.held.set(weight(answer));
        }
        if let Some(backlog) = &self.in_flight.backlog {
            backlog.bytes.fetch_add(self.in_flight.held.bytes(), Ordering::AcqRel);
        }
        let _ = self.stream.send((reply, self.in_flight));
    }
}

impl<V: Vfs, I: MemIndex> Calls<V, I> {
    /// Creates the shared state for a store with a client memory limit of `bytes`.
    pub fn new(
        db: Db<V, I>,
        inputs: Inputs,
        resolver: Option<mpsc::Sender<Lock>>,
        bytes: usize,
        readers: Readers,
    ) -> Self {
        let commands = Pool::new(bytes / 4);
        let slots = Pool::new(bytes / limits::CLIENT_BYTES_PER_COPROCESSOR);
        Self { db, inputs, resolver, commands, slots, readers }
    }

    /// Serves a gRPC call.
    pub async fn serve(&self, call: &Call) -> Result<(), Status> {
        call.accept()?;
        let parcel = Parcel { call, buffer: ResponseBuffer::new(call.account()) };
        self.serve_stream(call.caller(), &call.actor(), call.account(), call, parcel).await
    }

    /// Serves a stream until its requests have ended and are answered.
    pub async fn serve_stream(
        &self,
        caller: &Caller,
        actor: &Actor,
        account: &Account,
        requests: impl Requests,
        responses: impl Responses,
    ) -> Result<(), Status> {
        // The reply channel can be unbounded, because the client stream's quota limits the commands in
        // flight.
        let (stream, replies) = mpsc::unbounded_channel();
        tokio::try_join!(
            admit::run(self, caller, actor, requests, stream),
            respond::run(self, caller, account, replies, responses)
        )
        .map(drop)
    }
}

/// Estimates the memory that a response occupies.
fn weight(answer: &Answer) -> usize {
    let lists = match answer {
        Answer::Values(values) => size_of_val(&values.values[..]),
        Answer::Pairs(pairs) => size_of_val(&pairs.pairs[..]),
        Answer::ChangeList(list) => size_of_val(&list.changes[..]),
        Answer::Heard(heard) => size_of_val(&heard.notices[..]),
        Answer::StatusAnswer(status) => size_of_val(&status.regions[..]) + size_of_val(&status.replicas[..]),
        Answer::OverviewAnswer(overview) => size_of_val(&overview.regions[..]),
        _ => 0,
    };
    OVERHEAD_BYTES + answer.encoded_len() + 2 * lists
}
