//! Charges clients to the [pool](super::pool), and bounds the memory of one request.

use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;

use super::Phase;
use super::pool::Need;
use super::reservation::{Meter, Reservation};
use crate::budget::{Budget, OutputBound};
use crate::server::clients::client::{Client, Close, ReplyMode};
use crate::server::state::State;

/// The bounds of the pool. No memory budget yields less than the lower one.
const POOL_BYTES_MIN: usize = 8 << 20;
const POOL_BYTES_MAX: usize = 512 << 20;
/// One request may use `maxmemory-clients` divided by this, if that is more than the minimum request limit.
const CLIENTS_SHARE: usize = 8;
/// An output buffer with more unused capacity is shrunk.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// What a client holds of the pool, and what it waits for.
#[derive(Debug, Default)]
pub(crate) struct MemoryAccount {
    /// The buffer bytes that are charged to the pool, by [`Need`].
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
    /// The bytes received or sent since the client last counted as making progress.
    pub(super) moved_bytes: usize,
    pub(super) stalled_ticks: u32,
    /// A reply that is not yet sent may be that of a write.
    pub(crate) has_written: bool,
    /// The bytes of pushed messages in the unsent output.
    pub(super) pushed_bytes: usize,
    /// The client is stuck, and has left the pool.
    pub(crate) is_set_aside: bool,
}

impl MemoryAccount {
    /// Returns whether the next attempt has the memory that it wants.
    pub(in crate::server) fn is_attempt_granted(&self) -> bool {
        self.attempt.as_ref().is_none_or(|attempt| attempt.is_granted())
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.upload.iter().chain(&self.attempt).any(|reservation| !reservation.is_granted())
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
        self.output.buffer.len() + self.output.sending + self.request.memory.spent_bytes
    }

    /// Returns whether others fill the client's output buffer.
    pub(crate) fn is_fed(&self) -> bool {
        self.is_listener() || self.replication.feed.is_some()
    }

    /// Shrinks an output buffer with much spare capacity. A few bytes after a large reply double the buffer,
    /// and the pool has not granted that memory.
    #[inline]
    pub(in crate::server) fn trim_output(&mut self) {
        let len = self.output.buffer.len();
        let spare = self.output.buffer.capacity() - self.output.buffer.len();
        if spare > SPARE_BYTES_MAX && spare > len / 8 && !self.is_fed() {
            self.output.buffer.shrink_to(len + len / 16);
        }
    }

    /// The buffer bytes to charge to the pool, by [`Need`]. A kind within `allowance` counts as 0.
    #[inline]
    pub(super) fn buffers(&self, allowance: usize) -> [usize; 2] {
        let own = &self.request.memory;
        let queued = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        // A transaction copies the arguments.
        let request = self.input.bytes + self.input.free_bytes + queued + 2 * own.unit_bytes;
        let reply =
            self.output.buffer.capacity() + self.output.sending + own.spent_bytes + own.collected_bytes;
        [
            if request > allowance { request } else { 0 },
            if reply > allowance && !self.is_fed() { reply } else { 0 },
        ]
    }

    /// Returns whether the pool has refused the current attempt.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.request.memory.attempt.as_ref().is_some_and(|attempt| attempt.is_refused())
    }

    /// Makes the next attempt wait until it has `bytes`.
    pub(crate) fn want_memory(&mut self, bytes: usize) {
        self.request.memory.wanted_bytes = self.request.memory.wanted_bytes.max(bytes);
    }

    /// Releases the memory of the last attempt, whose reply is charged by now. Returns whether the next one
    /// needs [`Task::until_attempt_reserved`].
    #[inline]
    pub(crate) fn end_attempt(&mut self) -> bool {
        if let Some(attempt) = self.request.memory.attempt.take() {
            self.want_memory(attempt.next_size());
        }
        self.request.memory.wanted_bytes > 0
    }
}

