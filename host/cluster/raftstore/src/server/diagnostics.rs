//! A store's latency histograms, event counters and most requested keys.
//!
//! The totals since the start become Prometheus metrics. The statistics of the last five to ten seconds go into
//! each status response, so that any process can compare all nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nokv_db::internal::LatencyHistogram;
use nokv_db::internal::conditions::Condition;
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, BusyKey, EventCount, Refusal, Timing};

/// The recent statistics cover between one and two periods of this length.
const PERIOD: Duration = Duration::from_secs(5);
/// The number of keys in a report.
const BUSY_KEYS_MAX: usize = 10;

/// A histogram with four buckets for each power of two.
type Buckets = nokv_db::core::histogram::Histogram<2>;
/// The longest duration with its own bucket, 69 seconds. Longer ones are counted in that bucket.
const NS_MAX: u64 = 1 << 36;
const BUCKETS: usize = Buckets::bucket_of(NS_MAX) + 1;

/// What is timed: a kind of request, or a stage of a write. [`TIMED`] has the names.
#[derive(Debug, Clone, Copy)]
pub(super) enum Timed {
    Read,
    Write,
    Transaction,
    Redis,
    Timestamp,
    Sync,
    Commit,
    Apply,
}
const TIMED: [&str; 8] = ["read", "write", "transaction", "redis", "timestamp", "sync", "commit", "apply"];

impl Timed {
    /// Returns `None` for administrative commands and long polls.
    pub fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Get(_) | Command::Scan(_) | Command::Changes(_) => Some(Self::Read),
            Command::Write(_) => Some(Self::Write),
            Command::Prewrite(_) | Command::Commit(_) | Command::Rollback(_) | Command::CheckTxn(_) => {
                Some(Self::Transaction)
            }
            Command::Run(_) => Some(Self::Redis),
            Command::Time(_) => Some(Self::Timestamp),
            _ => None,
        }
    }
}

/// What is counted. [`EVENTS`] has the names.
#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Election,
    Conflict,
    Locked,
    Busy,
    Redirect,
    Timeout,
}
const EVENTS: [&str; 6] = ["election", "conflict", "locked", "busy", "redirect", "timeout"];

impl Event {
    fn of(answer: &Answer) -> Option<Self> {
        let Answer::Refusal(Refusal { why: Some(why) }) = answer else { return None };
        match why {
            Why::Conflict(_) => Some(Self::Conflict),
            Why::Locked(_) => Some(Self::Locked),
            Why::Busy(_) => Some(Self::Busy),
            Why::NotLeader(_) | Why::RegionChanged(_) | Why::UnknownRegion(_) => Some(Self::Redirect),
            Why::Deadline(_) | Why::UnknownOutcome(_) => Some(Self::Timeout),
            _ => None,
        }
    }
}

/// The counts since the start of the store, as of the instant `at`.
#[derive(Debug, Clone)]
struct Totals {
    at: Instant,
    /// For each [`Timed`], the count of each bucket and the sum in nanoseconds.
    timed: [([u64; BUCKETS], u64); TIMED.len()],
    events: [u64; EVENTS.len()],
}

impl Totals {
    fn record(&mut self, what: Timed, time: Duration) {
        let ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let (counts, sum_ns) = &mut self.timed[what as usize];
        counts[Buckets::bucket_of(ns.min(NS_MAX))] += 1;
        *sum_ns = sum_ns.wrapping_add(ns);
    }
}

/// A request that has its answer, and is yet to be recorded.
pub(super) struct Answered {
    kind: Timed,
    came: Instant,
    event: Option<Event>,
}

impl Answered {
    pub fn new(kind: Timed, came: Instant, answer: &Answer) -> Self {
        Self { kind, came, event: Event::of(answer) }
    }
}

#[derive(Debug)]
struct State {
    totals: Totals,
    /// The previous and the current period: the totals at its start, and its most requested keys.
    periods: [(Totals, Vec<BusyKey>); 2],
    certificates: Vec<v1::CertificateExpiry>,
    shares_ca: bool,
    is_insecure: bool,
    conditions: Vec<v1::Condition>,
}

