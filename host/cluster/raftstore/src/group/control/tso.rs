//! The timestamp oracle (TSO): issues timestamps, and maintains the offset between cluster time and wall
//! time.
//!
//! Who may call it: the leader of the control region.
//!
//! ```text
//! 00 "c"  -> TimeWindow   the reserved window of timestamps, and the clock readings at its reservation
//! 00 "t"  -> u64          a bound some seconds above it: stores refuse higher timestamps
//! ```
//! 1. A timestamp is issued only below the applied window limit, and only after ReadIndex has confirmed the
//!    leader for the request. The next leader starts above that limit, so every timestamp is above all that
//!    were issued before it was requested. `store::time::stamps` takes timestamps earlier, and shows them to
//!    nobody until then.
//! 2. *Cluster time* is the millisecond part of a timestamp. It follows the leader's monotonic clock from a
//!    start value that `store::time::clock` supplies. Key expiry uses it, so it must not jump: a timestamp is
//!    issued only once cluster time has reached it. A new leader therefore waits for the end of the last
//!    window, and a request with a high `above` waits too.
//! 3. A timestamp is never older than its request.
//! 4. Wall clocks affect only the *clock offset*, which clients use to convert absolute times.
//! 5. Before a leader transfer, the leader releases the unused part of its window, so that its successor need
//!    not wait. It obeys the lower limit from the moment it proposes it, so rule 1 holds whether or not that
//!    entry commits.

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

/// Length of a timestamp window: how many milliseconds ahead the TSO reserves timestamps. This bounds a new
/// leader's wait.
const WINDOW_MS: u64 = 250;
/// A timestamp window that is in use is renewed this many milliseconds before it ends.
const RENEW_MS: u64 = 150;
/// The maximum extension of `WINDOW_MS` and `RENEW_MS`. Both grow if the last two windows took longer than
/// [`WINDOW_MS`] to commit. Otherwise every request would wait for several slow syncs.
const STRETCH_MS_MAX: u64 = 2500;
const _: () = assert!(WINDOW_MS + STRETCH_MS_MAX < BOUND_MS);
/// An idle TSO still persists a timestamp window at this interval, in milliseconds. The downtime of the whole
/// cluster is measured from the last window.
const IDLE_MS: u64 = 1000;
/// The TSO persists an upper bound on timestamps this many milliseconds ahead of cluster time; stores refuse
/// higher timestamps. A new bound reaches all stores well within this time. Below cluster version 4, the same
/// value was the timestamp window.
const BOUND_MS: u64 = 3002;
/// The clock offset (wall time minus cluster time) is corrected only after it has been off by
/// `OFFSET_ERROR_MS` for `OFFSET_DELAY_MS`. This ignores the jitter in remote clock readings: every
/// correction shifts the absolute expiry times that clients read back.
const OFFSET_ERROR_MS: u64 = 250;
const OFFSET_DELAY_MS: u64 = 1500;

/// The last applied timestamp window. One that is stored only as a bound, as below cluster version 4, has
/// term 0.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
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

/// A timestamp request that waits for cluster time to advance, or for the next window.
#[derive(Debug)]
struct Waiter {
    count: u32,
    above: u64,
    /// The cluster time, as a timestamp, at which the request arrived. The next timestamp window can serve
    /// the request from this timestamp, however long that window takes to commit.
    arrived: u64,
}

/// The timestamp oracle of one leader term.
#[derive(Debug)]
pub(crate) struct Oracle {
    /// The cluster time (in `unix_ms`) and the monotonic time at which this oracle started.
    start: Now,
    /// This leader's Raft term, and the cluster version.
    pub term: u64,
    /// The last issued timestamp.
    last: u64,
    window: TimeWindow,
    proposed: Option<TimeWindow>,
    /// The cluster time at which the last window was proposed. Cleared once its commit latency is in
    /// `commit_ms`.
    proposed_ms: Option<u64>,
    /// The commit latencies of the last two windows, in milliseconds.
    commit_ms: [u64; 2],
    /// Whether a request has arrived since the last window was proposed.
    is_used: bool,
    /// Whether a request is blocked only by the end of the current window.
    is_exhausted: bool,
    /// The cluster time since which the clock offset has been wrong.
    offset_wrong_since: Option<u64>,
    waiting: BTreeMap<Ticket, Waiter>,
}

impl Oracle {
    pub fn new(data: &dyn Data, start: Now) -> Result<Self> {
        let window = last_window(data)?;
        Ok(Self {
            start: Now { unix_ms: start.unix_ms.max(window.time_ms), ..start },
            term: 0,
            last: if planted::is(Bug::TimeLimitIsForgotten) { 0 } else { window.limit },
            window,
            proposed: None,
            proposed_ms: None,
            commit_ms: [0; 2],
            is_used: false,
            is_exhausted: false,
            offset_wrong_since: None,
            waiting: BTreeMap::new(),
        })
    }

    /// The current cluster time.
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

    /// The expected wall time in Unix milliseconds, assuming that no wall clock was set since the clock
    /// offset last changed.
    pub fn expected_wall_ms(&self, now: Now) -> u64 {
        self.time_ms(now).saturating_add_signed(self.window.clock_offset_ms)
    }

    /// The cluster time, as a timestamp, at which the last timestamp window was reserved, at most [`IDLE_MS`]
    /// ago. It is persisted, so cluster time under a later leader cannot fall below it.
    pub const fn durable_time(&self) -> u64 {
        self.window.time_ms << COUNTER_BITS
    }

