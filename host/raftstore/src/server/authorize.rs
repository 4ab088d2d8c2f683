//! Which rights each command needs, and what of an answer its caller may see.
//!
//! Whoever meets a lock asks at the first key of its transaction, and then commits or rolls back the locked key. Both steps can
//! change what others read, so they need the right to write both keys. For a caller without it, the node takes these steps. The
//! caller is told to come again, and never learns the first key.

use nokv_net::Level::{Admin, Read, Write};
use nokv_net::{Caller, Level};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Lock, Refusal};
use nokv_proto::{Bytes, attached};
use tokio::sync::mpsc;

use crate::refusal::refused;

/// About what it takes to resolve a lock.
const RESOLVE_MS: u32 = 2;

/// May `caller` send `command`? If not: what it lacks.
#[deny(clippy::wildcard_enum_match_arm, reason = "every new command has to say what it needs")]
pub(super) fn check(caller: &Caller, command: &Command) -> Result<(), String> {
    match command {
        // Every client needs time and the map.
        Command::Status(_)
        | Command::Locate(_)
        | Command::Overview(_)
        | Command::Time(_)
        | Command::Ids(_) => Ok(()),
        // Whoever may read anything may keep a snapshot open.
        Command::Hold(_) => Ok(()),
        Command::Get(get) => require_keys(caller, Read, &get.keys),
        Command::Scan(scan) if scan.with_attached() => caller.require_all(Read),
        Command::Changes(changes) if changes.with_attached() => caller.require_all(Read),
        Command::Scan(scan) => caller.require_range(Read, &scan.start, &scan.end),
        Command::Changes(changes) => caller.require_range(Read, &changes.start, &changes.end),
        // A mutation that only checks its key counts, too: it can lock the key, and leave an outcome there.
        Command::Write(write) => require_keys(caller, Write, write.mutations.iter().map(|m| &m.key)),
        Command::Prewrite(prewrite) => {
            require_keys(caller, Write, prewrite.mutations.iter().map(|m| &m.key).chain([&prewrite.primary]))
        }
        Command::Commit(commit) => require_keys(caller, Write, commit.keys.iter().chain([&commit.primary])),
        Command::Rollback(back) => require_keys(caller, Write, back.keys.iter().chain([&back.primary])),
        Command::CheckTxn(check) => require_keys(caller, Write, [&check.primary]),
        // A program can reach any key of its region, and notices name any key.
        Command::Run(run) => caller.require_all(if run.writes { Write } else { Read }),
        Command::Post(_) | Command::Listen(_) => caller.require_all(Write),
        Command::SplitAt(split) => require_keys(caller, Admin, [&split.key]),
        Command::Merge(_)
        | Command::MoveReplica(_)
        | Command::MoveLeader(_)
        | Command::SetStore(_)
        | Command::Form(_)
        | Command::Init(_) => caller.require_all(Admin),
    }
}

/// An attached row needs the right for all keys: its collection may have been renamed to any of them.
fn require_keys<'a>(
    caller: &Caller,
    level: Level,
    keys: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), String> {
    if caller.reach(level, &[]).is_some_and(<[u8]>::is_empty) {
        return Ok(());
    }
    keys.into_iter().try_for_each(|key| match attached::split(key) {
        Some(_) => caller.require_all(level),
        None => caller.require_keys(level, [key]),
    })
}

/// Stands between the answers of a store and one caller.
pub(super) struct ResponseFilter {
    pub caller: Caller,
    pub resolver: Option<mpsc::Sender<Lock>>,
}

impl ResponseFilter {
    /// The answer as the caller gets it.
    pub fn pass(&self, answer: Answer) -> Answer {
        match answer {
            Answer::Refusal(Refusal { why: Some(Why::Locked(lock)) })
                if require_keys(&self.caller, Write, [&lock.key, &lock.primary]).is_err() =>
            {
                if let Some(resolver) = &self.resolver {
                    // If there is no room, the caller's next try brings the lock again.
                    let _ = resolver.try_send(lock);
                }
                refused(Why::Busy(RESOLVE_MS))
            }
            answer => answer,
        }
    }
}
