//! Lets a slow unit commit beside keys that keep expiring, by the rule of decision 53.
//!
//! A unit must commit before the first expiry among the keys that it has seen alive. A unit that is slower than
//! those keys never could, so its next attempt [runs ahead](Transaction::run_ahead): it judges expiry by a time
//! at which it expects to be ready, and commits at exactly that time.

use super::router::Transaction;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// What an attempt that runs ahead is given beyond one and a half times the duration of the last one.
const SLACK_MS: u64 = 5;

/// Returns whether an attempt, which has conflicted, wrote and has outlasted a key that it saw alive.
pub(super) fn has_outlasted_a_key(transaction: &dyn Transaction, fork: &Keyspace) -> bool {
    let txn = fork.txn_ref();
    let is_over = |deadline| transaction.unix_ms().is_some_and(|now| now + 1 >= deadline);
    !txn.changes().is_empty() && txn.sightings().deadline().is_some_and(is_over)
}

/// How far ahead the next attempt of a unit runs.
#[derive(Default)]
pub(super) struct Lead {
    ms: u64,
    has_missed: bool,
}

impl Lead {
    pub(super) fn apply(&self, transaction: &dyn Transaction) {
        if self.ms != 0 {
            transaction.run_ahead(self.ms);
        }
    }

    /// Takes note of an attempt that took `took_ms`, and has `has_written` or not. Turns its result into a
    /// conflict if it ran ahead for nothing.
    pub(super) fn settle(
        &mut self,
        transaction: &dyn Transaction,
        fork: &Keyspace,
        has_written: bool,
        committed: &mut Result<u64, CommitError>,
        took_ms: u64,
    ) {
        match committed {
            Ok(_) if self.ms != 0 && !has_written => {
                *committed = Err(CommitError::Conflict);
                *self = Self::default();
            }
            Err(CommitError::Conflict) if has_outlasted_a_key(transaction, fork) => {
                // A named key expires once, so the unit usually just has to run again. A scan meets the next one.
                if self.has_missed || !transaction.scanned().is_empty() {
                    self.ms = took_ms + took_ms / 2 + SLACK_MS;
                }
                self.has_missed = true;
            }
            _ => {}
        }
    }
}
