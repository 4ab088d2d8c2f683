//! Serves one client stream: forwards requests to the store, executes reads and sends responses.
//!
//! 1. A request needs quota from both its stream and the store. While it waits, no more requests are read from the
//!    stream.
//! 2. Store quota is released without waiting for the client, so a client that stops reading blocks only itself.
//! 3. Reads execute only after the client has consumed earlier responses. Other responses are produced regardless, so
//!    commands with large responses need a slot, and wait while the stream has a backlog.

use std::time::{Duration, Instant};

use nokv_db::{Db, MemIndex, Vfs};
use nokv_net::{Call, Level, MemoryCharge, ResponseBuffer};
use nokv_proto::tonic::Status;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Lock, Request, Response};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};

use super::authorize::{self, ResponseFilter};
use super::diagnostics::Timed;
use super::input::{Input, Inputs, Pool, Quota};
use super::messages::{OVERHEAD_BYTES, RawMessage, pack};
use crate::group::{Permit, Read, Reply};
use crate::refusal::refused;
use crate::{limits, read};

/// Small responses are coalesced into one write, up to this many bytes.
const PARCEL_BYTES: usize = 32 << 10;
/// A point read of at most this many keys skips the blocking threads. The limit is low, because each key may wait for
/// the disk.
const INLINE_KEYS_MAX: usize = 8;

/// State shared by all client streams of a store.
pub(super) struct Calls<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    inputs: Inputs,
    resolver: Option<mpsc::Sender<Lock>>,
    /// Store-wide quotas: bytes of executing commands, slots for commands with large responses, and threads for large
    /// reads.
    commands: Pool,
    slots: Pool,
    readers: Pool,
}

/// The stream resources that a command holds until its response is sent.
struct Share {
    id: u64,
    /// The kind of request and its time of arrival, if its latency is recorded.
    timed: Option<(Timed, Instant)>,
    held: MemoryCharge,
    /// The client stream's counter of bytes in large responses not yet sent; `None` if this command's response does not
    /// count towards it.
    backlog: Option<watch::Sender<usize>>,
    _quota: Quota,
}

/// The channel that returns a command's reply to its client stream.
pub(super) struct ReplyTo {
    stream: mpsc::UnboundedSender<(Reply, Share)>,
    share: Share,
}

impl ReplyTo {
    /// Queues the reply. It is dropped if the client has disconnected.
    pub fn send(mut self, reply: Reply) {
        if let Reply::Answer(answer) = &reply {
            self.share.held.set(OVERHEAD_BYTES + weight(answer));
        }
        if let Some(backlog) = &self.share.backlog {
            backlog.send_modify(|bytes| *bytes += self.share.held.bytes());
        }
        let _ = self.stream.send((reply, self.share));
    }
}

impl<V: Vfs, I: MemIndex> Calls<V, I> {
    /// Creates the shared state for a store with a client memory limit of `bytes`.
    pub fn new(db: Db<V, I>, inputs: Inputs, resolver: Option<mpsc::Sender<Lock>>, bytes: usize) -> Self {
        let (commands, slots) =
            (Pool::new(bytes / 4), Pool::new(bytes / limits::CLIENT_BYTES_PER_COPROCESSOR));
        let readers = Pool::new(bytes / limits::CLIENT_BYTES_PER_READ);
        Self { db, inputs, resolver, commands, slots, readers }
    }

    pub async fn serve(&self, call: &Call) -> Result<(), Status> {
        call.accept()?;
        // The reply channel can be unbounded, because the client stream's quota limits the commands in flight.
        let (stream, replies) = mpsc::unbounded_channel();
        tokio::try_join!(self.take(call, stream), self.answer(call, replies)).map(drop)
    }

