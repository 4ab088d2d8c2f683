//! Reads at a replica that does not lead. They are as fresh as those at the leader.
//!
//! ```text
//! follower   one question for all readers that wait, with their highest timestamp
//! leader     takes it as a read of its own: commits nothing at or below that any more, confirms itself, names an index
//! follower   applies up to there, and reads
//! ```
//! Readers that wait too long are sent to the leader.

use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::{ReadPermission, ReadQuestion};

use super::read_index::ReadIndexQueue;
use super::{AfterReadIndex, Group, INTERNAL_TICKET, Read, Reply, StoreContext, Ticket};
use crate::planted::{self, Bug};
use crate::refusal::refused;

/// Readers wait for so many ticks in which none is answered.
const READ_TIMEOUT_TICKS: u64 = 4;

/// The readers of a follower.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    pub read_queue: ReadIndexQueue<AfterReadIndex>,
    /// Their highest timestamp.
    at: u64,
    /// Since one was answered.
    pub ticks: u64,
}

impl Group {
    pub(super) fn read_as_follower(&mut self, ticket: Ticket, at: u64, read: Read) {
        self.readers.at = self.readers.at.max(at);
        let version = self.region().version;
        self.readers.read_queue.push(ticket, 0, AfterReadIndex::Read(read, version));
    }

    /// Asks the leader for those who wait. `id` gives a number that no question of this store had, in any of its lives.
    pub fn request_read_index(&mut self, id: impl FnOnce() -> u64) {
        let at = if planted::is(Bug::FollowersKeepTheirTimestamps) { 0 } else { self.readers.at };
        self.readers.read_queue.start(|| {
            let (leader, id) = (self.raft.leader()?, id());
            self.notes.push((leader, Note::ReadQuestion(ReadQuestion { id, at })));
            Some(id)
        });
    }

    /// A follower asks.
    pub fn on_read_index_request(&mut self, from: u64, question: ReadQuestion, ctx: &StoreContext<'_>) {
        self.check_leadership();
        if self.serves() && !self.is_overloaded() && question.at <= ctx.time_limit {
            self.max_read_ts = self.max_read_ts.max(question.at);
            let need = if question.at == 0 { 0 } else { self.last_proposed() };
            self.read_queue.push(INTERNAL_TICKET, need, AfterReadIndex::Follower(from, question.id));
        }
    }

    /// The leader answers.
    pub fn on_read_index_response(&mut self, permission: ReadPermission) {
        self.max_issued_ts = self.max_issued_ts.max(permission.handed);
        let index = if planted::is(Bug::FollowersReadAtOnce) { 0 } else { permission.index };
        self.readers.read_queue.done(permission.id, index);
    }

    pub(super) fn tick_readers(&mut self) {
        self.readers.ticks += u64::from(self.readers.read_queue.len() > 0);
        if self.readers.ticks > READ_TIMEOUT_TICKS {
            for ticket in std::mem::take(&mut self.readers).read_queue.take_from(0) {
                self.replies.push((ticket, Reply::Answer(refused(self.not_leader()))));
            }
        }
    }
}
