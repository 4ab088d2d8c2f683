//! Orders expiries against the commits of workers, by the rule of decision 53.
//!
//! A unit on the connection thread reads and commits at one time, so it needs no check. A unit on a worker
//! commits only before the first expiry that it relies on. Otherwise it runs again with the commit lock, and
//! [withholds](super::scheduler::Turn::withhold_expiries) all later expiries until it has published.

use crate::commands::Flags;
use crate::planted::{self, Bug};
use crate::server::attempt::Attempt;
use crate::server::state::Server;
use crate::store::keyspace::Keyspace;

impl Server {
    /// The time before which a worker's transaction must commit.
    pub(super) fn deadline_of(&self, fork: &Keyspace, scans: bool) -> u64 {
        if planted::is(Bug::CommitsIgnoreExpiries) {
            return u64::MAX;
        }
        // A count sees no single key, so it relies on all that have not expired.
        let counted = if scans { self.keys.next_due().max(fork.now() + 1) } else { u64::MAX };
        fork.txn_ref().sightings().deadline().map_or(counted, |deadline| deadline.min(counted))
    }

    /// The time from which the holder of the commit lock withholds expiries.
    #[inline]
    pub(in crate::server) fn withheld_from(&self) -> Option<u64> {
        self.state.scheduler.as_ref()?.withheld_from()
    }

    /// Returns whether the server's open transaction has seen an expiry that is withheld.
    #[inline]
    pub(in crate::server) fn has_seen_withheld_expiry(&self) -> bool {
        self.withheld_from().is_some_and(|time| self.keys.txn_ref().sightings().has_expired_from(time))
    }
}

/// Returns whether the reply of an attempt shows an expiry at or after `time`. `flags` are those of its unit.
pub(super) fn shows_expiry_from(time: u64, keys: &Keyspace, attempt: &Attempt, flags: Flags) -> bool {
    // The rest of a long list of keys is read while it is sent.
    let lists_later = attempt.session.rest.is_some() && flags.has(Flags::SCANS_KEYS);
    keys.txn_ref().sightings().has_expired_from(time) || (lists_later && keys.now() >= time)
}
