//! Advisory leases, which keep a transaction that validates key ranges from starving.
//!
//! A range lease delays younger writes into its ranges. A push deferral delays readers that would raise the
//! transaction's minimum commit timestamp.
//!
//! 1. Both live in the leader's memory and may be lost at any time. Validation, not the lease, decides a
//!    commit.
//! 2. A lease never delays an older lease or write, so leases alone form no cycle of waits. With locks they
//!    can: a delayed two-phase write may hold a lock elsewhere that the lease's owner waits for. Rule 3 ends
//!    that wait.
//! 3. Renewals cannot starve a write: one that started more than [`LEASE_MS_MAX`] ago passes.
//! 4. A lease that overlaps an older one waits here, and is granted in order of age when that one ends.
//! 5. The owner of a lease on a single key is about to write it. A prewrite of that key would conflict after
//!    its wait, so it is refused at once, and its locks elsewhere are rolled back.

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Conflict, DeferPushes, Done, KeyRange, LeaseRanges, Mutation};

use crate::group::mailbox::Mailbox;
use crate::group::{Group, Ticket};
use crate::refusal::refused;

/// Maximum duration of a lease or a push deferral, in milliseconds.
const LEASE_MS_MAX: u64 = 1000;
/// Maximum number of leases per region, and of push deferrals. Further ones get `busy`.
const LEASES_MAX: usize = 64;
/// Maximum number of ranges of one lease in one region, and the total size of their keys in bytes.
const RANGES_MAX: usize = 64;
const RANGE_BYTES_MAX: usize = 16 << 10;
/// The retry delay in milliseconds for a command that a lease delays.
pub(super) const RETRY_MS: u32 = 2;
/// How long a lease waits before its client has to ask again.
const WAIT_MS_MAX: u64 = 250;

#[derive(Debug)]
struct Lease {
    id: u64,
    ranges: Vec<KeyRange>,
    until_ms: u64,
}

/// A transaction whose pushes are deferred. The primary key is part of its identity, because only that key is
/// authorised.
#[derive(Debug)]
struct Deferral {
    start: u64,
    primary: Vec<u8>,
    until_ms: u64,
}

impl Deferral {
    fn is_for(&self, start: u64, primary: &[u8]) -> bool {
        self.start == start && self.primary == primary
    }
}

/// The leases and push deferrals of one leader.
#[derive(Debug, Default)]
pub(in crate::group) struct Leases {
    leases: Vec<Lease>,
    deferrals: Vec<Deferral>,
    /// The lease requests that wait, oldest first.
    waiters: Vec<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    wanted: LeaseRanges,
    until_ms: u64,
}

fn is_before_end(key: &[u8], range: &KeyRange) -> bool {
    range.end.is_empty() || *key < *range.end
}

impl Leases {
    /// Takes, renews or releases a lease. Returns `None` if the request is queued, for [`Leases::grant`] to
    /// answer.
    pub(in crate::group) fn request(
        &mut self,
        ticket: Ticket,
        mut wanted: LeaseRanges,
        now_ms: u64,
    ) -> Option<Answer> {
        // Authorisation checks the ranges, so any token could send a command without them.
        if wanted.ranges.is_empty() {
            return Some(refused(Why::Invalid("the lease has no ranges".to_owned())));
        }
        let bytes: usize = wanted.ranges.iter().map(|range| range.start.len() + range.end.len()).sum();
        if wanted.ranges.len() > RANGES_MAX || bytes > RANGE_BYTES_MAX {
            return Some(refused(Why::Invalid(
                "the lease has too many ranges, or their keys are too long".to_owned(),
            )));
        }

        self.leases.retain(|lease| lease.until_ms > now_ms && lease.id != wanted.id);
        // The client no longer waits for an earlier request.
        for old in self.waiters.iter_mut().filter(|old| old.wanted.id == wanted.id) {
            old.until_ms = 0;
        }

        if wanted.ms == 0 {
            return Some(Answer::Done(Done {}));
        }
        if self.leases.len() + self.waiters.len() >= LEASES_MAX {
            return Some(refused(Why::Busy(RETRY_MS)));
        }

        // Copy the keys, so that they do not keep the request's buffer alive.
        for key in wanted.ranges.iter_mut().flat_map(|range| [&mut range.start, &mut range.end]) {
            *key = Bytes::copy_from_slice(key);
        }
        let at = self.waiters.partition_point(|waiter| waiter.wanted.id <= wanted.id);
        self.waiters.insert(at, Waiter { ticket, wanted, until_ms: now_ms + WAIT_MS_MAX });
        None
    }

