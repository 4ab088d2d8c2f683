//! Commands: what may be asked, who may answer, and what goes into the entry of the turn.

use nokv_db::Result;
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_percolator::{self as rules, Mutation, MutationKind, Status};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Prewritten, Request, TxnStatus, txn_status};
use nokv_proto::{Bytes, Message};

use super::evaluate::Evaluation;
use super::raft::Role;
use super::{AfterReadIndex, Group, Read, Reply, StoreContext, Ticket, control};
use crate::limits;
use crate::planted::{self, Bug};
use crate::refusal::{refusal_of, refused};
use crate::region::covers;

/// What a request says of time, beside its command.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RequestTime {
    /// Its transaction must commit before this cluster time; 0 = at any.
    deadline_ms: u64,
    /// Wall time minus cluster time.
    clock_offset_ms: i64,
}

pub(super) fn mutations(list: &[v1::Mutation]) -> std::result::Result<Vec<Mutation<'_>>, &'static str> {
    let one = |m: &'_ v1::Mutation| -> std::result::Result<_, &'static str> {
        let kind = match v1::MutationKind::try_from(m.kind) {
            Ok(v1::MutationKind::Put) => MutationKind::Put,
            Ok(v1::MutationKind::Delete) => MutationKind::Delete,
            Ok(v1::MutationKind::Check) => MutationKind::Check,
            Err(_) => return Err("a kind of mutation that this release does not know"),
        };
        Ok((kind, u8::try_from(m.meta).map_err(|_| "meta is one byte")?))
    };
    let mut out = Vec::with_capacity(list.len());
    for m in list {
        let (kind, meta) = one(m)?;
        out.push(Mutation { kind, key: &m.key, value: &m.value, meta, expires_at: m.expires_at });
    }
    Ok(out)
}

fn keys_of(command: &Command) -> impl Iterator<Item = &[u8]> {
    let one = std::slice::from_ref;
    let (keys, mutations): (&[Bytes], &[v1::Mutation]) = match command {
        Command::Get(get) => (&get.keys, &[]),
        Command::Scan(scan) => (one(&scan.start), &[]),
        Command::Changes(changes) => (one(&changes.start), &[]),
        Command::Write(write) => (&[], &write.mutations),
        Command::Prewrite(prewrite) => (&[], &prewrite.mutations),
        Command::Commit(commit) => (&commit.keys, &[]),
        Command::Rollback(rollback) => (&rollback.keys, &[]),
        Command::CheckTxn(check) => (one(&check.primary), &[]),
        Command::Run(run) => (one(&run.key), &[]),
        _ => (&[], &[]),
    };
    keys.iter().chain(mutations.iter().map(|m| &m.key)).map(|key| &key[..])
}

const fn is_for_control(command: &Command) -> bool {
    matches!(
        command,
        Command::Time(_)
            | Command::Ids(_)
            | Command::Post(_)
            | Command::Listen(_)
            | Command::Overview(_)
            | Command::SplitAt(_)
            | Command::MoveReplica(_)
            | Command::MoveLeader(_)
            | Command::SetStore(_)
            | Command::Merge(_)
            | Command::Hold(_)
    )
}

/// What makes a command senseless, whatever is stored. What passes can be written, and read again, by every replica.
fn defect(command: &Command, is_control: bool, time_limit: u64) -> Option<&'static str> {
    if is_control != is_for_control(command) {
        return Some("this region does not take such a command");
    }
    let (primary, lives_until) = match command {
        Command::Prewrite(prewrite) => {
            (Some(&prewrite.primary), rules::unix_ms(prewrite.start).saturating_add(prewrite.ttl_ms))
        }
        Command::Commit(commit) => (Some(&commit.primary), 0),
        Command::Rollback(rollback) => (Some(&rollback.primary), 0),
        Command::CheckTxn(check) => (Some(&check.primary), 0),
        _ => (None, 0),
    };
    let is_long = |key: &[u8]| key.len() > KEY_BYTES_MAX;
    if keys_of(command).any(is_long) || primary.is_some_and(|key| is_long(key)) {
        Some("a key above 65535 bytes")
    } else if primary.is_some_and(Bytes::is_empty) {
        Some("a transaction without a first key")
    } else if lives_until > rules::unix_ms(time_limit) + limits::LOCK_MS_MAX {
        Some("a lock that lives too long")
    } else {
        None
    }
}

