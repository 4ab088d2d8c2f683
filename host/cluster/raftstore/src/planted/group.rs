//! The wrong implementations that `planted::instead!` switches to. Compiled only with the feature `planted`.
//!
//! The file is mounted as a child of the module `group`, because it needs the private fields of [`Group`].

use nokv_db::Result;
use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_percolator::FinalStatus;
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Request, Value};

use super::writes::evaluate::{Evaluation, push_op};
use super::{AfterReadIndex, Group, Read, Reply, StoreContext, Ticket};
use crate::planted::{Bug, is};

impl Group {
    /// Injected bug: dispatches a request without one of these safeguards: the commit deadline, a new
    /// leader's check for stale timestamps, pushing a lock's minimum commit timestamp, ReadIndex before
    /// issuing timestamps, or an exact commit timestamp.
    pub(super) fn wrong_dispatch(
        &mut self,
        ticket: Ticket,
        mut request: Request,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        if is(Bug::ExpiredKeysAreRenewed) {
            request.commit_before_ms = 0;
        }
        if is(Bug::NewLeadersTrustThemselves) {
            request.time_token = self.time_token();
        }

        match &mut request.command {
            Some(Command::CheckTxn(check)) if is(Bug::PushesAreForgotten) => check.push = 0,
            Some(Command::Commit(commit)) if is(Bug::ValidatedCommitsMove) => {
                commit.at_least = commit.keys.contains(&commit.primary);
            }
            Some(Command::Time(time)) if is(Bug::TimeWithoutRound) => {
                self.issue_timestamps(ticket, (time.count, time.above), ctx.now);
                return Ok(());
            }
            _ => {}
        }
        self.dispatch(ticket, request, ctx)
    }

    /// Injected bug: a leader read that skips one step: raising `max_read_ts`, ReadIndex, or waiting for
    /// earlier proposals.
    pub(super) fn wrong_leader_read(&mut self, ticket: Ticket, at: u64, read: Read) {
        let is_unrecorded = match read {
            Read::Changes(..) => is(Bug::FeedsAreNoReaders),
            Read::Scan(_) => is(Bug::ScansAreNoReaders),
            Read::Get(_) => false,
        };
        if !is_unrecorded {
            self.timestamps.on_read(at);
        }
        let admitted = self.admitted();
        if is(Bug::ReadsWithoutRound) {
            let permit = self.permit(read, admitted);
            return self.mailbox.replies.push((ticket, Reply::Read(permit)));
        }
        let need = if at == 0 || is(Bug::ReadsPassProposals) { 0 } else { self.last_proposed() };
        self.reads.queue.push(ticket, need, AfterReadIndex::Read(read, admitted));
    }

    /// Injected bug: replies to a command that wrote nothing without waiting for ReadIndex or for the
    /// proposals that the command saw.
    pub(super) fn wrong_answer(&mut self, ticket: Ticket, answer: Answer) -> Result<()> {
        self.mailbox.answer(ticket, answer);
        Ok(())
    }
}

impl Evaluation<'_> {
    /// Injected bug: hides a transaction's commit record or rollback record.
    pub(super) fn wrong_outcome(outcome: Option<FinalStatus>) -> Option<FinalStatus> {
        outcome.filter(|outcome| match outcome {
            FinalStatus::Committed(_) => !is(Bug::OutcomesAreForgotten),
            FinalStatus::RolledBack => !is(Bug::RollbacksAreForgotten),
        })
    }

    /// Injected bug: writes an engine tombstone, which also hides all older versions, in place of an MVCC
    /// delete marker.
    pub(super) fn wrong_delete(&mut self, key: &[u8], commit: u64, meta: u8, expires_at: u64) {
        push_op(self.ops, Kind::Delete, (CfId::DEFAULT, key), Version(commit), meta, &[]);
        let version =
            Value { value: Bytes::new(), version: commit, meta: meta.into(), expires_at, deleted: true };
        self.overlay.set_newest(key, self.index, version);
    }
}
