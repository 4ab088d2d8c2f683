//! A store's estimate of cluster time, and its view of other stores' wall clocks. A new leader of the control
//! region starts the TSO from these.
//!
//! Every Raft batch carries the sender's wall clock and its *estimate* of cluster time: the last reading it
//! received, plus the monotonic time since. Each leader of the control region starts its own clock,
//! identified by its term.
//!
//! 1. An estimate is a lower bound on that clock, because messages take time and the maximum drift is
//!    subtracted. A leader change can therefore lose a few milliseconds but never gains any, so no TTL
//!    expires early.
//! 2. A reading from a later term replaces any estimate, even a higher one.
//! 3. Wall clocks advance cluster time only by the duration of a full cluster outage, and only before the TSO
//!    resumes. `wall_clocks.rs` decides which of them count.
//!
//! | the new leader has | cluster time continues from |
//! |---|---|
//! | an estimate of the clock that wrote the last TSO window, or of a later clock | that estimate |
//! | no estimate, and neither have its voters: a full outage | the last TSO window, plus the wall time since |
//! | an estimate of an earlier clock, which may be a little ahead | the same, but it stays below the estimate |
//! | no TSO window, or one of a release without a clock offset | the wall time of the control region's voters |

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{ClockReading, Peer, StoreState, TimeWindow};

use super::wall_clocks::{SKEW_MS, WITNESS_MS, WallClocks};
use crate::data::Data;
use crate::group::{Now, Reply, control};
use crate::planted::{self, Bug};
use crate::store::Store;

/// The assumed maximum drift between two stores' monotonic clocks: less than 1 ms per this many milliseconds.
const DRIFT: u64 = 1000;
/// A clock reading from the TSO leader that is below this store's estimate of cluster time is ignored as a
/// delayed message, unless the estimate is more than this many milliseconds old.
const ESTIMATE_MS: u64 = 1000;
/// Other followers' estimates of cluster time are used only after the TSO leader has been silent for this
/// many milliseconds, which is shorter than an election timeout.
const SILENCE_MS: u64 = 250;
/// A store's wall clock reading stays valid for this many milliseconds. Store heartbeats are more frequent.
const WALL_MS: u64 = 3000;
/// How many milliseconds a command's timestamp may exceed the store's estimate of cluster time. A bogus
/// future timestamp would make writes wait until that time.
const LEAD_MS: u64 = 500;

/// A store's estimate of cluster time.
#[derive(Debug, Default)]
pub(in crate::store) struct Clock {
    /// The TSO clock reading that the estimate of cluster time is based on, and the monotonic time when it
    /// arrived. `is_source` is set if this store started the clock.
    base: Option<(ClockReading, u64)>,
    /// The monotonic time, in milliseconds, at which the last clock reading arrived directly from the TSO
    /// leader.
    source_heard_ms: u64,
    /// An upper bound on the timestamps that the TSO has issued. It never decreases.
    limit: u64,
}

impl Clock {
    pub const fn limit(&self) -> u64 {
        self.limit
    }

    pub fn raise_limit(&mut self, limit: u64) {
        self.limit = self.limit.max(limit);
    }

    /// Returns the highest timestamp that a command may carry now, by both the estimate and the TSO's limit.
    pub fn command_limit(&self, mono_ms: u64) -> u64 {
        self.timestamp_bound(mono_ms).min(self.limit)
    }

    pub fn reading(&self, mono_ms: u64) -> Option<ClockReading> {
        let (base, since_ms) = self.base?;
        let passed_ms = mono_ms.saturating_sub(since_ms);
        let drift_ms = if base.is_source { 0 } else { passed_ms / DRIFT };
        Some(ClockReading { time_ms: base.time_ms + passed_ms - drift_ms, ..base })
    }

    /// Returns the highest timestamp that a command may carry now: slightly ahead of the estimated cluster
    /// time. There is no bound without an estimate.
    pub fn timestamp_bound(&self, mono_ms: u64) -> u64 {
        let estimate = self.reading(mono_ms);
        estimate.map_or(u64::MAX, |estimate| (estimate.time_ms + LEAD_MS) << control::COUNTER_BITS)
    }

    pub fn on_reading(&mut self, mono_ms: u64, heard: ClockReading) {
        // Subtract 1 ms from the received time. Sender and receiver both round to milliseconds, and could
        // otherwise push each other's estimates of cluster time ahead.
        let time_ms = heard.time_ms.saturating_sub(1);
        let counts = match self.reading(mono_ms).zip(self.base) {
            None => true,
            Some((own, _)) if own.term != heard.term => own.term < heard.term,
            Some((own, _)) if own.is_source => false,
            Some((own, (_, since_ms))) if heard.is_source => {
                self.source_heard_ms = mono_ms;
                time_ms >= own.time_ms || mono_ms > since_ms + ESTIMATE_MS
            }
            Some((own, _)) => time_ms > own.time_ms && mono_ms > self.source_heard_ms + SILENCE_MS,
        };
        if counts {
            self.base = Some((ClockReading { term: heard.term, time_ms, is_source: false }, mono_ms));
        }
    }

