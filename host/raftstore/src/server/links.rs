//! The outgoing Raft transport: one stream to each other store. Undeliverable messages are dropped and the store is
//! reported as unreachable; Raft retransmits them.
//!
//! The store's thread only queues batches. Connecting, encoding and sending happen on the network's runtime.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use nokv_db::{MemIndex, Vfs};
use nokv_net::{ConnectError, Connection, Credentials};
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{GroupMessage, RaftBatch};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};

use super::input::{Input, Inputs};
use super::traffic::Step;
use super::transfer::{self, Budget};
use crate::group::Now;
use crate::limits;
use crate::snapshot::Export;
use crate::store::{Event, Store};

/// Capacity of the send queue to one store, in Raft batches.
const BATCHES_MAX: usize = 256;
/// Delay before reconnecting to a store.
const PAUSE: Duration = Duration::from_millis(20);
/// Delay before reconnecting after an authentication failure.
const DENIED_PAUSE: Duration = Duration::from_secs(1);
/// Idle time after which a store is sent a keepalive ping.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Timeout for delivering an address probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

struct Link {
    address: String,
    batches: mpsc::Sender<RaftBatch>,
}

/// The outgoing Raft streams of a store, by target store id.
pub(super) struct Links {
    network: Handle,
    inputs: Inputs,
    credentials: Credentials,
    pub budget: Arc<Budget>,
    links: BTreeMap<u64, Link>,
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
    fn link(&mut self, store: u64, address: &str) -> &Link {
        let link = self.links.entry(store);
        let is_old = |link: &Link| link.address != address || link.batches.is_closed();
        let start = || {
            let (batches, receiver) = mpsc::channel(BATCHES_MAX);
            let address = address.to_owned();
            self.network.spawn(run(
                store,
                address.clone(),
                self.credentials.clone(),
                receiver,
                self.inputs.clone(),
            ));
            Link { address, batches }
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

    /// Queues Raft batches for sending. If a store's queue is full, drops its batches and reports it as unreachable.
    pub fn send<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>, raft_batches: Vec<RaftBatch>) {
        self.transfers.cancel_stale(|region| store.term_as_leader(region));
        let mut broken = None;
        for batch in raft_batches {
            let to = batch.to_store;
            let known = store.others().find(|(id, _)| *id == to);
            let Some((_, address)) = known.filter(|_| broken != Some(to)) else { continue };
            let batches = self.link(to, address).batches.clone();
            if let Ok(place) = batches.try_reserve() {
                // ORDER: count first, because another thread counts the batch as sent.
                self.inputs.traffic.count(to, Step::Queued);
                place.send(batch);
            } else {
                self.inputs.traffic.count(to, Step::Overflow);
                self.inputs.send(Input::Event(Event::Unreachable(to), None));
                broken = Some(to);
            }
        }
    }

    /// Sends each address probe (an empty Raft batch to a store's candidate address, see [`Store::probes`]) on a
    /// connection of its own.
    pub fn probe(&self, probes: Vec<(String, RaftBatch)>) {
        for (address, batch) in probes {
            let (credentials, store) = (self.credentials.clone(), batch.to_store);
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
        let batches = self.link(to.store, &address).batches.clone();
        let (inputs, batch) = (self.inputs.clone(), store.batch_to(to.store, vec![message], now));
        let (credentials, budget) = (self.credentials.clone(), self.budget.clone());
        let task = self.network.spawn(async move {
            if let Err(error) = transfer::send((&address, &credentials), &budget, &batch, export).await {
                tracing::warn!(store = to.store, %error, "failed to send a snapshot");
                inputs.send(Input::Event(lost, None));
            } else if let Ok(place) = batches.reserve().await {
                // ORDER: report first, so that the event precedes the other store's response.
                inputs.traffic.count(to.store, Step::Queued);
                inputs.send(Input::Event(Event::SnapshotLeft { region, to: to.id }, None));
                place.send(batch);
            } else {
                inputs.send(Input::Event(lost, None));
            }
        });
        self.transfers.add(region, to.id, store.term_as_leader(region), task.abort_handle());
    }
}

/// A link's queue, lent to one gRPC call. The task that sends the call's messages may outlive the call, so the link takes
/// the queue back.
#[derive(Clone)]
struct LentQueue(Arc<Mutex<Option<Loan>>>);

struct Loan {
    batches: mpsc::Receiver<RaftBatch>,
    borrower: Waker,
}

impl LentQueue {
    fn new(batches: mpsc::Receiver<RaftBatch>) -> Self {
        Self(Arc::new(Mutex::new(Some(Loan { batches, borrower: Waker::noop().clone() }))))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Loan>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queue, and ends the borrower's stream.
    fn take_back(&self) -> Option<mpsc::Receiver<RaftBatch>> {
        let Loan { batches, borrower } = self.lock().take()?;
        borrower.wake();
        Some(batches)
    }
}

impl Stream for LentQueue {
    type Item = RaftBatch;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<RaftBatch>> {
        let Some(loan) = &mut *self.lock() else { return Poll::Ready(None) };
        loan.borrower.clone_from(cx.waker());
        loan.batches.poll_recv(cx)
    }
}

/// Sends queued batches to one store, reconnecting as needed, until the queue is closed.
async fn run(
    store: u64,
    address: String,
    credentials: Credentials,
    mut batches: mpsc::Receiver<RaftBatch>,
    inputs: Inputs,
) {
    let mut was_denied = false;
    while let Some(first) = batches.recv().await {
        let lent = LentQueue::new(batches);
        let (client, traffic) = (connect(&credentials, &address).await, inputs.traffic.clone());
        traffic.count(store, Step::Dialed(client.is_ok()));
        let counted = tokio_stream::once(first).chain(lent.clone()).map(move |batch| {
            traffic.count(store, Step::Sent);
            batch
        });
        let ended = async { client?.raft(counted).await.map_err(ConnectError::from) }.await;
        let is_denied = matches!(ended, Err(ConnectError::Denied(_)));
        match ended {
            Err(error) if is_denied && !was_denied => {
                tracing::error!(store, address, %error, "no access to a node")
            }
            ended => tracing::debug!(store, ?ended, "the stream to a node ended"),
        }
        was_denied = is_denied;
        inputs.send(Input::Event(Event::Unreachable(store), None));
        let Some(returned) = lent.take_back().filter(|batches| !batches.is_closed()) else { return };
        batches = returned;
        tokio::time::sleep(if is_denied { DENIED_PAUSE } else { PAUSE }).await;
        // Drop the batches queued while disconnected, which are stale by now.
        while batches.try_recv().is_ok() {}
        inputs.traffic.count(store, Step::Broken);
    }
}
