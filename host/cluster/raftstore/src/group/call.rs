//! Entry point for client requests to a replica: routes each command to the read path, the write path or the
//! control region.

use nokv_db::Result;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{PeerTerm, Request};

use super::fence::{refusal_of_read, refusal_of_write};
use super::raft::Role;
use super::validate::{highest_timestamp, is_for_control};
use super::{Admitted, AfterReadIndex, Group, Permit, Read, Reply, StoreContext, Ticket, control};
use crate::planted::{self, Bug};
use crate::refusal::refused;
use crate::{fence, limits};

/// The fields of a client request that affect how its command is evaluated.
#[derive(Debug, Clone, Default)]
pub(super) struct RequestOptions {
    /// The transaction's commit deadline, in milliseconds of cluster time (the TSO's clock). 0 means no
    /// deadline.
    pub deadline_ms: u64,
    /// The clock offset in milliseconds: wall time minus cluster time (the TSO's clock).
    pub clock_offset_ms: i64,
    /// See [`Request::run_at`].
    pub run_at: u64,
    /// The id of the range lease that the transaction owns; 0 if none.
    pub lease: u64,
    /// Why the command must not commit: it depends on an outdated shared state, or the fence forbids it.
    pub refusal: Option<Why>,
    /// The term of the sender's replica, while it may confirm this leader for the command's reply.
    pub sender: Option<PeerTerm>,
}

impl Group {
    /// Handles a client request. The reply is returned later by [`Group::replies`].
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt. The store must then stop.
    pub fn call(&mut self, ticket: Ticket, request: Request, ctx: &StoreContext<'_>) -> Result<()> {
        self.check_leadership();
        if self.hold(ticket) {
            return Ok(());
        }
        if let Err(why) = self.check(&request, ctx) {
            self.mailbox.refuse(ticket, why);
            return Ok(());
        }

        self.reads.fence_version = ctx.fence.version;
        if self.region().id != control::REGION && fence::is_behind(ctx.fence, &request) {
            self.mailbox.refuse(ticket, Why::retry_after_ms(2));
            return Ok(());
        }
        if let Some(why) = refusal_of_read(ctx.fence, &request) {
            self.mailbox.refuse(ticket, why);
            return Ok(());
        }

        let Some(command) = &request.command else { return Ok(()) };
        self.timestamps.on_request(highest_timestamp(&request));
        if !self.reads.cold.is_retry() && !self.stats.admit(command, ctx.data) {
            self.mailbox.refuse(ticket, Why::Busy(super::placement::stats::THROTTLE_MS));
            return Ok(());
        }

        planted::instead!(
            ExpiredKeysAreRenewed
                | NewLeadersTrustThemselves
                | PushesAreForgotten
                | TimeWithoutRound
                | ValidatedCommitsMove,
            self.wrong_dispatch(ticket, request, ctx)
        );
        self.dispatch(ticket, request, ctx)
    }

    /// Routes a validated request by its command.
    pub(super) fn dispatch(
        &mut self,
        ticket: Ticket,
        mut request: Request,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        if !self.admit_untimed(&mut request, ctx) {
            self.mailbox.refuse(ticket, Why::RolledBack(true));
            return Ok(());
        }

        let token = request.time_token;
        let superseded_by = self.check_shared_version(&request, ctx);
        let sender = request.sender.and_then(|sender| sender.region);
        let is_timeless = matches!(&request.command, Some(Command::Run(run)) if run.timeless && !run.writes);
        let options = RequestOptions {
            sender: if is_timeless { sender } else { None },
            deadline_ms: request.commit_before_ms,
            clock_offset_ms: request.clock_offset_ms,
            run_at: request.run_at,
            lease: request.lease,
            refusal: superseded_by.map(Why::StaleState).or_else(|| refusal_of_write(ctx.fence, &request)),
        };
        if self.lacks_shared_version(&request) {
            self.mailbox.refuse(ticket, Why::StaleTime(self.time_token()));
            return Ok(());
        }

        let Some(command) = request.command else { return Ok(()) };
        if let (Command::Get(_) | Command::Scan(_), Some(highest)) = (&command, superseded_by) {
            self.mailbox.refuse(ticket, Why::StaleState(highest));
            return Ok(());
        }

        match command {
            Command::Get(get) => {
                self.load_locks(ctx);
                self.read(ticket, get.at, Read::Get(get), sender);
            }
            Command::Scan(scan) => {
                let scan = self.skip_dead_keys(scan);
                self.read(ticket, scan.at, Read::Scan(scan), sender);
            }
            Command::Changes(changes) => {
                self.read(ticket, changes.at, Read::Changes(changes, ctx.recent_writes.clone()), None);
            }
            Command::CountCopies(count) => {
                let index = if count.index == 0 { self.raft.committed() } else { count.index };
                self.reads.queue.push(ticket, 0, AfterReadIndex::Copies(index));
            }
            Command::Time(time) => {
                self.await_confirmation(ticket, 0, AfterReadIndex::Time(time.count, time.above), sender);
            }
            Command::Write(write)
                if !self.timestamps.is_fresh(self.time_token()) && token != self.time_token() =>
            {
                // Earlier leaders of this region may have served reads above the write's timestamp. Reject
                // the write, so that the client fetches a new timestamp.
                let why = Why::StaleTime(self.time_token());
                debug_assert!(write.start <= ctx.time_limit);
                self.mailbox.refuse(ticket, why);
            }
            Command::Run(run) if run.writes && !self.timestamps.is_fresh(self.time_token()) => {
                self.mailbox.refuse(ticket, Why::StaleTime(self.time_token()));
            }
            Command::LeaseRanges(lease) => {
                if let Some(answer) = self.leader.leases.request(ticket, lease, ctx.now.mono_ms) {
                    self.mailbox.answer(ticket, answer);
                }
            }
            Command::DeferPushes(defer) => {
                self.mailbox.answer(ticket, self.leader.leases.defer_pushes(&defer, ctx.now.mono_ms));
            }
            Command::Post(post) => {
                self.duties.message_bus.set_cluster_version(ctx.level);
                let answer = self.duties.message_bus.post(post, self.role.term(), ctx.now.mono_ms);
                self.mailbox.answer(ticket, answer);
            }
            Command::Listen(listen) => {
                self.duties.message_bus.set_cluster_version(ctx.level);
                let refusal =
                    self.duties.message_bus.listen(ticket, listen, self.role.term(), ctx.now.mono_ms);
                self.mailbox.replies.extend(refusal.map(|answer| (ticket, Reply::Answer(answer))));
            }
            command => {
                self.evaluate_or_park(ticket, Request { command: Some(command), ..request }, options, ctx)?
            }
        }
        Ok(())
    }

