//! The services that the leader of the control region runs. They are unused in every other replica.
//!
//! An update of the cluster map is computed from the applied map, so at most one may be unapplied.

use super::Ticket;
use super::control::Control;
use super::redis::message_bus::MessageBus;

#[derive(Default)]
pub(super) struct ControlDuties {
    /// The timestamp oracle and the scheduler; `None` until the store has started them for this term.
    pub control: Option<Control>,
    pub message_bus: MessageBus,
    /// Log index of the last entry that updates the cluster map.
    pub map_index: u64,
}

impl ControlDuties {
    /// The number of requests that wait for timestamps.
    pub fn waiting(&self) -> usize {
        self.control.as_ref().map_or(0, |control| control.oracle.waiting())
    }

    /// Stops the oracle and the scheduler. Returns the requests that waited for timestamps.
    pub fn step_down(&mut self) -> Vec<Ticket> {
        self.map_index = 0;
        self.control.take().map(Control::step_down).unwrap_or_default()
    }
}
