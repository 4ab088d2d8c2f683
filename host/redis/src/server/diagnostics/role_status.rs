//! The server's role, for the program that runs it. That shows it on the status page, and decides by it
//! whether this server should write `nokv-backup`.

use std::sync::{Arc, Mutex, PoisonError};

use crate::replication::LinkState;
use crate::server::state::State;

/// The server's place in replication.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    pub is_replica: bool,
    pub is_linked: bool,
    /// The present id, then the previous one. Empty if the data is not that of a stream.
    pub replication_ids: Vec<String>,
    /// It has followed a master in this process. A stale copy of a replica has not.
    pub was_linked: bool,
    /// The calls of `REPLICAOF NO ONE` that made it a master after that.
    pub promotions: u64,
    /// The calls of `CONFIG SET nokv-backup`.
    pub requests: u64,
    /// The link to the master; `None` on a master.
    pub master: Option<MasterLink>,
}

/// What a replica knows of its master. Only the master knows how much has yet to arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterLink {
    pub host: String,
    pub port: u16,
    pub state: LinkState,
    /// `None` if nothing has arrived from this master yet.
    pub silent_seconds: Option<u64>,
    /// Bytes of the stream that have arrived, and wait to be applied.
    pub unapplied_bytes: u64,
}

pub type SharedStanding = Arc<Mutex<Standing>>;

impl State {
    /// Publishes the present standing, with `change`.
    pub(crate) fn publish_standing(&self, change: fn(&mut Standing)) {
        let Some(shared) = &self.diagnostics.health.standing else { return };
        let standing = &mut *shared.lock().unwrap_or_else(PoisonError::into_inner);
        let replication = &self.replication;
        standing.is_replica = self.is_replica();
        standing.is_linked = replication.link.state == LinkState::Up;
        standing.was_linked |= standing.is_linked;
        standing.replication_ids.clear();
        if replication.is_anchored {
            standing.replication_ids.push(replication.id.clone());
            standing.replication_ids.extend(replication.before.iter().map(|(id, _)| id.clone()));
        }
        standing.master = self.master_link();
        change(standing);
    }

    fn master_link(&self) -> Option<MasterLink> {
        let (host, port) = self.config.replicated.master.clone()?;
        let link = &self.replication.link;
        // A link that ends drops its input.
        let read_offset = if link.state == LinkState::Up { link.read_offset } else { 0 };
        Some(MasterLink {
            host,
            port,
            state: link.state,
            silent_seconds: link.heard.map(|heard| heard.elapsed().as_secs()),
            unapplied_bytes: read_offset.saturating_sub(self.replication.offset),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn a_replica_publishes_its_master_and_what_it_has_yet_to_apply() {
        let mut state = State::new(Config::default()).expect("a state");
        let shared = SharedStanding::default();
        state.diagnostics.health.standing = Some(shared.clone());
        let published = |state: &State| {
            state.publish_standing(|_| {});
            shared.lock().expect("no panic").master.clone()
        };
        assert_eq!(published(&state), None);

        state.config.replicated.master = Some(("db1".to_owned(), 6379));
        state.replication.offset = 100;
        state.replication.link.read_offset = 130;
        let down = MasterLink {
            host: "db1".to_owned(),
            port: 6379,
            state: LinkState::Down,
            silent_seconds: None,
            unapplied_bytes: 0,
        };
        assert_eq!(published(&state), Some(down.clone()));

        state.replication.link.state = LinkState::Up;
        assert_eq!(published(&state), Some(MasterLink { state: LinkState::Up, unapplied_bytes: 30, ..down }));
    }
}