/// A store's latency histograms and event counters. Clones share them.
#[derive(Debug, Clone)]
pub struct Diagnostics(Arc<Mutex<State>>);

/// Adds up the counts of equal keys, and returns the largest.
fn busiest(keys: impl IntoIterator<Item = BusyKey>) -> Vec<BusyKey> {
    let mut sums: BTreeMap<Bytes, (u64, u64)> = BTreeMap::new();
    for BusyKey { key, region, count } in keys {
        let sum = sums.entry(key).or_default();
        *sum = (region, sum.1 + count);
    }
    let mut keys: Vec<_> =
        sums.into_iter().map(|(key, (region, count))| BusyKey { key, region, count }).collect();
    keys.sort_by_key(|key| std::cmp::Reverse(key.count));
    keys.truncate(BUSY_KEYS_MAX);
    keys
}

impl Diagnostics {
    pub(super) fn new(now: Instant) -> Self {
        let totals = Totals { at: now, timed: [([0; BUCKETS], 0); TIMED.len()], events: [0; EVENTS.len()] };
        let periods = std::array::from_fn(|_| (totals.clone(), Vec::new()));
        Self(Arc::new(Mutex::new(State {
            totals,
            periods,
            certificates: Vec::new(),
            shares_ca: false,
            is_insecure: false,
            conditions: Vec::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, what: Timed, time: Duration) {
        self.state().totals.record(what, time);
    }

    pub(super) fn count(&self, event: Event, count: u64) {
        self.state().totals.events[event as usize] += count;
    }

    /// Records requests that were answered at `now`, under one lock. A redirect is counted but not timed: it
    /// would make a node that serves nothing look fast.
    pub(super) fn answered(&self, now: Instant, requests: impl IntoIterator<Item = Answered>) {
        let totals = &mut self.state().totals;
        for Answered { kind, came, event } in requests {
            if let Some(event) = event {
                totals.events[event as usize] += 1;
            }
            if !matches!(event, Some(Event::Redirect)) {
                totals.record(kind, now.saturating_duration_since(came));
            }
        }
    }

    /// Adds the key counts since the last call, and starts a new period if one is due.
    pub(super) fn update(&self, now: Instant, keys: Vec<BusyKey>) {
        let State { totals, periods: [previous, current], .. } = &mut *self.state();
        current.1 = busiest(std::mem::take(&mut current.1).into_iter().chain(keys));
        if now >= current.0.at + PERIOD {
            totals.at = now;
            *previous = std::mem::replace(current, (totals.clone(), Vec::new()));
        }
    }

    /// Returns the statistics since the start of the previous period.
    pub(super) fn recent(&self, now: Instant, with_keys: bool) -> v1::Diagnostics {
        let State {
            totals,
            periods: [(start, previous_keys), (_, keys)],
            certificates,
            shares_ca,
            is_insecure,
            conditions,
        } = &*self.state();

        let timings =
            TIMED.iter().zip(totals.timed.iter().zip(&start.timed)).filter_map(|(name, (now, then))| {
                let counts: Vec<u64> = now.0.iter().zip(&then.0).map(|(now, then)| now - then).collect();
                let count = counts.iter().sum::<u64>();
                let buckets = Buckets::from_counts(counts);
                let percentile = |percent: u64| buckets.value_at_rank((count * percent).div_ceil(100));
                Some(Timing {
                    name: (*name).to_owned(),
                    count,
                    p50_ns: percentile(50)?,
                    p99_ns: percentile(99)?,
                })
            });

        let events = EVENTS.iter().zip(totals.events.iter().zip(&start.events));
        let events =
            events.map(|(name, (now, then))| EventCount { name: (*name).to_owned(), count: now - then });

        v1::Diagnostics {
            window_ms: now.saturating_duration_since(start.at).as_millis() as u64,
            timings: timings.collect(),
            events: events.filter(|event| event.count > 0).collect(),
            busy_keys: if with_keys {
                busiest(previous_keys.iter().chain(keys).cloned())
            } else {
                Vec::new()
            },
            certificates: certificates.clone(),
            shares_ca: *shares_ca,
            is_insecure: *is_insecure,
            conditions: conditions.clone(),
        }
    }

    /// Sets the certificates that status responses list: the role of each, and the seconds until it expires.
    pub fn set_certificates(&self, certificates: &[(&str, i64)]) {
        let expiry = |&(role, seconds_left): &(&str, i64)| v1::CertificateExpiry {
            role: role.to_owned(),
            seconds_left,
        };
        self.state().certificates = certificates.iter().map(expiry).collect();
    }

    /// Sets whether certificates of the Redis port have full access to this store.
    pub fn set_shares_ca(&self, is_shared: bool) {
        self.state().shares_ca = is_shared;
    }

    /// Sets whether the operator has said that this store may admit anyone.
    pub fn set_insecure(&self, is_insecure: bool) {
        self.state().is_insecure = is_insecure;
    }

    /// Sets the conditions of the store's process.
    pub fn set_conditions(&self, conditions: Vec<Condition>) {
        let encode = |Condition { name, severity, cause, action, .. }| v1::Condition {
            name,
            severity: severity.name().to_owned(),
            cause,
            action,
        };
        self.state().conditions = conditions.into_iter().map(encode).collect();
    }

    /// Returns the histograms since the start: those of the requests, and those of the stages of a write.
    pub fn histograms(&self) -> [Vec<LatencyHistogram>; 2] {
        let timed = self.state().totals.timed;
        let all = TIMED.iter().zip(timed).map(|(name, (counts, sum_ns))| LatencyHistogram {
            name: (*name).to_owned(),
            cumulative: Buckets::from_counts(counts.to_vec()).cumulative().collect(),
            sum_ns,
        });
        let mut requests: Vec<_> = all.collect();
        let stages = requests.split_off(Timed::Sync as usize);
        [requests, stages]
    }

    /// Returns the name and count of each kind of event since the start.
    pub fn events(&self) -> Vec<(&'static str, u64)> {
        EVENTS.into_iter().zip(self.state().totals.events).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::refusal::refused;

    #[test]
    fn old_samples_leave_the_recent_window_but_stay_in_the_totals() {
        let start = Instant::now();
        let diagnostics = Diagnostics::new(start);
        let key = |count| BusyKey { key: "hot".into(), region: 2, count };
        (1..=100).for_each(|ms| diagnostics.record(Timed::Sync, Duration::from_millis(ms)));
        let answered = [(Timed::Write, Why::Deadline(true)), (Timed::Read, Why::UnknownRegion(2))]
            .map(|(kind, why)| Answered::new(kind, start, &refused(why)));
        diagnostics.answered(start + Duration::from_secs(100), answered);
        diagnostics.update(start + PERIOD, vec![key(5)]);
        diagnostics.update(start + PERIOD, vec![key(2)]);

        let recent = diagnostics.recent(start + PERIOD, true);
        let [write, sync] = &recent.timings[..] else { panic!("{recent:?}") };
        assert_eq!((&write.name[..], write.count, &sync.name[..], sync.count), ("write", 1, "sync", 100));
        assert!((50_000_000..=62_500_000).contains(&sync.p50_ns), "{sync:?}");
        assert!((99_000_000..=123_750_000).contains(&sync.p99_ns), "{sync:?}");
        assert_eq!(
            recent.events.iter().map(|event| &event.name[..]).collect::<Vec<_>>(),
            ["redirect", "timeout"]
        );
        assert_eq!((recent.window_ms, recent.busy_keys), (5000, vec![key(7)]));
        assert_eq!(diagnostics.recent(start + PERIOD, false).busy_keys, []);

        diagnostics.update(start + 2 * PERIOD, Vec::new());
        let expected =
            v1::Diagnostics { window_ms: 5000, busy_keys: vec![key(2)], ..v1::Diagnostics::default() };
        assert_eq!(diagnostics.recent(start + 2 * PERIOD, true), expected);
        let [_, stages] = diagnostics.histograms();
        assert_eq!((&stages[0].name[..], stages[0].sum_ns), ("sync", 5_050_000_000));
        assert!(diagnostics.events().contains(&("timeout", 1)));
    }
}
