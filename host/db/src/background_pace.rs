//! Rate limiting of background work. Gives the engine's [`Pacer`] the real time, and sleeps for as long as it
//! asks. The database's own clock is not used, because it may stand still.

use std::time::{Duration, Instant};

use nokv_core::pace::{Backlog, Pacer, Priority};

use crate::sync::{Mutex, now, thread};

#[derive(Debug)]
pub(crate) struct BackgroundPace {
    opened_at: Instant,
    pacer: Mutex<Pacer>,
}

impl Default for BackgroundPace {
    fn default() -> Self {
        Self { opened_at: now(), pacer: Mutex::default() }
    }
}

impl BackgroundPace {
    fn now_ns(&self) -> u64 {
        now().saturating_duration_since(self.opened_at).as_nanos() as u64
    }

    /// Samples the write rate, and returns the pace in bytes per second. `None` is no limit.
    pub(crate) fn sample(&self, backlog: &Backlog) -> Option<u64> {
        self.pacer.lock().pace(self.now_ns(), backlog)
    }

    /// Sleeps until the pace allows `bytes` more to be written. Returns whether it slept.
    pub(crate) fn wait(&self, priority: Priority, bytes: u64, measure: &dyn Fn() -> Backlog) -> bool {
        let mut backlog = measure();
        let turn = self.pacer.lock().report(priority, bytes, self.now_ns(), &backlog);
        let mut has_slept = false;
        loop {
            let Some(sleep_ns) = self.pacer.lock().poll(turn, self.now_ns(), &backlog) else {
                return has_slept;
            };
            thread::sleep(Duration::from_nanos(sleep_ns));
            has_slept = true;
            backlog = measure();
        }
    }
}
