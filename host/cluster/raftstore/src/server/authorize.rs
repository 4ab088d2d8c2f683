//! Authorisation: the permissions that each command requires, and the filtering of responses.
//!
//! A client that finds a lock checks the transaction's status at the primary key, and then commits or rolls
//! back the locked key. Both steps can change what others read, so they require write access to both keys. If
//! the client lacks it, the node resolves the lock itself and tells the client to retry, without revealing
//! the primary key.

use nokv_net::Level::{Admin, Read, Write};
use nokv_net::{Caller, Level};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Lock, Refusal, Region};
use nokv_proto::{Bytes, attached};
use tokio::sync::mpsc;

use super::bounds::{OPEN_KEYS, VisibleKeys};
use crate::refusal::refused;

/// Retry delay in milliseconds for a client while the node resolves a lock on its behalf.
const RESOLVE_MS: u32 = 2;

/// Checks that `caller` may send `command`. The error names the missing permission.
#[deny(clippy::wildcard_enum_match_arm, reason = "every new command has to say what it needs")]
pub(super) fn check(caller: &Caller, command: &Command) -> Result<(), String> {
    match command {
        // Every client needs timestamps and routing information.
        Command::Status(_)
        | Command::Locate(_)
        | Command::Overview(_)
        | Command::CountCopies(_)
        | Command::Time(_)
        | Command::Ids(_) => Ok(()),
        Command::Hold(report) if report.follower != 0 => caller.require_all(Read),
        // Any authenticated client may pin a snapshot.
        Command::Hold(_) => Ok(()),
        Command::Get(get) if get.keys.iter().all(|key| OPEN_KEYS.contains(&&key[..])) => Ok(()),
        Command::Get(get) => require_keys(caller, Read, &get.keys),
        Command::Scan(scan) if scan.with_attached() => caller.require_all(Read),
        Command::Changes(changes) if changes.with_attached() => caller.require_all(Read),
        Command::Scan(scan) => caller.require_range(Read, &scan.start, &scan.end),
        Command::Changes(changes) => caller.require_range(Read, &changes.start, &changes.end),
        Command::Poll(poll) => caller.require_range(Read, &poll.start, &poll.end),
        Command::AwaitChange(wait) => caller.require_range(Read, &wait.start, &wait.end),
        // A check-only mutation needs write access too: it can lock the key and leave a status record there.
        Command::Write(write) => require_keys(caller, Write, write.mutations.iter().map(|m| &m.key)),
        Command::Prewrite(prewrite) => {
            require_keys(caller, Write, prewrite.mutations.iter().map(|m| &m.key).chain([&prewrite.primary]))
        }
        Command::Commit(commit) => require_keys(caller, Write, commit.keys.iter().chain([&commit.primary])),
        Command::Rollback(back) => require_keys(caller, Write, back.keys.iter().chain([&back.primary])),
        Command::CheckTxn(check) => require_keys(caller, Write, [&check.primary]),
        // A coprocessor request can access any key in its region, and bus messages can mention any key.
        Command::Run(run) => caller.require_all(if run.writes { Write } else { Read }),
        Command::CountKeys(_) => caller.require_all(Read),
        Command::PrepareFlush(_) | Command::Post(_) | Command::Listen(_) => caller.require_all(Write),
        // The shared-state version affects the commands of every gateway, whichever keys they use.
        Command::Announce(_) => caller.require_all(Write),
        // A report moves regions that hold the keys of others too.
        Command::Crossing(_) => caller.require_all(Write),
        Command::LeaseRanges(lease) => {
            lease.ranges.iter().try_for_each(|range| caller.require_range(Write, &range.start, &range.end))
        }
        Command::DeferPushes(defer) => require_keys(caller, Write, [&defer.primary]),
        Command::SplitAt(split) => require_keys(caller, Admin, [&split.key]),
        Command::Merge(_)
        | Command::MoveReplica(_)
        | Command::MoveLeader(_)
        | Command::SetStore(_)
        | Command::Configure(_)
        | Command::NewStoreId(_)
        | Command::Enlist(_)
        | Command::Erase(_)
        | Command::Form(_)
        | Command::Init(_) => caller.require_all(Admin),
    }
}

/// Whether `caller` has `level` on the whole key space.
pub(super) fn covers_all(caller: &Caller, level: Level) -> bool {
    caller.reach(level, &[]).is_some_and(<[u8]>::is_empty)
}

/// Requires `level` on `keys`. A co-located row (an element of a Redis collection) requires it on the whole
/// key space, because its collection may have been renamed to any key.
fn require_keys<'a>(
    caller: &Caller,
    level: Level,
    keys: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), String> {
    if covers_all(caller, level) {
        return Ok(());
    }
    keys.into_iter().try_for_each(|key| match attached::split(key) {
        Some(_) => caller.require_all(level),
        None => caller.require_keys(level, [key]),
    })
}

/// Removes from responses the locks that a caller may not act on, and the keys that it may not read.
pub(super) struct ResponseFilter {
    pub caller: Caller,
    visible: Option<VisibleKeys>,
    resolver: Option<mpsc::Sender<Lock>>,
}

impl ResponseFilter {
    pub fn new(caller: &Caller, resolver: Option<mpsc::Sender<Lock>>) -> Self {
        Self { caller: caller.clone(), visible: VisibleKeys::of(caller), resolver }
    }

    /// Returns the response to send. A lock that the caller may not resolve goes to the node's resolver, and
    /// becomes a `Busy` error.
    pub fn pass(&self, mut answer: Answer) -> Answer {
        if let Some(visible) = &self.visible {
            hide_keys(visible, &mut answer);
        }

        match answer {
            Answer::Refusal(Refusal { why: Some(Why::Locked(lock)) })
                if require_keys(&self.caller, Write, [&lock.key, &lock.primary]).is_err() =>
            {
                if let Some(resolver) = &self.resolver {
                    // If the lock resolver's queue is full, skip this lock: the client's retry will report it
                    // again.
                    let _ = resolver.try_send(lock);
                }
                refused(Why::Busy(RESOLVE_MS))
            }
            answer => answer,
        }
    }
}

fn hide_keys(visible: &VisibleKeys, answer: &mut Answer) {
    // A status or an overview also lists the regions that become empty, for the sake of their health.
    let clip = |region: &mut Region| visible.clip_for_listing(region);
    match answer {
        Answer::Refusal(Refusal { why: Some(Why::RegionChanged(changed)) }) => {
            changed.regions.retain_mut(|region| visible.clip(region));
        }
        Answer::Location(location) => location.region.iter_mut().for_each(|region| _ = visible.clip(region)),
        Answer::StatusAnswer(status) => status.regions.iter_mut().for_each(clip),
        Answer::OverviewAnswer(overview) => {
            for listed in &mut overview.regions {
                listed.region.iter_mut().for_each(clip);
                if let Some(report) = &mut listed.report {
                    report.cut.clear();
                    report.locks.clear();
                }
            }
        }
        _ => {}
    }
}
