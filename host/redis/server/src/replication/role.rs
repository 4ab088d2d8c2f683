//! Changes of the role and of the replication id, and the position that outlives the process.
//!
//! 1. Only the server that drew an id adds to its stream, and only until it stops or becomes a replica. So a
//!    master takes a new id at each start and promotion, and copies of one database never write two histories
//!    under one id.
//! 2. A replica stores its position with each commit, and both roles do at a clean stop. A master deletes it
//!    before its first write. [`crate::store::position`] covers other programs.
//! 3. Replicas downstream are disconnected at each new id, which they learn when they reconnect.

use std::time::Instant;

use nokv_core::formats::redis::{Followed, SYSTEM_MASTER};

use super::apply::place;
use super::{Link, LinkState};
use crate::ServeError;
use crate::fail::Answer;
use crate::replication::Replication;
use crate::server::memory::oom;
use crate::server::state::Clients;
use crate::server::state::Server;
use crate::server::state::State;
use crate::store::backend::Table;
use crate::store::keyspace::Keyspace;
use crate::store::position;

/// A replica also stores its position after this many bytes without a write, such as those of `PUBLISH`.
pub(super) const UNSTORED_BYTES_MAX: u64 = 256 << 10;

/// The role of a standalone server.
pub(crate) enum Role {
    Master,
    /// Of the master at this host and port.
    Replica((String, u16)),
}

/// A replication position, and the store's seq at it.
struct StartPoint {
    position: Followed,
    seq: u64,
}

/// What the replication id and offset do not say about the data.
#[derive(Default)]
pub(crate) struct Lineage {
    /// Clients may have written to this replica since its last full sync. Nobody may continue from it as a
    /// master.
    pub has_local_writes: bool,
    /// The position that this master has started from, and the store's seq then, until a replica learns the
    /// new id.
    start: Option<StartPoint>,
}

impl Lineage {
    pub(super) const fn note_replica(&mut self) {
        self.start = None;
    }
}

impl Replication {
    /// Ends the connection to the master. Its task applies nothing more, and connects again if this is a
    /// replica.
    pub(crate) fn end_link(&mut self) {
        let link = &mut self.link;
        link.state = LinkState::Down;
        link.down_since.get_or_insert_with(Instant::now);
        self.changed.notify_one();
    }
}

impl Clients {
    fn is_closing(&self, client: u64) -> bool {
        self.by_id.get(&client).is_none_or(|client| client.borrow().close.is_some())
    }
}

impl State {
    /// Changes the role. After an error nothing has changed.
    pub(crate) fn set_role(&mut self, keys: &mut Keyspace, role: Role) -> Answer<()> {
        match role {
            Role::Master => {
                // Not in the open transaction, which may yet fail.
                position::forget(keys.txn().backend())?;
                self.config.replicated.master = None;
                // Otherwise its next link could ask for a full sync, even that of a `FAILOVER`.
                self.replication.resync.lacks_space = false;
                if !self.replication.is_anchored || self.replication.resync.lineage.has_local_writes {
                    self.replication.reset_backlog(false);
                }
                self.replication.promoted();
                self.drop_replicas();
                keys.effects().stream.is_on = self.feeds_replicas();
            }
            Role::Replica(master) => {
                // Sentinel takes the downtime for the age of the data, which a new master's name does not
                // change.
                let was_replica = self.config.replicated.master.replace(master).is_some();
                let down_since = self.replication.link.down_since.filter(|_| was_replica);
                self.replication.link = Link { down_since, ..Link::default() };
                self.unblock_for_master();
            }
        }

        self.replication
            .resync
            .retention
            .note_new_role(self.feeds_replicas(), self.replication.backlog_start().unwrap_or(0));
        self.replication.end_link();
        oom::follow_role(&self.config);
        Ok(())
    }

    /// Makes this replica a master, because an operator, Sentinel or its master has asked for that.
    pub(crate) fn promote_on_request(&mut self, keys: &mut Keyspace) -> Answer<()> {
        self.set_role(keys, Role::Master)?;
        self.replication.confirm_copy();
        self.publish_standing(|standing| standing.promotions += u64::from(standing.was_linked));
        tracing::info!("this server is a master now");
        Ok(())
    }

    /// Whether the data is all of some master's at one moment, and can go on from there.
    pub(crate) const fn has_whole_copy(&self) -> bool {
        self.replication.is_anchored && self.persistence.loading.is_none()
    }

