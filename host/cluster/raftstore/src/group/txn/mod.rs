//! Evaluates transactional commands at the leader: one-phase writes, prewrite, commit, rollback and
//! transaction status checks.
//!
//! `nokv_percolator` has the rules. This module maps wire commands to them and maintains `max_read_ts`.

pub(super) mod leases;
pub(super) mod linking;
mod receipts;
mod refuse;
pub(super) mod resolve_locks;
pub(super) mod timestamps;

use nokv_db::Result;
use nokv_percolator::{self as rules, Mutation, MutationKind, Status};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Prewritten, TxnStatus, txn_status};

use self::linking::Linking;
use self::timestamps::Timestamps;
use super::call::RequestOptions;
use super::validate::timestamp_of;
use super::writes::evaluate::{Evaluation, Writing};
use super::{Group, StoreContext};
use crate::limits;
use crate::planted::{self, Bug};
use crate::refusal::{refusal_of, refused};

type Refusal = rules::Refusal<nokv_db::Error>;
type TxnResult = std::result::Result<Answer, Refusal>;

impl Group {
    pub(super) fn data_command(
        &mut self,
        command: &Command,
        options: &mut RequestOptions,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        self.load_spaces(ctx)?;
        let token = self.time_token();
        let highest = self.timestamps.max_seen().max(ctx.time_limit);
        self.leader.overlay.cache.recent.prepare(token, self.timestamps.is_fresh(token).then_some(highest));

        if let Some(why) = options.refusal.clone()
            && let Some(answer) = self.refuse_for_good(command, why, ctx)?
        {
            return Ok(answer);
        }

        match command {
            Command::Run(run) => return self.run_coprocessor(run, options, ctx),
            Command::CountKeys(count) => return self.count_keys(count, ctx),
            Command::PrepareFlush(prepare) => return self.prepare_flush(prepare, ctx),
            Command::Write(write) => {
                let written = write.mutations.iter().filter(|m| m.writes());
                self.prepare_counters(Vec::new(), written.map(|m| &m.key), ctx)?;
            }
            Command::Commit(commit) => self.prepare_counters(Vec::new(), commit.keys.iter(), ctx)?,
            _ => {}
        }

        if let Some(answer) = self.answer_early(command, options.lease, ctx)? {
            return Ok(answer);
        }

        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        self.run_txn_rules(command, options.deadline_ms, token, ctx)
            .or_else(|refusal| self.on_txn_refusal(command, refusal, ctx))
    }

