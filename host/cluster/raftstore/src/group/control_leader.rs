//! The part of a replica that is active only while it leads the control region: store heartbeats, operators
//! and timestamps.

use nokv_db::Result;
use nokv_proto::v1;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;

use super::control::Control;
use super::duties::ClockWait;
use super::{Group, Now, StoreContext, Ticket};
use crate::data::Data;
use crate::refusal::refused;

impl Group {
    /// See [`Control::doubts_fence`].
    pub(crate) fn doubts_fence(&self) -> bool {
        self.duties.control.as_ref().is_some_and(Control::doubts_fence)
    }

    /// Handles a store heartbeat if this replica leads the control region. `is_own` is true for the local
    /// store's heartbeat.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt. The store must then stop.
    pub fn on_store_heartbeat(
        &mut self,
        from: &v1::StoreInfo,
        heartbeat: &v1::Beat,
        ctx: &StoreContext<'_>,
        is_own: bool,
    ) -> Result<()> {
        self.check_leadership();
        if !self.serves() {
            return Ok(());
        }
        let Some(control) = &mut self.duties.control else { return Ok(()) };

        let mut ops = Vec::new();
        // The cluster map update is computed by comparing this store heartbeat with the applied map, so skip
        // it while an earlier update is not yet applied. The next heartbeat triggers it again.
        if self.applied.index() >= self.duties.map_index {
            control.update_map(from, heartbeat, ctx, &mut ops)?;
            if !ops.is_empty() {
                self.duties.map_index = self.raft.last_index() + 1;
            }
        }

        control.on_store_heartbeat(from, heartbeat, ctx, is_own, &mut ops)?;
        if !ops.is_empty() {
            self.proposals.append(&ops);
        }
        Ok(())
    }

    /// Whether this replica leads the control region and its scheduler has reports that cover the whole key
    /// space.
    pub fn knows_all_regions(&self) -> bool {
        self.duties.control.as_ref().is_some_and(Control::knows_all_regions)
    }

    /// Returns the raised default split size, if this replica runs the scheduler and the scheduler has chosen
    /// one.
    pub(crate) fn raised_split_bytes(&self) -> Option<u64> {
        self.duties.control.as_ref().and_then(Control::raised_split_bytes)
    }

    /// Shortens the GC lifetime for a few seconds, if this replica runs the scheduler.
    pub(crate) fn shorten_history_for_erasure(&mut self, now: Now) {
        if let Some(control) = &mut self.duties.control {
            control.note_erasure(now.mono_ms);
        }
    }

    /// Takes the scheduler's pending operators, each with the id of the store to send it to.
    pub fn take_operators(&mut self) -> Vec<(u64, v1::Order)> {
        self.duties.control.as_mut().map(Control::take_operators).unwrap_or_default()
    }

    /// Returns the current Raft term if this replica is a leader that is ready to serve commands.
    pub(crate) fn serving_term(&mut self) -> Option<u64> {
        self.check_leadership();
        self.serves().then_some(self.role.term())
    }

    /// Begins or continues a new leader's wait for wall clocks. Returns its length so far, in milliseconds.
    pub(crate) fn wait_for_clocks(&mut self, now: Now) -> u64 {
        let since_ms = self.duties.clock_wait.map_or(now.mono_ms, |wait| wait.since_ms);
        let waited_ms = now.mono_ms.saturating_sub(since_ms);
        self.duties.clock_wait = Some(ClockWait { since_ms, waited_ms });
        waited_ms
    }

    /// How many milliseconds this leader has waited for wall clocks; `None` if it does not wait.
    #[cfg(feature = "server")]
    pub(crate) fn clock_wait_ms(&self) -> Option<u64> {
        self.duties.clock_wait.map(|wait| wait.waited_ms)
    }

    /// Starts the timestamp oracle and the scheduler on a new leader of the control region. `start.unix_ms`
    /// is the cluster time.
    pub(crate) fn take_control(&mut self, data: &dyn Data, start: Now) -> Result<()> {
        self.duties.control = Some(Control::new(data, start)?);
        self.duties.clock_wait = None;
        Ok(())
    }

    /// Returns what wall clocks should read now, in Unix milliseconds: cluster time plus its recorded offset
    /// from wall time. `None` unless this replica runs the timestamp oracle.
    pub(crate) fn expected_wall_ms(&self, now: Now) -> Option<u64> {
        self.duties.control.as_ref().map(|control| control.oracle.expected_wall_ms(now))
    }

    /// Takes timestamps without ReadIndex, if that needs no wait. They are unique, but stale if this leader
    /// is deposed.
    pub(crate) fn unconfirmed_timestamps(&mut self, count: u32, now: Now) -> Option<v1::TimeRange> {
        let control = self.duties.control.as_mut()?;
        let range = control.request_timestamps(now, super::INTERNAL_TICKET, (count, 0));
        control.oracle.cancel(super::INTERNAL_TICKET);
        range.ok()?
    }

    pub(super) fn issue_timestamps(&mut self, ticket: Ticket, request: (u32, u64), now: Now) {
        let Some(control) = &mut self.duties.control else {
            let answer = refused(self.not_leader());
            return self.mailbox.answer(ticket, answer);
        };
        let answer = match control.request_timestamps(now, ticket, request) {
            Ok(None) => return,
            Ok(Some(range)) => Answer::TimeRange(range),
            Err(limit) => refused(Why::TimeAhead(limit)),
        };
        self.mailbox.answer(ticket, answer);
    }
}
