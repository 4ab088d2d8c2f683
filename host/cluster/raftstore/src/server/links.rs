//! The outgoing Raft transport: a connection to each other store for each of the two
//! [lanes](crate::store::network::lanes). Undeliverable messages are dropped and the store is reported as
//! unreachable; Raft retransmits them.
//!
//! The store's thread only queues batches. Connecting, encoding and sending happen on the network's runtime.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::store::network::lanes::entry_bytes;
use nokv_db::{MemIndex, Vfs};
use nokv_net::{ConnectError, Connection, Credentials};
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{GroupMessage, RaftBatch};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::{Stream, StreamExt};

use super::input::{Input, Inputs, Quota};
use super::traffic::Step;
use super::transfer::{self, Budget};
use crate::group::Now;
use crate::limits;
use crate::snapshot::Export;
use crate::store::{Event, Store};

/// Capacity of a send queue, in bytes. Its entries share their memory with the Raft logs.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// What a queued batch and each of its messages are charged, besides entries. It limits a queue to 4,096
/// batches.
const BATCH_BYTES: u64 = 64 << 10;
const MESSAGE_BYTES: u64 = 1 << 10;
/// Delay before reconnecting to a store.
const PAUSE: Duration = Duration::from_millis(20);
/// Delay before reconnecting after an authentication failure.
const DENIED_PAUSE: Duration = Duration::from_secs(1);
/// Idle time after which a store is sent a keepalive ping.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Timeout for delivering an address probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// An item of a send queue, with its quota. Without a batch, it only opens the connection.
type Queued = (Option<RaftBatch>, Quota);

#[derive(Clone)]
struct Link {
    address: Arc<str>,
    batches: mpsc::UnboundedSender<Queued>,
    space: Arc<Semaphore>,
    is_connected: Arc<AtomicBool>,
}

impl Link {
    /// Reserves queue space for a batch of `messages`. Returns `None` if the queue is full.
    fn reserve(&self, messages: &[GroupMessage]) -> Option<Quota> {
        let bytes =
            BATCH_BYTES + messages.iter().map(|message| MESSAGE_BYTES + entry_bytes(message)).sum::<u64>();
        self.space.clone().try_acquire_many_owned(bytes.min(QUEUE_BYTES_MAX as u64) as u32).ok()
    }

    fn send(&self, batch: Option<RaftBatch>, place: Quota) {
        // Sending fails only if the link's task has ended, and Raft repeats lost messages.
        let _ = self.batches.send((batch, place));
    }
}

/// The outgoing Raft streams of a store, by target store id and whether they are the express lane.
pub(super) struct Links {
    network: Handle,
    inputs: Inputs,
    credentials: Credentials,
    pub budget: Arc<Budget>,
    links: BTreeMap<(u64, bool), Link>,
    transfers: transfer::Running,
}

/// Opens a new connection to a store.
pub(super) async fn connect(
    credentials: &Credentials,
    address: &str,
) -> Result<StoreClient<Connection>, ConnectError> {
    let client = StoreClient::new(credentials.connect(address, KEEP_ALIVE).await?);
    Ok(client
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX))
}

impl Links {
    pub fn new(network: Handle, inputs: Inputs, credentials: Credentials, budget: Arc<Budget>) -> Self {
        Self { network, inputs, credentials, budget, links: BTreeMap::new(), transfers: Default::default() }
    }

    /// Returns the stream to a store, replacing it if the address has changed or its task has ended.
    fn link(&mut self, to: (u64, bool), address: &str) -> &Link {
        let link = self.links.entry(to);
        let is_old = |link: &Link| *link.address != *address || link.batches.is_closed();
        let start = || {
            let (batches, receiver) = mpsc::unbounded_channel();
            let is_connected = Arc::<AtomicBool>::default();
            self.network.spawn(run(
                to,
                address.to_owned(),
                self.credentials.clone(),
                receiver,
                is_connected.clone(),
                self.inputs.clone(),
            ));
            Link {
                address: address.into(),
                batches,
                space: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
                is_connected,
            }
        };

        match link {
            std::collections::btree_map::Entry::Vacant(entry) => entry.insert(start()),
            std::collections::btree_map::Entry::Occupied(entry) => {
                let link = entry.into_mut();
                if is_old(link) {
                    *link = start();
                }
                link
            }
        }
    }

    /// The express lane if it is wanted and connected, and otherwise the log lane.
    fn lane(&mut self, store: u64, address: &str, is_express: bool) -> Link {
        let is_express = is_express && self.link((store, true), address).is_connected.load(Ordering::Relaxed);
        self.link((store, is_express), address).clone()
    }

