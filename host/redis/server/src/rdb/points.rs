//! The save points: when a server writes a dump by itself.
//!
//! As in Redis, a point is reached when its seconds have passed since the last dump, and its number of changes
//! has been made. A dump of a database on disk can take long, so the next one also waits [`REST_FACTOR`] times as
//! long as the last one took.

use std::time::Duration;

/// Redis's default, as (seconds, changes).
pub(super) const OF_REDIS: [(i64, i64); 3] = [(3600, 1), (300, 100), (60, 10_000)];
/// Leaves automatic dumps a tenth of the time.
const REST_FACTOR: u32 = 9;
/// Redis's pause after a failed dump.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A smaller dump is over before clients notice it.
const UNPACED_BYTES: u64 = 64 << 20;
/// A larger one pauses this many times as long as it works. At full speed, clients would queue for the disk.
const PAUSE_FACTOR: u32 = 4;
/// Bounds the time that a cancelled dump takes to end.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// How long an automatic dump pauses, when it has `written` so many bytes, and `worked` since its last pause.
pub(super) fn pause_after(written: u64, worked: Duration) -> Duration {
    if written < UNPACED_BYTES { Duration::ZERO } else { PAUSE_MAX.min(worked * PAUSE_FACTOR) }
}

/// What has happened since the last dump.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Since {
    pub changes: u64,
    /// The time since the last successful dump, or since the start.
    pub success: Duration,
    /// The time since the end of the last attempt.
    pub attempt: Duration,
}

/// Returns whether a dump is due, after an attempt that `took` so long.
pub(super) fn is_due(points: &[(i64, i64)], since: Since, took: Duration, has_failed: bool) -> bool {
    let rest = (took * REST_FACTOR).max(if has_failed { RETRY_DELAY } else { Duration::ZERO });
    let is_reached = |(seconds, changes): &(i64, i64)| {
        since.success.as_secs() >= seconds.unsigned_abs() && since.changes >= changes.unsigned_abs()
    };
    since.attempt >= rest && points.iter().any(is_reached)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(seconds: u64, changes: u64) -> Since {
        let time = Duration::from_secs(seconds);
        Since { changes, success: time, attempt: time }
    }

    #[test]
    fn only_a_large_dump_pauses_and_never_for_long() {
        let ms = Duration::from_millis;
        assert_eq!(pause_after(1 << 20, ms(2)), ms(0));
        assert_eq!(pause_after(1 << 30, ms(2)), ms(8));
        assert_eq!(pause_after(1 << 30, ms(2000)), ms(50));
    }

    #[test]
    fn a_point_needs_both_its_time_and_its_changes() {
        for (seconds, changes, expected) in
            [(59, 99_999, false), (60, 10_000, true), (299, 9999, false), (300, 100, true), (9999, 0, false)]
        {
            assert_eq!(is_due(&OF_REDIS, after(seconds, changes), Duration::ZERO, false), expected);
        }
        assert!(!is_due(&[], after(9999, 9999), Duration::ZERO, false));
    }

    #[test]
    fn dumps_take_a_tenth_of_the_time_and_a_failed_one_is_repeated_after_five_seconds() {
        let first_due = |took, has_failed| {
            (0..).find(|seconds| is_due(&[(1, 1)], after(*seconds, 1), Duration::from_secs(took), has_failed))
        };
        assert_eq!([first_due(0, false), first_due(0, true)], [Some(1), Some(5)]);
        assert_eq!([first_due(20, false), first_due(20, true)], [Some(180); 2]);
    }
}
