//! Charges clients to the [pool](super::pool), which is half of `maxmemory-clients`. The other half is for what cannot
//! wait for memory: subscribers, replicas, the ration of each connection, and stuck clients.
//!
//! A client is *stuck* if it stops in the middle of a request, or stops reading. Stuck clients leave the pool while they
//! fit a quarter of `maxmemory-clients`. The others are disconnected if somebody waits for their memory.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Notify;

use super::pool::{Need, RATION_BYTES};
use super::reservation::{Meter, Reservation};
use super::{Phase, Transfer};
use crate::server::client::{Client, ClientRef, Close};
use crate::server::dispatch::Task;
use crate::server::state::State;

/// The bounds of the pool. No memory budget yields less than the lower one.
const POOL_BYTES_MIN: usize = 8 << 20;
const POOL_BYTES_MAX: usize = 512 << 20;
/// A client is stuck after this many ticks in which it has moved less than [`PROGRESS_BYTES`].
const STUCK_TICKS: u32 = 10;
const PROGRESS_BYTES: usize = 4 << 10;
/// It can be disconnected after this many.
const EVICTION_TICKS: u32 = 30;
/// The same while it is sent the reply to a write, which it cannot ask for again. TCP shows a reader's progress in steps of
/// 100 KB or more, so a slow one looks stuck between them.
const WRITER_EVICTION_TICKS: u32 = 200;
/// An output buffer with more unused capacity is shrunk.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// What a client holds of the pool, and what it waits for.
#[derive(Debug, Default)]
pub(crate) struct MemoryAccount {
    /// By [`Need`]: the buffers that the pool knows of.
    charged: [usize; 2],
    /// The arguments of the units in flight.
    pub(crate) unit_bytes: usize,
    /// The part of the buffer in transit that is sent already, or was never filled.
    pub(crate) spent_bytes: usize,
    /// A reply that is collected over several steps.
    pub(crate) collected_bytes: usize,
    /// The next growth of the query buffer.
    upload: Option<Reservation>,
    attempt: Option<Reservation>,
    /// What the next attempt reserves before it starts.
    wanted_bytes: usize,
    pub(super) moved_bytes: usize,
    stalled_ticks: u32,
    /// A reply that is not yet sent may be that of a write.
    pub(crate) has_written: bool,
    /// The client is stuck, and has left the pool.
    pub(crate) is_set_aside: bool,
}

impl MemoryAccount {
    pub(super) fn is_waiting(&self) -> bool {
        self.upload.iter().chain(&self.attempt).any(|reservation| !reservation.is_granted())
    }

    const fn may_be_evicted(&self) -> bool {
        self.stalled_ticks >= if self.has_written { WRITER_EVICTION_TICKS } else { EVICTION_TICKS }
    }

    /// The reservation that the query buffer waits for.
    pub(crate) fn upload(&self) -> Option<Arc<Meter>> {
        self.upload.as_deref().cloned()
    }

    pub(crate) fn end_upload(&mut self) {
        self.upload = None;
    }
}

impl Client {
    /// The memory of the replies that are not completely sent.
    #[inline]
    pub(crate) const fn reply_bytes(&self) -> usize {
        self.out.len() + self.sending + self.request.memory.spent_bytes
    }

    /// Returns whether others fill the client's output buffer.
    pub(crate) fn is_fed(&self) -> bool {
        self.is_listener() || self.feed.is_some()
    }

    /// A few bytes behind a large reply double the output buffer, which the pool has not granted.
    #[inline]
    pub(in crate::server) fn trim_output(&mut self) {
        let (len, spare) = (self.out.len(), self.out.capacity() - self.out.len());
        if spare > SPARE_BYTES_MAX && spare > len / 8 && !self.is_fed() {
            self.out.shrink_to(len + len / 16);
        }
    }

    /// What the pool should know of the client's buffers, by [`Need`].
    #[inline]
    fn buffers(&self) -> [usize; 2] {
        let own = &self.request.memory;
        let queued = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        // A transaction copies the arguments.
        let request = self.query_bytes + self.query_free + queued + 2 * own.unit_bytes;
        let reply = self.out.capacity() + self.sending + own.spent_bytes + own.collected_bytes;
        [
            if request > RATION_BYTES { request } else { 0 },
            if reply > RATION_BYTES && !self.is_fed() { reply } else { 0 },
        ]
    }