    /// Answers a command that the GC safe point, a flush or a range lease decides.
    fn answer_early(
        &mut self,
        command: &Command,
        lease: u64,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<Answer>> {
        if let Some(why) = self.too_old(command, ctx)? {
            return Ok(Some(refused(why)));
        }
        if let Some(answer) = self.meet_flush(command, ctx)? {
            return Ok(Some(answer));
        }
        if let Command::Write(v1::Write { start, mutations, .. })
        | Command::Prewrite(v1::Prewrite { start, mutations, .. }) = command
            && let Some(range) = self.leased_range(mutations, *start, lease, ctx.now.mono_ms)
        {
            return Ok(Some(leases::refusal(range, matches!(command, Command::Prewrite(_)))));
        }
        Ok(None)
    }

    /// Evaluates the command, and adds its writes to the pending Raft entry. `token` is
    /// [`Group::time_token`].
    fn run_txn_rules(
        &mut self,
        command: &Command,
        deadline_ms: u64,
        token: u64,
        ctx: &StoreContext<'_>,
    ) -> TxnResult {
        let index = self.next_index();
        let rows = &mut Evaluation {
            overlay: &mut self.leader.overlay,
            data: ctx.data,
            ops: self.proposals.ops(),
            index,
            reply: Bytes::new(),
        };

        if let Some(repeated) = receipts::check(rows, command)? {
            return Ok(refused(Why::Repeated(repeated)));
        }

        let timestamps = &mut self.timestamps;
        match command {
            Command::Write(write) => write_in_one_phase(rows, timestamps, write, deadline_ms, token),
            Command::Prewrite(prewrite) => prewrite_keys(rows, prewrite),
            Command::Commit(commit) => commit_keys(rows, timestamps, commit, deadline_ms),
            Command::Rollback(rollback) => {
                let keys: Vec<&[u8]> = rollback.keys.iter().map(|key| &key[..]).collect();
                rules::rollback(rows, rollback.start, &keys)?;
                Ok(Answer::Done(v1::Done {}))
            }
            Command::CheckTxn(check) => {
                let defers_pushes =
                    self.leader.leases.defers_pushes(check.start, &check.primary, ctx.now.mono_ms);
                check_txn(rows, check, defers_pushes)
            }
            _ => Err(Refusal::Invalid("this region does not accept this kind of command")),
        }
    }

    /// Converts a refusal by the rules to an answer, and records a write conflict as contention.
    fn on_txn_refusal(
        &mut self,
        command: &Command,
        refusal: Refusal,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        // A flush waits for this transaction's locks in other regions, and would conflict with it anyway.
        if let (Command::Prewrite(prewrite), Refusal::Locked { key, lock }) = (command, &refusal)
            && prewrite.start < lock.start
            && self.leader.overlay.flush_locks.iter().any(|flush| flush.start == lock.start)
        {
            return Ok(refused(Why::Conflict(v1::Conflict { key: key.clone().into(), version: lock.start })));
        }
        if let Refusal::Conflict { key, version } = &refusal {
            let age_ms =
                rules::unix_ms(self.timestamps.max_issued_ts().saturating_sub(timestamp_of(command)));
            self.leader.contended.note(key, *version, age_ms, ctx.now.mono_ms);
        }
        refusal_of(refusal)
    }
}

fn write_in_one_phase(
    rows: &mut Evaluation<'_>,
    timestamps: &mut Timestamps,
    write: &v1::Write,
    deadline_ms: u64,
    token: u64,
) -> TxnResult {
    let list = mutations(&write.mutations).map_err(Refusal::Invalid)?;

    // A new leader does not know which reads earlier leaders served. Its first write carries a fresh start
    // timestamp, which is above all of them, so raise `max_read_ts` to that timestamp.
    timestamps.refresh(token, write.start);

    let max_read_ts = if planted::is(Bug::CommitsBelowReads) { 0 } else { timestamps.max_read_ts() };
    let blind = write.blind || planted::is(Bug::ConflictsAreIgnored);
    let above = if blind { write.start.max(max_read_ts) } else { write.start };
    if let Some(receipt) = write.mutations.first().filter(|first| first.is_receipt()) {
        rows.reply = receipt.value.clone();
    }
    let writing = &mut Writing::new(rows, write.start, &write.mutations, above);
    let written = rules::write_before(writing, write.start, &list, blind, (max_read_ts, deadline_ms))?;
    let Some(rules::Written { commit, .. }) = written else {
        return expire(rows, write.start, list[0].key);
    };

    if !write.blind && write.mutations.iter().any(|m| m.kind() == v1::MutationKind::Check) {
        timestamps.count_as_read(commit);
    }

    let is_new = commit > timestamps.max_issued_ts() && !planted::is(Bug::NobodyPasses);
    Ok(Answer::Written(v1::Written { commit, pass: if is_new { commit } else { 0 } }))
}

fn prewrite_keys(rows: &mut Evaluation<'_>, prewrite: &v1::Prewrite) -> TxnResult {
    let list = mutations(&prewrite.mutations).map_err(Refusal::Invalid)?;
    let writing = &mut Writing::new(rows, prewrite.start, &prewrite.mutations, prewrite.start);
    rules::prewrite(writing, prewrite.start, &prewrite.primary, &list, prewrite.ttl_ms)?;
    Ok(Answer::Prewritten(Prewritten {}))
}

fn commit_keys(
    rows: &mut Evaluation<'_>,
    timestamps: &mut Timestamps,
    commit: &v1::Commit,
    deadline_ms: u64,
) -> TxnResult {
    let keys: Vec<&[u8]> = commit.keys.iter().map(|key| &key[..]).collect();
    if keys.len() > 1 && locked_bytes(rows, &keys)? > limits::COMMAND_BYTES_MAX {
        return Ok(refused(Why::TooLarge(limits::COMMAND_BYTES_MAX as u64)));
    }

    let start = commit.start;
    let primary = &commit.primary[..];
    let linking = &mut Linking::new(rows, commit);
    if commit.at_least {
        let bounds = (commit.commit, deadline_ms);
        let Some(at) = rules::commit_primary_before(linking, start, primary, &keys, bounds)? else {
            return expire(rows, start, primary);
        };
        timestamps.count_as_read(at);
        Ok(txn_answer(txn_status::Status::Committed(at)))
    } else {
        timestamps.count_as_read(commit.commit);
        rules::commit(linking, start, primary, &keys, commit.commit)?;
        Ok(Answer::Done(v1::Done {}))
    }
}

/// Reports a transaction's status. With `defers_pushes`, a check that would push its commit timestamp must
/// retry.
fn check_txn(rows: &mut Evaluation<'_>, check: &v1::CheckTxn, defers_pushes: bool) -> TxnResult {
    if defers_pushes
        && rules::Rows::lock(rows, &check.primary)?
            .is_some_and(|lock| lock.start == check.start && check.push >= lock.commit_min)
    {
        return Ok(refused(Why::Busy(leases::RETRY_MS)));
    }
    let txn = (check.start, check.ttl_ms);
    let status = rules::check_lock(rows, &check.primary, txn, check.now, check.push)?;
    Ok(txn_answer(match status {
        None => txn_status::Status::NotLockedYet(true),
        Some(Status::Committed(commit)) => txn_status::Status::Committed(commit),
        Some(Status::RolledBack) => txn_status::Status::RolledBack(true),
        Some(Status::Alive { left_ms }) => txn_status::Status::AliveMs(left_ms),
    }))
}

pub(super) fn mutations(list: &[v1::Mutation]) -> std::result::Result<Vec<Mutation<'_>>, &'static str> {
    let one = |m: &'_ v1::Mutation| -> std::result::Result<_, &'static str> {
        let kind = match v1::MutationKind::try_from(m.kind) {
            Ok(v1::MutationKind::Put) => MutationKind::Put,
            Ok(v1::MutationKind::Delete) => MutationKind::Delete,
            Ok(v1::MutationKind::Check | v1::MutationKind::Receipt) => MutationKind::Check,
            Err(_) => return Err("unknown mutation kind: upgrade the nodes"),
        };
        Ok((kind, u8::try_from(m.meta).map_err(|_| "meta must fit in one byte")?))
    };
    let mut out = Vec::with_capacity(list.len());
    for m in list {
        let (kind, meta) = one(m)?;
        out.push(Mutation { kind, key: &m.key, value: &m.value, meta, expires_at: m.expires_at });
    }
    Ok(out)
}

/// Rolls back a transaction that missed its deadline, so that a duplicate of the request cannot commit it.
fn expire(rows: &mut Evaluation<'_>, start: u64, primary: &[u8]) -> TxnResult {
    // Only the record of a commit can have a reply.
    rows.reply = Bytes::new();
    rules::rollback(rows, start, &[primary])?;
    Err(Refusal::RolledBack)
}

/// Returns the total size in bytes of the prewritten values in the locks on `keys`, which a commit would
/// write. Stops counting once the total exceeds the command size limit.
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

const fn txn_answer(status: txn_status::Status) -> Answer {
    Answer::TxnStatus(TxnStatus { status: Some(status) })
}
