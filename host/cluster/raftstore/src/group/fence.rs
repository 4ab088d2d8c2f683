//! Applies the [fence](crate::fence) to the commands of a region.

use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Fence, FenceMode, MutationKind, Request};

use super::validate::keys_of;
use crate::fence;
use crate::planted::{self, Bug};

/// Why `request` must not read.
pub(super) fn refusal_of_read(fence: &Fence, request: &Request) -> Option<Why> {
    let command = request.command.as_ref()?;
    let at = match command {
        Command::Get(get) => get.at,
        Command::Scan(scan) => scan.at,
        Command::Changes(changes) => changes.at,
        Command::Run(run) if !run.writes => run.start,
        Command::CountKeys(count) => count.at,
        _ => return None,
    };
    if fence::is_unfenced(request) || !touches_data(command) {
        return None;
    }

    match fence::refuses_read(fence, at)? {
        // A feed has lost no history, and can go on with a later timestamp.
        Why::RolledBack(_) if matches!(command, Command::Changes(_)) => {
            Some(Why::Fenced(FenceMode::Syncing.into()))
        }
        why => Some(why),
    }
}

/// Why `request` must not write. The commit of a secondary key always passes, because the primary key has
/// decided it.
pub(super) fn refusal_of_write(fence: &Fence, request: &Request) -> Option<Why> {
    let command = request.command.as_ref()?;
    let start = match command {
        // This is how a client brings a fresh timestamp to a new leader.
        Command::Write(write)
            if write.blind && write.mutations.iter().all(|m| m.kind() == MutationKind::Check) =>
        {
            return None;
        }
        Command::Write(write) if !planted::is(Bug::LateWritesPassTheFence) => write.start,
        Command::Prewrite(prewrite) => prewrite.start,
        Command::PrepareFlush(prepare) => prepare.start,
        Command::Commit(commit)
            if commit.keys.contains(&commit.primary) && !planted::is(Bug::LateCommitsPassTheFence) =>
        {
            commit.start
        }
        Command::Run(run) if run.writes => run.start.max(request.run_at),
        _ => return None,
    };
    let is_loader = fence::is_unfenced(request) && !request.compare_only;
    if is_loader || !touches_data(command) {
        return None;
    }
    fence::refuses_write(fence, start)
}

fn touches_data(command: &Command) -> bool {
    matches!(command, Command::CountKeys(_) | Command::PrepareFlush(_)) || keys_of(command).any(fence::covers)
}