    /// Queues Raft batches for sending. If a store's queue is full, drops its batches and reports it as
    /// unreachable.
    pub fn send<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>, raft_batches: Vec<RaftBatch>) {
        self.transfers.cancel_stale(|region, peer| store.term_as_leader_of(region, peer));
        let mut broken = None;
        for batch in raft_batches {
            let to = batch.to_store;
            let known = store.others().find(|(id, _)| *id == to);
            let Some((_, address)) = known else { continue };
            // After one overflow, drop the store's later batches on the log lane too, because they would
            // follow a gap.
            if broken == Some(to) && !batch.express {
                continue;
            }

            if batch.beat.is_some() {
                // The express lane must be open before it is needed.
                let express = self.link((to, true), address);
                express.reserve(&[]).into_iter().for_each(|place| express.send(None, place));
            }

            let link = self.lane(to, address, batch.express);
            if let Some(place) = link.reserve(&batch.messages) {
                // ORDER: count first, because another thread counts the batch as sent.
                self.inputs.traffic.count(to, Step::Queued);
                link.send(Some(batch), place);
            } else {
                self.inputs.traffic.count(to, Step::Overflow);
                self.inputs.send(Input::Event(Event::Unreachable(to), None));
                broken = Some(to);
            }
        }
    }

    /// Sends each address probe (an empty Raft batch to a store's candidate address, see [`Store::probes`])
    /// on a connection of its own.
    pub fn probe(&self, probes: Vec<(String, RaftBatch)>) {
        for (address, batch) in probes {
            let credentials = self.credentials.clone();
            let store = batch.to_store;
            self.network.spawn(async move {
                let send = async {
                    let mut client = connect(&credentials, &address).await?;
                    client.raft(tokio_stream::once(batch)).await.map(drop).map_err(ConnectError::from)
                };
                // Most address probes fail, because at most one candidate address is right.
                let result = tokio::time::timeout(PROBE_TIMEOUT, send).await;
                tracing::debug!(store, address, ?result, "probed an unresponsive node");
            });
        }
    }

    /// Transfers a snapshot's data, and then sends its Raft message.
    pub fn send_snapshot<V: Vfs, I: MemIndex>(
        &mut self,
        store: &Store<V, I>,
        now: Now,
        message: GroupMessage,
        export: Export<V, I>,
    ) {
        let to = message.to.unwrap_or_default();
        let address = store.others().find(|(id, _)| *id == to.store).map(|(_, address)| address.to_owned());
        let region = message.region;
        let lost = Event::SnapshotLost { region, to: to.id };
        let Some(address) = address else {
            self.inputs.send(Input::Event(lost, None));
            return;
        };

        // Behind a backlog of entries, the message would count as lost.
        let link = self.lane(to.store, &address, true);
        let inputs = self.inputs.clone();
        let batch = store.batch_to(to.store, vec![message], now);
        let credentials = self.credentials.clone();
        let budget = self.budget.clone();

        let task = self.network.spawn(async move {
            if let Err(error) = transfer::send(&address, &credentials, &budget, &batch, export).await {
                tracing::warn!(store = to.store, %error, "failed to send a snapshot");
                inputs.send(Input::Event(lost, None));
            } else if let Some(place) = link.reserve(&batch.messages) {
                // ORDER: report first, so that the event precedes the other store's response.
                inputs.traffic.count(to.store, Step::Queued);
                inputs.send(Input::Event(Event::SnapshotLeft { region, to: to.id }, None));
                link.send(Some(batch), place);
            } else {
                inputs.send(Input::Event(lost, None));
            }
        });
        self.transfers.add(region, to.id, store.term_as_leader_of(region, to.id), task.abort_handle());
    }
}

/// A link's queue, lent to one gRPC call. The task that sends the call's messages may outlive the call, so
/// the link takes the queue back.
#[derive(Clone)]
struct LentQueue(Arc<Mutex<Option<Loan>>>);

struct Loan {
    batches: mpsc::UnboundedReceiver<Queued>,
    borrower: Waker,
}

impl LentQueue {
    fn new(batches: mpsc::UnboundedReceiver<Queued>) -> Self {
        Self(Arc::new(Mutex::new(Some(Loan { batches, borrower: Waker::noop().clone() }))))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Loan>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queue, and ends the borrower's stream.
    fn take_back(&self) -> Option<mpsc::UnboundedReceiver<Queued>> {
        let Loan { batches, borrower } = self.lock().take()?;
        borrower.wake();
        Some(batches)
    }
}

impl Stream for LentQueue {
    type Item = Queued;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Queued>> {
        let Some(loan) = &mut *self.lock() else { return Poll::Ready(None) };
        loan.borrower.clone_from(cx.waker());
        loan.batches.poll_recv(cx)
    }
}

/// Sends queued batches to one store, reconnecting as needed, until the queue is closed.
async fn run(
    (store, is_express): (u64, bool),
    address: String,
    credentials: Credentials,
    mut batches: mpsc::UnboundedReceiver<Queued>,
    is_connected: Arc<AtomicBool>,
    inputs: Inputs,
) {
    let mut was_denied = false;
    while let Some(first) = batches.recv().await {
        let lent = LentQueue::new(batches);
        let client = connect(&credentials, &address).await;
        let traffic = inputs.traffic.clone();
        is_connected.store(client.is_ok(), Ordering::Relaxed);
        traffic.count(store, Step::Dialed(client.is_ok()));
        let counted = tokio_stream::once(first)
            .chain(lent.clone())
            .filter_map(move |(batch, _)| batch.inspect(|_| traffic.count(store, Step::Sent)));
        let ended = async { client?.raft(counted).await.map_err(ConnectError::from) }.await;

        is_connected.store(false, Ordering::Relaxed);
        let is_denied = matches!(ended, Err(ConnectError::Denied(_)));
        match ended {
            Err(error) if is_denied && !was_denied && !is_express => {
                tracing::error!(store, address, %error, "no access to a node")
            }
            ended => tracing::debug!(store, ?ended, "the stream to a node ended"),
        }
        was_denied = is_denied;

        // Both lanes break together, and two reports would be taken for the end of the other process.
        if !is_express {
            inputs.send(Input::Event(Event::Unreachable(store), None));
        }

        let Some(returned) = lent.take_back().filter(|batches| !batches.is_closed()) else { return };
        batches = returned;
        tokio::time::sleep(if is_denied { DENIED_PAUSE } else { PAUSE }).await;
        // Drop the batches queued while disconnected, which are stale by now.
        while batches.try_recv().is_ok() {}
        inputs.traffic.count(store, Step::Broken);
    }
}
