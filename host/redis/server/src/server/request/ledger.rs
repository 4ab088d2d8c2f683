//! Counts the memory of all clients, and keeps it within `maxmemory-clients`.
//!
//! ```text
//! | pool: requests and replies, which wait for it | allowances | subscribers, replicas, stuck clients |
//!                      1/2                            1/4                       1/4
//! ```
//! When memory is short, empty buffers are freed, then clients wait for the pool, and new connections are
//! refused. Only memory that cannot wait gets a client disconnected.
//!
//! A client is *stuck* if it stops in the middle of a request, or stops reading. Stuck clients leave the pool
//! while they fit their quarter. The others are disconnected if somebody waits for their memory.

use std::cell::Cell;
use std::time::Duration;

use nokv_db::internal::CacheLoan;

use super::Transfer;
use super::pool::{ALLOWANCE_BYTES_MIN, Need};
use crate::resp::reply::Reply;
use crate::server::clients::client::{Client, ClientRef, Close};
use crate::server::state::State;
use crate::store::effects::Listeners;

/// A client is stuck after this many ticks in which it has moved less than [`PROGRESS_BYTES`].
const STUCK_TICKS: u32 = 10;
const PROGRESS_BYTES: usize = 4 << 10;
/// A stuck client can be disconnected after this many ticks without progress.
const EVICTION_TICKS: u32 = 30;
/// The longer limit for a client that is being sent the reply to a write, which it cannot ask for again. TCP
/// shows a reader's progress in steps of 100 KB or more, so a slow one looks stuck between them.
const WRITER_EVICTION_TICKS: u32 = 200;
/// Idle time after which a client's empty buffers are freed.
const IDLE: Duration = Duration::from_secs(2);
/// The most that clients may grow between two checks of the limit.
const HEADROOM_BYTES_MAX: usize = 16 << 20;

/// The state for enforcing `maxmemory-clients`. The total usage is [`State::clients_bytes`]. Messages are
/// pushed with only `&State`, hence the cells.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The memory limit of a request where `maxmemory-clients` does not raise it.
    pub(crate) request_bytes_min: usize,
    /// A check visits all clients, so the next one waits until they have grown by this much.
    pub(super) headroom: Cell<usize>,
    /// The evictions that `evicted_clients` does not count yet.
    evicted: Cell<u64>,
    pub(in crate::server) loan: Option<CacheLoan>,
}

impl Ledger {
    pub(in crate::server) fn new() -> Self {
        Self { request_bytes_min: crate::budget::REQUEST_BYTES, ..Self::default() }
    }

    #[inline]
    fn note_growth(&self, bytes: usize) {
        self.headroom.set(self.headroom.get().saturating_sub(bytes));
    }

    fn evict(&self, client: &mut Client, cause: &str) {
        tracing::warn!(client = client.id, bytes = client.bytes(), "client disconnected: {cause}");
        client.drop_now();
        self.evicted.set(self.evicted.get() + 1);
    }
}

impl Client {
    const fn has_stopped(&self) -> bool {
        let own = &self.request.memory;
        own.stalled_ticks >= if own.has_written { WRITER_EVICTION_TICKS } else { EVICTION_TICKS }
    }

    /// The memory for which the client can be disconnected. The pool bounds the reply to a write.
    fn evictable_bytes(&self) -> usize {
        let own = &self.request.memory;
        let is_reading = own.has_written
            && !self.has_stopped()
            && !self.subscribed.is_monitor
            && self.replication.feed.is_none();
        let output = if is_reading { self.output.buffer.capacity() + self.output.sending } else { 0 };
        self.bytes() - output.saturating_sub(own.pushed_bytes)
    }

    /// Frees the empty buffers above `kept_max`. The connection frees the query buffer before it reads again.
    fn free_buffers(&mut self, kept_max: usize) {
        if self.output.buffer.is_empty() && self.output.buffer.capacity() > kept_max {
            self.output.buffer = Vec::new();
        }
        if self.input.bytes == 0 && self.input.free_bytes > kept_max {
            self.input.is_idle = true;
            self.input.free_bytes = 0;
            self.wake.notify_one();
        }
    }
}

