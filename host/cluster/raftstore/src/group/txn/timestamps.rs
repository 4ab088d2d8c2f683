//! A replica's bounds on the timestamps that its region has seen.
//!
//! 1. A write commits above [`Timestamps::max_read_ts`].
//! 2. That bound covers all earlier reads only in a period (see `Group::time_token`) for which it is *fresh*.
//! 3. A timestamp in a request counts as issued only up to cluster time, because a client could have made it
//!    up.

use crate::group::control::COUNTER_BITS;
use crate::group::reads::untimed_reads::UntimedReads;
use crate::planted::{self, Bug};

pub(in crate::group) struct Timestamps {
    max_read_ts: u64,
    max_issued_ts: u64,
    /// The highest timestamp in any client request.
    max_request_ts: u64,
    /// A lower bound on cluster time, as a timestamp. `u64::MAX` (no limit) while the store has no estimate.
    cluster_time: u64,
    /// The period in which `max_read_ts` was last raised above the timestamps of all earlier reads.
    fresh_token: u64,
    /// The number of region merges that this replica has applied.
    merges: u64,
    pub untimed: UntimedReads,
}

impl Timestamps {
    pub fn new() -> Self {
        Self {
            max_read_ts: 0,
            max_issued_ts: 0,
            max_request_ts: 0,
            cluster_time: u64::MAX,
            fresh_token: 0,
            merges: 0,
            untimed: UntimedReads::default(),
        }
    }

    /// The highest timestamp at which the region served a read. It may be ahead of the timestamp oracle
    /// (TSO).
    pub const fn max_read_ts(&self) -> u64 {
        self.max_read_ts
    }

    /// The highest timestamp that the oracle is known to have issued.
    pub const fn max_issued_ts(&self) -> u64 {
        self.max_issued_ts
    }

    /// The highest timestamp of any read or request.
    pub fn max_seen(&self) -> u64 {
        self.max_read_ts.max(self.max_request_ts)
    }

    pub const fn cluster_time(&self) -> u64 {
        self.cluster_time
    }

    /// Returns whether cluster time is known to be beyond `time_ms`.
    pub const fn has_passed(&self, time_ms: u64) -> bool {
        let now = if self.cluster_time == u64::MAX { self.max_issued_ts } else { self.cluster_time };
        now >> COUNTER_BITS > time_ms
    }

    pub const fn set_time_ms(&mut self, time_ms: u64) {
        self.cluster_time = time_ms << COUNTER_BITS;
    }

    pub fn on_request(&mut self, timestamp: u64) {
        self.max_request_ts = self.max_request_ts.max(timestamp);
        self.on_issued(self.max_request_ts.min(self.cluster_time));
    }

    pub fn on_issued(&mut self, timestamp: u64) {
        self.max_issued_ts = self.max_issued_ts.max(timestamp);
    }

    /// Makes later writes commit above `at`.
    pub fn on_read(&mut self, at: u64) {
        self.max_read_ts = self.max_read_ts.max(at);
    }

    /// Treats a commit as a read, so that later writes commit above the timestamp `commit`. A key that the
    /// transaction only checked for conflicts gets no new version that would enforce this order.
    pub fn count_as_read(&mut self, commit: u64) {
        if !planted::is(Bug::CommitsAreNoReads) {
            self.on_read(commit);
        }
    }

    /// Starts a new period, because the reads of the merged region are unknown.
    pub fn on_merge(&mut self) {
        self.merges += u64::from(!planted::is(Bug::MergesForgetReaders));
    }

    /// Identifies the current period, given the Raft term.
    pub const fn token(&self, term: u64) -> u64 {
        term ^ (self.merges + self.untimed.periods).reverse_bits()
    }

    pub const fn is_fresh(&self, token: u64) -> bool {
        self.fresh_token == token
    }

    /// Makes `max_read_ts` fresh for the period `token` by raising it to `start`, unless it is already fresh.
    /// `start` must have been requested in that period.
    pub fn refresh(&mut self, token: u64, start: u64) {
        if !self.is_fresh(token) {
            self.on_read(start);
        }
        self.fresh_token = token;
    }
}
