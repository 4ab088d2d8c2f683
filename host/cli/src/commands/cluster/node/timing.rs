//! Converts the Raft flags of `nokv serve` into `RaftOptions`.
//!
//! A store always ticks at a fixed rate, because its heartbeats and housekeeping count the same ticks. The
//! flags are therefore converted to durations, and those to store ticks.

use std::time::Duration;

use nokv_raftstore::group::raft::RaftOptions;
use nokv_raftstore::server::ServerOptions;

use crate::commands::cluster::legacy_args::RaftArgs;
use crate::store::{Failure, Result};

/// The defaults of the Go original: tick interval, election ticks, maximum in-flight messages.
const LEGACY_DEFAULTS: (Duration, usize, usize) = (Duration::from_millis(100), 10, 256);
/// The longest allowed election timeout. Clients would time out long before a slower election.
const ELECTION_MAX: Duration = Duration::from_secs(60);

/// Builds the Raft options from the flags. With `is_legacy`, omitted flags take the defaults of the Go
/// original.
pub(crate) fn options(args: &RaftArgs, is_legacy: bool) -> Result<RaftOptions> {
    let ServerOptions { tick: own_tick, raft, .. } = ServerOptions::new(0, ([127, 0, 0, 1], 0).into(), 0);
    let (tick, election, inflight) =
        if is_legacy { LEGACY_DEFAULTS } else { (own_tick, raft.election_ticks, raft.inflight_messages_max) };
    let tick = args.raft_tick_interval.filter(|tick| !tick.is_zero()).unwrap_or(tick);
    let election = tick.saturating_mul(args.election_tick.unwrap_or(election as u32));
    let heartbeat = tick.saturating_mul(args.heartbeat_tick.unwrap_or(raft.heartbeat_ticks as u32));
    if election <= heartbeat || election > ELECTION_MAX {
        let what = format!("invalid election timeout {election:?} for heartbeat interval {heartbeat:?}");
        let next = "the timeout must be longer than the heartbeat interval, and at most one minute";
        let flag = match (args.election_tick, args.heartbeat_tick) {
            (Some(_), _) => "election-tick",
            (None, Some(_)) => "heartbeat-tick",
            (None, None) => "raft-tick-interval",
        };
        return Err(Failure::new(what, format!("--{flag}"), next).about_flag(flag));
    }
    let ticks = |time: Duration| time.as_nanos().div_ceil(own_tick.as_nanos()) as usize;
    Ok(RaftOptions {
        election_ticks: ticks(election).max(ticks(heartbeat) + 1),
        heartbeat_ticks: ticks(heartbeat),
        message_bytes_max: args.raft_max_msg_bytes.unwrap_or(raft.message_bytes_max),
        inflight_messages_max: args.raft_max_inflight.map_or(inflight, usize::from),
        ..raft
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_timing_flags_are_converted_to_store_ticks() {
        let of = |ms, election_tick, is_legacy| {
            let raft_tick_interval = Some(Duration::from_millis(ms));
            let args = RaftArgs { raft_tick_interval, election_tick, ..RaftArgs::default() };
            options(&args, is_legacy).ok().map(|raft| (raft.election_ticks, raft.heartbeat_ticks))
        };
        assert_eq!((of(0, None, false), of(0, None, true)), (Some((8, 2)), Some((20, 4))));
        assert_eq!(of(1, None, true), Some((2, 1)));
        assert_eq!((of(0, Some(2), true), of(u64::MAX, None, true)), (None, None));
    }
}
