//! Forks: a fork is a separate [`Keyspace`] that runs one attempt of a command, `MULTI` or script on any
//! thread.
//!
//! The server's keyspace keeps the caches and totals. A fork borrows the parts for its declared keys, and
//! [`Keyspace::absorb`] merges its updates back. Dropping a fork loses only cached state, and leaves any
//! elements written before the commit for the next startup to remove.

use std::sync::Arc;

use nokv_core::formats::redis::SPACES;

use super::Keyspace;
use super::expiry::{Due, OWN_MAX, Own};
use crate::fail::Answer;
use crate::store::backend::{Backend, Table, Unchanged};
use crate::store::counts::Deltas;
use crate::store::txn::Txn;
use crate::unit::SpaceKey;

/// The state needed to merge a fork back into its parent keyspace.
#[derive(Default)]
pub(super) struct Origin {
    /// The key spaces of the databases when the fork was made.
    spaces: [u8; SPACES],
    /// The key count and data size deltas of the fork's commits.
    pub(super) committed: Vec<Deltas>,
    /// Whether the fork owns the expiry scan and the orphans to sweep; see [`Keyspace::fork_for_cleanup`].
    is_for_cleanup: bool,
}

impl Keyspace {
    /// Creates a fork and begins its transaction on `snapshot`, for a request that declares `keys`.
    pub fn fork(&mut self, snapshot: Arc<dyn Backend>, keys: Vec<SpaceKey>, now: u64) -> Self {
        let mut fork = Self::new(Txn::new(snapshot), self.spaces);
        fork.packs = self.packs;
        // Start with no expiry due, so that the fork collects only those that it sets.
        fork.due = Due::from(u64::MAX);
        fork.numbers = self.numbers.lend();
        fork.counts = self.counts.copy();
        fork.uses = self.uses.excerpt(&keys);
        fork.in_place = self.in_place.clone();
        fork.ranks = self.ranks.lend(&keys);
        fork.surveys = Some(Arc::clone(self.surveys.get_or_insert_default()));
        fork.own = self.own.as_ref().map(|_| Own::new());
        fork.origin = Some(Box::new(Origin { spaces: self.spaces, ..Origin::default() }));
        fork.begin(now);
        fork
    }

    /// Creates a fork like [`Keyspace::fork`], for [`Keyspace::expire_due`] and [`Keyspace::sweep`]. At most
    /// one such fork may exist at a time.
    pub fn fork_for_cleanup(&mut self, snapshot: Arc<dyn Backend>, now: u64) -> Self {
        let mut fork = self.fork(snapshot, Vec::new(), now);
        fork.due = self.due.lend();
        fork.builds.take_leftovers(&mut self.builds);
        fork.origin.get_or_insert_default().is_for_cleanup = true;
        fork
    }

    /// Ends a fork and merges its state back into this keyspace, whether or not it committed.
    pub fn absorb(&mut self, fork: &mut Self) {
        let Some(origin) = fork.origin.take() else { return };
        // Collections that are still under construction have no header, so their elements must be swept.
        fork.builds.abandoned();
        self.builds.take_leftovers(&mut fork.builds);
        self.numbers.take_back(&mut fork.numbers);
        self.ranks.take_back(&mut fork.ranks);
        self.uses.merge(&fork.uses, fork.txn.now());

        // Undo what the fork's expiry scan has passed since its last commit.
        fork.due.not_committed();
        if origin.is_for_cleanup {
            self.due.take_back(&fork.due);
            self.take_back_victims(fork);
        } else if !origin.committed.is_empty() {
            self.due.add_all(&fork.due);
        }
        if let Some(unix_ms) = self.due.committed()
            && !self.is_shared
        {
            self.txn.backend().keep_expired_from(unix_ms);
        }

        if origin.committed.is_empty() {
            return;
        }
        for deltas in &origin.committed {
            self.counts.add(deltas);
        }
        if fork.spaces != origin.spaces {
            self.set_spaces(fork.spaces);
        }
        // A script also writes keys that it has not declared.
        for (space, key) in fork.written_keys() {
            self.in_place.copy_from(&fork.in_place, space, key);
        }
        // A replica tracks the expiries that its own clients set.
        if let (Some(own), Some(new)) = (&mut self.own, fork.own.take()) {
            own.extend(new.into_iter().take(OWN_MAX.saturating_sub(own.len())));
        }
    }

    /// Adopts the mapping of databases that another transaction has committed.
    pub const fn set_spaces(&mut self, spaces: [u8; SPACES]) {
        self.spaces = spaces;
        self.spaces_now = spaces;
    }

    /// Chooses whether reads may wait for the disk or the network. If not, they fail with
    /// [`nokv_core::Error::WouldBlock`]. Returns false if the backend cannot tell; it then always blocks.
    #[inline]
    pub fn set_blocking(&mut self, may_block: bool) -> bool {
        self.txn.set_blocking(may_block)
    }

    /// Returns whether reads may wait.
    pub const fn is_blocking(&self) -> bool {
        self.txn.is_blocking()
    }

    /// Returns whether other servers write to the backend too.
    pub const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Deletes some or all orphaned elements.
    ///
    /// # Errors
    /// The backend's error. The rest is removed later.
    pub fn sweep(&mut self) -> Answer<()> {
        Ok(self.builds.sweep(self.txn.backend().as_ref())?)
    }

    /// The keys that the transaction writes.
    pub fn written_keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        self.txn.changes().tables().flat_map(|(table, writes)| {
            let space = if let Table::Keys(space) = table { Some(space) } else { None };
            space.into_iter().flat_map(move |space| writes.iter().map(move |(key, _)| (space, &key[..])))
        })
    }

    /// The keys that the transaction has read, possibly more than once.
    pub fn read_keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        self.txn.conditions().iter().filter_map(|(table, key, _)| match table {
            Table::Keys(space) => Some((space, key)),
            _ => None,
        })
    }

    /// Returns whether nobody has written a key since the transaction read it.
    ///
    /// # Errors
    /// The backend's error.
    pub fn reads_are_current(&self) -> Answer<bool> {
        for (table, key, since) in self.txn.conditions().iter() {
            if !self.txn.backend().is_unchanged(&Unchanged { table, key: key.to_vec(), since })? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The earliest expiry that the transactions of a fork, or of a transient keyspace, have set in each key
    /// space.
    pub fn new_expiries(&self) -> Vec<(u8, u64)> {
        self.due.times().filter(|(_, time)| *time != u64::MAX).collect()
    }
}
