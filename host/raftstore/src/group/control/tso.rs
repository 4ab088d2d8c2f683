//! The timestamp oracle: hands out timestamps, and keeps the offset between cluster time and wall time.
//!
//! Who may call it: the leader of the control region.
//!
//! ```text
//! 00 "c"  -> TimeWindow   the reserved timestamps, and the clocks when they were reserved
//! 00 "t"  -> u64          a bound some seconds above them: stores refuse higher timestamps, and earlier releases start there
//! ```
//! 1. A timestamp is handed out only below the limit that is applied, and after a quorum confirmed the leader behind the
//!    request. The next leader starts above that limit, so every timestamp is above all that were handed out before it was requested.
//! 2. *Cluster time*, the milliseconds of a timestamp, follows the leader's monotonic clock from the start that
//!    `store::clock` gives it. Expiry is judged by it, so nothing makes it jump: a timestamp is handed out only once cluster time
//!    has reached it. A new leader waits for the end of the last window, and so does a request with a high `above`.
//! 3. A timestamp is never older than its request.
//! 4. Wall clocks move only the *clock offset*, with which clients convert absolute times.

use std::collections::BTreeMap;

use nokv_db::{Error, Result};
use nokv_percolator::unix_ms;
use nokv_proto::Message;
use nokv_proto::v1::{TimeRange, TimeWindow};

use super::{CONTROL_BYTE, COUNT_MAX, COUNTER_BITS, number, put};
use crate::data::Data;
use crate::group::{Now, Ticket};
use crate::planted::{self, Bug};

const WINDOW: &[u8] = &[CONTROL_BYTE, b'c'];
pub(super) const BOUND: &[u8] = &[CONTROL_BYTE, b't'];

/// How far ahead timestamps are reserved. It is the longest wait of a new leader, and shorter than an election.
const WINDOW_MS: u64 = 250;
/// A window that is in use is renewed so long before its end.
const RENEW_MS: u64 = 150;
/// Without requests a window is written at this interval: a full stop is measured from the last one.
const IDLE_MS: u64 = 1000;
/// How far the bound is ahead of cluster time: a window of earlier releases. Stores hear of a new bound well within this time.
const BOUND_MS: u64 = 3002;
/// The offset changes when it has been wrong by this much for so long. Readings of other clocks are late by a varying delay, and
/// absolute times should read back as they were set.
const OFFSET_ERROR_MS: u64 = 250;
const OFFSET_DELAY_MS: u64 = 1500;
/// The cluster level from which the offset may differ from zero.
const OFFSET_CLUSTER_VERSION: u32 = 4;

/// The last window that is applied. One that an earlier release wrote has term 0.
///
/// # Errors
/// Returns the engine's error if a row cannot be read or is damaged.
pub(crate) fn last_window(data: &dyn Data) -> Result<TimeWindow> {
    let row = data.plain(WINDOW)?.unwrap_or_default();
    let window =
        TimeWindow::decode(&row[..]).map_err(|_| Error::corrupt("control region", 0, "a time window"))?;
    let bound = number(data, BOUND)?;
    if window.bound == bound {
        return Ok(window);
    }
    let time_ms = unix_ms(bound).saturating_sub(BOUND_MS);
    Ok(TimeWindow { limit: bound, bound, term: 0, time_ms, wall_ms: time_ms, clock_offset_ms: 0 })
}

/// A request that waits for cluster time, or for the next window.
#[derive(Debug)]
struct Waiter {
    count: u32,
    above: u64,
    /// Cluster time at its arrival. The next window covers that, however long it takes to write.
    arrived: u64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Oracle {
    /// Cluster time, as `unix_ms`, at a moment of the monotonic clock.
    start: Now,
    /// The Raft term of this leader, and the cluster's level.
    pub term: u64,
    pub cluster_version: u32,
    /// The last timestamp that was handed out.
    last: u64,
    window: TimeWindow,
    proposed: Option<TimeWindow>,
    /// A request came since the last window was proposed.
    is_used: bool,
    /// A request waits for nothing but the next window.
    is_exhausted: bool,
    /// Since when the offset has been wrong, in cluster time.
    offset_wrong_since: Option<u64>,
    waiting: BTreeMap<Ticket, Waiter>,
}

impl Oracle {
    pub fn new(data: &dyn Data, start: Now) -> Result<Self> {
        let window = last_window(data)?;
        Ok(Self {
            start: Now { unix_ms: start.unix_ms.max(window.time_ms), ..start },
            term: 0,
            cluster_version: 0,
            last: if planted::is(Bug::TimeLimitIsForgotten) { 0 } else { window.limit },
            window,
            proposed: None,
            is_used: false,
            is_exhausted: false,
            offset_wrong_since: None,
            waiting: BTreeMap::new(),
        })
    }

