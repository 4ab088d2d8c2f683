//! Executes the permitted reads of one client stream, and sends its responses.
//!
//! | read | where it runs |
//! |---|---|
//! | a point read that hits memory | on the stream's thread; of many at once, most on the other network threads |
//! | a point read that would wait for the disk, or any range read | on the read pool |
//!
//! Reads that wait for the pool queue beside the stream's other replies, and do not delay them. Point reads
//! have their own queue, so they do not wait behind scans.

use std::collections::VecDeque;
use std::time::Instant;

use nokv_db::{Db, MemIndex, Vfs};
use nokv_net::{Account, Caller, Level};
use nokv_proto::tonic::Status;
use nokv_proto::v1::Response;
use nokv_proto::v1::response::Answer;
use tokio::sync::mpsc;
use tokio::task::JoinError;

use super::cold::{ReadQueue, Replies, is_long};
use super::{Calls, InFlight, PARCEL_BYTES, Responses, weight};
use crate::group::{Permit, Read, Reply};
use crate::server::authorize::{self, ResponseFilter};
use crate::server::diagnostics::Answered;
use crate::server::input::Quota;
use crate::{limits, read};

/// Maximum number of replies taken from the store at once.
const BATCH_MAX: usize = 256;
/// After reading this many keys, a stream lets the thread's other tasks run.
const KEYS_PER_TURN: usize = 1024;
/// The number of point reads that are worth passing to another network thread.
const CHUNK_READS: usize = 32;

struct Responder<'a, V: Vfs, I: MemIndex> {
    calls: &'a Calls<V, I>,
    account: &'a Account,
    filter: ResponseFilter,
    /// The replies to send next.
    ready: VecDeque<(Reply, InFlight)>,
    /// Point reads on other threads, or waiting for one; and scans and reads of many keys.
    points: ReadQueue,
    long: ReadQueue,
    /// The latencies of the current batch of responses.
    answered: Vec<Answered>,
    /// The keys read on this thread since the stream last yielded.
    keys: usize,
}

