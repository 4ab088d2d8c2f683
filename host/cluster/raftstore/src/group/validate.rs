//! Admission checks for a client request: leadership, region epoch, key range, sizes, timestamps and free
//! disk space.

use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_percolator as rules;
use nokv_proto::features::Feature;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{self, Request};
use nokv_proto::{Bytes, Message};

use super::raft::Role;
use super::{Group, StoreContext, control};
use crate::limits;
use crate::planted::{self, Bug};
use crate::region::covers;

/// The largest value that may accompany a delete on exhausted disks. The head of a stream fits.
const RESERVE_VALUE_BYTES_MAX: usize = 256;

/// The disk space that a quorum of a region's voters has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskSpace {
    Enough,
    /// Less than the reserve is free.
    Full,
    /// Less than half of the reserve is free. Flushes and compactions need the rest to free space.
    Exhausted,
}

impl DiskSpace {
    /// Whether the mutations may be written. `uses_reserve` is [`Request::uses_reserve`].
    pub(super) fn admits(self, list: &[v1::Mutation], uses_reserve: bool) -> bool {
        match (self, uses_reserve) {
            (Self::Enough, _) | (Self::Full, true) => true,
            (Self::Exhausted, true) => !adds_data(list, RESERVE_VALUE_BYTES_MAX),
            (_, false) => !adds_data(list, limits::ROW_BYTES),
        }
    }
}

impl Group {
    pub(super) fn check(&self, request: &Request, ctx: &StoreContext<'_>) -> std::result::Result<(), Why> {
        let is_read = matches!(request.command, Some(Command::Get(_) | Command::Scan(_)));
        let follows = request.any_replica && is_read && self.raft.leader().is_some();
        let leads = self.raft.role() == Role::Leader;
        if !leads && !follows {
            return Err(self.not_leader());
        }

        let is_open =
            if is_read { self.raft.serves() && !self.proposals.blocks_reads() } else { self.serves() };
        if leads && !is_open || self.is_overloaded() {
            return Err(Why::retry_after_ms(2));
        }
        if request.expires_ms != 0 && self.timestamps.has_passed(request.expires_ms) {
            return Err(Why::Deadline(true));
        }
        if self.is_frozen() && !planted::is(Bug::FrozenRegionsAnswer) {
            return Err(Why::retry_after_ms(20));
        }

        let Some(command) = &request.command else {
            return Err(Why::Invalid("unknown command: upgrade the nodes".to_owned()));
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
        if highest_timestamp(request) > ctx.time_limit && !planted::is(Bug::AnyTimestampIsServed) {
            return Err(Why::TimeAhead(ctx.time_limit));
        }

        if let Command::Write(v1::Write { mutations, .. })
        | Command::Prewrite(v1::Prewrite { mutations, .. }) = command
        {
            if !Feature::Receipts.is_in(ctx.level) && mutations.iter().any(v1::Mutation::is_receipt) {
                let why = "a commit with an id needs cluster version 9: upgrade all nodes";
                return Err(Why::Invalid(why.to_owned()));
            }
            if !self.disk_space(ctx).admits(mutations, request.uses_reserve) {
                return Err(Why::DisksFull(true));
            }
        }
        Ok(())
    }

    /// Tells the replica which stores have exhausted disks. Call it before queuing a request.
    pub(crate) fn set_exhausted(&mut self, stores: &[u64]) {
        self.leader.is_exhausted = !stores.is_empty() && self.blocks_quorum(stores);
    }

    pub(super) fn disk_space(&self, ctx: &StoreContext<'_>) -> DiskSpace {
        match (self.blocks_quorum(ctx.full), self.leader.is_exhausted) {
            (false, _) => DiskSpace::Enough,
            (true, false) => DiskSpace::Full,
            (true, true) => DiskSpace::Exhausted,
        }
    }

    /// Whether at least half of the region's voters are on `stores`, so that the others form no quorum.
    fn blocks_quorum(&self, stores: &[u64]) -> bool {
        let learners = &self.raft.members().learners;
        let voters = || self.region().peers.iter().filter(|peer| !learners.contains(&peer.id));
        voters().filter(|peer| stores.contains(&peer.store)).count() * 2 >= voters().count()
    }
}

pub(super) fn keys_of(command: &Command) -> impl Iterator<Item = &[u8]> {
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
        Command::DeferPushes(defer) => (one(&defer.primary), &[]),
        _ => (&[], &[]),
    };
    let ranges = if let Command::LeaseRanges(lease) = command { &lease.ranges[..] } else { &[] };
    let starts = ranges.iter().map(|range| &range.start);
    keys.iter().chain(mutations.iter().map(|m| &m.key)).chain(starts).map(|key| &key[..])
}

