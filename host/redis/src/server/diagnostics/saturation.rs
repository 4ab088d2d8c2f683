//! Notices when the connection thread is the bottleneck while cores are idle. Works only on Linux.

use std::time::Instant;

/// The ticks between two samples.
const TICKS: u32 = 30;
/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU times so far.
#[derive(Clone, Copy)]
struct Sample {
    thread: u64,
    /// The idle time of all cores.
    idle: u64,
}

impl Sample {
    fn parse(thread: &str, machine: &str) -> Option<Self> {
        // The thread's name may contain anything.
        let times = thread.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let thread = times.map(|time| time.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(Self { thread, idle: machine.split_whitespace().nth(4)?.parse().ok()? })
    }

    fn is_saturated(self, before: Self, seconds: f64) -> bool {
        let cores = |now: u64, before| now.saturating_sub(before) as f64 / TICKS_PER_SECOND / seconds;
        cores(self.thread, before.thread) >= 0.9 && cores(self.idle, before.idle) >= 0.5
    }
}

#[derive(Default)]
pub(in crate::server) struct Saturation {
    ticks: u32,
    last: Option<(Sample, Instant)>,
}

impl Saturation {
    /// Call it on each tick of the connection thread. Returns true once it has logged its advice.
    pub(in crate::server) fn report(&mut self) -> bool {
        self.ticks = (self.ticks + 1) % TICKS;
        if self.ticks != 1 {
            return false;
        }
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let Some(now) = Sample::parse(&read("/proc/thread-self/stat"), &read("/proc/stat")) else {
            return false;
        };
        let last = self.last.replace((now, Instant::now()));
        if !last.is_some_and(|(before, at)| now.is_saturated(before, at.elapsed().as_secs_f64())) {
            return false;
        }
        // The idle cores may be outside the process's quota.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        if cores > 1 {
            tracing::warn!(
                cores,
                "the thread that serves clients is saturated while cores are idle: consider the setting io-threads"
            );
        }
        cores > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_thread_beside_an_idle_core_counts_as_saturated() {
        let sample = |user: u64, system: u64, idle: u64| {
            let thread = format!("7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 {user} {system} 0 0 20 0");
            Sample::parse(&thread, &format!("cpu  500 0 300 {idle} 9 0 1 0 0 0\ncpu0 1")).expect("a sample")
        };
        let after = [sample(110, 200, 1290), sample(110, 100, 1290), sample(110, 200, 1020)];
        assert_eq!(after.map(|now| now.is_saturated(sample(10, 10, 1000), 3.0)), [true, false, false]);
        assert!(Sample::parse("", "").is_none());
    }
}
