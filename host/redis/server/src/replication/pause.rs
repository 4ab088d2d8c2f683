//! A replica's reconnect backoff.
//!
//! The delay is normally one second. It doubles after a wasted full sync, because each costs the master a
//! full dump. It also doubles after a command that could not be applied, unless the stream had been up for
//! longer than the maximum delay.

use std::time::Duration;

use super::LinkState;

/// The initial delay.
const FIRST: Duration = Duration::from_secs(1);
/// The maximum delay. A full sync counts as useful if the link was up this long after its start.
const LONGEST: Duration = Duration::from_secs(60);

/// The pause between two connections.
#[derive(Debug)]
pub struct Pause(Duration);

impl Pause {
    /// Before any connection.
    pub const NONE: Self = Self(Duration::ZERO);

    /// Returns the delay after a connection ended in `state`. `copied` is the time since its full sync began,
    /// if any.
    pub fn after(&mut self, state: LinkState, copied: Option<Duration>) -> Duration {
        let in_vain = copied.is_some_and(|since| state != LinkState::Up || since < LONGEST);
        if !in_vain {
            *self = Self::NONE;
        }
        self.grow()
    }

    /// Returns the delay after a command could not be applied. `up_for` is the stream's uptime.
    pub(crate) fn after_rejection(&mut self, up_for: Duration) -> Duration {
        if up_for > LONGEST {
            *self = Self::NONE;
        }
        self.grow()
    }

    /// Doubles the delay, within its bounds.
    pub(crate) fn grow(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(FIRST, LONGEST);
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_resets_when_a_command_is_rejected_after_a_long_stream() {
        let mut pause = Pause::NONE;
        let waits =
            [0, 3, 60, 61, 0].map(|up_for| pause.after_rejection(Duration::from_secs(up_for)).as_secs());
        assert_eq!(waits, [1, 2, 4, 1, 2]);
    }

    #[test]
    fn backoff_grows_while_full_syncs_keep_failing() {
        let seconds = Duration::from_secs;
        let mut pause = Pause::NONE;
        let mut grown = Vec::new();
        for _ in 0..8 {
            grown.push(pause.after(LinkState::Syncing, Some(seconds(500))).as_secs());
        }
        assert_eq!(grown, [1, 2, 4, 8, 16, 32, 60, 60]);
        // The stream ended at its first command.
        assert_eq!(pause.after(LinkState::Up, Some(seconds(3))), LONGEST);
        assert_eq!(pause.after(LinkState::Up, Some(seconds(100))), FIRST);
        assert_eq!(pause.after(LinkState::Syncing, Some(seconds(3))), seconds(2));
        // The master is unreachable, or a partial resync was enough.
        assert_eq!(pause.after(LinkState::Connecting, None), FIRST);
        assert_eq!(pause.after(LinkState::Up, None), FIRST);
    }
}
