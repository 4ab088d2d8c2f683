//! What comes to the store, with its bounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use nokv_net::MemoryCharge;
use nokv_proto::v1::{Request, StoreInfo};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::calls::ReplyTo;
use crate::limits;
use crate::store::Event;

/// The bytes that something holds until it is done.
pub(super) type Quota = OwnedSemaphorePermit;

/// What a command holds of the store: its bytes, and a place if its answer can be large.
pub(super) type Quotas = (Quota, Option<Quota>);

/// Bytes or places that are handed out in the order of the requests.
#[derive(Clone)]
pub(super) struct Pool {
    free: Arc<Semaphore>,
    size: usize,
}

impl Pool {
    pub fn new(size: usize) -> Self {
        let size = size.min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(size)), size }
    }

    /// Waits for so much, or for the whole pool if that is less.
    pub async fn take(&self, count: usize) -> Quota {
        let count = u32::try_from(count.min(self.size)).unwrap_or(u32::MAX);
        self.free.clone().acquire_many_owned(count).await.expect("nobody closes it")
    }
}

/// See the module.
pub(super) enum Input {
    Call { request: Request, to: ReplyTo, quotas: Quotas, deadline: Instant },
    Event(Event, Option<(Quota, MemoryCharge)>),
    Hints(Vec<StoreInfo>),
    Stop,
}

/// Where inputs go.
#[derive(Clone)]
pub(super) struct Inputs {
    sender: mpsc::UnboundedSender<Input>,
    /// Bytes of messages of other stores that wait for a turn.
    pub messages: Pool,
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
        messages: Pool::new(limits::RAFT_BYTES_WAITING),
        traffic: super::Traffic::default(),
        stopping: Arc::default(),
        cluster: Arc::new(AtomicU64::new(cluster)),
    };
    (inputs, receiver)
}

impl Inputs {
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
