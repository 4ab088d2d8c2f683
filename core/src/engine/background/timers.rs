//! When the periodic checks are due.
//!
//! Every timer fires at the multiples of its interval since the open. Checks with different intervals thus
//! share their wake-ups, and an idle database wakes once for each idle check.

use core::time::Duration;

use crate::clock::Clock;
use crate::sync::{Arc, Mutex};

/// How often the engine looks for work that no event announces, such as expired data.
pub(super) const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of freeing a deleted file.
const DELETION_PAUSE: Duration = Duration::from_millis(20);
/// The minimum time between two warmings of the hot keys, which a flush or compaction moves to uncached
/// blocks.
const WARMING_PAUSE: Duration = Duration::from_millis(100);
/// The shortest interval of a timer. Shorter intervals, and checks that outlast theirs, would keep a loop
/// over all due work from ending. So a check is also followed by a pause of [`REST_FACTOR`] times its
/// duration, up to [`REST_MAX`].
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const REST_FACTOR: u64 = 4;
const REST_MAX: Duration = Duration::from_millis(500);

/// The host's settings for background work.
#[derive(Clone)]
pub struct Cadence {
    /// The clock that measures the intervals. Threads sleep by the real time, even if the database's own
    /// clock stands still.
    pub clock: Arc<dyn Clock>,
    /// How often GC looks for victims, besides when the value log has grown. `None` turns automatic GC off.
    pub gc_interval: Option<Duration>,
    /// The time between two passes of the WAL watchdog, if that is enabled.
    pub watchdog_interval: Option<Duration>,
    /// Whether large files are freed in steps. That needs a host that asks for work on time.
    pub deletes_gradually: bool,
}

impl Cadence {
    /// The defaults.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            gc_interval: Some(Duration::from_secs(30)),
            watchdog_interval: Some(Duration::from_secs(15)),
            deletes_gradually: false,
        }
    }
}

/// A periodic check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    /// Free the next part of a deleted file.
    Deletion,
    /// Run a pass of the WAL watchdog.
    Watchdog,
    /// Ask GC to look for victims.
    Gc,
    /// Age the hot-key counters, and warm the hottest keys.
    Heat,
    /// Look at the disk, the WAL and the memtable.
    Idle,
}

/// The conditions besides the time that make a check due.
#[derive(Clone, Copy)]
pub(super) struct Triggers {
    pub has_deleted_files: bool,
    pub view_id: u64,
}

#[derive(Clone, Copy)]
struct Timer {
    interval_ns: u64,
    due_ns: u64,
}

impl Timer {
    fn start(interval: Duration, now_ns: u64) -> Self {
        let interval_ns = nanos(interval.max(INTERVAL_MIN));
        Self { interval_ns, due_ns: now_ns.saturating_add(interval_ns) }
    }

    /// Moves on to the first multiple of the interval after `now_ns`.
    fn advance(&mut self, now_ns: u64) {
        if let Some(late_ns) = now_ns.checked_sub(self.due_ns) {
            self.due_ns = now_ns.saturating_add(self.interval_ns - late_ns % self.interval_ns);
        }
    }
}

struct State {
    idle: Timer,
    gc: Option<Timer>,
    watchdog: Option<Timer>,
    /// Whether the watchdog's last pass has left many obsolete segments, so that the next one is due at once.
    is_watchdog_behind: bool,
    heat: Option<Timer>,
    /// The view whose hot keys were warmed, and the end of the pause after that.
    warmed_view_id: u64,
    warms_from_ns: u64,
    deletes_from_ns: u64,
}

impl State {
    /// The check that is due first, and its time.
    fn next(&self, triggers: Triggers) -> (Check, u64) {
        let due_ns = |timer: Option<Timer>| timer.map_or(u64::MAX, |timer| timer.due_ns);
        let at_if = |is_wanted: bool, at_ns: u64| if is_wanted { at_ns } else { u64::MAX };
        let is_cold = self.heat.is_some() && triggers.view_id != self.warmed_view_id;
        let others = [
            (Check::Deletion, at_if(triggers.has_deleted_files, self.deletes_from_ns)),
            (Check::Watchdog, due_ns(self.watchdog).min(at_if(self.is_watchdog_behind, 0))),
            (Check::Gc, due_ns(self.gc)),
            (Check::Heat, due_ns(self.heat).min(at_if(is_cold, self.warms_from_ns))),
        ];
        let earlier =
            |first: (Check, u64), other: (Check, u64)| if other.1 < first.1 { other } else { first };
        others.into_iter().fold((Check::Idle, self.idle.due_ns), earlier)
    }

    fn note_claimed(&mut self, check: Check, triggers: Triggers, now_ns: u64) {
        match check {
            Check::Deletion => self.deletes_from_ns = now_ns.saturating_add(nanos(DELETION_PAUSE)),
            Check::Watchdog => self.is_watchdog_behind = false,
            Check::Heat => {
                self.warmed_view_id = triggers.view_id;
                self.warms_from_ns = now_ns.saturating_add(nanos(WARMING_PAUSE));
            }
            Check::Gc | Check::Idle => {}
        }
        self.advance(check, now_ns);
    }

    fn advance(&mut self, check: Check, now_ns: u64) {
        let timer = match check {
            Check::Deletion => None,
            Check::Watchdog => self.watchdog.as_mut(),
            Check::Gc => self.gc.as_mut(),
            Check::Heat => self.heat.as_mut(),
            Check::Idle => Some(&mut self.idle),
        };
        if let Some(timer) = timer {
            timer.advance(now_ns);
        }
    }
}

