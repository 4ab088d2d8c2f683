//! Gives an id to a store that was started without one. Until then its id is 0, and it sends and accepts no Raft batch.
//!
//! The id comes from `init`, or from the control region of the cluster that the node joins.
//!
//! | step | state after a crash |
//! |---|---|
//! | a. `init` chooses the id, or the control region allocates it | no id; `init` chooses again, and an allocated id stays unused |
//! | b. the store flushes the id | the id, but no cluster; the store announces itself under that id |
//! | c. the store joins a cluster, which moves the id to its identity row in one batch | a member |

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Enlist, FounderVote};

use super::Store;
use crate::rows;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the store id; 0 until one has been assigned.
    pub const fn id(&self) -> u64 {
        self.options.id
    }

    pub(super) fn enlist(&mut self, enlist: &Enlist) -> Result<Answer> {
        if self.options.id == 0 && enlist.id != 0 {
            let vote = FounderVote { assigned_id: enlist.id, ..rows::founder_vote(&self.db)? };
            let mut batch = WriteBatch::new();
            rows::put_founder_vote(&mut batch, vote)?;
            self.db.apply(batch)?;
            // ORDER: the id must be durable before `init` gives it replicas, or the new cluster might never get a quorum.
            self.db.flush()?;
            self.options.id = enlist.id;
            self.sync_counters.set_store(enlist.id);
            tracing::info!(store = enlist.id, "this node was assigned a store id");
        }
        if self.identity.is_none() && (enlist.id == 0 || enlist.id == self.options.id) {
            let peers = enlist.peers.iter().filter(|peer| peer.id != 0 && !peer.address.is_empty());
            self.add_hints(peers.cloned().collect());
        }
        Ok(Answer::StatusAnswer(self.status()))
    }
}
