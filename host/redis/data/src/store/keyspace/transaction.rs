//! The start and the commit of a transaction, and of each command in it.

use nokv_core::formats::redis;

use super::Keyspace;
use crate::store::backend::{CommitError, Table};
use crate::store::effects::CountChanges;

impl Keyspace {
    /// Starts a transaction at `now`, or at the backend's time if it has a clock. Discards uncommitted
    /// changes.
    pub fn begin(&mut self, now: u64) {
        self.effects.clear();
        self.spaces_now = self.spaces;
        self.starts(false);
        self.met.clear();
        self.due.not_committed();
        self.builds.abandoned();
        // The next transaction retries a failed sweep.
        if self.has_leftovers() && self.origin.is_none() && self.txn.is_blocking() {
            let _ = self.sweep();
        }
        self.ranks.begin();
        self.txn.begin();
        self.txn.set_now(self.txn.backend().snapshot_ms().unwrap_or(now));
        // Clear an earlier allocation failure. Nothing was written under the invalid number.
        let _ = self.numbers.check();
    }

    /// Sets the replication position that non-empty commits store along with their writes. `None` stores
    /// none.
    pub fn follow(&mut self, place: Option<Vec<u8>>) {
        self.followed = place;
    }

    /// Starts a command within the transaction.
    pub fn starts(&mut self, writes: bool) {
        self.command.takes_expired = writes;
        self.budget.start_command();
        self.command.replaced = None;
        self.command.spares_uses = false;
    }

    /// Starts a command like [`Keyspace::starts`], and also sets the time against which expiries are checked.
    #[inline]
    pub fn starts_at(&mut self, now: u64, writes: bool) {
        self.txn.set_now(now);
        self.starts(writes);
    }

    /// Commits the transaction. The caller then publishes the effects.
    ///
    /// # Errors
    /// [`CommitError`]: nothing was written, and the effects are discarded.
    pub fn commit(&mut self) -> std::result::Result<u64, CommitError> {
        self.commit_by(Self::commit_rebuilt)
    }

    /// Commits like [`Keyspace::commit`], but fails if the changes exceed one batch. It is for callers that
    /// can split them instead.
    ///
    /// # Errors
    /// As [`Keyspace::commit`].
    pub fn commit_as_is(&mut self) -> std::result::Result<u64, CommitError> {
        self.commit_by(|keys| keys.txn.commit())
    }

    fn commit_by(
        &mut self,
        commit: fn(&mut Self) -> std::result::Result<u64, CommitError>,
    ) -> std::result::Result<u64, CommitError> {
        if let Some(place) = self.followed.as_ref()
            && !self.txn.changes().is_empty()
        {
            self.txn.set(Table::System, redis::SYSTEM_MASTER, place.clone());
        }
        // The master's commands run at time 0.
        if self.own.is_some()
            && self.txn.now() != 0
            && self.effects.stream.changes > 0
            && !self.is_shared
            && !self.txn.changes().is_empty()
        {
            self.txn.set(Table::System, redis::SYSTEM_LOCAL_WRITES, Vec::new());
        }

        let checked = self.numbers.check().and_then(|()| self.colocate_changed()).map_err(CommitError::Store);
        if !self.is_shared {
            self.txn.deltas().complete(&self.effects.counts);
        }

        // ORDER: before the commit, or a flush right behind it could drop an entry with a short expiry.
        if let Some(unix_ms) = self.due.before_commit()
            && self.origin.is_none()
        {
            self.txn.backend().keep_expired_from(unix_ms);
        }

        let ranked = self.ranks.prepare(&mut self.txn);
        match checked.and_then(|()| commit(self)) {
            Ok(seq) => {
                self.ranks.committed(&ranked, self.txn.changes(), seq);
                self.spaces = self.spaces_now;
                self.counts.add(self.txn.deltas());
                if let Some(origin) = &mut self.origin {
                    origin.committed.push(self.txn.deltas().clone());
                }
                self.effects.counts = CountChanges::default();
                self.txn.deltas().clear();
                self.builds.committed();

                // A fork knows only its own expiries, so only the main keyspace may tell the engine which
                // expired entries to retain.
                if let Some(unix_ms) = self.due.committed()
                    && self.origin.is_none()
                {
                    self.txn.backend().keep_expired_from(unix_ms);
                }
                Ok(seq)
            }
            Err(error) => {
                self.builds.abandoned();
                self.ranks.not_committed(&ranked);
                self.effects.clear();
                self.txn.deltas().clear();
                self.spaces_now = self.spaces;
                self.due.not_committed();
                Err(error)
            }
        }
    }
}