    /// Discards the replication stream after a commit whose commands were too many to record. Every replica
    /// then needs a full sync.
    pub(crate) fn abandon_stream(&mut self) {
        tracing::warn!(
            "a transaction or script has too many writes to pass on: the replicas get a full sync"
        );
        // `WAIT` must not count a replica that lacks this commit.
        self.replication.offset += 1;
        self.drop_replicas();
        self.replication.reset_backlog(false);
    }

    /// Declares that the data is that of stream `id` at `offset`, and has no known past.
    pub(super) fn begin_history_at(&mut self, id: String, offset: u64, db: Option<u8>) {
        debug_assert!(
            self.replication
                .replicas()
                .all(|(id, replica)| replica.is_rdb_only || self.clients.is_closing(*id))
        );
        self.replication.id = id;
        self.replication.offset = offset;
        self.replication.db = db;
        self.replication.before = None;
        self.replication.resync.lineage = Lineage::default();
        self.replication.reset_backlog(true);
    }

    /// The master continues the stream under `id`.
    pub(super) fn continue_history_as(&mut self, id: &str) {
        let replication = &mut self.replication;
        if replication.id != id {
            let before = std::mem::replace(&mut replication.id, id.to_owned());
            replication.before = Some((before, replication.offset));
            self.drop_replicas();
        }
    }

    /// Restores the stored replication position at startup. A master continues from it under a new id.
    ///
    /// # Errors
    /// A storage error, or the stored position is corrupt.
    pub(crate) fn recall_master(&mut self, keys: &mut Keyspace) -> Answer<()> {
        let Some(row) = keys.txn().backend().get(Table::System, SYSTEM_MASTER)? else { return Ok(()) };
        // A load replaces the data, and deletes the position.
        if self.persistence.loading.is_some() {
            return Ok(());
        }
        let followed = Followed::decode(&row.value)?;
        self.return_to(&followed);
        self.restore_backlog(&followed);
        // Releases up to 0.7 did not record local writes.
        self.replication.resync.lineage.has_local_writes =
            !self.config.replicated.is_read_only || position::has_local_writes(&**keys.txn().backend())?;
        if !self.is_replica() {
            self.set_role(keys, Role::Master)?;
            self.replication.resync.lineage.start = self
                .replication
                .is_anchored
                .then(|| StartPoint { position: followed, seq: keys.txn().backend().seq() });
        }
        Ok(())
    }

    pub(super) fn return_to(&mut self, position: &Followed) {
        let id = String::from_utf8_lossy(&position.history).into_owned();
        self.begin_history_at(id, position.offset, Some(position.db));
    }
}

impl Server {
    /// Promotes this replica to master: starts a new replication id and deletes the stored position.
    pub(crate) fn promote(&mut self) {
        if let Err(fail) = self.state.set_role(&mut self.keys, Role::Master) {
            self.end_for(ServeError::Store(format!("cannot become a master: {}", fail.line())));
        }
    }

    /// Returns a former master to the replication id that others know, if it has written nothing since its
    /// start. Under Sentinel, a former master starts as a master, and only relays messages until it is
    /// demoted.
    pub(super) fn undo_unused_history(&mut self) {
        if let Some(StartPoint { position, seq }) = self.state.replication.resync.lineage.start.take()
            && seq == self.keys.txn().backend().seq()
        {
            self.state.return_to(&position);
        }
    }

    /// The id and offset that [`Server::store_position`] would store now.
    pub(super) fn position_to_store(&self) -> (String, u64) {
        match &self.state.replication.resync.lineage.start {
            Some(StartPoint { position, seq }) if *seq == self.keys.txn_ref().backend().seq() => {
                (String::from_utf8_lossy(&position.history).into_owned(), position.offset)
            }
            _ => (self.state.replication.id.clone(), self.state.replication.offset),
        }
    }

    /// Stores the position, if it describes the data. A master must write nothing afterwards.
    pub(crate) fn store_position(&mut self) -> nokv_core::Result<()> {
        self.undo_unused_history();
        let replication = &self.state.replication;
        if replication.is_anchored
            && self.state.persistence.loading.is_none()
            // Without a selected database, the stream goes on with a `SELECT`.
            && let Some(place) = place(&replication.id, replication.offset, replication.db.unwrap_or(0))
        {
            position::store(self.keys.txn().backend(), place)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Role;
    use crate::server::state::Server;
    use crate::testing::Bench;

    #[test]
    fn a_promotion_forgets_that_the_replica_lacked_space() {
        let mut bench = Bench::new();
        let Server { state, keys, .. } = &mut bench.server;
        state.set_role(keys, Role::Replica(("master".to_owned(), 6379))).expect("a role");
        state.replication.resync.lacks_space = true;

        state.set_role(keys, Role::Master).expect("a role");
        assert!(!state.replication.resync.lacks_space);
    }
}
