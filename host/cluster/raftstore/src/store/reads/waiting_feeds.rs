//! Holds the requests of change feeds that are caught up, until a key of their range changes. An answer only
//! tells the feed to read, so a wrong or a missing one delays a change and never loses it. No region is woken.

use std::sync::Arc;

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{AwaitChange, Awaited};

use crate::group::{Now, Reply, Ticket};
use crate::recent_writes::RecentWrites;
use crate::refusal::refused;
use crate::store::{Outbox, Store};

/// The most feeds that wait at one store. Further ones poll.
const WAITING_MAX: usize = 4096;
/// The longest wait.
const WAIT_MS_MAX: u64 = 5000;
/// The index of recent writes stops after this time without a request from a feed.
const UNUSED_MS: u64 = 2 * WAIT_MS_MAX;
/// The value of [`Awaited::commit`] that makes the feed read.
const UNKNOWN: u64 = u64::MAX;

struct Waiting {
    ticket: Ticket,
    request: AwaitChange,
    until_ms: u64,
}

/// What a store keeps for change feeds.
#[derive(Default)]
pub(in crate::store) struct Feeds {
    pub recent: Arc<RecentWrites>,
    waiting: Vec<Waiting>,
    /// The time of the last request from a feed.
    used_ms: u64,
}

impl Feeds {
    /// Answers each waiting feed for which `commit_of` returns something.
    fn answer(&mut self, replies: &mut Vec<(Ticket, Reply)>, commit_of: impl Fn(&Waiting) -> Option<u64>) {
        self.waiting.retain(|waiting| {
            let Some(commit) = commit_of(waiting) else { return true };
            replies.push((waiting.ticket, Reply::Answer(Answer::Awaited(Awaited { commit }))));
            false
        });
    }

    /// Answers the feeds whose ranges were written since the last call.
    pub fn on_applied(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        let mut new = self.recent.take_new();
        if new.is_empty() || self.waiting.is_empty() {
            return;
        }
        new.sort_unstable_by(|a, b| a.1.cmp(&b.1));
        self.answer(replies, |Waiting { request: AwaitChange { start, end, .. }, .. }| {
            let from_start = &new[new.partition_point(|(_, key)| key < start)..];
            let within = from_start.iter().take_while(|(_, key)| end.is_empty() || key < end);
            within.map(|(commit, _)| *commit).max()
        });
    }

    /// Makes all feeds read, after a change that wrote no versions.
    pub fn wake_all(&mut self, replies: &mut Vec<(Ticket, Reply)>) {
        self.answer(replies, |_| Some(UNKNOWN));
    }

    /// Ends the waits that are over. Call it at each tick.
    pub fn tick(&mut self, now: Now, replies: &mut Vec<(Ticket, Reply)>) {
        self.answer(replies, |waiting| (waiting.until_ms <= now.mono_ms).then_some(0));
        if now.mono_ms >= self.used_ms + UNUSED_MS {
            self.recent.stop();
        }
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Keeps the index of recent writes running.
    pub(in crate::store) fn note_feed(&mut self, now: Now) {
        self.feeds.used_ms = now.mono_ms;
        self.feeds.recent.start(self.db.published_seq());
    }

    pub(in crate::store) fn await_change(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: AwaitChange,
        out: &mut Outbox<V, I>,
    ) {
        let newest = self.feeds.recent.newest_above(request.after, &request.start, &request.end);
        self.note_feed(now);
        let answer = match newest.unwrap_or(UNKNOWN) {
            _ if self.is_silenced() || self.feeds.waiting.len() >= WAITING_MAX => {
                refused(Why::retry_after_ms(0))
            }
            0 => {
                let until_ms = now.mono_ms + WAIT_MS_MAX.min(request.ms.into());
                return self.feeds.waiting.push(Waiting { ticket, request, until_ms });
            }
            commit => Answer::Awaited(Awaited { commit }),
        };
        out.replies.push((ticket, Reply::Answer(answer)));
    }
}
