//! Packs outgoing Raft messages, leadership questions and answers, scheduling operators and the store
//! heartbeat into batches for each destination store.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{GroupMessage, RaftBatch, RaftMessage, Region};

use super::contacts::Checks;
use crate::group::{Group, Now};
use crate::limits::BATCH_BYTES;
use crate::store::{Outbox, Store};

/// Upper bounds on the encoded bytes of a message without range and entries, and of an entry without its
/// payloads.
const MESSAGE_BYTES: usize = 192;
const ENTRY_BYTES: usize = 48;

/// Returns the range to send with a group's `message`, from which the receiver can create its replica.
pub(in crate::store) fn range_for(group: &Group, message: &RaftMessage) -> Option<Region> {
    let is_needed = !group.raft().is_for_known_replica(message);
    is_needed.then(|| range_of(group.region()))
}

/// Returns a region's key range and epoch, without its peers.
pub(in crate::store) fn range_of(region: &Region) -> Region {
    Region { peers: Vec::new(), start: region.start.clone(), end: region.end.clone(), ..*region }
}

/// Removes the peers from a message whose Raft message and batch imply them. Returns a bound on its encoded
/// size.
fn abridge(message: &mut GroupMessage) -> usize {
    let (Some(raft), None) = (&message.message, &message.range) else { return message.encoded_len() };
    message.from = None;
    message.to = None;
    let entries = raft.entries.iter().map(|entry| ENTRY_BYTES + entry.data.len() + entry.context.len());
    MESSAGE_BYTES + entries.sum::<usize>()
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Takes the Raft messages, operators and heartbeat from `out` and returns them as batches, together with
    /// the store's leadership questions and answers. Batches for the same store must be sent in order, except
    /// that an `express` one may overtake the others.
    pub fn take_raft_batches(&self, now: Now, out: &mut Outbox<V, I>) -> Vec<RaftBatch> {
        let pending_heartbeat = out.beat.take();
        let heartbeat = if self.options.id == 0 { None } else { pending_heartbeat };
        let checks = self.contacts.outgoing.take();
        if out.messages.is_empty() && out.orders.is_empty() && heartbeat.is_none() && checks.is_empty() {
            return Vec::new();
        }

        // The batch that is being filled for each store, with its size. Unknown stores have no entry, so
        // whatever is addressed to them is dropped.
        let mut open: Vec<(u64, Option<RaftBatch>, usize)> =
            self.others().map(|(id, _)| (id, None, 0)).collect();
        let index = |open: &[(u64, _, _)], store: u64| open.binary_search_by_key(&store, |(id, ..)| *id).ok();
        let empty = |store: u64| self.batch_to(store, Vec::new(), now);
        let mut full = Vec::new();

        if let Some(heartbeat) = &heartbeat {
            for (store, batch, _) in &mut open {
                *batch =
                    Some(RaftBatch { beat: Some(self.heartbeat_for(*store, heartbeat)), ..empty(*store) });
            }
        }

        for (store, operator) in out.orders.drain(..) {
            let Some(at) = index(&open, store) else { continue };
            open[at].1.get_or_insert_with(|| empty(store)).orders.push(operator);
        }

        for (store, Checks { questions, answers, time_questions, time_answers }) in checks {
            let Some(at) = index(&open, store) else { continue };
            let batch = open[at].1.get_or_insert_with(|| empty(store));
            batch.time_questions = time_questions;
            batch.time_answers = time_answers;

            let mut questions = questions.into_iter();
            let mut answers = answers.into_iter();
            batch.question = questions.next();
            batch.answer = answers.next();
            // A batch holds one question and one answer, so further ones need batches of their own.
            while questions.len() + answers.len() > 0 {
                let next = RaftBatch { question: questions.next(), answer: answers.next(), ..empty(store) };
                full.push(std::mem::replace(batch, next));
            }
        }

        let share = out.messages.len().div_ceil(open.len().max(1));
        for mut message in out.messages.drain(..) {
            let Some(at) = index(&open, message.to.unwrap_or_default().store) else { continue };
            let (store, batch, bytes) = &mut open[at];
            let batch = batch.get_or_insert_with(|| empty(*store));
            let len = abridge(&mut message);
            if *bytes == 0 {
                batch.messages.reserve(share);
            } else if *bytes + len > BATCH_BYTES {
                full.push(std::mem::replace(batch, empty(*store)));
                *bytes = 0;
            }
            *bytes += len;
            batch.messages.push(message);
        }

        full.extend(open.into_iter().filter_map(|(_, batch, _)| batch));
        self.contacts.lanes.assign(&mut full, now.mono_ms, empty);
        // The sort is stable. Drivers rely on a store's batches being adjacent.
        full.sort_by_key(|batch| batch.to_store);
        full
    }
}
