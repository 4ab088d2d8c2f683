//! Measures the pauses of the connection thread, whatever their cause, as the lateness of a timer.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::server::state::Shared;

/// The timer's period while commands arrive. A pause can seem shorter by as much.
const BUSY_PERIOD: Duration = Duration::from_millis(5);
/// Without commands, the period doubles up to this.
const IDLE_PERIOD: Duration = Duration::from_millis(100);

/// Runs until it is aborted.
pub(in crate::server) async fn measure(shared: Rc<Shared>) {
    let mut period = IDLE_PERIOD;
    let mut commands = 0;
    loop {
        let due = Instant::now() + period;
        sleep_until(due).await;
        let state = &mut shared.server.borrow_mut().state;
        let totals = &mut state.diagnostics.counters.totals;
        totals.longest_pause_ms = totals.longest_pause_ms.max(due.elapsed().as_millis() as u64);
        period = if state.diagnostics.counters.commands == commands {
            IDLE_PERIOD.min(period * 2)
        } else {
            BUSY_PERIOD
        };
        commands = state.diagnostics.counters.commands;
    }
}
