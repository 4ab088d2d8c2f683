//! What a replica produces in one iteration of the event loop: the proposal, the Raft state to persist, and
//! the replies that are due.

use nokv_db::Result;
use nokv_db::core::formats::cluster::set_change_position;
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::{self, RaftMessage};

use super::proposals::Barrier;
use crate::group::control;
use crate::group::gc::GcState;
use crate::group::raft::{AfterPersist, LogProgress, Work};
use crate::group::{AfterReadIndex, Group, Now, Reply, StoreContext, Ticket};
use crate::planted::{self, Bug};
use crate::refusal::refused;

impl Group {
    /// Proposes the batched writes as one Raft entry, and starts a ReadIndex round if requests wait for one.
    /// Leaves the writes in the pending entry while the log writer is busy. They could not become durable any
    /// sooner, and one larger entry costs less than several small ones.
    pub(crate) fn propose(&mut self, ctx: &StoreContext<'_>, log: LogProgress) -> Result<()> {
        self.check_leadership();
        self.retry_parked(ctx)?;

        if self.serves() && !log.is_writing() {
            if !self.is_transfer_sent()
                && let Some(control) = &mut self.duties.control
            {
                let mut ops = Vec::new();
                control.oracle.term = self.role.term();
                control.renew_window(ctx.now, &mut ops);
                if !ops.is_empty() {
                    self.proposals.append(&ops);
                }
            }
            self.propose_change();
        }

        self.send_transfer(ctx.now);
        // Followers can wait for the next message to learn that a data write is committed. Commits that
        // change a region or the cluster map are broadcast at once, because stores act on them.
        self.raft.announce_commits(self.proposals.has_barrier() || self.region().id == control::REGION);
        self.start_round();
        Ok(())
    }

    /// Whether another iteration of the event loop has work for this replica even without new input.
    pub fn has_work(&self) -> bool {
        let controls = self.region().id == control::REGION && self.serves() && !self.is_transfer_sent();
        self.raft.has_work()
            || self.is_transfer_due()
            || self.reads.is_due()
            || controls && self.duties.has_work()
    }

    /// The log index that the next proposed Raft entry will get.
    pub(in crate::group) fn next_index(&self) -> u64 {
        self.raft.last_index() + 1
    }

    /// The log index that must be applied before a read sees every write this leader has accepted, including
    /// writes not yet proposed.
    pub(in crate::group) fn last_proposed(&self) -> u64 {
        self.raft.last_index() + u64::from(self.proposals.has_pending())
    }

    pub(in crate::group) fn propose_change(&mut self) {
        if !self.proposals.has_pending() {
            return;
        }

        self.store_counters();
        let mut change = self.proposals.take_pending();
        let position = self.raft.next_position();
        if let Some(position) = position {
            set_change_position(&mut change, position.term, position.index);
        }

        match position.map(|position| (position, self.raft.propose(change.into()))) {
            Some((position, Ok(at))) if at == position => {
                self.proposals.appended(at.index);
            }
            // Raft dropped the proposal, or appended it at an unexpected log position, where all replicas
            // skip it. Replies computed from its writes are therefore invalid.
            other => {
                let from = position.map_or(0, |position| position.index);
                tracing::debug!(region = self.region().id, ?other, "a Raft proposal was dropped");
                let mut open = self.proposals.abandon_staged();
                open.extend(self.reads.queue.take_from(from));
                self.mailbox.replies.extend(
                    open.into_iter().map(|ticket| (ticket, Reply::Answer(refused(Why::retry_after_ms(10))))),
                );
                self.proposals.set_barrier(Barrier { index: self.raft.last_index(), admits_reads: false });

                // Restart MVCC garbage collection, because the dropped proposal may have contained its
                // deletes.
                self.gc = GcState::default();
                self.leader.forget_proposed();
                if let Some(control) = &mut self.duties.control {
                    control.dropped();
                }
                self.lift_barrier();
            }
        }
    }

    pub(super) fn lift_barrier(&mut self) {
        if self.proposals.lift_barrier(self.applied.index()) {
            self.leader.overlay.clear();
        }
    }

    /// Takes the Raft state to persist and the messages to send. Call [`Group::stored`] once that state is
    /// durable.
    pub fn work(&mut self) -> Option<Work> {
        self.work_at(LogProgress::default())
    }

    /// Like [`Group::work`], for a store that reports durable log batches to [`Group::stored_up_to`].
    pub(crate) fn work_at(&mut self, log: LogProgress) -> Option<Work> {
        let work = self.raft.work_at(log)?;
        if let Some(hard) = &work.hard {
            let vote = if planted::is(Bug::VotesAreNotStored) { 0 } else { hard.vote };
            self.role.set_vote(hard.term, vote);
        }
        Some(work)
    }

    /// Reports that every [`Work`] (raft-rs's `Ready`) taken so far is durable. Returns the messages that had
    /// to wait for it.
    pub fn stored(&mut self) -> Vec<RaftMessage> {
        let after = self.raft.stored();
        self.after_persist(after)
    }

    /// Reports that the log batches up to `durable` are durable. Returns the messages that had to wait for
    /// them.
    pub(crate) fn stored_up_to(&mut self, durable: u64) -> Vec<RaftMessage> {
        if !self.raft.waits_for_log() {
            return Vec::new();
        }
        let after = self.raft.stored_up_to(durable);
        self.after_persist(after)
    }

    fn after_persist(&mut self, AfterPersist { messages, .. }: AfterPersist) -> Vec<RaftMessage> {
        self.check_leadership();
        messages
    }

    /// Whether this replica has more to do once the log writer has finished its batch.
    pub(crate) fn waits_for_log(&self) -> bool {
        self.raft.waits_for_log() || self.proposals.has_pending() || self.duties.control.is_some()
    }

    /// Takes the replies that are ready, each with its request's ticket.
    pub fn replies(&mut self, now: Now) -> Vec<(Ticket, Reply)> {
        for (ticket, count, above) in
            self.duties.control.iter().flat_map(|c| c.oracle.waiters()).collect::<Vec<_>>()
        {
            self.issue_timestamps(ticket, (count, above), now);
        }

        for waiter in self.reads.take_ready(self.applied.index()) {
            match waiter.what {
                AfterReadIndex::Follower(peer, id) => {
                    self.raft.announce_commit(peer, waiter.need);
                    let permission = v1::ReadPermission {
                        id,
                        index: waiter.need,
                        handed: self.timestamps.max_issued_ts(),
                    };
                    self.mailbox.send(peer, Note::ReadPermission(permission));
                }
                AfterReadIndex::Time(count, above) => {
                    self.issue_timestamps(waiter.ticket, (count, above), now)
                }
                AfterReadIndex::Copies(index) => {
                    let copies = v1::Copies { index, followers: self.raft.followers_with(index) };
                    self.mailbox.answer(waiter.ticket, v1::response::Answer::Copies(copies));
                }
                AfterReadIndex::Answer(answer) => self.mailbox.answer(waiter.ticket, answer),
                AfterReadIndex::Read(read, admitted) => {
                    let permit = self.permit(read, admitted);
                    self.mailbox.replies.push((waiter.ticket, self.serve_read(permit)));
                }
            }
        }

        self.check_transfer();
        self.leader.leases.grant(now.mono_ms, &mut self.mailbox);
        self.duties.message_bus.answer(self.role.term(), now.mono_ms, &mut self.mailbox.replies);
        self.mailbox.take_replies()
    }
}