impl State {
    /// The memory limit of one request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        let share = self.config.clients_limit() / CLIENTS_SHARE;
        self.ledger.request_bytes_min.max(share.min(usize::MAX / CLIENTS_SHARE))
    }

    /// The budget for the next request of a client.
    #[inline]
    pub(crate) fn budget_for(&self, client: &Client) -> Budget {
        if client.replication.is_master {
            // A replica cannot refuse its master's stream, but a load can refuse a file.
            return self
                .persistence
                .replay_limits
                .map_or_else(Budget::unlimited, |limits| Budget::new(limits.request_bytes, None));
        }
        let own = OutputBound { setting: "client-output-buffer-limit", bytes: client.output_limit().hard };
        let all = if client.profile.no_evict { 0 } else { self.config.clients_limit() };
        let all = OutputBound { setting: "maxmemory-clients", bytes: all };
        let bounds = [own, all]
            .into_iter()
            .filter(|bound| bound.bytes != 0 && client.output.reply_mode == ReplyMode::On);
        Budget::new(self.request_bytes_max(), bounds.min_by_key(|bound| bound.bytes))
    }

    pub(crate) fn pool_capacity(&self) -> usize {
        match self.config.clients_limit() {
            0 => POOL_BYTES_MAX,
            limit => (limit / 2).clamp(POOL_BYTES_MIN, POOL_BYTES_MAX),
        }
    }

    /// Applies `maxmemory-clients` and the number of clients to the pool.
    pub(crate) fn resize_pool(&self) {
        self.ledger.headroom.set(0);
        self.pool.set_capacity(self.pool_capacity(), self.clients.by_id.len());
    }

    /// The bytes that a client may hold for requests, and again for replies, without being charged to the
    /// pool.
    #[inline]
    pub(crate) fn allowance(&self) -> usize {
        self.pool.allowance()
    }

    /// The size of a reply that the pool could take now.
    #[inline]
    pub(crate) fn reply_room(&self) -> usize {
        self.pool.room().max(self.allowance())
    }

    /// The replies that a leader may commit to for this client: its reservation, and its share of the free
    /// memory.
    pub(crate) fn reply_allowance(&self, client: &Client) -> usize {
        let reserved = client.request.memory.attempt.as_ref().map_or(0, |attempt| attempt.reserved());
        reserved + (self.pool.room() / self.clients.by_id.len().max(1)).max(self.allowance())
    }

    /// Tells the pool what the client's buffers hold.
    #[inline]
    pub(in crate::server) fn charge_buffers(&self, client: &mut Client) {
        let is_exempt = client.close == Some(Close::Now)
            || client.request.memory.is_set_aside
            || client.replication.is_master;
        let bytes = if is_exempt { [0; 2] } else { client.buffers(self.allowance()) };
        if bytes != client.request.memory.charged {
            self.charge(client, bytes);
        }
    }

    pub(super) fn charge(&self, client: &mut Client, bytes: [usize; 2]) {
        client.request.memory.charged = bytes;
        self.pool.change(|ledger| {
            for need in [Need::Request, Need::Reply] {
                ledger.update((client.id, need), |account| account.held = bytes[need as usize]);
            }
        });
    }

    /// Releases all that the units in flight have held.
    #[inline]
    pub(in crate::server) fn release_units(&mut self, client: &mut Client) {
        client.request.memory.unit_bytes = 0;
        // ORDER: the reply is charged before the reservation for it ends.
        self.charge_buffers(client);
        client.request.memory.attempt = None;
        client.request.memory.wanted_bytes = 0;
    }

    /// Asks for `bytes` more of the query buffer. Once it has grown and is charged, call
    /// [`MemoryAccount::end_upload`].
    pub(in crate::server) fn reserve_upload(&self, client: &mut Client, bytes: usize) -> bool {
        let upload = &mut client.request.memory.upload;
        if upload.as_ref().is_some_and(|upload| upload.asked < bytes) {
            *upload = None;
        }
        upload
            .get_or_insert_with(|| Reservation::new(&self.pool, (client.id, Need::Request), bytes))
            .is_granted()
    }

    /// The meter of the client's current attempt.
    pub fn meter(&self, client: &mut Client) -> Arc<Meter> {
        let MemoryAccount { attempt, wanted_bytes, .. } = &mut client.request.memory;
        let reserve = || Reservation::new(&self.pool, (client.id, Need::Reply), std::mem::take(wanted_bytes));
        let meter = Arc::clone(attempt.get_or_insert_with(reserve));
        // A replica cannot refuse its master's stream.
        if client.replication.is_master {
            meter.close();
        }
        meter
    }

    /// For a client with units in flight: if memory is short, its replies must be sent before the next unit
    /// runs. Returns the signal to wait for.
    pub fn drain(&self, client: &mut Client) -> Option<Rc<Notify>> {
        let room = if client.request.memory.wanted_bytes > 0 { self.allowance() } else { self.reply_room() };
        if client.reply_bytes() <= room || client.close.is_some() {
            return None;
        }
        client.wake.notify_one();
        let drained = Rc::<Notify>::default();
        client.enter(Phase::Draining(drained.clone()));
        Some(drained)
    }
}