impl State {
    /// Updates the client's share of `clients_bytes`.
    pub(crate) fn note_bytes(&mut self, client: &mut Client) {
        client.trim_output();
        // A client that is being dropped must not cause further evictions.
        let bytes = if client.close == Some(Close::Now) { 0 } else { client.bytes() };
        self.ledger.note_growth(bytes.saturating_sub(client.counted));
        self.clients.bytes = (self.clients.bytes + bytes).saturating_sub(client.counted);
        client.counted = bytes;
        self.charge_buffers(client);
        if let Some(loan) = &self.ledger.loan {
            loan.recall(self.clients.bytes + self.pool.reserved());
        }
    }

    /// Releases the buffers of a client that is gone. An attempt that still runs keeps its reservation.
    pub(in crate::server) fn release_buffers(&mut self, client: &mut Client) {
        self.clients.bytes = self.clients.bytes.saturating_sub(std::mem::take(&mut client.counted));
        client.request.memory.end_upload();
        self.charge(client, [0; 2]);
    }

    /// Returns whether there is memory for another client. False if the allowances can shrink no further, and
    /// clients do use their memory.
    pub(in crate::server) fn has_memory_for_client(&self) -> bool {
        let half = self.config.clients_limit() / 2;
        let allowances = 2 * ALLOWANCE_BYTES_MIN * self.clients.by_id.len();
        half == 0 || allowances < half.max(self.pool_capacity()) || self.clients.bytes < half
    }

    /// Sends a message to the subscribers on this server; returns their number.
    pub fn deliver(&self, to: Listeners, channel: &[u8], message: &[u8]) -> usize {
        self.clients.pubsub.publish_by(&self.clients.by_id, to, channel, message, |client, reply| {
            self.push(client, reply, Client::push)
        })
    }

    /// Pushes one copy of a fanned-out message and charges it to `maxmemory-clients`. The connection tasks
    /// would check that limit only after every recipient has its copy.
    pub(in crate::server) fn push(&self, client: &ClientRef, message: &Reply, how: fn(&mut Client, &Reply)) {
        let mut client = client.borrow_mut();
        let before = client.waiting_bytes();
        how(&mut client, message);
        let grown = client.waiting_bytes().saturating_sub(before);
        let own = &mut client.request.memory;
        own.pushed_bytes = own.pushed_bytes.min(before) + grown;
        self.ledger.note_growth(grown);
        drop(client);
        if self.ledger.headroom.get() == 0 {
            self.enforce_limit();
        }
    }

    /// Disconnects the largest clients until the total is within `maxmemory-clients`.
    pub(crate) fn shed_clients(&mut self) {
        if (1..self.clients.bytes).contains(&self.config.clients_limit()) && self.ledger.headroom.get() == 0 {
            self.enforce_limit();
            for client in Vec::from_iter(self.clients.by_id.values().cloned()) {
                client.try_borrow_mut().into_iter().for_each(|mut client| self.note_bytes(&mut client));
            }
        }
        self.diagnostics.counters.totals.evicted_clients += self.ledger.evicted.take();
    }

