//! The event loop's input queue, and the quotas that bound it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use nokv_net::MemoryCharge;
use nokv_proto::v1::Request;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::calls::ReplyTo;
use super::health::{Health, Phase};
use crate::store::Event;
use crate::store::raft_log::log::LogBatch;

/// A semaphore permit for bytes or slots of a [`Pool`]. Dropping it returns them.
pub(super) type Quota = OwnedSemaphorePermit;

/// The semaphore permits that a command holds: one for its size in bytes, and a second if its response can be
/// large. All commands of a store share the semaphores.
pub(super) type Quotas = (Quota, Option<Quota>);

/// A first-in, first-out semaphore of bytes or slots.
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

    /// Acquires `count` permits from the semaphore, or all of them if its capacity is smaller. Waits until
    /// they are free.
    pub async fn take(&self, count: usize) -> Quota {
        let count = u32::try_from(count.min(self.size)).unwrap_or(u32::MAX);
        // Trying first avoids the semaphore's lock. It overtakes nobody, because no permit is free while
        // others wait.
        match self.free.clone().try_acquire_many_owned(count) {
            Ok(quota) => quota,
            Err(_) => {
                self.free.clone().acquire_many_owned(count).await.expect("the semaphore is never closed")
            }
        }
    }
}

/// An input to the event loop.
#[allow(clippy::large_enum_variant, reason = "nearly all inputs are commands or Raft batches")]
pub(super) enum Input {
    Call {
        request: Request,
        to: ReplyTo,
        quotas: Quotas,
        deadline: Instant,
    },
    Event(Event, Option<(Quota, MemoryCharge)>),
    /// The log writer has made a batch durable, or has failed.
    LogWritten(nokv_db::Result<LogBatch>),
    /// A job of the read pool has ended.
    ColdReadEnded(crate::group::ColdReadId),
    /// Announces that a shutdown will follow.
    AnnounceShutdown,
    /// Starts a graceful shutdown.
    Shutdown,
    /// Ends the event loop at once.
    Stop,
}

/// The sending side of the event loop's input queue.
#[derive(Clone)]
pub(super) struct Inputs {
    sender: mpsc::UnboundedSender<Input>,
    /// Quota for the bytes of queued Raft batches.
    pub messages: Pool,
    /// Set when the store has been asked to stop.
    stopping: Arc<AtomicBool>,
    /// The store's cluster id, for network tasks that check messages before queueing them.
    cluster: Arc<AtomicU64>,
    /// The store id; 0 until one has been assigned.
    store: Arc<AtomicU64>,
    /// What the gRPC health service reports.
    pub health: Health,
    /// Counters of outgoing Raft traffic.
    pub traffic: super::Traffic,
    pub diagnostics: super::Diagnostics,
    pub reads: crate::store::reads::read_watch::ReadWatch,
}

pub(super) fn channel(
    cluster: u64,
    store: u64,
    waiting_bytes: usize,
) -> (Inputs, mpsc::UnboundedReceiver<Input>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let inputs = Inputs {
        sender,
        messages: Pool::new(waiting_bytes),
        traffic: super::Traffic::default(),
        diagnostics: super::Diagnostics::new(Instant::now()),
        stopping: Arc::default(),
        cluster: Arc::default(),
        store: Arc::default(),
        health: Health::new(),
        reads: Default::default(),
    };
    inputs.set_identity(cluster, store);
    (inputs, receiver)
}

impl Inputs {
    /// Queues an input. Returns false if the event loop has stopped.
    pub fn send(&self, input: Input) -> bool {
        self.sender.send(input).is_ok()
    }

    /// Returns whether the event loop has stopped.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Waits until the event loop has stopped.
    pub async fn closed(&self) {
        self.sender.closed().await;
    }

    /// Asks the event loop to end, with [`Input::Shutdown`] or [`Input::Stop`].
    pub fn stop(&self, how: Input) {
        self.health.advance(Phase::Stopping);
        self.stopping.store(true, Ordering::Release);
        self.send(how);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub fn cluster(&self) -> u64 {
        self.cluster.load(Ordering::Acquire)
    }

    pub fn store(&self) -> u64 {
        self.store.load(Ordering::Acquire)
    }

    pub fn set_identity(&self, cluster: u64, store: u64) {
        self.store.store(store, Ordering::Release);
        if self.cluster.swap(cluster, Ordering::AcqRel) != cluster {
            self.health.advance(Phase::Member);
        }
    }
}