/// Do these store more than it takes to delete something? Deletes may bring small rows of bookkeeping along.
pub(super) fn adds_data(list: &[v1::Mutation]) -> bool {
    let deletes = list.iter().any(|m| m.kind() == v1::MutationKind::Delete);
    let len = |value: &[u8]| nokv_proto::attached::split_home(value).map_or(value, |(_, plain)| plain).len();
    list.iter().any(|m| m.kind() == v1::MutationKind::Put && (!deletes || len(&m.value) > limits::ROW_BYTES))
}

/// The highest timestamp that a command names as handed out.
fn timestamp_of(command: &Command) -> u64 {
    match command {
        Command::Get(get) => get.at,
        Command::Scan(scan) => scan.at,
        Command::Changes(changes) => changes.at,
        Command::Write(write) => write.start.saturating_add(1),
        Command::Run(run) => run.start.saturating_add(1),
        Command::Prewrite(prewrite) => prewrite.start,
        Command::Commit(commit) => commit.commit.max(commit.start),
        Command::Rollback(rollback) => rollback.start,
        Command::CheckTxn(check) => check.now.max(check.push).max(check.start),
        _ => 0,
    }
}

impl Group {
    /// Takes a command. Its reply comes with [`Group::replies`].
    ///
    /// # Errors
    /// What the store met: it must not go on.
    pub fn call(&mut self, ticket: Ticket, request: Request, ctx: &StoreContext<'_>) -> Result<()> {
        self.check_leadership();
        if let Err(why) = self.check(&request, ctx) {
            self.replies.push((ticket, Reply::Answer(refused(why))));
            return Ok(());
        }
        let Some(command) = &request.command else { return Ok(()) };
        self.max_request_ts = self.max_request_ts.max(timestamp_of(command));
        self.max_issued_ts = self.max_issued_ts.max(self.max_request_ts.min(self.cluster_time_ts));
        // A program counts when its rows are known.
        if !matches!(command, Command::Run(_)) {
            self.load.count(&keys_of(command).collect::<Vec<_>>());
        }
        planted::instead!(
            ExpiredKeysAreRenewed | NewLeadersTrustThemselves | PushesAreForgotten | TimeWithoutRound,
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
        let token = request.time_token;
        let times =
            RequestTime { deadline_ms: request.commit_before_ms, clock_offset_ms: request.clock_offset_ms };
        let Some(command) = request.command else { return Ok(()) };
        match command {
            Command::Get(get) => self.read(ticket, get.at, Read::Get(get)),
            Command::Scan(scan) => self.read(ticket, scan.at, Read::Scan(scan)),
            Command::Changes(changes) => self.read(ticket, changes.at, Read::Changes(changes)),
            Command::Time(time) => {
                self.read_queue.push(ticket, 0, AfterReadIndex::Time(time.count, time.above))
            }
            Command::Write(write) if self.fresh_token != self.time_token() && token != self.time_token() => {
                // Earlier leaders may have served readers above its timestamp.
                let why = Why::StaleTime(self.time_token());
                debug_assert!(write.start <= ctx.time_limit);
                self.replies.push((ticket, Reply::Answer(refused(why))));
            }
            Command::Run(run) if run.writes && self.fresh_token != self.time_token() => {
                self.replies.push((ticket, Reply::Answer(refused(Why::StaleTime(self.time_token())))));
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
            command => self.evaluate(ticket, &command, times, ctx)?,
        }
        Ok(())
    }

    fn check(&self, request: &Request, ctx: &StoreContext<'_>) -> std::result::Result<(), Why> {
        let is_read = matches!(request.command, Some(Command::Get(_) | Command::Scan(_)));
        let follows = request.any_replica && is_read && ctx.level >= 2 && self.raft.leader().is_some();
        let leads = self.raft.role() == Role::Leader;
        if !leads && !follows {
            return Err(self.not_leader());
        }
        if leads && !self.serves() || self.is_overloaded() {
            return Err(Why::Busy(2));
        }
        if self.is_frozen() && !planted::is(Bug::FrozenRegionsAnswer) {
            return Err(Why::Busy(20));
        }
        let Some(command) = &request.command else {
            return Err(Why::Invalid("a command that this release does not know".to_owned()));
        };
        if let Some(defect) = defect(command, self.region().id == control::REGION, ctx.time_limit) {
            return Err(Why::Invalid(defect.to_owned()));
        }
        let fits = request.region_version == self.region().version
            && keys_of(command).all(|key| covers(self.region(), key));
        if !fits && !planted::is(Bug::RangesAreNotChecked) {
            return Err(self.changed());
        }
        if command_len(command) > limits::COMMAND_BYTES_MAX || rows_len(command) > limits::ROWS_BYTES_MAX {
            return Err(Why::TooLarge(limits::COMMAND_BYTES_MAX as u64));
        }
        if timestamp_of(command) > ctx.time_limit && !planted::is(Bug::AnyTimestampIsServed) {
            return Err(Why::TimeAhead(ctx.time_limit));
        }
        if let Command::Write(v1::Write { mutations, .. }) | Command::Prewrite(v1::Prewrite { mutations, .. }) =
            command
            && self.is_full(ctx)
            && adds_data(mutations)
        {
            return Err(Why::DisksFull(true));
        }
        Ok(())
    }

    /// Is there no majority of replicas with room for more data?
    pub(super) fn is_full(&self, ctx: &StoreContext<'_>) -> bool {
        let learners = &self.raft.members().learners;
        let voters = || self.region().peers.iter().filter(|peer| !learners.contains(&peer.id));
        voters().filter(|peer| ctx.full.contains(&peer.store)).count() * 2 >= voters().count()
    }

    fn read(&mut self, ticket: Ticket, at: u64, read: Read) {
        if at != 0 && at < self.state.readable_from && !planted::is(Bug::OldReadsAreServed) {
            return self.replies.push((ticket, Reply::Answer(refused(Why::RolledBack(true)))));
        }
        if self.raft.role() != Role::Leader {
            return self.read_as_follower(ticket, at, read);
        }
        planted::instead!(
            FeedsAreNoReaders | ReadsWithoutRound | ReadsPassProposals,
            self.wrong_leader_read(ticket, at, read)
        );
        // From now on nothing is committed at or below `at`; what was proposed before may be, and is waited for.
        self.max_read_ts = self.max_read_ts.max(at);
        let need = if at == 0 { 0 } else { self.last_proposed() };
        let version = self.region().version;
        self.read_queue.push(ticket, need, AfterReadIndex::Read(read, version));
    }

    pub(super) fn evaluate(
        &mut self,
        ticket: Ticket,
        command: &Command,
        times: RequestTime,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        self.begin();
        let before = self.change.len();
        let answer = match self.control_command(command, ctx)? {
            Some(answer) => answer,
            None => self.data_command(command, times, ctx)?,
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
        control.admin_command(command, ctx, &mut self.change)
    }

    fn data_command(
        &mut self,
        command: &Command,
        times: RequestTime,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        if let Command::Run(run) = command {
            return self.run_coprocessor(run, times.clock_offset_ms, ctx);
        }
        if let Some(why) = self.too_old(command, ctx)? {
            return Ok(refused(why));
        }
        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        let token = self.time_token();
        let index = self.next_index();
        let rows = &mut Evaluation {
            overlay: &mut self.overlay,
            data: ctx.data,
            ops: &mut self.change,
            index,
            reply: Bytes::new(),
        };
        let invalid = |what: &str| Ok(refused(Why::Invalid(what.to_owned())));
        let result = match command {
            Command::Write(write) => {
                let list = match mutations(&write.mutations) {
                    Ok(list) => list,
                    Err(what) => return invalid(what),
                };
                // The first write of a leader brings the timestamp that covers its predecessors.
                self.max_read_ts = if self.fresh_token == token {
                    self.max_read_ts
                } else {
                    self.max_read_ts.max(write.start)
                };
                self.fresh_token = token;
                let max_read_ts = if planted::is(Bug::CommitsBelowReads) { 0 } else { self.max_read_ts };
                let blind = write.blind || planted::is(Bug::ConflictsAreIgnored);
                rules::write_before(rows, write.start, &list, blind, (max_read_ts, times.deadline_ms))
                    .and_then(|written| {
                        let Some(rules::Written { commit, .. }) = written else {
                            return expire(rows, write.start, list[0].key);
                        };
                        if !write.blind && list.iter().any(|m| m.kind == MutationKind::Check) {
                            count_as_read(&mut self.max_read_ts, commit);
                        }
                        let is_new = commit > self.max_issued_ts && !planted::is(Bug::NobodyPasses);
                        Ok(Answer::Written(v1::Written { commit, pass: if is_new { commit } else { 0 } }))
                    })
            }
            Command::Prewrite(prewrite) => {
                let list = match mutations(&prewrite.mutations) {
                    Ok(list) => list,
                    Err(what) => return invalid(what),
                };
                rules::prewrite(rows, prewrite.start, &prewrite.primary, &list, prewrite.ttl_ms)
                    .map(|()| Answer::Prewritten(Prewritten {}))
            }
            Command::Commit(commit) => {
                let keys: Vec<&[u8]> = commit.keys.iter().map(|key| &key[..]).collect();
                if keys.len() > 1 && locked_bytes(rows, &keys)? > limits::COMMAND_BYTES_MAX {
                    return Ok(refused(Why::TooLarge(limits::COMMAND_BYTES_MAX as u64)));
                }
                let (start, primary) = (commit.start, &commit.primary[..]);
                if commit.at_least {
                    let bounds = (commit.commit, times.deadline_ms);
                    rules::commit_first_before(rows, start, primary, &keys, bounds).and_then(|at| {
                        let Some(at) = at else { return expire(rows, start, primary) };
                        count_as_read(&mut self.max_read_ts, at);
                        Ok(txn_answer(txn_status::Status::Committed(at)))
                    })
                } else {
                    count_as_read(&mut self.max_read_ts, commit.commit);
                    rules::commit(rows, start, primary, &keys, commit.commit)
                        .map(|()| Answer::Done(v1::Done {}))
                }
            }
            Command::Rollback(rollback) => {
                let keys: Vec<&[u8]> = rollback.keys.iter().map(|key| &key[..]).collect();
                rules::rollback(rows, rollback.start, &keys).map(|()| Answer::Done(v1::Done {}))
            }
            Command::CheckTxn(check) => {
                let txn = (check.start, check.ttl_ms);
                rules::check_lock(rows, &check.primary, txn, check.now, check.push).map(|status| {
                    txn_answer(match status {
                        None => txn_status::Status::NotLockedYet(true),
                        Some(Status::Committed(commit)) => txn_status::Status::Committed(commit),
                        Some(Status::RolledBack) => txn_status::Status::RolledBack(true),
                        Some(Status::Alive { left_ms }) => txn_status::Status::AliveMs(left_ms),
                    })
                })
            }
            _ => return invalid("this region does not take such a command"),
        };
        if let Err(rules::Refusal::Conflict { key, version }) = &result {
            let age_ms = rules::unix_ms(self.max_issued_ts.saturating_sub(timestamp_of(command)));
            self.contended.note(key, *version, age_ms, ctx.now.mono_ms);
        }
        result.or_else(refusal_of)
    }
}

/// Later writes commit above `commit`. A key that was only checked gets no version that would see to that.
pub(super) fn count_as_read(max_read_ts: &mut u64, commit: u64) {
    if !planted::is(Bug::CommitsAreNoReads) {
        *max_read_ts = commit.max(*max_read_ts);
    }
}

/// Rolls back a transaction that has missed its deadline, so that no other copy of its command can commit it.
fn expire(
    rows: &mut Evaluation<'_>,
    start: u64,
    primary: &[u8],
) -> std::result::Result<Answer, rules::Refusal<nokv_db::Error>> {
    rules::rollback(rows, start, &[primary])?;
    Err(rules::Refusal::RolledBack)
}

/// Bytes of the values that a commit of these keys writes; not all of them if they are too many.
fn locked_bytes(rows: &Evaluation<'_>, keys: &[&[u8]]) -> Result<usize> {
    let mut sum = 0;
    for key in keys {
        sum += rules::Rows::lock(rows, key)?.map_or(0, |lock| lock.value.len());
        if sum > limits::COMMAND_BYTES_MAX {
            break;
        }
    }
    Ok(sum)
}

/// Bytes of the rows that a command can make beside its values: three for a key at most, and a lock names the first key.
fn rows_len(command: &Command) -> usize {
    let primary = if let Command::Prewrite(prewrite) = command { prewrite.primary.len() } else { 0 };
    let is_write = !matches!(command, Command::Get(_) | Command::Scan(_));
    let rows = keys_of(command).map(|key| 3 * key.len() + primary + limits::ROW_BYTES);
    if is_write { rows.sum() } else { 0 }
}

const fn txn_answer(status: txn_status::Status) -> Answer {
    Answer::TxnStatus(TxnStatus { status: Some(status) })
}

/// Encoded bytes of the part of a command that can be large.
fn command_len(command: &Command) -> usize {
    match command {
        Command::Write(write) => write.encoded_len(),
        Command::Prewrite(prewrite) => prewrite.encoded_len(),
        Command::Run(run) => run.encoded_len(),
        Command::Get(get) => get.encoded_len(),
        Command::Commit(commit) => commit.encoded_len(),
        Command::Rollback(rollback) => rollback.encoded_len(),
        _ => 0,
    }
}