    /// Cluster time.
    fn time_ms(&self, now: Now) -> u64 {
        if planted::is(Bug::TimeFollowsTheClock) {
            return now.unix_ms;
        }
        self.start.unix_ms + now.mono_ms.saturating_sub(self.start.mono_ms)
    }

    /// The lowest timestamp of the current millisecond.
    pub fn time(&self, now: Now) -> u64 {
        self.time_ms(now) << COUNTER_BITS
    }

    /// Wall time, if no clock was set since the offset last changed.
    pub fn expected_wall_ms(&self, now: Now) -> u64 {
        self.time_ms(now).saturating_add_signed(self.window.clock_offset_ms)
    }

    /// A timestamp that the time of no later leader is below, and that is at most [`IDLE_MS`] old.
    pub const fn durable_time(&self) -> u64 {
        self.window.time_ms << COUNTER_BITS
    }

    /// See [`super::Control::request_timestamps`].
    pub fn request_timestamps(
        &mut self,
        now: Now,
        ticket: Ticket,
        (count, above): (u32, u64),
    ) -> std::result::Result<Option<TimeRange>, u64> {
        let (count, time_ms) = (count.clamp(1, COUNT_MAX), self.time_ms(now));
        let time = time_ms << COUNTER_BITS;
        let arrived = self.waiting.remove(&ticket).map_or(time, |waiter| waiter.arrived);
        let highest = self.last.max(time + (BOUND_MS << COUNTER_BITS));
        if above > highest {
            return Err(highest);
        }
        self.is_used = true;
        let fits = |first: u64| first + u64::from(count) <= self.window.limit;
        let first = (self.last.max(above) + 1).max(if fits(time) { time } else { arrived });
        let last = first + u64::from(count) - 1;
        let is_reached = unix_ms(last) <= time_ms || planted::is(Bug::TimestampsRunAhead);
        if !is_reached || !fits(first) {
            self.is_exhausted |= is_reached;
            self.waiting.insert(ticket, Waiter { count, above, arrived });
            return Ok(None);
        }
        self.last = last;
        Ok(Some(TimeRange { first, count, clock_offset_ms: self.window.clock_offset_ms }))
    }

    /// The requests that wait.
    pub fn waiters(&self) -> Vec<(Ticket, u32, u64)> {
        self.waiting.iter().map(|(ticket, waiter)| (*ticket, waiter.count, waiter.above)).collect()
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Does a request wait for a window that is not proposed yet?
    pub const fn is_due(&self) -> bool {
        self.is_exhausted && self.proposed.is_none()
    }

    /// Proposes the next window if it is time. `now.unix_ms` is the wall time of the majority.
    pub fn renew_window(&mut self, now: Now, ops: &mut Vec<u8>) {
        let (time_ms, old) = (self.time_ms(now), self.window);
        let clock_offset_ms = self.offset(time_ms, now.unix_ms);
        let is_due = self.is_exhausted
            || self.is_used && time_ms + RENEW_MS > unix_ms(old.limit)
            || time_ms >= old.time_ms + IDLE_MS
            || (self.term, clock_offset_ms) != (old.term, old.clock_offset_ms);
        if !is_due || self.proposed.is_some() {
            return;
        }
        let limit = old.limit.max((time_ms + WINDOW_MS) << COUNTER_BITS);
        let bound = old.bound.max((time_ms + BOUND_MS) << COUNTER_BITS);
        let window =
            TimeWindow { limit, bound, term: self.term, time_ms, wall_ms: now.unix_ms, clock_offset_ms };
        put(ops, WINDOW, &window.encode_to_vec());
        put(ops, BOUND, &bound.to_le_bytes());
        (self.proposed, self.is_used, self.is_exhausted) = (Some(window), false, false);
    }

    /// The offset that the next window is to have.
    fn offset(&mut self, time_ms: u64, wall_ms: u64) -> i64 {
        let (offset, measured) = (self.window.clock_offset_ms, wall_ms.wrapping_sub(time_ms).cast_signed());
        let may_change =
            self.cluster_version >= OFFSET_CLUSTER_VERSION && !planted::is(Bug::ClockCorrectionsAreIgnored);
        if !may_change || measured.abs_diff(offset) < OFFSET_ERROR_MS {
            self.offset_wrong_since = None;
            return offset;
        }
        if time_ms >= *self.offset_wrong_since.get_or_insert(time_ms) + OFFSET_DELAY_MS {
            measured
        } else {
            offset
        }
    }

    /// Entries were applied.
    pub fn applied(&mut self, data: &dyn Data) -> Result<()> {
        if let Some(proposed) = self.proposed
            && last_window(data)? == proposed
        {
            (self.window, self.proposed, self.is_exhausted) = (proposed, None, false);
        }
        Ok(())
    }

    /// A proposal was dropped.
    pub const fn dropped(&mut self) {
        self.proposed = None;
    }
}
