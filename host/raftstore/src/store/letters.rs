//! What goes to the other stores after a step: messages of groups, orders, and what this store says of itself, in one batch each.

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{GroupMessage, Order, RaftBatch};

use super::{Outbox, Store};
use crate::group::Now;
use crate::limits::BATCH_BYTES;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Takes the messages, orders and the beat out of `out`: batches, in the order in which each store is to get its own.
    pub fn letters(&self, now: Now, out: &mut Outbox<V, I>) -> Vec<RaftBatch> {
        let beat = out.beat.take();
        if out.messages.is_empty() && out.orders.is_empty() && beat.is_none() {
            return Vec::new();
        }
        let mut stores: BTreeMap<u64, (Vec<GroupMessage>, Vec<Order>)> = BTreeMap::new();
        for message in std::mem::take(&mut out.messages) {
            stores.entry(message.to.unwrap_or_default().store).or_default().0.push(message);
        }
        for (store, order) in std::mem::take(&mut out.orders) {
            stores.entry(store).or_default().1.push(order);
        }
        let mut letters = Vec::new();
        for (store, _) in self.others() {
            let (messages, orders) = stores.remove(&store).unwrap_or_default();
            if messages.is_empty() && orders.is_empty() && beat.is_none() {
                continue;
            }
            let first = letters.len();
            letters.extend(cut(messages).into_iter().map(|messages| self.batch_to(store, messages, now)));
            if let Some(batch) = letters.get_mut(first) {
                (batch.beat, batch.orders) = (beat.as_ref().map(|beat| self.beat_for(store, beat)), orders);
            }
        }
        letters
    }
}

/// Messages in lists that fit a message of the wire; at least one list.
fn cut(messages: Vec<GroupMessage>) -> Vec<Vec<GroupMessage>> {
    let mut lists = vec![Vec::new()];
    let mut bytes = 0;
    for message in messages {
        let len = message.encoded_len();
        if bytes + len > BATCH_BYTES && bytes > 0 {
            lists.push(Vec::new());
            bytes = 0;
        }
        bytes += len;
        if let Some(list) = lists.last_mut() {
            list.push(message);
        }
    }
    lists
}