    /// Disconnects clients until the total is within `maxmemory-clients`. The largest goes first, as in
    /// Redis, with exceptions where the limit leaves room for the pool. A client in overdraft has the whole
    /// limit for itself. Subscribers and stuck clients cannot push out those in the pool, and nobody can push
    /// out one within its allowance.
    #[cold]
    fn enforce_limit(&self) {
        let max = Some(self.config.clients_limit()).filter(|max| *max > 0).unwrap_or(usize::MAX);
        let has_pool = max >= 2 * self.pool_capacity();
        let overdrawn = self.pool.overdrawn();
        // The client whose command is running may be borrowed; its connection checks it right after.
        let mut all =
            Vec::from_iter(self.clients.by_id.values().filter_map(|client| client.try_borrow_mut().ok()));
        all.retain(|client| {
            // A budget keeps a reply within the limit, but does not count all of its framing.
            let own_max =
                max.saturating_mul(1 + usize::from(overdrawn[Need::Reply as usize] == Some(client.id)));
            let is_spared = has_pool && overdrawn.contains(&Some(client.id)) && client.bytes() <= own_max;
            !is_spared && client.close != Some(Close::Now)
        });

        if all.iter().map(|client| client.bytes()).sum::<usize>() > max {
            for client in &mut all {
                client.free_buffers(0);
            }
        }

        let mut total: usize = all.iter().map(|client| client.evictable_bytes()).sum();
        let bytes_min = if has_pool { 2 * self.allowance() } else { 0 };
        all.retain(|client| !client.profile.no_evict && client.evictable_bytes() > bytes_min);
        let is_outside = |client: &Client| client.is_fed() || client.request.memory.is_set_aside;

        while total > max {
            let outside_bytes: usize =
                all.iter().filter(|client| is_outside(client)).map(|client| client.evictable_bytes()).sum();
            let rank = |at: &usize| {
                let bytes = all[*at].evictable_bytes();
                // A client above half of the limit has not asked the pool, or it would be in overdraft.
                (has_pool && outside_bytes > max / 4 && (is_outside(&all[*at]) || bytes > max / 2), bytes)
            };
            let Some(at) = (0..all.len()).max_by_key(rank) else { break };
            total -= all[at].evictable_bytes();
            let cause = format!("maxmemory-clients exceeded ({max} bytes; by default a share of --memory)");
            self.ledger.evict(&mut all.swap_remove(at), &cause);
        }

        self.ledger.headroom.set(max.checked_sub(total).unwrap_or(max / 16).min(HEADROOM_BYTES_MAX));
    }

    /// Frees the buffers that the client has not used for a while, or that others need, and counts the rest.
    pub(in crate::server) fn trim_client(&mut self, client: &mut Client) {
        if client.link.active.elapsed() >= IDLE || !self.has_memory_for_client() {
            client.free_buffers(0);
        } else if self.pool.is_short() {
            client.free_buffers(self.allowance());
        }
        self.note_bytes(client);
    }

    /// Finds the stuck clients. Moves them out of the pool, or disconnects them if others wait for their
    /// memory.
    pub(super) fn watch_memory(&mut self) {
        let mut stuck = Vec::new();
        let mut aside_bytes = 0;
        for shared in self.clients.awake.values() {
            let client = &mut *shared.borrow_mut();
            let awaits_input = (client.input.bytes > 0 || client.queue.is_some())
                && !(client.is_in_flight() || client.is_postponed || client.request.memory.is_waiting())
                && client.output.sending == 0;
            let bytes: usize = client.buffers(self.allowance()).iter().sum();
            if !client.is_in_flight() && client.reply_bytes() == 0 {
                client.request.memory.has_written = false;
                client.request.memory.pushed_bytes = 0;
            }

            let own = &mut client.request.memory;
            let is_sending = client.request.transfer == Transfer::Sending;
            if own.moved_bytes >= PROGRESS_BYTES || !(awaits_input || is_sending) {
                own.moved_bytes = 0;
                own.stalled_ticks = 0;
                own.is_set_aside = false;
                // A client that still reads its last replies is not cut off.
                if is_sending && client.link.closing.is_some() {
                    client.link.closing = Some(client.link.active);
                }
                continue;
            }

            own.stalled_ticks = own.stalled_ticks.saturating_add(1);
            if own.is_set_aside {
                aside_bytes += bytes;
            } else if own.stalled_ticks >= STUCK_TICKS && bytes > 0 {
                stuck.push((bytes, shared.clone()));
            }
        }

        let limit = self.config.clients_limit();
        stuck.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, client) in stuck {
            let client = &mut *client.borrow_mut();
            if limit == 0 || client.profile.no_evict || aside_bytes + bytes <= limit / 4 {
                aside_bytes += bytes;
                client.request.memory.is_set_aside = true;
            } else if client.has_stopped() && self.pool.is_awaited(client.id) {
                self.ledger.evict(client, "it is stuck, and others need its memory");
            }
            self.note_bytes(client);
        }
    }
}
