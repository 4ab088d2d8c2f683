//! How a flush or `SWAPDB` affects watched keys.
//!
//! A watch is a precondition of `EXEC`: the key was not written since `WATCH`. To the store, a flush or swap
//! changes every possible key. To clients, a key that is absent both before and after is unchanged. Such keys
//! are recorded before the flush or swap, and their watches restart at its commit.
//!
//! 1. A watch is spared only if the key was absent at `WATCH` and has not been written since, even by the
//!    open transaction.
//! 2. A swap marks all other affected watches dirty, so `EXEC` aborts. A flush counts as a write to them.

use std::collections::BTreeMap;

use super::subscriptions::Watched;
use crate::commands::Call;
use crate::fail::Answer;
use crate::server::state::Clients;
use crate::store::backend::Table;
use crate::store::changes::Changes;

mod pins;

pub(in crate::server) use pins::WatchPins;

/// Maps (client, database, key) to the key's table after the commit, or to `None` if the watch becomes dirty.
pub type Rewatched = BTreeMap<(u64, u8, Vec<u8>), Option<Table>>;

impl Call<'_> {
    /// Records the watches that survive a flush of `dbs`. Call it before the flush.
    ///
    /// # Errors
    /// A storage error.
    pub(crate) fn spare_watched(&mut self, dbs: &[u8]) -> Answer<()> {
        for (client, watched) in self.watched_in(dbs) {
            let table = self.untouched(client, &watched)?;
            let name = (client, watched.db, watched.condition.key);
            if table.is_some() || self.staged.rewatched.contains_key(&name) {
                self.staged.rewatched.insert(name, table);
            }
        }
        Ok(())
    }

    /// Records which watches survive a swap of two databases. Call it before the swap.
    ///
    /// # Errors
    /// A storage error.
    pub(crate) fn swap_watched(&mut self, a: u8, b: u8) -> Answer<()> {
        for (client, watched) in self.watched_in(&[a, b]) {
            let other = if watched.db == a { b } else { a };
            let is_untouched = self.untouched(client, &watched)?.is_some();
            let is_spared = is_untouched && !self.keys.holds(other, &watched.condition.key)?;
            let table = is_spared.then(|| Table::Keys(self.keys.space(other)));
            self.staged.rewatched.insert((client, watched.db, watched.condition.key), table);
        }
        Ok(())
    }

    fn watched_in(&self, dbs: &[u8]) -> Vec<(u64, Watched)> {
        let mut all = Vec::new();
        for (id, client) in &self.state.clients.by_id {
            let client = client.borrow();
            let concerned = client.watched.iter().filter(|watched| dbs.contains(&watched.db));
            all.extend(concerned.map(|watched| (*id, watched.clone())));
        }
        all
    }

    /// Returns the table of a watched key that was absent at `WATCH` and has not been written since.
    fn untouched(&mut self, client: u64, watched: &Watched) -> Answer<Option<Table>> {
        let Watched { db, condition, existed, is_dirty } = watched;
        let noted = self.staged.rewatched.get(&(client, *db, condition.key.clone())).copied();
        let table = noted.unwrap_or(Some(condition.table));
        let here = Table::Keys(self.keys.space(*db));
        let txn = self.keys.txn();
        if *existed || *is_dirty || table != Some(here) || txn.changes().has_written(here, &condition.key) {
            return Ok(None);
        }
        if noted.is_none() {
            if !txn.backend().is_unchanged(condition)? {
                return Ok(None);
            }
            txn.require(condition.clone());
        }
        Ok(table)
    }
}

impl Clients {
    /// Clears `has_watches` once no client watches a key. Called periodically.
    pub(crate) fn look_for_watches(&mut self) {
        self.has_watches =
            self.has_watches && self.by_id.values().any(|client| !client.borrow().watched.is_empty());
    }

    /// Applies the recorded watch updates after `changes` committed at `seq`.
    pub(crate) fn rewatch(&self, rewatched: Rewatched, changes: &Changes, seq: u64) {
        for ((client, db, key), table) in rewatched {
            let Some(client) = self.by_id.get(&client) else { continue };
            let mut client = client.borrow_mut();
            let Some(watched) = client.watched.get_mut(db, &key) else { continue };
            match table.filter(|table| !changes.has_written(*table, &key)) {
                Some(table) => {
                    watched.condition.table = table;
                    watched.condition.since = seq;
                }
                None => watched.is_dirty = true,
            }
        }
    }
}

#[cfg(test)]
mod tests;
