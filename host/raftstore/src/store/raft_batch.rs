//! Packs outgoing Raft messages, scheduling operators and the store heartbeat into batches for each destination store.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{GroupMessage, Order, RaftBatch};

use super::{Outbox, Store};
use crate::group::Now;
use crate::limits::BATCH_BYTES;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Takes the Raft messages, operators and heartbeat from `out` and returns them as batches. Batches for the same
    /// store must be sent in order.
    pub fn take_raft_batches(&self, now: Now, out: &mut Outbox<V, I>) -> Vec<RaftBatch> {
        let heartbeat = out.beat.take().filter(|_| self.options.id != 0);
        if out.messages.is_empty() && out.orders.is_empty() && heartbeat.is_none() {
            return Vec::new();
        }
        let mut raft_batches = Vec::new();
        for (store, _) in self.others() {
            let is_meant = |message: &GroupMessage| message.to.unwrap_or_default().store == store;
            let count = out.messages.iter().filter(|message| is_meant(message)).count();
            let orders = out.orders.extract_if(.., |(to, _)| *to == store).map(|(_, operator)| operator);
            let orders: Vec<Order> = orders.collect();
            if count == 0 && orders.is_empty() && heartbeat.is_none() {
                continue;
            }
            let mut batch = self.batch_to(store, Vec::with_capacity(count), now);
            (batch.beat, batch.orders) =
                (heartbeat.as_ref().map(|heartbeat| self.heartbeat_for(store, heartbeat)), orders);
            let mut bytes = 0;
            for message in out.messages.extract_if(.., |message| is_meant(message)) {
                let len = if count > 1 { message.encoded_len() } else { 0 };
                if bytes + len > BATCH_BYTES && bytes > 0 {
                    raft_batches.push(std::mem::replace(&mut batch, self.batch_to(store, Vec::new(), now)));
                    bytes = 0;
                }
                bytes += len;
                batch.messages.push(message);
            }
            raft_batches.push(batch);
        }
        // Drop whatever is addressed to stores with unknown addresses.
        out.messages.clear();
        out.orders.clear();
        raft_batches
    }
}