    /// Returns the cluster time at which a new leader starts the TSO's clock; `None` if it has to wait for
    /// wall clocks for longer than `waited_ms`.
    fn start_time(
        &self,
        mono_ms: u64,
        waited_ms: u64,
        last: &TimeWindow,
        wall_clocks: &WallClocks,
    ) -> Option<u64> {
        if planted::is(Bug::NewLeadersFollowWallClocks) {
            return Some(wall_clocks.nearest_to(0));
        }
        if last.term == 0 {
            let is_settled = !wall_clocks.is_disputed() || waited_ms >= WITNESS_MS;
            return is_settled.then(|| wall_clocks.nearest_to(last.time_ms).max(last.time_ms));
        }

        let after_outage = || Some(last.time_ms + wall_clocks.outage_ms(last.wall_ms, waited_ms)?);
        match self.reading(mono_ms) {
            None => after_outage(),
            Some(estimate) if estimate.term >= last.term => Some(estimate.time_ms.max(last.time_ms)),
            // The estimate comes from a store that was cut off. Most voters may have kept running, so wall
            // clocks alone must not move the time.
            Some(estimate) => match estimate.time_ms.saturating_sub(SKEW_MS) {
                bound_ms if bound_ms <= last.time_ms => Some(last.time_ms),
                bound_ms => Some(after_outage()?.min(bound_ms)),
            },
        }
    }

    const fn start(&mut self, mono_ms: u64, term: u64, time_ms: u64) {
        self.base = Some((ClockReading { term, time_ms, is_source: true }, mono_ms));
    }
}