    /// Issues `count` timestamps higher than `above`, or returns `None` if the request has to wait. See
    /// [`super::Control::request_timestamps`].
    pub fn request_timestamps(
        &mut self,
        now: Now,
        ticket: Ticket,
        (count, above): (u32, u64),
    ) -> std::result::Result<Option<TimeRange>, u64> {
        let has_passed = count == 0 && (1..=self.last).contains(&above);
        let count = count.clamp(1, COUNT_MAX);
        let time_ms = self.time_ms(now);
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
            // A reader that needs no timestamp of its own must not wait for the log to reserve a window.
            if has_passed {
                let clock_offset_ms = self.window.clock_offset_ms;
                return Ok(Some(TimeRange {
                    first: above + 1,
                    count: 0,
                    clock_offset_ms,
                    ..TimeRange::default()
                }));
            }
            self.is_exhausted |= is_reached;
            self.waiting.insert(ticket, Waiter { count, above, arrived });
            return Ok(None);
        }

        self.last = last;
        Ok(Some(TimeRange {
            first,
            count,
            clock_offset_ms: self.window.clock_offset_ms,
            ..TimeRange::default()
        }))
    }

    /// Withdraws a request that waits.
    pub fn cancel(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket);
    }

    /// Returns the waiting timestamp requests, as (request ticket, number of timestamps, value that they must
    /// exceed).
    pub fn waiters(&self) -> Vec<(Ticket, u32, u64)> {
        self.waiting.iter().map(|(ticket, waiter)| (*ticket, waiter.count, waiter.above)).collect()
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a request waits for a timestamp window that is not yet proposed.
    pub const fn is_due(&self) -> bool {
        self.is_exhausted && self.proposed.is_none()
    }

    /// Appends the writes that reserve the next timestamp window to `ops`, if a renewal is due. The caller
    /// must pass the wall time of the majority of stores in `now.unix_ms`.
    pub fn renew_window(&mut self, now: Now, ops: &mut Vec<u8>) {
        let time_ms = self.time_ms(now);
        let old = self.window;
        let clock_offset_ms = self.offset(time_ms, now.unix_ms);
        if let Some(since_ms) = self.proposed_ms.take_if(|_| self.proposed.is_none()) {
            self.commit_ms = [self.commit_ms[1], time_ms.saturating_sub(since_ms)];
        }
        let commit_ms = self.commit_ms[0].min(self.commit_ms[1]);
        let stretch_ms = if commit_ms > WINDOW_MS { STRETCH_MS_MAX.min(2 * commit_ms) } else { 0 };
        let is_due = self.is_exhausted
            || self.is_used && time_ms + RENEW_MS + stretch_ms > unix_ms(old.limit)
            || time_ms >= old.time_ms + IDLE_MS
            || (self.term, clock_offset_ms) != (old.term, old.clock_offset_ms);
        if !is_due || self.proposed.is_some() {
            return;
        }
        self.proposed_ms = Some(time_ms);
        self.propose(
            old.limit.max((time_ms + WINDOW_MS + stretch_ms) << COUNTER_BITS),
            clock_offset_ms,
            now,
            ops,
        );
    }

    /// Ends the current window at the last issued timestamp, and appends the writes that record this to
    /// `ops`. They supersede a renewal that is proposed but not yet applied. `now` is as for
    /// [`Oracle::renew_window`].
    pub fn release_window(&mut self, now: Now, ops: &mut Vec<u8>) {
        let limit = self.time(now).max(self.last + 1);
        // ORDER: stop issuing timestamps before the entry can commit.
        self.window.limit = self.window.limit.min(limit);
        self.propose(limit, self.proposed.unwrap_or(self.window).clock_offset_ms, now, ops);
    }

    fn propose(&mut self, limit: u64, clock_offset_ms: i64, now: Now, ops: &mut Vec<u8>) {
        let time_ms = self.time_ms(now);
        let bound = self.window.bound.max((time_ms + BOUND_MS) << COUNTER_BITS);
        let window =
            TimeWindow { limit, bound, term: self.term, time_ms, wall_ms: now.unix_ms, clock_offset_ms };
        put(ops, WINDOW, &window.encode_to_vec());
        put(ops, BOUND, &bound.to_le_bytes());
        self.proposed = Some(window);
        self.is_used = false;
        self.is_exhausted = false;
    }

    /// The clock offset to store in the next window.
    fn offset(&mut self, time_ms: u64, wall_ms: u64) -> i64 {
        let offset = self.window.clock_offset_ms;
        let measured = wall_ms.wrapping_sub(time_ms).cast_signed();
        if planted::is(Bug::ClockCorrectionsAreIgnored) || measured.abs_diff(offset) < OFFSET_ERROR_MS {
            self.offset_wrong_since = None;
            return offset;
        }
        if time_ms >= *self.offset_wrong_since.get_or_insert(time_ms) + OFFSET_DELAY_MS {
            measured
        } else {
            offset
        }
    }

    /// Switches to the proposed timestamp window if it has been applied.
    pub fn applied(&mut self, data: &dyn Data) -> Result<()> {
        if let Some(proposed) = self.proposed
            && last_window(data)? == proposed
        {
            self.window = proposed;
            self.proposed = None;
            self.is_exhausted = false;
        }
        Ok(())
    }

    /// Forgets the proposed timestamp window, because its Raft entry was dropped.
    pub const fn dropped(&mut self) {
        self.proposed = None;
    }
}