    /// Returns whether the pool has refused the current attempt.
    #[doc(hidden)]
    pub fn lacks_memory(&self) -> bool {
        self.request.memory.attempt.as_ref().is_some_and(|attempt| attempt.is_refused())
    }

    /// Makes the next attempt wait until it has `bytes`.
    #[doc(hidden)]
    pub fn want_memory(&mut self, bytes: usize) {
        self.request.memory.wanted_bytes = self.request.memory.wanted_bytes.max(bytes);
    }

    /// Releases the memory of the last attempt, whose reply is charged by now. Returns whether the next one needs
    /// [`Task::until_attempt_reserved`].
    #[doc(hidden)]
    #[inline]
    pub fn end_attempt(&mut self) -> bool {
        if let Some(attempt) = self.request.memory.attempt.take() {
            self.want_memory(attempt.next_size());
        }
        self.request.memory.wanted_bytes > 0
    }
}

impl State {
    pub(crate) fn pool_capacity(&self) -> usize {
        match self.config.clients_limit() {
            0 => POOL_BYTES_MAX,
            limit => (limit / 2).clamp(POOL_BYTES_MIN, POOL_BYTES_MAX),
        }
    }

    /// Applies `maxmemory-clients` to the pool.
    pub(in crate::server) fn resize_pool(&self) {
        self.pool.set_capacity(self.pool_capacity(), self.clients.len());
    }

    /// Returns whether more than half of the pool is taken.
    pub(crate) fn is_memory_short(&self) -> bool {
        self.pool.room() < self.pool_capacity() / 4
    }

    /// The size of a reply that the pool could take now.
    #[doc(hidden)]
    #[inline]
    pub fn reply_room(&self) -> usize {
        self.pool.room().max(RATION_BYTES)
    }

    /// The replies that a leader may commit to for this client: its reservation, and its share of the free memory.
    #[doc(hidden)]
    pub fn reply_allowance(&self, client: &Client) -> usize {
        let reserved = client.request.memory.attempt.as_ref().map_or(0, |attempt| attempt.reserved());
        reserved + (self.pool.room() / self.clients.len().max(1)).max(RATION_BYTES)
    }

    /// Tells the pool what the client's buffers hold.
    #[inline]
    pub(in crate::server) fn charge_buffers(&self, client: &mut Client) {
        let is_exempt =
            client.close == Some(Close::Now) || client.request.memory.is_set_aside || client.is_master;
        let bytes = if is_exempt { [0; 2] } else { client.buffers() };
        if bytes != client.request.memory.charged {
            self.charge(client, bytes);
        }
    }

    fn charge(&self, client: &mut Client, bytes: [usize; 2]) {
        client.request.memory.charged = bytes;
        self.pool.change(|ledger| {
            for need in [Need::Request, Need::Reply] {
                ledger.update((client.id, need), |account| account.held = bytes[need as usize]);
            }
        });
    }

    /// Releases the buffers of a client that is gone. An attempt that still runs keeps its reservation.
    pub(in crate::server) fn release_buffers(&self, client: &mut Client) {
        client.request.memory.end_upload();
        self.charge(client, [0; 2]);
    }

    /// Releases all that the units in flight have held.
    #[inline]
    pub(in crate::server) fn release_units(&mut self, client: &mut Client) {
        client.request.memory.unit_bytes = 0;
        // ORDER: the reply is charged before the reservation for it ends.
        self.charge_buffers(client);
        (client.request.memory.attempt, client.request.memory.wanted_bytes) = (None, 0);
    }

    /// Asks for `bytes` more of the query buffer. Once it has grown and is charged, call [`MemoryAccount::end_upload`].
    pub(in crate::server) fn reserve_upload(&self, client: &mut Client, bytes: usize) -> bool {
        let upload = &mut client.request.memory.upload;
        upload.take_if(|upload| upload.asked < bytes);
        upload
            .get_or_insert_with(|| Reservation::new(&self.pool, (client.id, Need::Request), bytes))
            .is_granted()
    }

