//! Carries the ReadIndex rounds of all regions in one question for each pair of stores.
//! `group::reads::confirm` has the safety argument; times here only decide whom to ask, and when.
//!
//! 1. While a question to a store is open, further ones are collected, for at most [`HOLD_MS`].
//! 2. A region asks only the fastest stores that make a quorum. It asks all voters if one of those is late,
//!    is unreachable or does not confirm, and at every tick.
//! 3. A store answers from memory. That needs no Raft `Ready` and no sync, and wakes no replica.

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::LeaderCheck;

use crate::group::reads::confirm::Question;
use crate::group::{Group, Now};
use crate::store::Store;

/// Questions stop waiting for the previous answer after this many milliseconds, so that a long link adds no
/// round trip.
const HOLD_MS: u64 = 2;
/// An answer is late after twice the last round trip plus this many milliseconds. Round trips that differ by
/// less count as equal, so that all regions keep asking the same store.
const SLACK_MS: u64 = 4;

/// The questions to one other store.
#[derive(Default)]
struct Link {
    /// The questions that are not yet sent, by region.
    queued: BTreeMap<u64, Question>,
    sent_ms: u64,
    /// While a question is open: the time since which no answer has arrived.
    silent_since_ms: Option<u64>,
    round_trip_ms: u64,
    is_late: bool,
}

impl Link {
    /// The time from which the open question is late; `None` if there is none, or the store is already late.
    fn late_at_ms(&self) -> Option<u64> {
        if self.is_late {
            return None;
        }
        let since_ms = self.silent_since_ms?;
        Some(since_ms + 2 * self.round_trip_ms + SLACK_MS + 1)
    }

    fn take_question(&mut self, now_ms: u64) -> Option<LeaderCheck> {
        if self.queued.is_empty() || self.silent_since_ms.is_some() && now_ms < self.sent_ms + HOLD_MS {
            return None;
        }
        self.sent_ms = now_ms;
        self.silent_since_ms.get_or_insert(now_ms);
        let queued = std::mem::take(&mut self.queued);
        let column = |field: fn(&Question) -> u64| queued.values().map(field).collect();
        Some(LeaderCheck {
            regions: queued.keys().copied().collect(),
            peers: column(|question| question.peer),
            terms: column(|question| question.term),
            rounds: column(|question| question.round),
            sent_ms: now_ms,
        })
    }
}

/// The open questions of a store's leaders.
#[derive(Default)]
pub(in crate::store) struct Questions {
    links: BTreeMap<u64, Link>,
    /// Whether a store has become late since the open rounds were last widened.
    must_widen: bool,
}

impl Questions {
    /// Estimates how long `store` takes to answer; `None` if it may not answer at all.
    pub fn delay(&self, store: u64) -> Option<u64> {
        self.links
            .get(&store)
            .map_or(Some(0), |link| (!link.is_late).then_some(link.round_trip_ms / SLACK_MS))
    }

    /// Queues questions, each for the store with the given id.
    pub fn extend(&mut self, questions: Vec<(u64, Question)>) {
        for (store, question) in questions {
            self.links.entry(store).or_default().queued.insert(question.region, question);
        }
    }

    fn collect(&mut self, group: &mut Group) {
        let mut questions = Vec::new();
        group.take_questions(|store| self.delay(store), &mut questions);
        self.extend(questions);
    }

    /// Stops relying on `store` until it answers again.
    pub fn on_unreachable(&mut self, store: u64) {
        self.must_widen |= !std::mem::replace(&mut self.links.entry(store).or_default().is_late, true);
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the monotonic time at which [`Store::work_on`] has a question to send, even without a new
    /// event.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines =
            |link: &Link| [link.late_at_ms(), (!link.queued.is_empty()).then_some(link.sent_ms + HOLD_MS)];
        self.contacts.questions.links.values().flat_map(deadlines).flatten().min()
    }

    /// Releases the collected questions for the next Raft batches. Call it once per iteration, after all
    /// groups.
    pub(in crate::store) fn send_questions(&mut self, now: Now) {
        let questions = &mut self.contacts.questions;
        for link in questions.links.values_mut().filter(|link| !link.is_late) {
            link.is_late = link.late_at_ms().is_some_and(|at_ms| now.mono_ms >= at_ms);
            questions.must_widen |= link.is_late;
        }
        if std::mem::take(&mut questions.must_widen) {
            for region in self.run_queue.in_use() {
                let Some(group) = self.groups.get_mut(region) else { continue };
                group.widen_round();
                questions.collect(group);
            }
        }
        for (store, link) in &mut questions.links {
            if let Some(question) = link.take_question(now.mono_ms) {
                self.contacts.outgoing.to(*store).questions.push(question);
            }
        }
    }

    /// Answers the question of another store's leaders.
    pub(in crate::store) fn on_question(&mut self, store: u64, mut check: LeaderCheck) {
        for ((region, peer), term) in check.regions.iter().zip(&check.peers).zip(&mut check.terms) {
            if !self.groups.get(region).is_some_and(|group| group.confirms(*peer, *term)) {
                *term = 0;
            } else if self.run_queue.idle().contains_key(region) {
                self.run_queue.note_read(*region, self.ticks);
            }
        }
        self.contacts.outgoing.to(store).answers.push(check);
    }

    /// Passes another store's answer to the leaders that asked.
    pub(in crate::store) fn on_answer(&mut self, now: Now, store: u64, check: &LeaderCheck) {
        let questions = &mut self.contacts.questions;
        if let Some(link) = questions.links.get_mut(&store) {
            link.round_trip_ms = now.mono_ms.saturating_sub(check.sent_ms);
            link.is_late = false;
            link.silent_since_ms =
                link.silent_since_ms.and((check.sent_ms < link.sent_ms).then_some(now.mono_ms));
        }
        let rows = check.regions.iter().zip(&check.peers).zip(check.terms.iter().zip(&check.rounds));
        for ((&region, &peer), (&term, &round)) in rows {
            let Some(group) = self.groups.get_mut(&region) else { continue };
            if group.on_confirmation(Question { region, peer, term, round }) {
                self.run_queue.schedule(region);
            } else {
                questions.collect(group);
            }
        }
    }
}
