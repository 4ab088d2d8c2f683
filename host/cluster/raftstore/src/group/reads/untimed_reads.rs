//! Admits *untimed reads*: coprocessor requests that only read, and ordered gets, without a timestamp.
//!
//! A read with a timestamp raises `max_read_ts`, so that later writes of the region commit above everything
//! that was acknowledged before the read. An untimed read cannot do that. A delayed one-phase write could
//! then commit below a write of another region that preceded the read, and a snapshot between the two would
//! contradict real-time order.
//!
//! 1. The first one-phase write after an untimed read changes [`Group::time_token`]. As under a new leader,
//!    writes then wait for a timestamp that was requested afterwards. A two-phase commit obtains its
//!    timestamp after its locks anyway.
//! 2. That costs the writer three round trips, so only a region that is read often and written rarely admits
//!    untimed reads. The clock decides nothing else.
//! 3. A timestamp also brings the shared-state version, so a client that is behind must obtain one.

use nokv_proto::v1::Request;
use nokv_proto::v1::request::Command;

use crate::group::raft::Role;
use crate::group::{Group, StoreContext};
use crate::planted::{self, Bug};

/// Untimed reads are admitted after `READS_MIN` reading requests and `QUIET_MS` without a one-phase write.
const READS_MIN: u32 = 64;
const QUIET_MS: u64 = 500;
/// The same for ordered gets. Each saves two round trips, so a few outweigh what the next writer pays.
const GETS_MIN: u32 = 4;
/// The time for a writer that was asked for a fresh timestamp to retry, before it can be asked again.
const RETRY_MS: u64 = 3000;

/// What a leader knows about the recent reads and writes of its region.
#[derive(Debug, Default)]
pub(in crate::group) struct UntimedReads {
    /// The monotonic time from which the region counts as quiet.
    quiet_from_ms: u64,
    /// The monotonic time of the last one-phase write.
    written_ms: u64,
    /// The reading requests since the last one-phase write.
    reads: u32,
    gets: u32,
    /// Whether an untimed read was admitted since the last one-phase write.
    is_used: bool,
    /// How many periods of untimed reads a write has ended.
    pub periods: u64,
}

impl Group {
    /// Whether the region admits untimed reads now.
    pub(in crate::group) const fn admits_untimed_reads(&self, ctx: &StoreContext<'_>) -> bool {
        self.timestamps.untimed.reads >= READS_MIN && self.is_quiet(ctx)
    }

    const fn is_quiet(&self, ctx: &StoreContext<'_>) -> bool {
        // A writer gets no timestamp while the log stalls, so reads do not wait for its retry.
        let untimed = &self.timestamps.untimed;
        ctx.now.mono_ms >= if ctx.log_stalls { untimed.written_ms + QUIET_MS } else { untimed.quiet_from_ms }
    }

    /// Records a command before it is dispatched. Returns false for an untimed read that must get a
    /// timestamp.
    pub(in crate::group) fn admit_untimed(&mut self, request: &mut Request, ctx: &StoreContext<'_>) -> bool {
        let Some(command) = &mut request.command else { return true };
        match command {
            Command::Get(get) if get.ordered && !planted::is(Bug::GetsAreUnordered) => {
                self.timestamps.untimed.gets = self.timestamps.untimed.gets.saturating_add(1);
                get.ordered = self.timestamps.untimed.gets >= GETS_MIN
                    && self.is_quiet(ctx)
                    && self.raft.role() == Role::Leader
                    && request.shared_version.is_none_or(|known| known >= self.leader.shared.highest);
                if get.at == 0 {
                    self.timestamps.untimed.is_used |= get.ordered;
                    return get.ordered;
                }
            }
            Command::Run(run) if !run.writes && run.start == 0 => {
                let is_admitted = self.admits_untimed_reads(ctx);
                self.timestamps.untimed.is_used |= is_admitted;
                return is_admitted;
            }
            Command::Run(run) if !run.writes => {
                self.timestamps.untimed.reads = self.timestamps.untimed.reads.saturating_add(1)
            }
            Command::Run(_) | Command::Write(_) => {
                let before = &self.timestamps.untimed;
                let periods = before.periods + u64::from(before.is_used);
                let wait_ms = if before.is_used { RETRY_MS } else { QUIET_MS };
                let quiet_from_ms = before.quiet_from_ms.max(ctx.now.mono_ms + wait_ms);
                self.timestamps.untimed = UntimedReads {
                    quiet_from_ms,
                    written_ms: ctx.now.mono_ms,
                    periods,
                    ..UntimedReads::default()
                };
            }
            _ => {}
        }
        true
    }
}
