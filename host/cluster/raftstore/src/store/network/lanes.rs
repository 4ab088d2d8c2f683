//! Keeps heartbeats, votes and responses from queueing behind Raft entries.
//!
//! A store has two connections to each other store. Everything takes the *log lane* until that has a backlog.
//! Then only appends stay there, in their order, and the rest takes the *express lane*. So a light load pays
//! for no second message.
//!
//! The backlog is measured end to end, because socket buffers hide it: a batch on the log lane states how
//! many bytes of entries have been sent, and the other store echoes that. Earlier releases echo nothing, and
//! get both lanes.
//!
//! If entries stop arriving, as on a path that drops large packets, heartbeats return to the log lane. They
//! stall with it, so the followers replace a leader that can commit nothing.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nokv_proto::v1::{GroupMessage, RaftBatch};

use crate::group::control;
use crate::group::raft::Raft;
use crate::planted::{self, Bug};

/// The backlog of the log lane above which the express lane is used: 5 ms at 50 Mbit/s.
const BACKLOG_BYTES_MAX: u64 = 32 << 10;
/// The time without delivered entries after which the log lane counts as stuck: twice the time of the largest
/// batch at 50 Mbit/s.
const STUCK_MS: u64 = 10_000;

/// Running totals of the bytes of entries between this store and another.
#[derive(Default)]
struct Offsets {
    sent: u64,
    delivered: u64,
    received: u64,
    /// The end of the control region's last large append. Its later ones must not overtake that.
    control: u64,
    /// When entries were last sent, and since when none has arrived.
    sent_ms: u64,
    waiting_since_ms: u64,
}

impl Offsets {
    /// Whether `message` is bulk data, which stays on the log lane. Every timestamp depends on the control
    /// region's small entries, so they count as urgent.
    fn is_bulk(&self, message: &GroupMessage) -> bool {
        message.message.as_ref().is_some_and(Raft::is_append)
            && (message.region != control::REGION || self.delivered < self.control)
    }

    /// Counts the bulk data in `messages`. Returns the offset to state, or 0 if there is none.
    fn add(&mut self, messages: &[GroupMessage], now_ms: u64) -> u64 {
        let before = self.sent;
        for message in messages {
            let bytes = entry_bytes(message);
            if message.region == control::REGION && bytes > BACKLOG_BYTES_MAX {
                self.control = self.sent + bytes;
            }
            self.sent += if self.is_bulk(message) { bytes } else { 0 };
        }
        if self.sent == before {
            return 0;
        }
        // Lost entries that were not sent again are not awaited.
        if self.delivered == before || self.sent_ms + STUCK_MS < now_ms {
            self.waiting_since_ms = now_ms;
        }
        self.sent_ms = now_ms;
        self.sent
    }

    fn needs_express(&self, now_ms: u64) -> bool {
        let is_stuck = self.delivered > 0 && self.waiting_since_ms + STUCK_MS < now_ms;
        self.sent - self.delivered > BACKLOG_BYTES_MAX
            && !is_stuck
            && !planted::is(Bug::HeartbeatsQueueBehindEntries)
    }
}

/// The lane offsets for each other store. The mutex is never contended: it lets `Store::take_raft_batches`
/// count through `&self`.
#[derive(Default)]
pub(in crate::store) struct Lanes(Mutex<BTreeMap<u64, Offsets>>);

pub(crate) fn entry_bytes(message: &GroupMessage) -> u64 {
    message.message.iter().flat_map(|raft| &raft.entries).map(|entry| entry.data.len() as u64).sum()
}

impl Lanes {
    fn offsets(&self) -> MutexGuard<'_, BTreeMap<u64, Offsets>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn on_batch(&self, from: u64, batch: &RaftBatch, now_ms: u64) {
        let mut all = self.offsets();
        let offsets = all.entry(from).or_default();
        if batch.log_offset != 0 {
            offsets.received = batch.log_offset;
        }
        // A higher echo stems from an earlier run of this store.
        if (offsets.delivered + 1..=offsets.sent).contains(&batch.echoed_log_offset) {
            offsets.delivered = batch.echoed_log_offset;
            offsets.waiting_since_ms = now_ms;
        }
    }

    /// Assigns each batch to a lane, or divides it between both. `empty` returns a new batch for a store.
    pub fn assign(&self, batches: &mut Vec<RaftBatch>, now_ms: u64, empty: impl Fn(u64) -> RaftBatch) {
        let mut all = self.offsets();
        let mut express = Vec::new();
        for batch in batches.iter_mut() {
            let offsets = all.entry(batch.to_store).or_default();
            let log_offset = offsets.add(&batch.messages, now_ms);
            batch.echoed_log_offset = offsets.received;

            if offsets.needs_express(now_ms) {
                let messages: Vec<_> =
                    batch.messages.extract_if(.., |message| offsets.is_bulk(message)).collect();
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

            batch.log_offset = log_offset;
        }
        batches.append(&mut express);
    }
}

/// Whether a batch carries nothing but its sender's identity and clocks.
pub(in crate::store) const fn is_bare(batch: &RaftBatch) -> bool {
    batch.beat.is_none()
        && batch.messages.is_empty()
        && batch.orders.is_empty()
        && batch.question.is_none()
        && batch.answer.is_none()
        && batch.time_questions.is_empty()
        && batch.time_answers.is_empty()
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::{Beat as StoreHeartbeat, RaftEntry, RaftMessage};

    use super::*;

    /// Sends a heartbeat and an append. Returns whether each takes the express lane.
    fn send(lanes: &Lanes, region: u64, bytes: usize, now_ms: u64) -> [bool; 2] {
        let entries = vec![RaftEntry { data: vec![0; bytes].into(), ..RaftEntry::default() }];
        let message = Some(RaftMessage {
            kind: raft::eraftpb::MessageType::MsgAppend as u32,
            entries,
            ..RaftMessage::default()
        });
        let messages = vec![GroupMessage { region, message, ..GroupMessage::default() }];
        let mut batches =
            vec![RaftBatch { messages, beat: Some(StoreHeartbeat::default()), ..RaftBatch::default() }];
        lanes.assign(&mut batches, now_ms, |_| RaftBatch::default());
        let express = batches.iter().find(|batch| batch.express);
        express.map_or([false; 2], |batch| [batch.beat.is_some(), !batch.messages.is_empty()])
    }

    #[test]
    fn heartbeats_overtake_a_backlog_unless_it_is_stuck() {
        let lanes = Lanes::default();
        let echo = |echoed_log_offset, now_ms| {
            lanes.on_batch(0, &RaftBatch { echoed_log_offset, ..RaftBatch::default() }, now_ms)
        };
        assert_eq!(send(&lanes, 2, 100, 0), [false; 2]);
        echo(100, 1);
        assert_eq!(
            [1000, 6000, 12_000].map(|now_ms| send(&lanes, 2, 50_000, now_ms)[0]),
            [true, true, false]
        );
        echo(50_100, 13_000);
        assert_eq!(send(&lanes, 2, 0, 13_000), [true, false]);
    }

    #[test]
    fn control_appends_overtake_data_but_not_each_other() {
        let lanes = Lanes::default();
        let sent = [(2, 50_000), (control::REGION, 10), (control::REGION, 50_000), (control::REGION, 0)];
        assert_eq!(
            sent.map(|(region, bytes)| send(&lanes, region, bytes, 0)[1]),
            [false, true, false, false]
        );
    }
}
