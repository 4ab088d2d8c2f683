//! Finds out whether a gateway misses data that other gateways reach.
//!
//! While it has peers, a gateway asks each store that it knows once a second whether it leads a region. It
//! lists those that do on the message bus.
//!
//! 1. A store is *missed* if it has not answered this gateway for [`MISSED_MS`], while another gateway has
//!    listed it. A store that is down is listed by nobody.
//! 2. A gateway is *behind* if such a peer also reaches more leaders. So the best-connected gateway never is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Member, Request, Status};
use parking_lot::Mutex;

use crate::Net;
use crate::cluster::Cluster;

/// The interval between probes of a store. It is just below the interval at which an idle bus answers.
const PROBE_MS: u64 = 900;
/// How long a store must be silent to count as missed. It is longer than leaders take to leave a failed link,
/// and than the bus lists a dead gateway.
const MISSED_MS: u64 = 5000;

/// What the probes have found out about one store.
#[derive(Default)]
struct Probed {
    /// The time at which the next probe is due; `u64::MAX` while a probe is in flight.
    due_ms: u64,
    leads: bool,
    is_silent: bool,
    /// Since when the store has been silent while another gateway lists it.
    missed_since_ms: Option<u64>,
}

#[derive(Default)]
pub(in crate::cluster) struct Probes {
    stores: Mutex<BTreeMap<u64, Probed>>,
    /// The [`bit`]s of the stores that have answered a command since their last probe began. A probe that
    /// only queues behind large requests is no failure.
    answered: AtomicU64,
}

const fn bit(store: u64) -> u64 {
    1 << (store % 64)
}

impl Probes {
    pub(super) fn note_answer(&self, store: u64) {
        if self.answered.load(Ordering::Relaxed) & bit(store) == 0 {
            self.answered.fetch_or(bit(store), Ordering::Relaxed);
        }
    }
}

/// A gateway's access to the leaders. The module defines the terms.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reach {
    /// The stores that answer, and lead a region.
    pub leaders: Vec<u64>,
    /// The stores that this gateway misses.
    pub missed: Vec<u64>,
    /// Whether this gateway is behind, so that its clients are better off at another gateway.
    pub is_behind: bool,
}

impl<N: Net> Cluster<N> {
    /// Compares this gateway with its `peers`, and starts the probes that are due. Call it for each answer of
    /// the bus.
    #[doc(hidden)]
    pub fn compare_reach(&self, peers: &[Member]) -> Reach {
        let known = if peers.is_empty() { BTreeMap::new() } else { self.inner.region_cache.lock().stores() };
        let now_ms = self.inner.net.now_ms();
        let mut reach = Reach::default();
        let mut due = Vec::new();
        let mut stores = self.inner.probes.stores.lock();
        stores.retain(|id, _| known.contains_key(id));

        for (id, address) in known {
            let store = stores.entry(id).or_default();
            let is_missed = store.is_silent && peers.iter().any(|peer| peer.leaders.contains(&id));
            store.missed_since_ms = is_missed.then_some(store.missed_since_ms.unwrap_or(now_ms));
            reach.missed.extend(store.missed_since_ms.filter(|ms| ms + MISSED_MS <= now_ms).map(|_| id));

            if store.leads && !store.is_silent {
                reach.leaders.push(id);
            }
            if store.due_ms <= now_ms {
                store.due_ms = u64::MAX;
                due.push((id, address));
            }
        }
        drop(stores);

        reach.is_behind = peers.iter().any(|peer| {
            peer.leaders.len() > reach.leaders.len()
                && reach.missed.iter().any(|id| peer.leaders.contains(id))
        });

        for (id, address) in due {
            self.inner.net.spawn(Box::pin(self.clone().probe(id, address)));
        }
        reach
    }

    async fn probe(self, id: u64, address: Arc<str>) {
        let probes = &self.inner.probes;
        let begun_ms = self.inner.net.now_ms();
        probes.answered.fetch_and(!bit(id), Ordering::Relaxed);

        let request =
            Request { command: Some(Command::Status(Status {})), brief: true, ..Request::default() };
        let leads = match self.call(&address, request, &self.backoff()).await {
            Ok(Answer::StatusAnswer(status)) => {
                let is_meant =
                    status.cluster == self.id() && status.store.is_some_and(|store| store.id == id);
                is_meant.then_some(!status.led.is_empty())
            }
            _ => None,
        };

        let is_silent = leads.is_none() && probes.answered.load(Ordering::Relaxed) & bit(id) == 0;
        let is_missed = probes.stores.lock().get_mut(&id).is_some_and(|store| {
            store.leads = leads.unwrap_or(store.leads);
            store.is_silent = is_silent;
            store.due_ms = begun_ms + PROBE_MS;
            is_silent && store.missed_since_ms.is_some()
        });
        // The store may have a new address, and a gateway that refuses commands would never learn it.
        if is_missed {
            // After an error, the next probe asks again.
            let _ = self.ask_for_region(&super::locate::CONTROL, &self.backoff()).await;
        }
    }
}
