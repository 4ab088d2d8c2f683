//! How long a replica waits before it connects to its master again.
//!
//! A second, as a rule. A first copy that did not help costs the master a dump of all its data, and the next one may help as
//! little: the pause after it grows. So does the pause after a command that could not be applied, unless the stream had been up
//! for longer than the longest pause.

use std::time::Duration;

use super::LinkState;

/// The pause as a rule.
const FIRST: Duration = Duration::from_secs(1);
/// The longest pause. A copy that was followed for longer did help.
const LONGEST: Duration = Duration::from_secs(60);

/// The pause between two connections.
#[derive(Debug)]
pub struct Pause(Duration);

impl Pause {
    /// Before any connection.
    pub const NONE: Self = Self(Duration::ZERO);

    /// The one after a connection that ended in this state, so long after it began to receive a first copy.
    pub fn after(&mut self, state: LinkState, copied: Option<Duration>) -> Duration {
        let in_vain = copied.is_some_and(|since| state != LinkState::Up || since < LONGEST);
        if !in_vain {
            *self = Self::NONE;
        }
        self.grow()
    }

    /// The one after a command that could not be applied, in a stream that had been up for so long.
    pub(crate) fn after_rejection(&mut self, up_for: Duration) -> Duration {
        if up_for > LONGEST {
            *self = Self::NONE;
        }
        self.grow()
    }

    /// Twice the last pause.
    pub fn grow(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(FIRST, LONGEST);
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_starts_again_when_a_command_is_rejected_after_a_long_stream() {
        let mut pause = Pause::NONE;
        let waits =
            [0, 3, 60, 61, 0].map(|up_for| pause.after_rejection(Duration::from_secs(up_for)).as_secs());
        assert_eq!(waits, [1, 2, 4, 1, 2]);
    }

    #[test]
    fn it_grows_while_copies_do_not_help() {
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
        // The master is away, or sends what was missed alone.
        assert_eq!(pause.after(LinkState::Connecting, None), FIRST);
        assert_eq!(pause.after(LinkState::Up, None), FIRST);
    }
}
