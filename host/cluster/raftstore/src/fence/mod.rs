//! The rules of the fence, which keeps clients away from data that a restore or a Redis master replaces.
//! Decision 52 has the safety argument.
//!
//! ```text
//! loader           commits the row of its restore or role, and announces what the rows say
//! control region   records the new fence, and returns its version with every timestamp    group::control::fence
//! stores           pass it on with every Raft batch, and keep it on their disks           store::fence
//! regions          refuse the commands that it forbids, in the order of their logs        group::fence
//! ```
//! 1. A store serves a request only if it knows the fence that came with the client's timestamps. So a region
//!    that a loader has touched refuses everybody else.
//! 2. A read is judged by its timestamp, so a snapshot from before the loader stays readable.
//! 3. A write is judged by the present, and must also have begun after the fence was last opened.

use nokv_proto::ROLE_KEY;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::{Fence, FenceMode, FenceReading, Period, Request};

use crate::planted::{self, Bug};

/// The spaces from this one on hold the state of gateways and restores, which the fence does not cover.
const FIRST_OPEN_SPACE: u8 = ROLE_KEY[0];

/// Whether the fence covers `key`, or a range that starts there.
pub(crate) fn covers(key: &[u8]) -> bool {
    key.first().is_none_or(|space| *space < FIRST_OPEN_SPACE)
}

/// Whether the sender of `request` checks the cluster's state itself.
pub(crate) const fn is_unfenced(request: &Request) -> bool {
    // The loaders of release 0.9.0 cannot be told from its other programs, which all check for themselves.
    let is_of_previous_release = request.shared_version.is_some() && request.fence_version.is_none();
    request.unfenced || is_of_previous_release
}

/// Whether the client knows a newer fence than this store, which will hear of it in a moment.
pub(crate) fn is_behind(fence: &Fence, request: &Request) -> bool {
    request.fence_version() > fence.version && !planted::is(Bug::StoresServeBehindTheFence)
}

/// Why the snapshot at `at` must not be read. 0 stands for the latest values.
pub(crate) fn refuses_read(fence: &Fence, at: u64) -> Option<Why> {
    if fence.mode().is_partial() && (at == 0 || at >= fence.since) && !planted::is(Bug::PartialDataIsRead) {
        return Some(Why::Fenced(fence.mode));
    }
    // Waiting does not help a snapshot of a finished period, so it counts as too old.
    let mut finished = fence.last_partial.iter().chain(&fence.earlier_partial);
    finished
        .any(|period| at != 0 && (period.from..period.until).contains(&at))
        .then_some(Why::RolledBack(true))
}

/// Why a write that began at the timestamp `start` must not commit.
pub(crate) fn refuses_write(fence: &Fence, start: u64) -> Option<Why> {
    match fence.mode() {
        FenceMode::Open => (start < fence.since).then_some(Why::RolledBack(true)),
        _ => Some(Why::Fenced(fence.mode)),
    }
}

/// Returns the fence after `reading`, which must be newer than all that `fence` rests on.
pub(crate) fn next(fence: Fence, reading: FenceReading) -> Fence {
    if reading.mode == fence.mode {
        return fence;
    }

    // Garbage collection removes the tombstone of a row, and its timestamp with it.
    let changed_at = if reading.changed_at > fence.since { reading.changed_at } else { reading.read_at };
    let mut next = Fence { version: reading.read_at, mode: reading.mode, since: changed_at, ..fence };
    if fence.mode().is_partial() && reading.mode().is_partial() {
        next.since = fence.since;
    } else if fence.mode().is_partial() {
        next.last_partial = Some(Period { from: fence.since, until: changed_at });
        next.earlier_partial = fence
            .last_partial
            .map(|last| Period { until: last.until, ..fence.earlier_partial.unwrap_or(last) });
    }
    next
}

#[cfg(test)]
mod tests;
