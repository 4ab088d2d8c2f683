//! Entry point for client requests to a replica: routes each command to the read path, the write path or the control
//! region.

use nokv_db::Result;
use nokv_proto::v1::Request;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;

use super::raft::Role;
use super::validate::{is_for_control, keys_of, timestamp_of};
use super::{AfterReadIndex, Group, Read, Reply, StoreContext, Ticket};
use crate::limits;
use crate::planted::{self, Bug};
use crate::refusal::refused;

/// The fields of a client request that affect how its command is evaluated.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RequestOptions {
    /// The transaction's commit deadline, in milliseconds of cluster time (the TSO's clock). 0 means no deadline.
    pub deadline_ms: u64,
    /// The clock offset in milliseconds: wall time minus cluster time (the TSO's clock).
    pub clock_offset_ms: i64,
    /// The id of the range lease that the transaction owns; 0 if none.
    pub lease: u64,
    /// The highest shared-state version, if the command depends on a lower one.
    pub superseded_by: Option<u64>,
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
            self.replies.push((ticket, Reply::Answer(refused(why))));
            return Ok(());
        }
        let Some(command) = &request.command else { return Ok(()) };
        self.max_request_ts = self.max_request_ts.max(timestamp_of(command));
        self.max_issued_ts = self.max_issued_ts.max(self.max_request_ts.min(self.cluster_time_ts));
        // Record the command's keys in the region's load statistics. A coprocessor request is recorded later, because
        // its keys are known only after it has run.
        let is_new = !self.cold.is_retry();
        if is_new && !matches!(command, Command::Run(_)) {
            self.load.count_keys(keys_of(command));
        }
        if is_new && matches!(command, Command::Get(_) | Command::Write(_) | Command::Prewrite(_)) {
            keys_of(command).for_each(|key| self.busy_keys.count(key));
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
        request: Request,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        if request.command.as_ref().is_some_and(|command| !self.admit_untimed(command, ctx)) {
            self.replies.push((ticket, Reply::Answer(refused(Why::RolledBack(true)))));
            return Ok(());
        }
        let token = request.time_token;
        let options = RequestOptions {
            deadline_ms: request.commit_before_ms,
            clock_offset_ms: request.clock_offset_ms,
            lease: request.lease,
            superseded_by: self.check_shared_version(&request, ctx),
        };
        if self.lacks_shared_version(&request) {
            self.replies.push((ticket, Reply::Answer(refused(Why::StaleTime(self.time_token())))));
            return Ok(());
        }
        let Some(command) = request.command else { return Ok(()) };
        if let (Command::Get(_) | Command::Scan(_), Some(highest)) = (&command, options.superseded_by) {
            self.replies.push((ticket, Reply::Answer(refused(Why::StaleState(highest)))));
            return Ok(());
        }
        match command {
            Command::Get(get) => {
                self.load_locks(ctx);
                self.read(ticket, get.at, Read::Get(get));
            }
            Command::Scan(scan) => {
                let scan = self.skip_dead_keys(scan);
                self.read(ticket, scan.at, Read::Scan(scan));
            }
            Command::Changes(changes) => self.read(ticket, changes.at, Read::Changes(changes)),
            Command::Time(time) => {
                self.read_queue.push(ticket, 0, AfterReadIndex::Time(time.count, time.above))
            }
            Command::Write(write) if self.fresh_token != self.time_token() && token != self.time_token() => {
                // Earlier leaders of this region may have served reads above the write's timestamp. Reject the write,
                // so that the client fetches a new timestamp.
                let why = Why::StaleTime(self.time_token());
                debug_assert!(write.start <= ctx.time_limit);
                self.replies.push((ticket, Reply::Answer(refused(why))));
            }
            Command::Run(run) if run.writes && self.fresh_token != self.time_token() => {
                self.replies.push((ticket, Reply::Answer(refused(Why::StaleTime(self.time_token())))));
            }
            Command::LeaseRanges(lease) => {
                self.replies.push((ticket, Reply::Answer(self.leases.lease(&lease, ctx.now.mono_ms))));
            }
            Command::DeferPushes(defer) => {
                self.replies.push((ticket, Reply::Answer(self.leases.defer_pushes(&defer, ctx.now.mono_ms))));
            }
            Command::Post(post) => {
                self.message_bus.set_cluster_version(ctx.level);
                let answer = self.message_bus.post(post, self.leadership.1, ctx.now.mono_ms);
                self.replies.push((ticket, Reply::Answer(answer)));
            }
            Command::Listen(listen) => {
                self.message_bus.set_cluster_version(ctx.level);
                let refusal = self.message_bus.listen(ticket, listen, self.leadership.1, ctx.now.mono_ms);
                self.replies.extend(refusal.map(|answer| (ticket, Reply::Answer(answer))));
            }
            command => {
                self.evaluate_or_park(ticket, Request { command: Some(command), ..request }, options, ctx)?
            }
        }
        Ok(())
    }

    fn read(&mut self, ticket: Ticket, at: u64, read: Read) {
        if at != 0 && at < self.state.readable_from && !planted::is(Bug::OldReadsAreServed) {
            return self.replies.push((ticket, Reply::Answer(refused(Why::RolledBack(true)))));
        }
        if self.raft.role() != Role::Leader {
            return self.read_as_follower(ticket, at, read);
        }
        planted::instead!(
            FeedsAreNoReaders | ScansAreNoReaders | ReadsWithoutRound | ReadsPassProposals,
            self.wrong_leader_read(ticket, at, read)
        );
        // Raising `max_read_ts` makes later writes commit above the read timestamp. Writes that are already proposed
        // may commit at or below it, so the read waits until they are applied.
        self.max_read_ts = self.max_read_ts.max(at);
        let need = if at == 0 { 0 } else { self.last_proposed() };
        let version = self.region().version;
        self.read_queue.push(ticket, need, AfterReadIndex::Read(read, version));
    }

    pub(super) fn evaluate(
        &mut self,
        ticket: Ticket,
        command: &Command,
        options: RequestOptions,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        self.begin();
        let before = self.change.len();
        let answer = match self.control_command(command, ctx)? {
            Some(answer) => answer,
            None => self.data_command(command, options, ctx)?,
        };
        if self.change.len() > before {
            self.staged.push((ticket, answer));
        } else {
            if before == nokv_db::core::formats::cluster::CHANGE_HEAD_BYTES {
                self.change.clear();
            }
            planted::instead!(AnswersAtOnce, self.wrong_answer(ticket, answer));
            let need = self.last_proposed();
            self.read_queue.push(ticket, need, AfterReadIndex::Answer(answer));
        }
        if self.change.len() >= limits::ENTRY_BYTES {
            self.propose_change();
        }
        Ok(())
    }

    fn control_command(&mut self, command: &Command, ctx: &StoreContext<'_>) -> Result<Option<Answer>> {
        if !is_for_control(command) {
            return Ok(None);
        }
        let Some(control) = &mut self.control else { return Ok(Some(refused(Why::Busy(2)))) };
        if let Command::Ids(ids) = command {
            return Ok(Some(Answer::IdRange(control.ids(ids.count, &mut self.change))));
        }
        if let Command::Announce(announce) = command {
            return Ok(Some(control.announce(announce.version, ctx, &mut self.change)));
        }
        control.admin_command(command, ctx, &mut self.change)
    }
}
