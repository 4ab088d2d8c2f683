//! Which limits apply to the request of a client, and `maxmemory-clients` for messages that go to many clients.

use super::client::{Client, ClientRef, Close, ReplyMode};
use super::state::State;
use crate::budget::{Budget, OutputBound};
use crate::resp::reply::Reply;
use crate::store::effects::Listeners;

/// One request may take this fraction of `maxmemory-clients`, if that is more than it has anyway.
const CLIENTS_SHARE: usize = 8;
/// Bytes that are pushed to clients, at most, before their buffers are added up again.
const PUSHED_BYTES_MAX: usize = 16 << 20;

impl State {
    /// The memory limit of one request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        let share = self.config.clients_limit() / CLIENTS_SHARE;
        self.request_bytes_min.max(share.min(usize::MAX / CLIENTS_SHARE))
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

    /// Pushes a message to one of many clients. Their connections would notice the memory only after all have
    /// their copy.
    pub(super) fn push(&self, client: &ClientRef, message: &Reply, how: fn(&mut Client, &Reply)) {
        let grown = {
            let mut client = client.borrow_mut();
            let before = client.waiting_bytes();
            how(&mut client, message);
            client.waiting_bytes().saturating_sub(before)
        };
        let room = self.push_room.get().checked_sub(grown);
        self.push_room.set(room.unwrap_or_else(|| self.shed_now()));
    }

    /// `maxmemory-clients` may have changed.
    pub(crate) fn recheck_clients_limit(&self) {
        self.push_room.set(0);
    }

    /// Disconnects the largest clients while all together are above `maxmemory-clients`. Returns what may be
    /// pushed until the next check.
    fn shed_now(&self) -> usize {
        let max = self.config.clients_limit();
        if max == 0 {
            return PUSHED_BYTES_MAX;
        }
        // The client whose command is running may be borrowed; its connection checks it right after.
        let is_open = |client: &&ClientRef| {
            client.try_borrow_mut().is_ok_and(|client| client.close != Some(Close::Now))
        };
        let open = || self.clients.values().filter(is_open);
        let mut total: usize = open().map(|client| client.borrow().bytes()).sum();
        while total > max {
            let largest = open()
                .filter(|client| !client.borrow().no_evict)
                .max_by_key(|client| client.borrow().bytes());
            let Some(largest) = largest else { return PUSHED_BYTES_MAX };
            let mut client = largest.borrow_mut();
            tracing::warn!(
                client = client.id,
                bytes = client.bytes(),
                "client disconnected: maxmemory-clients exceeded"
            );
            total -= client.bytes();
            client.drop_now();
            self.shed_by_push.set(self.shed_by_push.get() + 1);
        }
        (max - total).min(PUSHED_BYTES_MAX)
    }
}