pub(super) const fn is_for_control(command: &Command) -> bool {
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
            | Command::Announce(_)
            | Command::Crossing(_)
            | Command::Configure(_)
            | Command::NewStoreId(_)
    )
}

/// Returns the reason why a command is invalid regardless of stored data, or `None` if it is valid. Every
/// replica can store and read back the writes of a valid command.
fn defect(command: &Command, is_control: bool, time_limit: u64) -> Option<&'static str> {
    if is_control != is_for_control(command) {
        return Some("this region does not accept this kind of command");
    }

    let (primary, lives_until) = match command {
        Command::Prewrite(prewrite) => {
            (Some(&prewrite.primary), rules::unix_ms(prewrite.start).saturating_add(prewrite.ttl_ms))
        }
        Command::PrepareFlush(prepare) => {
            (Some(&prepare.primary), rules::unix_ms(prepare.start).saturating_add(prepare.ttl_ms))
        }
        Command::Commit(commit) => (Some(&commit.primary), 0),
        Command::Rollback(rollback) => (Some(&rollback.primary), 0),
        Command::CheckTxn(check) => (Some(&check.primary), 0),
        _ => (None, 0),
    };

    let is_long = |key: &[u8]| key.len() > KEY_BYTES_MAX;
    if keys_of(command).any(is_long) || primary.is_some_and(|key| is_long(key)) {
        Some("a key is longer than 65535 bytes")
    } else if primary.is_some_and(Bytes::is_empty) {
        Some("the transaction has no primary key")
    } else if let Command::Announce(v1::Announce { fence: Some(reading), .. }) = command
        && v1::FenceMode::try_from(reading.mode).is_err()
    {
        Some("unknown mode of the fence: upgrade the nodes")
    } else if lives_until > rules::unix_ms(time_limit) + limits::LOCK_MS_MAX {
        Some("the lock's time to live exceeds the limit")
    } else {
        None
    }
}

/// Whether the mutations add data, and so are refused on full disks. Puts of up to `small_bytes` that
/// accompany a delete count as bookkeeping, not as added data.
fn adds_data(list: &[v1::Mutation], small_bytes: usize) -> bool {
    let deletes = list.iter().any(|m| m.kind() == v1::MutationKind::Delete);
    let len = |value: &[u8]| nokv_proto::attached::split_home(value).map_or(value, |(_, plain)| plain).len();
    list.iter().any(|m| m.kind() == v1::MutationKind::Put && (!deletes || len(&m.value) > small_bytes))
}

/// Returns the highest timestamp that a whole request carries or implies: see [`timestamp_of`].
pub(super) fn highest_timestamp(request: &Request) -> u64 {
    let run_at = if request.run_at == 0 { 0 } else { request.run_at.saturating_add(1) };
    request.command.as_ref().map_or(0, timestamp_of).max(run_at)
}

/// Returns the highest timestamp that the command carries or implies. The client claims, without proof, that
/// the timestamp oracle (TSO) has issued it.
pub(super) fn timestamp_of(command: &Command) -> u64 {
    match command {
        Command::Get(get) => get.at,
        Command::Scan(scan) => scan.at,
        Command::Changes(changes) => changes.at,
        Command::Write(write) => write.start.saturating_add(1),
        Command::Run(run) => run.start.saturating_add(1),
        Command::CountKeys(count) => count.at,
        Command::Prewrite(prewrite) => prewrite.start,
        Command::PrepareFlush(prepare) => prepare.start,
        Command::Commit(commit) => commit.commit.max(commit.start),
        Command::Rollback(rollback) => rollback.start,
        Command::CheckTxn(check) => check.now.max(check.push).max(check.start),
        Command::Announce(v1::Announce { fence: Some(reading), .. }) => {
            reading.read_at.max(reading.changed_at)
        }
        _ => 0,
    }
}

/// Upper bound of the bytes that a command writes, excluding values: up to three rows per key, and each lock
/// holds the primary key.
fn rows_len(command: &Command) -> usize {
    let primary = if let Command::Prewrite(prewrite) = command { prewrite.primary.len() } else { 0 };
    let is_write = !matches!(command, Command::Get(_) | Command::Scan(_));
    let rows = keys_of(command).map(|key| 3 * key.len() + primary + limits::ROW_BYTES);
    if is_write { rows.sum() } else { 0 }
}

/// Encoded size of a command, in bytes. 0 for kinds that are always small.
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
