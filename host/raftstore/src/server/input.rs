//! What comes to the store, with its bounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use nokv_proto::v1::Request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::group::Reply;
use crate::limits;
use crate::store::Event;

/// The bytes that something holds until it is done.
pub(super) type Room = OwnedSemaphorePermit;

/// Where a reply goes: the stream of the caller, and its number there.
pub(super) struct ReplyTo {
    pub id: u64,
    pub stream: mpsc::UnboundedSender<(u64, Reply, Room)>,
    /// Of the store: held until it has replied.
    pub room: Room,
    /// Of the stream: held until the answer leaves.
    pub share: Room,
}

/// See the module.
pub(super) enum Input {
    Call { request: Request, to: ReplyTo, deadline: Instant },
    Event(Event, Option<Room>),
    Stop,
}

/// Where inputs go.
#[derive(Clone)]
pub(super) struct Inputs {
    sender: mpsc::UnboundedSender<Input>,
    /// Bytes of commands that are under way.
    calls: Arc<Semaphore>,
    /// Bytes of messages of other stores that wait for a turn.
    messages: Arc<Semaphore>,
    /// The store is to end.
    stopping: Arc<AtomicBool>,
    /// The cluster of the store, for those who meet it before its turns do.
    cluster: Arc<AtomicU64>,
    /// What the links count.
    pub traffic: super::Traffic,
}

pub(super) fn channel(cluster: u64) -> (Inputs, mpsc::UnboundedReceiver<Input>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let inputs = Inputs {
        sender,
        calls: Arc::new(Semaphore::new(limits::CALL_BYTES_WAITING)),
        messages: Arc::new(Semaphore::new(limits::RAFT_BYTES_WAITING)),
        traffic: super::Traffic::default(),
        stopping: Arc::default(),
        cluster: Arc::new(AtomicU64::new(cluster)),
    };
    (inputs, receiver)
}

/// A request takes at least this much, however short it is.
const BYTES_MIN: usize = 256;

pub(super) async fn room(of: &Arc<Semaphore>, bytes: usize) -> Room {
    let bytes = u32::try_from(bytes.max(BYTES_MIN)).unwrap_or(u32::MAX);
    of.clone().acquire_many_owned(bytes).await.expect("nobody closes it")
}

impl Inputs {
    /// Room for a command; waits until there is.
    pub async fn room_for_call(&self, bytes: usize) -> Room {
        room(&self.calls, bytes).await
    }

    /// Room for messages of another store; waits until there is.
    pub async fn room_for_messages(&self, bytes: usize) -> Room {
        room(&self.messages, bytes).await
    }

    /// Gives it to the store; false if that has ended.
    pub fn send(&self, input: Input) -> bool {
        self.sender.send(input).is_ok()
    }

    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.send(Input::Stop);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub fn cluster(&self) -> u64 {
        self.cluster.load(Ordering::Acquire)
    }

    pub fn set_cluster(&self, cluster: u64) {
        self.cluster.store(cluster, Ordering::Release);
    }
}
