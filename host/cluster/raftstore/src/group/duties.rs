//! The services that the leader of the control region runs. They are unused in every other replica.
//!
//! An update of the cluster map is computed from the applied map, so at most one may be unapplied.

use super::Ticket;
use super::control::Control;
use super::redis::message_bus::MessageBus;

/// A new leader's wait for the wall clocks that tell it the length of an outage.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockWait {
    /// The monotonic time at which it began.
    pub since_ms: u64,
    /// Its length when the store last looked at the clocks.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a server reports it"))]
    pub waited_ms: u64,
}

#[derive(Default)]
pub(super) struct ControlDuties {
    /// The timestamp oracle and the scheduler; `None` until the store has started them for this term.
    pub control: Option<Control>,
    /// Set while the store has tried to start them, and could not.
    pub clock_wait: Option<ClockWait>,
    pub message_bus: MessageBus,
    /// Log index of the last entry that updates the cluster map.
    pub map_index: u64,
}

impl ControlDuties {
    /// The number of requests that wait for timestamps.
    pub fn waiting(&self) -> usize {
        self.control.as_ref().map_or(0, |control| control.oracle.waiting())
    }

    /// Whether the leader has work that needs no input. A wait for clocks goes on at the next tick.
    pub fn has_work(&self) -> bool {
        self.control.as_ref().map_or(self.clock_wait.is_none(), Control::has_waiters)
    }

    /// Stops the oracle and the scheduler. Returns the requests that waited for timestamps.
    pub fn step_down(&mut self) -> Vec<Ticket> {
        self.map_index = 0;
        self.clock_wait = None;
        self.control.take().map(Control::step_down).unwrap_or_default()
    }
}
