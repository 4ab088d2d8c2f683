//! Tells a replica that it is behind. Only the master knows its own offset, but a replica that has caught up
//! waits between commands, and one that is behind is always applying or receiving one.

use std::time::{Duration, Instant};

pub(super) const WINDOW: Duration = Duration::from_secs(5);
/// A slow link also pauses between two commands, by chance.
const IDLE_SHARE_MIN: f32 = 0.1;

#[derive(Debug, Default)]
pub struct Saturation {
    window_start: Option<Instant>,
    idle: Duration,
    /// The verdict of the last whole window.
    is_saturated: bool,
}

impl Saturation {
    /// Records a wait for the master with nothing left to apply.
    pub(super) fn note_idle(&mut self, waited: Duration) {
        self.idle += waited;
    }

    /// Call it periodically while the link is up.
    pub(super) fn advance(&mut self, now: Instant) {
        let elapsed = now - *self.window_start.get_or_insert(now);
        if elapsed >= WINDOW {
            self.is_saturated = std::mem::take(&mut self.idle) < elapsed.mul_f32(IDLE_SHARE_MIN);
            self.window_start = Some(now);
        }
    }

    pub(super) const fn is_saturated(&self) -> bool {
        self.is_saturated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_without_pauses_is_saturated_until_one_has_them() {
        let (mut saturation, start) = (Saturation::default(), Instant::now());
        let verdicts = [(0, 0), (4, 0), (5, 400), (9, 600), (10, 0)].map(|(seconds, idle_ms)| {
            saturation.note_idle(Duration::from_millis(idle_ms));
            saturation.advance(start + Duration::from_secs(seconds));
            saturation.is_saturated()
        });
        assert_eq!(verdicts, [false, false, true, true, false]);
    }
}
