//! The server's role, by which the program that runs it decides whether it should write `nokv-backup`.

use std::sync::{Arc, Mutex, PoisonError};

use crate::replication::LinkState;
use crate::server::state::State;

/// The server's place in replication.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// The server runs, and has filled in the other fields.
    pub is_known: bool,
    /// It has a master.
    pub is_replica: bool,
    /// It is connected to that master, and has its data.
    pub is_linked: bool,
    /// The present id, then the previous one. Empty if the data is not that of a stream.
    pub replication_ids: Vec<String>,
    /// It has followed a master in this process. A stale copy of a replica has not.
    pub was_linked: bool,
    /// The calls of `REPLICAOF NO ONE` that made it a master after that.
    pub promotions: u64,
    /// The calls of `CONFIG SET nokv-backup`.
    pub requests: u64,
}

/// A [`Standing`] that the server updates and the backup reads.
pub type SharedStanding = Arc<Mutex<Standing>>;

impl State {
    /// Publishes the present standing, with `change`.
    pub(crate) fn publish_standing(&self, change: fn(&mut Standing)) {
        let Some(shared) = &self.diagnostics.health.standing else { return };
        let standing = &mut *shared.lock().unwrap_or_else(PoisonError::into_inner);
        let replication = &self.replication;
        standing.is_known = true;
        standing.is_replica = self.is_replica();
        standing.is_linked = replication.link.state == LinkState::Up;
        standing.was_linked |= standing.is_linked;
        standing.replication_ids.clear();
        if replication.is_anchored {
            standing.replication_ids.push(replication.id.clone());
            standing.replication_ids.extend(replication.before.iter().map(|(id, _)| id.clone()));
        }
        change(standing);
    }
}
