//! What a store offers on the network.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_db::{Db, MemIndex, Vfs};
use nokv_net::Caller;
use nokv_proto::Message;
use nokv_proto::tonic::{self, Status, Streaming};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::store_server::Store;
use nokv_proto::v1::{Lock, RaftBatch, Received, Request, Response, SnapshotPiece};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

use super::guard::{self, Screen};
use super::input::{Input, Inputs, ReplyTo, Room, room};
use super::transfer::Parts;
use crate::group::{Permit, Read, Reply};
use crate::refusal::refused;
use crate::store::Event;
use crate::{limits, read};

/// Answers on their way to one caller.
const ANSWERS_MAX: usize = 64;

/// See the module.
pub(super) struct Service<V: Vfs, I: MemIndex> {
    pub db: Db<V, I>,
    pub id: u64,
    pub inputs: Inputs,
    pub parts: Arc<Parts<V, I>>,
    pub resolver: Option<mpsc::Sender<Lock>>,
}

#[tonic::async_trait]
impl<V: Vfs, I: MemIndex> Store for Service<V, I> {
    async fn raft(
        &self,
        request: tonic::Request<Streaming<RaftBatch>>,
    ) -> Result<tonic::Response<Received>, Status> {
        Caller::of(&request)?.require_store()?;
        let mut batches = request.into_inner();
        while let Some(batch) = batches.message().await? {
            let own = self.inputs.cluster();
            // A store that belongs to none yet may say hello.
            if batch.to_store != self.id || (own != 0 && ![0, own].contains(&batch.cluster)) {
                return Err(Status::failed_precondition("this is another store, or one of another cluster"));
            }
            let room = self.inputs.room_for_messages(batch.encoded_len()).await;
            if !self.inputs.send(Input::Event(Event::Raft(batch), Some(room))) {
                return Err(Status::unavailable("the store has ended"));
            }
        }
        Ok(tonic::Response::new(Received {}))
    }

    async fn snapshot(
        &self,
        request: tonic::Request<Streaming<SnapshotPiece>>,
    ) -> Result<tonic::Response<Received>, Status> {
        let mut acks = self.transfer(request).await?.into_inner();
        while acks.try_next().await?.is_some() {}
        Ok(tonic::Response::new(Received {}))
    }

    type TransferStream = ReceiverStream<Result<Received, Status>>;

    async fn transfer(
        &self,
        request: tonic::Request<Streaming<SnapshotPiece>>,
    ) -> Result<tonic::Response<Self::TransferStream>, Status> {
        Caller::of(&request)?.require_store()?;
        Ok(tonic::Response::new(self.parts.clone().receive(self.inputs.cluster(), request.into_inner())))
    }

    type CallsStream = Pin<Box<dyn Stream<Item = Result<Response, Status>> + Send>>;

    async fn calls(
        &self,
        request: tonic::Request<Streaming<Request>>,
    ) -> Result<tonic::Response<Self::CallsStream>, Status> {
        let caller = Caller::of(&request)?;
        let screen = Screen { caller: caller.clone(), resolver: self.resolver.clone() };
        let (stream, replies) = mpsc::unbounded_channel();
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        tokio::spawn(take_calls(caller, request.into_inner(), stream, self.inputs.clone()));
        tokio::spawn(answer(self.db.clone(), screen, replies, answers));
        Ok(tonic::Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// What a request of so many bytes takes of the room of its stream.
fn share_of(request: &Request, bytes: usize) -> usize {
    let most = match request.command {
        Some(Command::Run(_)) => limits::STREAM_RUNS_WAITING,
        _ => limits::STREAM_CALLS_WAITING,
    };
    bytes.clamp(limits::STREAM_BYTES_WAITING / most, limits::STREAM_BYTES_WAITING)
}

/// Takes requests of one caller for as long as there is room for them. A caller that does not read fills only its own room, which
/// also bounds `stream`.
async fn take_calls(
    caller: Caller,
    mut requests: Streaming<Request>,
    stream: mpsc::UnboundedSender<(u64, Reply, Room)>,
    inputs: Inputs,
) {
    let own = Arc::new(Semaphore::new(limits::STREAM_BYTES_WAITING));
    while let Ok(Some(request)) = requests.message().await {
        let timeout = Duration::from_millis(u64::from(request.timeout_ms).clamp(1, limits::TIMEOUT_MS_MAX));
        let deadline = Instant::now() + timeout;
        let bytes = request.encoded_len();
        let share = room(&own, share_of(&request, bytes)).await;
        if let Some(Err(lack)) = request.command.as_ref().map(|command| guard::check(&caller, command)) {
            // A caller that has left does not mind.
            let _ = stream.send((request.id, Reply::Answer(refused(Why::Denied(lack))), share));
            continue;
        }
        let room = inputs.room_for_call(bytes).await;
        let to = ReplyTo { id: request.id, stream: stream.clone(), room, share };
        if !inputs.send(Input::Call { request, to, deadline }) {
            return;
        }
    }
}

/// Sends answers to one caller. Reads are done here, so that the store's thread need not.
async fn answer<V: Vfs, I: MemIndex>(
    db: Db<V, I>,
    screen: Screen,
    mut replies: mpsc::UnboundedReceiver<(u64, Reply, Room)>,
    answers: mpsc::Sender<Result<Response, Status>>,
) {
    let large = Arc::new(Semaphore::new(limits::READS_AT_ONCE));
    while let Some((id, reply, room)) = replies.recv().await {
        let answer = match reply {
            Reply::Answer(answer) => answer,
            // A key or two are in memory most of the time.
            Reply::Read(permit) if matches!(&permit.read, Read::Get(get) if get.keys.len() <= 8) => {
                find(&db, &permit)
            }
            // It keeps its place until the caller has taken the answer, and no thread meanwhile.
            Reply::Read(permit) => {
                let Ok(place) = large.clone().acquire_owned().await else { return };
                let (db, screen, answers) = (db.clone(), screen.clone(), answers.clone());
                tokio::spawn(async move {
                    if let Ok(answer) = tokio::task::spawn_blocking(move || find(&db, &permit)).await {
                        let _ = answers.send(Ok(Response { id, answer: Some(screen.pass(answer)) })).await;
                    }
                    drop((place, room));
                });
                continue;
            }
        };
        if answers.send(Ok(Response { id, answer: Some(screen.pass(answer)) })).await.is_err() {
            return;
        }
    }
}

fn find<V: Vfs, I: MemIndex>(db: &Db<V, I>, permit: &Permit) -> Answer {
    read::run(db, permit).unwrap_or_else(|error| refused(Why::Failed(error.to_string())))
}
