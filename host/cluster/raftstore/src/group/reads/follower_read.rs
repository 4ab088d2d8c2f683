//! Follower reads. They use ReadIndex, so they are as fresh as reads at the leader.
//!
//! ```text
//! follower   sends one ReadIndex request for all waiting reads, with their highest timestamp
//! leader     raises max_read_ts to that timestamp, confirms its leadership, returns a log index
//! follower   applies the log up to that index, then reads
//! ```
//! Reads that wait too long are redirected to the leader.

use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::{ReadPermission, ReadQuestion};

use super::read_index::ReadIndexQueue;
use crate::group::{AfterReadIndex, Group, INTERNAL_TICKET, Read, StoreContext, Ticket};
use crate::planted::{self, Bug};

/// Waiting follower reads are redirected to the leader after this many ticks without progress.
const READ_TIMEOUT_TICKS: u64 = 4;

/// The reads that wait at a follower.
#[derive(Debug, Default)]
pub(in crate::group) struct FollowerReads {
    pub read_queue: ReadIndexQueue<AfterReadIndex>,
    /// The highest timestamp of any queued read.
    at: u64,
    /// Ticks since a follower read was last answered.
    pub ticks: u64,
}

impl Group {
    pub(in crate::group) fn read_as_follower(&mut self, ticket: Ticket, at: u64, read: Read) {
        self.reads.follower.at = self.reads.follower.at.max(at);
        let admitted = self.admitted();
        self.reads.follower.read_queue.push(ticket, 0, AfterReadIndex::Read(read, admitted));
    }

    /// Sends the leader a ReadIndex request for the waiting reads. `id` must return a request id that this
    /// store has never used, even before a restart.
    pub fn request_read_index(&mut self, id: impl FnOnce() -> u64) {
        let at = if planted::is(Bug::FollowersKeepTheirTimestamps) { 0 } else { self.reads.follower.at };
        let shared_version = self.leader.shared.highest;
        self.reads.follower.read_queue.start(|| {
            let leader = self.raft.leader()?;
            let id = id();
            self.mailbox.send(leader, Note::ReadQuestion(ReadQuestion { id, at, shared_version }));
            Some(id)
        });
    }

    /// Handles a follower's ReadIndex request at the leader.
    pub fn on_read_index_request(&mut self, from: u64, question: ReadQuestion, ctx: &StoreContext<'_>) {
        self.check_leadership();
        if self.serves() && !self.is_overloaded() && question.at <= ctx.time_limit {
            self.timestamps.on_read(question.at);
            self.raise_shared_version(question.shared_version, ctx);
            let need = if question.at == 0 { 0 } else { self.last_proposed() };
            self.reads.queue.push(INTERNAL_TICKET, need, AfterReadIndex::Follower(from, question.id));
        }
    }

    /// Handles the leader's ReadIndex response at a follower.
    pub fn on_read_index_response(&mut self, permission: ReadPermission) {
        self.timestamps.on_issued(permission.handed);
        let index = if planted::is(Bug::FollowersReadAtOnce) { 0 } else { permission.index };
        self.reads.follower.read_queue.done(permission.id, index);
    }

    pub(in crate::group) fn tick_readers(&mut self) {
        self.reads.follower.ticks += u64::from(self.reads.follower.read_queue.len() > 0);
        if self.reads.follower.ticks > READ_TIMEOUT_TICKS {
            for ticket in std::mem::take(&mut self.reads.follower).read_queue.take_from(0) {
                self.mailbox.refuse(ticket, self.not_leader());
            }
        }
    }
}