    /// The meter of the client's current attempt.
    #[doc(hidden)]
    pub fn meter(&self, client: &mut Client) -> Arc<Meter> {
        let MemoryAccount { attempt, wanted_bytes, .. } = &mut client.request.memory;
        let reserve = || Reservation::new(&self.pool, (client.id, Need::Reply), std::mem::take(wanted_bytes));
        let meter = Arc::clone(attempt.get_or_insert_with(reserve));
        // A replica cannot refuse its master's stream.
        if client.is_master {
            meter.close();
        }
        meter
    }

    /// For a client with units in flight: if memory is short, its replies must be sent before the next unit runs. Returns
    /// the signal to wait for.
    #[doc(hidden)]
    pub fn drain(&self, client: &mut Client) -> Option<Rc<Notify>> {
        let room = if client.request.memory.wanted_bytes > 0 { RATION_BYTES } else { self.reply_room() };
        if client.reply_bytes() <= room || client.close.is_some() {
            return None;
        }
        client.wake.notify_one();
        let drained = Rc::<Notify>::default();
        client.enter(Phase::Draining(drained.clone()));
        Some(drained)
    }

    /// Finds the stuck clients, and takes them out of the way.
    pub(super) fn watch_memory(&mut self) {
        self.resize_pool();
        let (mut stuck, mut aside_bytes) = (Vec::new(), 0);
        for shared in self.clients.values() {
            let client = &mut *shared.borrow_mut();
            let owes_input = (client.query_bytes > 0 || client.queue.is_some())
                && !(client.is_in_flight() || client.is_postponed || client.request.memory.is_waiting())
                && client.sending == 0;
            let bytes: usize = client.buffers().iter().sum();
            client.request.memory.has_written &= client.is_in_flight() || client.reply_bytes() > 0;
            let (own, is_sending) =
                (&mut client.request.memory, client.request.transfer == Transfer::Sending);
            if own.moved_bytes >= PROGRESS_BYTES || !(owes_input || is_sending) {
                (own.moved_bytes, own.stalled_ticks, own.is_set_aside) = (0, 0, false);
                // A client that still reads its last replies is not cut off.
                if is_sending && client.closing.is_some() {
                    client.closing = Some(client.active);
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
            if limit == 0 || client.no_evict || aside_bytes + bytes <= limit / 4 {
                (aside_bytes, client.request.memory.is_set_aside) = (aside_bytes + bytes, true);
            } else if client.request.memory.may_be_evicted() && self.pool.is_awaited(client.id) {
                tracing::warn!(
                    client = client.id,
                    bytes,
                    "client disconnected: it is stuck, and others need its memory"
                );
                client.drop_now();
                self.counters.evicted_clients += 1;
            }
            self.note_bytes(client);
        }
    }
}

impl Task {
    /// Waits for the memory of a unit's next attempt. Returns false if there is to be none, because the request is cancelled,
    /// or because it is a blocked command whose time is up.
    pub async fn until_attempt_reserved(&self, client: &ClientRef) -> bool {
        let is_over = |client: &Client| {
            let until = client.blocked.as_ref().and_then(|blocked| blocked.until);
            client.is_cancelled()
                || client.unblocked.is_some()
                || until.is_some_and(|until| until <= Instant::now())
        };
        self.until_reserved(client, is_over).await;
        if self.ends_cancelled(client) {
            return false;
        }
        let client = &mut *client.borrow_mut();
        let is_granted = client.request.memory.attempt.as_ref().is_none_or(|attempt| attempt.is_granted());
        if !is_granted {
            client.unblocked.get_or_insert(None);
        }
        is_granted
    }

    /// Waits for the memory that the client's next attempt wants, or until it `is_pointless`. The caller must hold nothing
    /// that another attempt may wait for.
    pub(crate) async fn until_reserved(&self, client: &ClientRef, is_pointless: fn(&Client) -> bool) {
        let meter = self.server().state.meter(&mut client.borrow_mut());
        while !meter.is_granted() && !is_pointless(&client.borrow()) {
            tokio::select! {
                biased;
                () = meter.granted() => {}
                () = self.scheduler.resumed.notified() => {}
            }
        }
    }
}