    async fn take(&self, call: &Call, stream: mpsc::UnboundedSender<(Reply, Share)>) -> Result<(), Status> {
        let own = Pool::new(limits::STREAM_BYTES_WAITING);
        let (backlog, mut unsent) = watch::channel(0);
        while let Some(raw) = RawMessage::next(call, limits::REQUEST_LISTS_BYTES_MAX).await? {
            let (came, weight) = (Instant::now(), raw.weight());
            let _quota =
                own.take(weight.max(limits::STREAM_BYTES_WAITING / limits::STREAM_CALLS_WAITING)).await;
            if *unsent.borrow() > limits::STREAM_BACKLOG_BYTES {
                let _ = unsent.wait_for(|bytes| *bytes <= limits::STREAM_BACKLOG_BYTES).await;
            }
            let quota = self.commands.take(weight).await;
            let (mut request, held) = raw.decode::<Request>()?;
            request.compare_only |= !authorize::covers_all(call.caller(), Level::Write);
            let is_large =
                matches!(request.command, Some(Command::Run(_) | Command::Status(_) | Command::Overview(_)));
            let timed = request.command.as_ref().and_then(Timed::of).map(|kind| (kind, came));
            let share =
                Share { id: request.id, timed, held, backlog: is_large.then(|| backlog.clone()), _quota };
            let to = ReplyTo { stream: stream.clone(), share };
            if let Some(Err(lack)) =
                request.command.as_ref().map(|command| authorize::check(call.caller(), command))
            {
                to.send(Reply::Answer(refused(Why::Denied(lack))));
                continue;
            }
            let slot = if is_large { Some(self.slots.take(1).await) } else { None };
            let timeout =
                Duration::from_millis(u64::from(request.timeout_ms).clamp(1, limits::TIMEOUT_MS_MAX));
            if !self.inputs.send(Input::Call { request, to, quotas: (quota, slot), deadline: came + timeout })
            {
                break;
            }
        }
        Ok(())
    }

    async fn answer(
        &self,
        call: &Call,
        mut replies: mpsc::UnboundedReceiver<(Reply, Share)>,
    ) -> Result<(), Status> {
        let filter = ResponseFilter { caller: call.caller().clone(), resolver: self.resolver.clone() };
        let mut reads = JoinSet::new();
        let may_read = |running: usize| {
            running == 0 || (running < limits::READS_AT_ONCE && !call.account().is_under_memory_pressure())
        };
        loop {
            let mut next = tokio::select! {
                Some(reply) = replies.recv(), if may_read(reads.len()) => Some(reply),
                Some(read) = reads.join_next() => {
                    Some(read.ok().flatten().ok_or_else(|| Status::internal("a read failed"))?)
                }
                else => return Ok(()),
            };
            let mut parcel = ResponseBuffer::new(call.account());
            while let Some((reply, share)) = next {
                if let Some(backlog) = &share.backlog {
                    backlog.send_modify(|bytes| *bytes -= share.held.bytes());
                }
                let mut give = |answer| {
                    let answer = filter.pass(self.diagnose(call, share.timed, answer));
                    pack(&mut parcel, &Response { id: share.id, answer: Some(answer) });
                };
                match reply {
                    Reply::Answer(answer) => give(answer),
                    // Small point reads usually hit memory, so run them on this thread.
                    Reply::Read(permit) if matches!(&permit.read, Read::Get(get) if get.keys.len() <= INLINE_KEYS_MAX) =>
                    {
                        give(find(&self.db, &permit));
                    }
                    Reply::Read(permit) => {
                        drop(reads.spawn(self.read(permit, Share { backlog: None, ..share })))
                    }
                }
                let has_space = parcel.as_ref().len() < PARCEL_BYTES && may_read(reads.len());
                next = if has_space { replies.try_recv().ok() } else { None };
            }
            if !parcel.as_ref().is_empty() {
                call.send(parcel)?;
                call.drained().await?;
            }
        }
    }

    /// Records a response in the diagnostics, and adds their recent figures to a status response.
    fn diagnose(&self, call: &Call, timed: Option<(Timed, Instant)>, mut answer: Answer) -> Answer {
        let diagnostics = &self.inputs.diagnostics;
        if let Some((kind, came)) = timed {
            diagnostics.answered(kind, came.elapsed(), &answer);
        } else if let Answer::StatusAnswer(status) = &mut answer {
            let with_keys = authorize::covers_all(call.caller(), Level::Read);
            status.diagnostics = Some(diagnostics.recent(Instant::now(), with_keys).into());
        }
        answer
    }

    /// Runs a large read on a blocking thread.
    fn read(
        &self,
        permit: Permit,
        mut share: Share,
    ) -> impl Future<Output = Option<(Reply, Share)>> + use<V, I> {
        let (db, readers) = (self.db.clone(), self.readers.clone());
        // Reserve memory quota for the response before the read runs, so that under memory pressure client streams stop
        // starting reads before their responses exceed the limit.
        share.held.set(share.held.bytes() + limits::ANSWER_BYTES);
        async move {
            let reader = readers.take(1).await;
            let (answer, _reader) = spawn_blocking(move || (find(&db, &permit), reader)).await.ok()?;
            share.held.set(OVERHEAD_BYTES + weight(&answer));
            Some((Reply::Answer(answer), share))
        }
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
    answer.encoded_len() + 2 * lists
}

fn find<V: Vfs, I: MemIndex>(db: &Db<V, I>, permit: &Permit) -> Answer {
    read::run(db, permit).unwrap_or_else(|error| refused(Why::Failed(error.to_string())))
}