    fn read(&mut self, ticket: Ticket, at: u64, read: Read, sender: Option<PeerTerm>) {
        if at != 0 && at < self.applied.state().readable_from && !planted::is(Bug::OldReadsAreServed) {
            return self.mailbox.refuse(ticket, Why::RolledBack(true));
        }
        if self.raft.role() != Role::Leader {
            return self.read_as_follower(ticket, at, read);
        }
        planted::instead!(
            FeedsAreNoReaders | ScansAreNoReaders | ReadsWithoutRound | ReadsPassProposals,
            self.wrong_leader_read(ticket, at, read)
        );
        // Raising `max_read_ts` makes later writes commit above the read timestamp. Writes that are already
        // proposed may commit at or below it, so the read waits until those of its keys are applied.
        self.timestamps.on_read(at);
        let need = match &read {
            Read::Get(get) if at != 0 || get.ordered => self.leader.overlay.last_write_of(&get.keys),
            _ if at != 0 => self.last_proposed(),
            _ => 0,
        };
        self.await_confirmation(ticket, need, AfterReadIndex::Read(read, self.admitted()), sender);
    }

    /// The versions under which a read is admitted now.
    pub(super) fn admitted(&self) -> Admitted {
        Admitted { region_version: self.region().version, fence_version: self.reads.fence_version }
    }

    pub(super) fn permit(&self, read: Read, admitted: Admitted) -> Permit {
        Permit {
            region: (self.region().id, admitted.region_version),
            peer: self.peer(),
            read,
            handed: self.timestamps.max_issued_ts(),
            fence_version: admitted.fence_version,
        }
    }

    pub(super) fn evaluate(
        &mut self,
        ticket: Ticket,
        command: &Command,
        mut options: RequestOptions,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        self.proposals.begin();
        let before = self.proposals.pending_bytes();
        let answer = match self.control_command(command, ctx)? {
            Some(answer) => answer,
            None => self.data_command(command, &mut options, ctx)?,
        };

        if let Some(tally) = &mut self.leader.overlay.tally {
            tally.replaced = Vec::new();
        }

        // A reply without a write may still depend on proposed entries, so it waits for them and for
        // ReadIndex.
        if self.proposals.pending_bytes() > before {
            self.proposals.stage(ticket, answer);
        } else {
            self.proposals.discard_if_empty();
            planted::instead!(AnswersAtOnce, self.wrong_answer(ticket, answer));
            let need = self.last_proposed();
            self.await_confirmation(ticket, need, AfterReadIndex::Answer(answer), options.sender);
        }

        if self.proposals.pending_bytes() >= limits::ENTRY_BYTES {
            self.propose_change();
        }
        Ok(())
    }

    fn control_command(&mut self, command: &Command, ctx: &StoreContext<'_>) -> Result<Option<Answer>> {
        if !is_for_control(command) {
            return Ok(None);
        }
        let Some(control) = &mut self.duties.control else {
            return Ok(Some(refused(Why::retry_after_ms(2))));
        };
        if let Command::Ids(ids) = command {
            return Ok(Some(Answer::IdRange(control.ids(ids.count, self.proposals.ops()))));
        }
        if let Command::Announce(announce) = command {
            return Ok(Some(control.announce(announce, self.proposals.ops())));
        }
        control.admin_command(command, ctx, self.proposals.ops())
    }
}
