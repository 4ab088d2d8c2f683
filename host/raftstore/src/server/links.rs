//! Streams to the other stores. What cannot be sent is lost, and the groups hear of it: Raft sends it again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::{MemIndex, Vfs};
use nokv_net::{ConnectError, Connection, Credentials};
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{GroupMessage, RaftBatch};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::input::{Input, Inputs};
use super::traffic::Step;
use super::transfer::{self, Budget};
use crate::group::Now;
use crate::limits;
use crate::snapshot::Export;
use crate::store::{Event, Store};

/// Batches on their way to one store; each of them is bounded by what a turn can send.
const BATCHES_MAX: usize = 256;
/// Between two tries to reach a store.
const PAUSE: Duration = Duration::from_millis(20);
/// The same after one of the two did not accept the other.
const DENIED_PAUSE: Duration = Duration::from_secs(1);
/// A store that is silent for so long is pinged.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// A probe that is not delivered by then is given up.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

struct Link {
    address: String,
    batches: mpsc::Sender<RaftBatch>,
}

/// See the module.
pub(super) struct Links {
    inputs: Inputs,
    credentials: Credentials,
    budget: Arc<Budget>,
    links: BTreeMap<u64, Link>,
}

/// A new connection to a store.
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
    pub fn new(inputs: Inputs, credentials: Credentials, budget: Arc<Budget>) -> Self {
        Self { inputs, credentials, budget, links: BTreeMap::new() }
    }

    /// The link to a store, made anew when that has moved.
    fn link(&mut self, store: u64, address: &str) -> &Link {
        let link = self.links.entry(store);
        let is_old = |link: &Link| link.address != address || link.batches.is_closed();
        let start = || {
            let (batches, receiver) = mpsc::channel(BATCHES_MAX);
            let address = address.to_owned();
            tokio::spawn(run(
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

    /// Sends what a step gave out.
    pub fn send<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>, raft_batches: Vec<RaftBatch>) {
        let addresses: BTreeMap<u64, &str> = store.others().collect();
        let mut broken = None;
        for batch in raft_batches {
            let to = batch.to_store;
            let Some(address) = addresses.get(&to).filter(|_| broken != Some(to)) else { continue };
            let is_queued = self.link(to, address).batches.try_send(batch).is_ok();
            self.inputs.traffic.count(to, if is_queued { Step::Queued } else { Step::Overflow });
            if !is_queued {
                self.inputs.send(Input::Event(Event::Unreachable(to), None));
                broken = Some(to);
            }
        }
    }

    /// Sends each of [`Store::probes`] on a connection of its own.
    pub fn probe(&self, probes: Vec<(String, RaftBatch)>) {
        for (address, batch) in probes {
            let (credentials, store) = (self.credentials.clone(), batch.to_store);
            tokio::spawn(async move {
                let send = async {
                    let mut client = connect(&credentials, &address).await?;
                    client.raft(tokio_stream::once(batch)).await.map(drop).map_err(ConnectError::from)
                };
                // Most probes are refused: the store is at one address at most.
                let result = tokio::time::timeout(PROBE_TIMEOUT, send).await;
                tracing::debug!(store, address, ?result, "a silent store was probed");
            });
        }
    }

    /// Sends the data of a snapshot, and its message behind it.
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
        tokio::spawn(async move {
            if let Err(error) = transfer::send((&address, &credentials), &budget, &batch, export).await {
                tracing::warn!(store = to.store, %error, "a snapshot was not sent");
                inputs.send(Input::Event(lost, None));
            } else if batches.send(batch).await.is_err() {
                inputs.send(Input::Event(lost, None));
            } else {
                inputs.traffic.count(to.store, Step::Queued);
                inputs.send(Input::Event(Event::SnapshotLeft { region, to: to.id }, None));
            }
        });
    }
}

/// Keeps a stream to a store open for as long as there may be something to send.
async fn run(
    store: u64,
    address: String,
    credentials: Credentials,
    mut batches: mpsc::Receiver<RaftBatch>,
    inputs: Inputs,
) {
    let mut was_denied = false;
    while let Some(first) = batches.recv().await {
        // The stream ends when the other side goes: what was in it is lost.
        let (sender, receiver) = mpsc::channel(1);
        let _ = sender.try_send(first);
        let feed = async {
            while let Some(batch) = batches.recv().await {
                if sender.send(batch).await.is_err() {
                    return true;
                }
            }
            false
        };
        let stream = async {
            let (client, traffic) = (connect(&credentials, &address).await, inputs.traffic.clone());
            traffic.count(store, Step::Dialed(client.is_ok()));
            let counted = ReceiverStream::new(receiver).map(move |batch| {
                traffic.count(store, Step::Sent);
                batch
            });
            client?.raft(counted).await.map_err(ConnectError::from)
        };
        let mut is_denied = false;
        let is_open = tokio::select! {
            // When the stream ends, so does `feed`; only the stream says why.
            biased;
            ended = stream => {
                is_denied = matches!(ended, Err(ConnectError::Denied(_)));
                match ended {
                    Err(error) if is_denied && !was_denied => tracing::error!(store, address, %error, "no access to a store"),
                    ended => tracing::debug!(store, ?ended, "the stream to a store ended"),
                }
                true
            }
            is_open = feed => is_open,
        };
        was_denied = is_denied;
        inputs.send(Input::Event(Event::Unreachable(store), None));
        if !is_open {
            return;
        }
        tokio::time::sleep(if is_denied { DENIED_PAUSE } else { PAUSE }).await;
        // What waited is too old to be of use.
        while batches.try_recv().is_ok() {}
        inputs.traffic.count(store, Step::Broken);
    }
}
