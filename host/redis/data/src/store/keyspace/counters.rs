//! The [counters](crate::store::counts) as a transaction sees and changes them.

use nokv_core::formats::redis::counters::Totals;

use super::Keyspace;
use crate::fail::Answer;

impl Keyspace {
    /// The totals of a database, including uncommitted changes; `None` while the background count runs.
    ///
    /// # Errors
    /// The background count failed, or the backend is shared.
    pub fn totals(&mut self, db: u8) -> Answer<Option<Totals>> {
        let space = self.space(db);
        let mut pending = self.txn.deltas().clone();
        let Some(mut totals) = self.counts.totals(space)? else { return Ok(None) };
        pending.complete(&self.effects.counts);
        pending.of(space).apply_to(&mut totals);
        Ok(Some(totals))
    }

    /// The number of expired hash fields that the transaction deletes.
    pub const fn expired_fields(&self) -> u64 {
        self.txn.changes().deltas.expired_fields
    }

    /// Starts a background count if the totals have turned out to be inexact. Every fork that has committed
    /// must have been absorbed, and reads must be allowed to wait.
    ///
    /// # Errors
    /// The count could not be started. The next start of the server counts.
    pub fn recount_if_inexact(&mut self) -> Answer<()> {
        if self.counts.needs_recount() { self.counts.recount(self.txn.backend()) } else { Ok(()) }
    }

    /// The transaction's change of the expiry totals of a space. Keys and bytes are recorded in its effects.
    pub(super) fn expiry_totals(&mut self, space: u8) -> &mut Totals {
        &mut self.txn.deltas().of(space).by
    }

    /// Accounts for a key whose first field expiry changes from `old` to `new`.
    pub(super) fn count_volatile_hash(&mut self, space: u8, old: Option<u64>, new: Option<u64>) {
        if old.is_some() != new.is_some() {
            self.expiry_totals(space).volatile_hashes += if new.is_some() { 1 } else { -1 };
        }
    }

    pub(super) fn count_flush(&mut self, space: u8) {
        let pending = &self.effects.counts;
        let at = usize::from(space);
        let stored = if pending.zeroed[at] { Some(0) } else { self.counts.of(space).ok().flatten() };
        // Each removed key is a change. If their number is unknown, the transaction counts as at least one.
        let at_least = u64::from(stored.is_none());
        let removed = stored.and_then(|keys| u64::try_from(keys + pending[at]).ok()).unwrap_or(0);
        self.effects.stream.changes = at_least.max(self.effects.stream.changes + removed);
        self.effects.counts.zero(space);
        *self.expiry_totals(space) = Totals::ZERO;
    }
}
