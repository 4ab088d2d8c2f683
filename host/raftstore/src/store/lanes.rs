//! Keeps heartbeats, votes and responses from queueing behind Raft entries.
//!
//! A store has two connections to each other store. Everything takes the *log lane* until that has a backlog. Then only
//! appends stay there, in their order, and the rest takes the *express lane*. So a light load pays for no second message.
//!
//! The backlog is measured end to end, because socket buffers hide it: a batch on the log lane states how many bytes of
//! entries have been sent, and the other store echoes that. Earlier releases echo nothing, and get both lanes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nokv_proto::v1::{GroupMessage, RaftBatch};

use crate::group::control;
use crate::group::raft::Raft;
use crate::planted::{self, Bug};

/// 5 ms at 50 Mbit/s.
const BACKLOG_BYTES_MAX: u64 = 32 << 10;

/// Running totals of the bytes of entries between this store and another.
#[derive(Default)]
struct Offsets {
    sent: u64,
    delivered: u64,
    received: u64,
}

/// The mutex is never contended: it lets `Store::take_raft_batches` count through `&self`.
#[derive(Default)]
pub(super) struct Lanes(Mutex<BTreeMap<u64, Offsets>>);

pub(crate) fn entry_bytes(message: &GroupMessage) -> u64 {
    message.message.iter().flat_map(|raft| &raft.entries).map(|entry| entry.data.len() as u64).sum()
}

/// Every timestamp depends on the control region's small entries, so they count as urgent.
fn is_bulk(message: &GroupMessage) -> bool {
    message.message.as_ref().is_some_and(Raft::is_append)
        && (message.region != control::REGION || entry_bytes(message) > BACKLOG_BYTES_MAX)
}

impl Lanes {
    fn offsets(&self) -> MutexGuard<'_, BTreeMap<u64, Offsets>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn on_batch(&self, from: u64, batch: &RaftBatch) {
        let mut all = self.offsets();
        let offsets = all.entry(from).or_default();
        if batch.log_offset != 0 {
            offsets.received = batch.log_offset;
        }
        // A higher echo stems from an earlier run of this store.
        if batch.echoed_log_offset <= offsets.sent {
            offsets.delivered = offsets.delivered.max(batch.echoed_log_offset);
        }
    }

    /// Assigns each batch to a lane, or divides it between both. `empty` returns a new batch for a store.
    pub fn assign(&self, batches: &mut Vec<RaftBatch>, empty: impl Fn(u64) -> RaftBatch) {
        let (mut all, mut express) = (self.offsets(), Vec::new());
        for batch in batches.iter_mut() {
            let offsets = all.entry(batch.to_store).or_default();
            offsets.sent +=
                batch.messages.iter().filter(|message| is_bulk(message)).map(entry_bytes).sum::<u64>();
            batch.echoed_log_offset = offsets.received;
            if offsets.sent - offsets.delivered > BACKLOG_BYTES_MAX
                && !planted::is(Bug::HeartbeatsQueueBehindEntries)
            {
                let messages: Vec<_> = batch.messages.extract_if(.., |message| is_bulk(message)).collect();
                if is_bare(batch) {
                    batch.messages = messages;
                } else {
                    batch.express = true;
                    if messages.is_empty() {
                        continue;
                    }
                    let bulk = RaftBatch { messages, ..empty(batch.to_store) };
                    express.push(std::mem::replace(batch, bulk));
                }
            }
            batch.log_offset = offsets.sent;
        }
        batches.append(&mut express);
    }
}

/// Whether a batch carries nothing but its sender's identity and clocks.
pub(super) const fn is_bare(batch: &RaftBatch) -> bool {
    batch.beat.is_none()
        && batch.messages.is_empty()
        && batch.orders.is_empty()
        && batch.question.is_none()
        && batch.answer.is_none()
}
