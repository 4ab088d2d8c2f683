//! Measures the utilization of the event loop.
//!
//! The measure is the thread's CPU time. That includes network tasks on the same thread, and excludes waiting
//! for a core. With Raft workers, or without a clock for CPU time, it is the duration of the loop's
//! iterations.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(1);

/// Measures the event loop's utilization in windows of one second. It must stay on the event loop's thread.
pub(super) struct UtilizationMeter {
    /// The start of the window, and the thread's CPU time then, if that is the measure.
    since: Instant,
    cpu_time: Option<Duration>,
    iterations: Duration,
}

#[cfg(target_os = "linux")]
fn thread_cpu_time() -> Option<Duration> {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)).ok()
}

#[cfg(not(target_os = "linux"))]
const fn thread_cpu_time() -> Option<Duration> {
    None
}

impl UtilizationMeter {
    pub fn new(since: Instant, has_workers: bool) -> Self {
        let cpu_time = if has_workers { None } else { thread_cpu_time() };
        Self { since, cpu_time, iterations: Duration::ZERO }
    }

    /// Records an iteration. Returns the utilization in percent if that ends a window.
    pub fn record(&mut self, began: Instant, ended: Instant) -> Option<u32> {
        self.iterations += ended - began;
        let window = ended - self.since;
        if window < WINDOW {
            return None;
        }
        let cpu_time = self.cpu_time.and(thread_cpu_time());
        let busy =
            cpu_time.zip(self.cpu_time).map_or(self.iterations, |(now, then)| now.saturating_sub(then));
        *self = Self { since: ended, cpu_time, iterations: Duration::ZERO };
        Some((busy.as_micros() * 100 / window.as_micros()) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_returns_the_busy_share_of_each_window() {
        let start = Instant::now();
        let mut meter = UtilizationMeter::new(start, true);
        let at = |ms| start + Duration::from_millis(ms);
        let found =
            [(0, 300), (900, 1000), (1100, 2000)].map(|(began, ended)| meter.record(at(began), at(ended)));
        assert_eq!(found, [None, Some(40), Some(90)]);
    }
}
