//! Flushes the memtable when writes pause. Region sizes count only tables, so without a flush, the end of an
//! import would be missing from `status` and would split no region until further writes fill the memtable.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(1);
/// Writes have paused if a window has fewer bytes than this. The control region writes a little all the time.
const PAUSE_BYTES_MAX: u64 = 8 << 10;
/// The minimum bytes of writes for which a pause causes a flush. Fewer are not worth a table.
const FLUSH_BYTES_MIN: u64 = 64 << 10;
/// The minimum time between two such flushes. It bounds the number of small tables that bursts of writes
/// cause.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_secs(10);

pub(super) struct IdleFlush {
    /// The bytes applied in the current window, and in earlier windows since the last flush for a pause.
    recent_bytes: u64,
    earlier_bytes: u64,
    window_end: Instant,
    not_before: Instant,
}

impl IdleFlush {
    pub fn new(now: Instant) -> Self {
        Self { recent_bytes: 0, earlier_bytes: 0, window_end: now + WINDOW, not_before: now }
    }

    /// Counts `bytes` of applied writes, and returns whether the memtable should be flushed now.
    pub fn is_due(&mut self, now: Instant, bytes: u64) -> bool {
        self.recent_bytes += bytes;
        if now < self.window_end {
            return false;
        }
        self.window_end = now + WINDOW;
        let recent = std::mem::take(&mut self.recent_bytes);
        self.earlier_bytes += recent;
        let is_due =
            recent < PAUSE_BYTES_MAX && self.earlier_bytes >= FLUSH_BYTES_MIN && now >= self.not_before;
        if is_due {
            self.earlier_bytes = 0;
            self.not_before = now + FLUSH_INTERVAL_MIN;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_follows_a_burst_but_neither_a_steady_load_nor_a_trickle() {
        let flushes = |bytes_at: fn(u32) -> u64| {
            let start = Instant::now();
            let mut flush = IdleFlush::new(start);
            (1..=30)
                .filter(|second| flush.is_due(start + *second * WINDOW, bytes_at(*second)))
                .collect::<Vec<_>>()
        };
        assert_eq!(flushes(|second| if second <= 3 { 1 << 20 } else { 200 }), [4]);
        assert_eq!(flushes(|second| u64::from(second % 2) << 20), [2, 12, 22]);
        assert!(flushes(|_| 16 << 10).is_empty() && flushes(|_| 200).is_empty());
    }
}