/// The clocks that decide the length of an outage: those of the stores in service, heard or missing. A removed
/// or drained store has no say, unless it is still one of the control region's `peers`.
fn witnesses(heard: &WallClocks, peers: &[Peer], data: &dyn Data) -> Result<WallClocks> {
    let states = control::map::states(data)?;
    let is_in_service = |id: &u64| states.get(id).is_none_or(|state| *state == StoreState::Good);
    let mut by_store = heard.by_store.clone();
    by_store.retain(|id, _| is_in_service(id) || peers.iter().any(|peer| peer.store == *id));
    let ids = control::map::stores(data)?.into_iter().map(|store| store.id);
    let missing = ids.filter(|id| is_in_service(id) && !by_store.contains_key(id)).count();
    Ok(WallClocks { by_store, missing })
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns this store's estimate of cluster time in milliseconds; `None` if it has received no reading
    /// since it started.
    pub fn cluster_time_ms(&self, now: Now) -> Option<u64> {
        self.clock.reading(now.mono_ms).map(|reading| reading.time_ms)
    }

    fn wall_clocks(&self, now: Now) -> WallClocks {
        let age = |heard: &Now| now.mono_ms.saturating_sub(heard.mono_ms);
        let others = self.directory.heard().iter().filter(|(_, heard)| age(heard) < WALL_MS);
        let others = others.map(|(store, heard)| (*store, heard.unix_ms.saturating_add(age(heard))));
        let by_store: BTreeMap<u64, u64> = others.chain([(self.options.id, now.unix_ms)]).collect();
        let missing = self.groups.get(&control::REGION).map_or(0, |group| {
            let voters =
                group.region().peers.iter().filter(|peer| group.raft().members().voters.contains(&peer.id));
            voters.filter(|peer| !by_store.contains_key(&peer.store)).count()
        });
        // Among the stores that have not reported a wall clock, count only the control region's voters. Other
        // stores may be down for a long time, and must not block updates of the offset between cluster time
        // and wall time.
        WallClocks { by_store, missing }
    }

    /// Starts the TSO's clock if this store has just become leader of the control region. Called before each
    /// step of that region. On the leader, returns `now` with its wall time corrected to agree with the
    /// majority of the stores.
    pub(in crate::store) fn keep_time(&mut self, now: Now) -> Result<Now> {
        let Some(term) = self.groups.get_mut(&control::REGION).and_then(|group| group.serving_term()) else {
            return Ok(now);
        };
        let wall_clocks = self.wall_clocks(now);
        let Some(group) = self.groups.get_mut(&control::REGION) else { return Ok(now) };
        if group.expected_wall_ms(now).is_none() {
            let last = control::tso::last_window(&self.db)?;
            // A forward jump in cluster time is irreversible, so a majority of all stores' wall clocks must
            // confirm it. When a new cluster first starts its TSO, only the control region's voters can be
            // counted.
            let all = match last.term {
                0 => wall_clocks.clone(),
                _ => witnesses(&wall_clocks, &group.region().peers, &self.db)?,
            };
            let waited_ms = group.wait_for_clocks(now);
            if let Some(time_ms) = self.clock.start_time(now.mono_ms, waited_ms, &last, &all) {
                self.clock.start(now.mono_ms, term, time_ms);
                group.take_control(&self.db, Now { unix_ms: time_ms, ..now })?;
            }
        }
        Ok(Now { unix_ms: wall_clocks.nearest_to(group.expected_wall_ms(now).unwrap_or(now.unix_ms)), ..now })
    }

    /// Whether this store leads the control region, and has waited for wall clocks for longer than stores
    /// that start together need.
    #[cfg(feature = "server")]
    pub(in crate::store) fn lacks_wall_clocks(&self) -> bool {
        self.groups.get(&control::REGION).and_then(|group| group.clock_wait_ms()) > Some(WITNESS_MS)
    }

    /// Fills in each store's clock skew in a cluster overview reply.
    pub(in crate::store) fn report_skews(&self, now: Now, reply: &mut Reply) {
        let Reply::Answer(Answer::OverviewAnswer(overview)) = reply else { return };
        let expected = self.groups.get(&control::REGION).and_then(|group| group.expected_wall_ms(now));
        let wall_clocks = self.wall_clocks(now);
        let majority = wall_clocks.nearest_to(expected.unwrap_or(now.unix_ms));
        for store in &mut overview.stores {
            let wall = store.store.as_ref().and_then(|info| wall_clocks.by_store.get(&info.id));
            let wrong = wall.filter(|wall| wall.abs_diff(majority) >= SKEW_MS);
            store.clock_skew_ms = wrong.map_or(0, |wall| wall.wrapping_sub(majority).cast_signed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::wall_clocks::tests::{YEAR, wall_clocks};
    use super::*;

    fn reading(term: u64, time_ms: u64, is_source: bool) -> ClockReading {
        ClockReading { term, time_ms, is_source }
    }

    #[test]
    fn estimates_that_pass_between_followers_do_not_run_ahead() {
        let (mut a, mut b) = (Clock::default(), Clock::default());
        a.on_reading(0, reading(3, YEAR, true));
        // The monotonic clock of `b` is fast by the allowed drift.
        for ms in (0..100_000).step_by(7) {
            b.on_reading(ms + ms / DRIFT, a.reading(ms).expect("an estimate"));
            a.on_reading(ms, b.reading(ms + ms / DRIFT).expect("an estimate"));
            assert!(a.reading(ms).expect("an estimate").time_ms <= YEAR + ms);
        }
    }

    #[test]
    fn a_late_reading_is_ignored_and_a_later_term_is_not() {
        let mut clock = Clock::default();
        clock.on_reading(0, reading(3, 10_001, true));
        clock.on_reading(100, reading(3, 9_000, true));
        clock.on_reading(100, reading(2, 99_000, true));
        assert_eq!(clock.reading(100), Some(reading(3, 10_100, false)));
        clock.on_reading(100, reading(4, 9_001, false));
        assert_eq!(clock.reading(100), Some(reading(4, 9_000, false)));
    }

    #[test]
    fn a_new_leader_picks_its_start_time_by_the_documented_rules() {
        let last = TimeWindow { term: 3, time_ms: 5_000, wall_ms: YEAR, ..TimeWindow::default() };
        let start = |estimate: Option<ClockReading>, wall_clocks: WallClocks| {
            let mut clock = Clock::default();
            estimate.into_iter().for_each(|estimate| clock.on_reading(0, estimate));
            clock.start_time(0, 0, &last, &wall_clocks)
        };
        let later = || wall_clocks(&[YEAR + 60_000; 3], 0);
        assert_eq!(start(Some(reading(3, 5_401, true)), later()), Some(5_400));
        assert_eq!(start(None, later()), Some(65_000));
        assert_eq!(start(None, wall_clocks(&[1; 3], 0)), Some(5_000));
        assert_eq!(start(None, wall_clocks(&[YEAR + 60_000, 2 * YEAR], 1)), None);

        // The estimate of an earlier clock only bounds the outage.
        for (estimate_ms, start_ms) in [(5_900, 5_000), (9_001, 8_000), (99_000, 65_000)] {
            assert_eq!(start(Some(reading(2, estimate_ms, true)), later()), Some(start_ms));
        }
    }
}
