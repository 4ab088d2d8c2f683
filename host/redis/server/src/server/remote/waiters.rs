//! The order of blocked clients across servers. Each server reports when the first client of each wait queue
//! arrived.
//!
//! A server leaves a written key to a peer with an older client. It tries again when that peer's queue has
//! moved, or after [`YIELD_TICKS`]. So a wrong or lost report only delays a client.
//!
//! ```text
//! name of a queue := db:u8 length:u32 key (00 | 01 | 02 group)      list, sorted set, consumer group
//! ```

use std::collections::BTreeSet;

use super::{Subscription, Topic};
use crate::server::clients::client::ClientRef;
use crate::server::clients::wait_queues::{Class, Key};
use crate::server::state::Clients;
use crate::server::state::Server;
use crate::server::state::State;

/// The number of ticks for which a written key is left to a peer's older client.
const YIELD_TICKS: u8 = 3;

/// Encodes the name under which a wait queue is reported to peers; `None` if its clients do not compete for
/// elements.
fn name_of((db, key): &Key, class: &Class) -> Option<Subscription> {
    let mut name = vec![*db];
    name.extend(u32::try_from(key.len()).ok()?.to_be_bytes());
    name.extend_from_slice(key);
    match class {
        Class::List => name.push(0),
        Class::SortedSet => name.push(1),
        Class::Group(group) => {
            name.push(2);
            name.extend_from_slice(group);
        }
        Class::Each => return None,
    }
    Some((Topic::Waiters, name))
}

fn key_of(name: &[u8]) -> Option<Key> {
    let (db, rest) = name.split_first()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    Some((*db, rest.get(..u32::from_be_bytes(*length) as usize)?.to_vec()))
}

impl Clients {
    /// The wait queues that have changed, or `all`, each with the arrival of its first client; 0 if it is
    /// empty.
    pub(crate) fn take_wait_queues(&self, all: bool) -> Vec<(Subscription, u32)> {
        let waiting = &self.common.waiting;
        let mut queues = waiting.new_heads.borrow_mut().as_mut().map(std::mem::take).unwrap_or_default();
        if all {
            queues.extend(waiting.queues());
        }
        queues
            .iter()
            .filter_map(|(key, class)| {
                Some((name_of(key, class)?, waiting.head_since_ms(key, class).unwrap_or(0)))
            })
            .collect()
    }
}

impl State {
    /// Starts or stops recording which subscriptions and wait queues change.
    pub(crate) fn record_for_peers(&mut self, is_on: bool) {
        if self.remote_status.unreported.is_some() != is_on {
            self.remote_status.unreported = is_on.then(BTreeSet::new);
            *self.clients.common.waiting.new_heads.borrow_mut() = is_on.then(BTreeSet::new);
        }
    }

    /// Handles a peer's report that its wait queue has a new first client or is empty.
    pub(crate) fn note_peer_queue(&mut self, name: &[u8]) {
        if let Some(key) = key_of(name)
            && self.remote_status.yielded.remove(&key).is_some()
        {
            self.clients.common.waiting.note_ready([key]);
        }
    }

    /// Returns whether a client has to let a peer's client go first. Its key is then tried again later.
    pub(crate) fn yields_to_peer(&mut self, client: &ClientRef, key: &Key) -> bool {
        let Some(gateway) = &self.gateway else { return false };
        if !self.remote_status.peers_block() {
            return false;
        }
        let Some((class, since_ms)) = self.clients.common.waiting.arrival_of(client.borrow().id) else {
            return false;
        };
        let yields = name_of(key, &class).is_some_and(|queue| gateway.peer_waits_longer(&queue, since_ms));
        if yields {
            self.remote_status.yielded.entry(key.clone()).or_default();
        }
        yields
    }

    /// Returns whether this server has yielded the key to its peers for `YIELD_TICKS`, and if so stops
    /// yielding it.
    pub(crate) fn take_overdue(&mut self, key: &Key) -> bool {
        let yielded = &mut self.remote_status.yielded;
        yielded.get(key).is_some_and(|ticks| *ticks >= YIELD_TICKS) && yielded.remove(key).is_some()
    }
}

impl Server {
    /// Serves the keys whose elements the peers have not taken. Call it at every tick.
    pub(super) fn serve_overdue(&mut self) {
        let waiting = &self.state.clients.common.waiting;
        let yielded = &mut self.state.remote_status.yielded;
        if yielded.is_empty() {
            return;
        }
        yielded.retain(|key, ticks| {
            *ticks = ticks.saturating_add(1);
            if *ticks == YIELD_TICKS {
                waiting.note_ready([key.clone()]);
            }
            waiting.is_for(key.0, &key.1)
        });
        self.serve_waiting();
    }
}
