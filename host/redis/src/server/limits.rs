//! Client memory limits: the budget of a request, and `maxmemory-clients` for messages that go to many clients.

use std::cell::Cell;

use super::client::{Client, ClientRef, Close, ReplyMode};
use super::loan::CacheLoan;
use super::request::Need;
use super::state::State;
use crate::budget::{Budget, OutputBound, REQUEST_BYTES};
use crate::resp::reply::Reply;
use crate::store::effects::Listeners;

/// One request may use `maxmemory-clients` divided by this, if that is more than the minimum request limit.
const CLIENTS_SHARE: usize = 8;
/// Maximum bytes pushed to clients between two checks of `maxmemory-clients`.
const PUSHED_BYTES_MAX: usize = 16 << 20;

/// The state of the client memory limits.
///
/// Adding up the buffers of all clients is too slow to do for each pushed message. Each check therefore grants an
/// allowance, and the next check runs when pushes have used it up. Pushes hold only `&State`, hence the cells.
pub(crate) struct ClientMemory {
    /// The memory limit of a request where `maxmemory-clients` does not raise it.
    pub(crate) request_bytes_min: usize,
    /// Bytes that may be pushed to clients before `maxmemory-clients` is checked again.
    push_allowance: Cell<usize>,
    /// Clients that those checks have disconnected and `evicted_clients` does not count yet.
    evicted: Cell<u64>,
    pub(super) loan: Option<CacheLoan>,
}

impl ClientMemory {
    pub(super) const fn new() -> Self {
        Self {
            request_bytes_min: REQUEST_BYTES,
            push_allowance: Cell::new(0),
            evicted: Cell::new(0),
            loan: None,
        }
    }

    /// Returns the number of clients that pushes have evicted since the last call.
    pub(super) fn take_evicted(&self) -> u64 {
        self.evicted.take()
    }

    /// Charges pushed bytes. If they exceed the allowance, `check` enforces the limit and returns a new allowance.
    fn charge_push(&self, bytes: usize, check: impl FnOnce() -> usize) {
        self.push_allowance.set(self.push_allowance.get().checked_sub(bytes).unwrap_or_else(check));
    }

    fn count_eviction(&self) {
        self.evicted.set(self.evicted.get() + 1);
    }
}

impl State {
    /// The memory limit of one request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        let share = self.config.clients_limit() / CLIENTS_SHARE;
        self.client_memory.request_bytes_min.max(share.min(usize::MAX / CLIENTS_SHARE))
    }

    /// The budget for the next request of a client.
    pub(crate) fn budget_for(&self, client: &Client) -> Budget {
        if client.is_master {
            return Budget::unlimited();
        }
        let own = OutputBound { setting: "client-output-buffer-limit", bytes: client.output_limit().hard };
        let all = if client.no_evict { 0 } else { self.config.clients_limit() };
        let all = OutputBound { setting: "maxmemory-clients", bytes: all };
        let bounds =
            [own, all].into_iter().filter(|bound| bound.bytes != 0 && client.reply_mode == ReplyMode::On);
        Budget::new(self.request_bytes_max(), bounds.min_by_key(|bound| bound.bytes))
    }

    /// Sends a message to the subscribers on this server; returns their number.
    #[doc(hidden)]
    pub fn deliver(&self, to: Listeners, channel: &[u8], message: &[u8]) -> usize {
        self.pubsub.publish_by(&self.clients, (to, channel, message), |client, reply| {
            self.push(client, reply, Client::push)
        })
    }

    /// Pushes one copy of a fanned-out message and charges it to `maxmemory-clients`. The connection tasks would check
    /// that limit only after every recipient has its copy.
    pub(super) fn push(&self, client: &ClientRef, message: &Reply, how: fn(&mut Client, &Reply)) {
        let grown = {
            let mut client = client.borrow_mut();
            let before = client.waiting_bytes();
            how(&mut client, message);
            client.waiting_bytes().saturating_sub(before)
        };
        self.client_memory.charge_push(grown, || self.shed_now());
    }

    /// Makes the next push check `maxmemory-clients`, which may have changed.
    pub(crate) fn recheck_clients_limit(&self) {
        self.client_memory.push_allowance.set(0);
        self.resize_pool();
    }

    /// The client whose command is running may be borrowed; its connection checks it right after.
    fn open_clients(&self) -> impl Iterator<Item = &ClientRef> {
        let is_open = |client: &&ClientRef| {
            client.try_borrow_mut().is_ok_and(|client| client.close != Some(Close::Now))
        };
        self.clients.values().filter(is_open)
    }

    /// Chooses the client to disconnect, now that all together have `total` bytes, more than `maxmemory-clients`.
    ///
    /// That is the largest one, as in Redis, with two exceptions where the limit leaves room for the pool. A client in
    /// overdraft has the whole limit for itself. And subscribers and stuck clients cannot push out those in the pool.
    pub(super) fn victim(&self, mut total: usize, bytes_of: fn(&Client) -> usize) -> Option<ClientRef> {
        let max = self.config.clients_limit();
        let has_pool = max >= 2 * self.pool_capacity();
        let size = |client: &ClientRef| client.try_borrow().map_or(0, |client| bytes_of(&client));
        let overdrawn = self.pool.overdrawn();
        let mut spared = Vec::from_iter(overdrawn.into_iter().flatten().filter(|_| has_pool));
        spared.dedup();
        spared.retain(|id| {
            // A budget keeps a reply within the limit, but does not count all of its framing.
            let own_max =
                if overdrawn[Need::Reply as usize] == Some(*id) { max.saturating_mul(2) } else { max };
            let bytes = self.clients.get(id).map(size).filter(|bytes| *bytes <= own_max);
            total = total.saturating_sub(bytes.unwrap_or(0));
            bytes.is_some()
        });
        if total <= max {
            return None;
        }
        let may_go =
            |client: &Client| bytes_of(client) > 0 && !client.no_evict && !spared.contains(&client.id);
        let candidates = || self.open_clients().filter(|client| may_go(&client.borrow()));
        let is_outside =
            |client: &&ClientRef| client.borrow().is_fed() || client.borrow().request.memory.is_set_aside;
        let outside_bytes: usize = candidates().filter(is_outside).map(size).sum();
        let blames_outside = has_pool && outside_bytes > max / 4;
        // A client above half of the limit has not asked the pool, or it would be in overdraft.
        let goes_first =
            |client: &&ClientRef| blames_outside && (is_outside(client) || size(client) > max / 2);
        candidates().max_by_key(|client| (goes_first(client), size(client))).cloned()
    }

    /// Disconnects the largest clients while all together are above `maxmemory-clients`. Returns what may be
    /// pushed until the next check.
    fn shed_now(&self) -> usize {
        let max = self.config.clients_limit();
        if max == 0 {
            return PUSHED_BYTES_MAX;
        }
        let mut total: usize = self.open_clients().map(|client| client.borrow().bytes()).sum();
        while total > max {
            let Some(victim) = self.victim(total, Client::bytes) else { return PUSHED_BYTES_MAX };
            let mut client = victim.borrow_mut();
            tracing::warn!(
                client = client.id,
                bytes = client.bytes(),
                "client disconnected: maxmemory-clients exceeded"
            );
            total -= client.bytes();
            client.drop_now();
            self.client_memory.count_eviction();
        }
        (max - total).min(PUSHED_BYTES_MAX)
    }
}