pub(super) async fn run<V: Vfs, I: MemIndex>(
    calls: &Calls<V, I>,
    caller: &Caller,
    account: &Account,
    mut replies: mpsc::UnboundedReceiver<(Reply, InFlight)>,
    mut responses: impl Responses,
) -> Result<(), Status> {
    let mut responder = Responder {
        calls,
        account,
        filter: ResponseFilter::new(caller, calls.resolver.clone()),
        ready: VecDeque::new(),
        points: ReadQueue::default(),
        long: ReadQueue::default(),
        answered: Vec::new(),
        keys: 0,
    };

    while !responder.ready.is_empty() || responder.refill(&mut replies).await? {
        if responder.fill_batch(&mut responses) {
            responses.flush().await?;
        }
        if responder.keys >= KEYS_PER_TURN {
            responder.keys = 0;
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

impl<V: Vfs, I: MemIndex> Responder<'_, V, I> {
    /// Starts reads, and waits for replies to send. Returns false if none can come. Reads start only here,
    /// when all earlier results have been sent, which bounds the results in memory.
    async fn refill(
        &mut self,
        replies: &mut mpsc::UnboundedReceiver<(Reply, InFlight)>,
    ) -> Result<bool, Status> {
        // An idle stream is not charged for the capacity of its queues.
        self.ready = VecDeque::new();
        for queue in [&mut self.points, &mut self.long] {
            queue.advance(self.calls, self.account, &mut self.ready);
        }
        if !self.ready.is_empty() {
            return Ok(true);
        }

        let mut fresh = Vec::new();
        let finished = tokio::select! {
            1.. = replies.recv_many(&mut fresh, BATCH_MAX) => None,
            Some(finished) = self.points.running.join_next() => Some(finished),
            Some(finished) = self.long.running.join_next() => Some(finished),
            else => return Ok(false),
        };

        self.spread(fresh);
        let next = || self.points.running.try_join_next().or_else(|| self.long.running.try_join_next());
        for finished in finished.into_iter().chain(std::iter::from_fn(next)) {
            self.ready.extend(joined(finished)?);
        }
        Ok(true)
    }

    /// Queues replies for sending. Passes chunks of their point reads to other network threads, so that one
    /// connection can use several cores.
    fn spread(&mut self, replies: Replies) {
        let Some(network) = &self.calls.readers.network else {
            self.ready = replies.into();
            return;
        };
        let (mut reads, others): (Replies, Replies) = replies
            .into_iter()
            .partition(|(reply, _)| matches!(reply, Reply::Read(Permit { read: Read::Get(_), .. })));
        while reads.len() >= 2 * CHUNK_READS && self.points.has_room(self.account) {
            let db = self.calls.db.clone();
            let chunk = reads.split_off(reads.len() - CHUNK_READS);
            let reserved = self.account.charge(limits::ANSWER_BYTES);
            let read = async move {
                let _reserved = reserved;
                Some(read_chunk(&db, chunk))
            };
            self.points.running.spawn_on(read, network);
        }
        self.ready.extend(others.into_iter().chain(reads));
    }

    /// Moves ready replies into one batch of responses. Returns false if the batch stays empty.
    fn fill_batch(&mut self, responses: &mut impl Responses) -> bool {
        // The stream's quota and the diagnostics each take a lock, once for the batch.
        let mut quota: Option<Quota> = None;
        while self.keys < KEYS_PER_TURN
            && let Some((reply, mut in_flight)) = self.ready.pop_front()
        {
            if let Some(backlog) = in_flight.backlog.take() {
                backlog.remove(in_flight.held.bytes());
            }

            let answer = match reply {
                Reply::Answer(answer) => answer,
                Reply::Read(permit) => {
                    self.keys += keys_of(&permit);
                    let Some(answer) = read_cached(&self.calls.db, &permit) else {
                        let queue = if is_long(&permit) { &mut self.long } else { &mut self.points };
                        queue.waiting.push_back((permit, in_flight));
                        continue;
                    };
                    answer
                }
            };

            let answer = self.diagnose(&in_flight, answer);
            match &mut quota {
                Some(quota) => quota.merge(in_flight.quota),
                None => quota = Some(in_flight.quota),
            }
            if responses.push(Response { id: in_flight.id, answer: Some(self.filter.pass(answer)) }) {
                break;
            }
        }

        if !self.answered.is_empty() {
            self.calls.inputs.diagnostics.answered(Instant::now(), std::mem::take(&mut self.answered));
        }
        quota.is_some()
    }

    /// Notes a response for the diagnostics, and adds their recent statistics to a status response.
    fn diagnose(&mut self, in_flight: &InFlight, mut answer: Answer) -> Answer {
        if let Some((kind, arrived_at)) = in_flight.timed {
            self.answered.push(Answered::new(kind, arrived_at, &answer));
        } else if let Answer::StatusAnswer(status) = &mut answer
            && status.settings.is_some()
        {
            // A brief status, which has no settings, gets none.
            let with_keys = authorize::covers_all(&self.filter.caller, Level::Read);
            status.diagnostics = Some(self.calls.inputs.diagnostics.recent(Instant::now(), with_keys).into());
        }
        answer
    }
}

fn joined(finished: Result<Option<Replies>, JoinError>) -> Result<Replies, Status> {
    finished.ok().flatten().ok_or_else(|| Status::internal("a read failed"))
}

fn keys_of(permit: &Permit) -> usize {
    if let Read::Get(get) = &permit.read { get.keys.len() } else { 0 }
}

/// Executes a point read, unless it would wait for the disk or take long.
fn read_cached<V: Vfs, I: MemIndex>(db: &Db<V, I>, permit: &Permit) -> Option<Answer> {
    let Read::Get(_) = &permit.read else { return None };
    // The read pool repeats a read that fails, and reports the error.
    read::point::try_run(db, permit).unwrap_or(None)
}

/// Replaces the reads that hit memory by their answers. It stops at the limits of one turn, and returns the
/// other reads as they are.
fn read_chunk<V: Vfs, I: MemIndex>(db: &Db<V, I>, mut chunk: Replies) -> Replies {
    let mut bytes = 0;
    let mut keys = 0;
    for (reply, in_flight) in &mut chunk {
        let Reply::Read(permit) = reply else { continue };
        keys += keys_of(permit);
        if let Some(answer) = read_cached(db, permit) {
            in_flight.held.set(weight(&answer));
            bytes += in_flight.held.bytes();
            *reply = Reply::Answer(answer);
        }
        if bytes >= 2 * PARCEL_BYTES || keys >= KEYS_PER_TURN {
            break;
        }
    }
    chunk
}
