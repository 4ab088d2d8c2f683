//! Notices when the connection thread is the bottleneck while cores are idle. Works only on Linux.

use std::time::Instant;

use nokv_db::internal::system::{CpuTimes, idle_seconds};

/// The ticks between two samples.
const TICKS: u32 = 30;

/// CPU times so far, in seconds.
#[derive(Clone, Copy)]
struct Sample {
    thread: f64,
    /// The idle time of all cores.
    idle: f64,
}

impl Sample {
    fn now() -> Option<Self> {
        let thread = CpuTimes::of_thread()?;
        Some(Self { thread: thread.user + thread.system, idle: idle_seconds()? })
    }

    fn is_saturated(self, before: Self, seconds: f64) -> bool {
        let cores = |now: f64, before: f64| (now - before) / seconds;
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
        let Some(now) = Sample::now() else { return false };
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
        let sample = |thread, idle| Sample { thread, idle };
        let after = [sample(3.1, 12.9), sample(2.1, 12.9), sample(3.1, 10.2)];
        assert_eq!(after.map(|now| now.is_saturated(sample(0.2, 10.0), 3.0)), [true, false, false]);
    }
}
