//! What a gateway remembers about one client between its units.
//!
//! 1. Requests that arrived together share one retry deadline. It restarts after each successful request.
//! 2. After contention, a number of units run in transactions of their own. Then they may share one again.

use std::collections::BTreeMap;

/// A client's retry deadline, and whether its units may share a transaction.
#[derive(Debug, Default)]
pub struct Routing {
    deadline_ms: Option<u64>,
    /// How many of the next units must each run in their own transaction.
    isolated_units: usize,
    /// The other gateways' answers, by query, for the command in flight (such as
    /// `CLIENT LIST`).
    pub peer_answers: BTreeMap<Vec<Vec<u8>>, Vec<String>>,
}

impl Routing {
    /// Returns the running deadline. Without one, `new_ms` becomes the deadline.
    #[inline]
    pub(crate) fn deadline_or_start(&mut self, new_ms: u64) -> u64 {
        *self.deadline_ms.get_or_insert(new_ms)
    }

    /// Gives the next request a full timeout.
    #[inline]
    pub(crate) const fn clear_deadline(&mut self) {
        self.deadline_ms = None;
    }

    /// Returns whether the next unit may share a transaction with others.
    #[inline]
    pub(crate) const fn may_share(&self) -> bool {
        self.isolated_units == 0
    }

    /// Makes each of the next `units` run in its own transaction.
    #[inline]
    pub(crate) const fn isolate(&mut self, units: usize) {
        self.isolated_units = units;
    }

    /// Records that `units` have their replies.
    #[inline]
    pub(crate) const fn note_finished(&mut self, units: usize) {
        self.isolated_units = self.isolated_units.saturating_sub(units);
    }
}