/// The timers of one database. The lock is a leaf.
pub(in crate::engine) struct Timers {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

impl Timers {
    pub(in crate::engine) fn start(cadence: &Cadence, heat_interval: Option<Duration>, view_id: u64) -> Self {
        let now_ns = cadence.clock.monotonic_ns();
        let start = |interval| Timer::start(interval, now_ns);
        let state = State {
            idle: start(IDLE_CHECK_INTERVAL),
            gc: cadence.gc_interval.map(start),
            watchdog: cadence.watchdog_interval.map(start),
            is_watchdog_behind: false,
            heat: heat_interval.map(start),
            warmed_view_id: view_id,
            warms_from_ns: now_ns.saturating_add(nanos(WARMING_PAUSE)),
            deletes_from_ns: now_ns,
        };
        Self { clock: cadence.clock.clone(), state: Mutex::new(state) }
    }

    /// Claims the most overdue check. It is handed out once, and its timer advances whether it succeeds or
    /// not.
    pub(super) fn claim(&self, triggers: Triggers) -> Option<Check> {
        let now_ns = self.clock.monotonic_ns();
        let mut state = self.state.lock();
        let (check, due_ns) = state.next(triggers);
        // A timer that has reached the end of the clock's range never fires again.
        if now_ns < due_ns || due_ns == u64::MAX {
            return None;
        }
        state.note_claimed(check, triggers, now_ns);
        Some(check)
    }

    /// Runs a claimed check, and delays its next run in proportion to the time that it took.
    pub(super) fn time<T>(&self, check: Check, run: impl FnOnce() -> T) -> T {
        let started_ns = self.clock.monotonic_ns();
        let result = run();
        let now_ns = self.clock.monotonic_ns();
        let rest_ns = now_ns.saturating_sub(started_ns).saturating_mul(REST_FACTOR).min(nanos(REST_MAX));
        self.state.lock().advance(check, now_ns.saturating_add(rest_ns));
        result
    }

    pub(super) fn time_until_next(&self, triggers: Triggers) -> Duration {
        let (_, due_ns) = self.state.lock().next(triggers);
        Duration::from_nanos(due_ns.saturating_sub(self.clock.monotonic_ns()))
    }

    pub(super) fn repeat_watchdog(&self) {
        self.state.lock().is_watchdog_behind = true;
    }

    /// Skips the next idle check, so that a host that runs its own never gets two in a row. Those would be
    /// mistaken for a pause in the writes.
    pub(super) fn postpone_idle_check(&self) {
        let now_ns = self.clock.monotonic_ns();
        self.state.lock().idle.due_ns = now_ns.saturating_add(2 * nanos(IDLE_CHECK_INTERVAL));
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::clock::ManualClock;

    const CALM: Triggers = Triggers { has_deleted_files: false, view_id: 1 };

    fn due(timers: &Timers, triggers: Triggers) -> Vec<Check> {
        core::iter::from_fn(|| timers.claim(triggers)).collect()
    }

    #[test]
    fn late_checks_keep_sharing_one_wake_up_a_second() {
        let clock = Arc::new(ManualClock::new(0));
        let timers = Timers::start(&Cadence::new(clock.clone()), Some(Duration::from_secs(1)), 1);
        let mut checks = Vec::new();
        for _ in 0..60 {
            clock.advance_ms(timers.time_until_next(CALM).as_millis() as u64 + 7);
            checks.extend(due(&timers, CALM));
        }
        let count = |check| checks.iter().filter(|other| **other == check).count();
        assert_eq!(clock.monotonic_ns(), 60_007_000_000);
        assert_eq!([Check::Idle, Check::Heat, Check::Watchdog, Check::Gc].map(count), [60, 60, 4, 2]);
    }

    #[test]
    fn a_long_sleep_makes_each_check_due_once() {
        let clock = Arc::new(ManualClock::new(0));
        let cadence = Cadence { watchdog_interval: Some(Duration::MAX), ..Cadence::new(clock.clone()) };
        let timers = Timers::start(&cadence, None, 1);
        clock.advance_ms(86_400_000);
        assert_eq!(due(&timers, CALM), [Check::Idle, Check::Gc]);
    }

    #[test]
    fn checks_that_outlast_their_intervals_are_not_due_again_at_once() {
        let clock = Arc::new(ManualClock::new(0));
        let tiny = Some(Duration::from_nanos(1));
        let cadence = Cadence { gc_interval: tiny, watchdog_interval: tiny, ..Cadence::new(clock.clone()) };
        let timers = Timers::start(&cadence, None, 1);
        clock.advance_ms(1);
        let checks = core::iter::from_fn(|| timers.claim(CALM)).take(10);
        assert_eq!(checks.inspect(|check| timers.time(*check, || clock.advance_ms(3))).count(), 2);
    }

    #[test]
    fn deletions_and_new_views_are_due_after_their_pauses() {
        let clock = Arc::new(ManualClock::new(0));
        let timers = Timers::start(&Cadence::new(clock.clone()), Some(Duration::from_secs(1)), 1);
        let busy = Triggers { has_deleted_files: true, view_id: 2 };
        assert_eq!(due(&timers, busy), [Check::Deletion]);
        assert_eq!(timers.time_until_next(busy), DELETION_PAUSE);
        clock.advance_ms(100);
        assert_eq!(due(&timers, busy), [Check::Deletion, Check::Heat]);
    }
}