    /// Grants the waiting leases that no older one overlaps, and refuses those that have waited too long.
    pub(in crate::group) fn grant(&mut self, now_ms: u64, mailbox: &mut Mailbox) {
        for waiter in std::mem::take(&mut self.waiters) {
            let overlaps = |held: &KeyRange| {
                let mut ranges = waiter.wanted.ranges.iter();
                ranges.any(|range| is_before_end(&range.start, held) && is_before_end(&held.start, range))
            };
            if waiter.until_ms <= now_ms {
                mailbox.refuse(waiter.ticket, Why::Busy(RETRY_MS));
            } else if self.older_ranges(waiter.wanted.id, now_ms).any(overlaps) {
                self.waiters.push(waiter);
            } else {
                let LeaseRanges { id, ranges, ms } = waiter.wanted;
                self.leases.push(Lease { id, ranges, until_ms: now_ms + ms.min(LEASE_MS_MAX) });
                mailbox.answer(waiter.ticket, Answer::Done(Done {}));
            }
        }
    }

    pub(in crate::group) const fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Forgets everything at the end of a term. Returns the requests that were waiting.
    pub(in crate::group) fn close(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(self).waiters.into_iter().map(|waiter| waiter.ticket)
    }

    /// Starts or renews a push deferral.
    pub(in crate::group) fn defer_pushes(&mut self, wanted: &DeferPushes, now_ms: u64) -> Answer {
        self.deferrals.retain(|held| held.until_ms > now_ms && !held.is_for(wanted.start, &wanted.primary));
        if self.deferrals.len() >= LEASES_MAX {
            return refused(Why::Busy(RETRY_MS));
        }
        let until_ms = now_ms + wanted.ms.min(LEASE_MS_MAX);
        self.deferrals.push(Deferral { start: wanted.start, primary: wanted.primary.to_vec(), until_ms });
        Answer::Done(Done {})
    }

    /// Whether pushes of the transaction with this start timestamp and primary key are deferred.
    pub(super) fn defers_pushes(&self, start: u64, primary: &[u8], now_ms: u64) -> bool {
        self.deferrals.iter().any(|held| held.is_for(start, primary) && held.until_ms > now_ms)
    }

    fn older_ranges(&self, age: u64, now_ms: u64) -> impl Iterator<Item = &KeyRange> {
        let older = self.leases.iter().filter(move |lease| lease.id < age && lease.until_ms > now_ms);
        older.flat_map(|lease| &lease.ranges)
    }
}

impl Group {
    /// The leased range that delays the `writes` of the transaction that started at `start` and owns `lease`
    /// (0: none).
    pub(in crate::group) fn leased_range(
        &self,
        writes: &[Mutation],
        start: u64,
        lease: u64,
        now_ms: u64,
    ) -> Option<&KeyRange> {
        let now = if self.timestamps.cluster_time() == u64::MAX {
            self.timestamps.max_issued_ts()
        } else {
            self.timestamps.cluster_time()
        };
        if unix_ms(now.saturating_sub(start)) > LEASE_MS_MAX {
            return None;
        }
        let is_written = |range: &&KeyRange| {
            let mut writes = writes.iter().filter(|write| write.writes());
            writes.any(|write| write.key >= range.start && is_before_end(&write.key, range))
        };
        self.leader.leases.older_ranges(if lease == 0 { start } else { lease }, now_ms).find(is_written)
    }
}

/// The answer to a write into a leased range.
pub(in crate::group) fn refusal(range: &KeyRange, is_prewrite: bool) -> Answer {
    let is_one_key = range.end.strip_suffix(&[0]) == Some(&range.start[..]);
    refused(if is_prewrite && is_one_key {
        Why::Conflict(Conflict { key: range.start.clone(), version: 0 })
    } else {
        Why::Busy(RETRY_MS)
    })
}
