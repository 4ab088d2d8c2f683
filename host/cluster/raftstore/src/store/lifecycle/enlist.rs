//! Gives an id to a store that was started without one. Until then its id is 0, and it sends and accepts no
//! Raft batch.
//!
//! The id comes from `init`, or from the control region of the cluster that the node joins.
//!
//! | step | state after a crash |
//! |---|---|
//! | a. `init` chooses the id, or the control region allocates it | no id; `init` chooses again, and an allocated id stays unused |
//! | b. the store flushes the id | the id, but no cluster; the store announces itself under that id |
//! | c. the store joins a cluster, which moves the id to its identity row in one batch | a member |
//!
//! Two runs of `init` that discover different stores may assign one id twice. Only one of these stores
//! becomes a member. The other durably gives its id up, which returns it to the state before step a.

use nokv_db::{MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Enlist, FounderVote};

use crate::rows;
use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the store id; 0 until one has been assigned.
    pub const fn id(&self) -> u64 {
        self.options.id
    }

    fn set_id(&mut self, id: u64) -> Result<()> {
        let vote = FounderVote { assigned_id: id, ..rows::founder_vote(&self.db)? };
        let mut batch = WriteBatch::new();
        rows::put_founder_vote(&mut batch, vote)?;
        self.db.apply(batch)?;
        // ORDER: the id must be durable before `init` gives it replicas, or the new cluster might never get a
        // quorum.
        self.db.flush()?;
        self.options.id = id;
        self.log.sync_counters.set_store(id);
        Ok(())
    }

    pub(in crate::store) fn enlist(&mut self, enlist: &Enlist) -> Result<Answer> {
        // A member has no such row, and a store that chose its id has 0 in it.
        let assigned_id = rows::founder_vote(&self.db)?.assigned_id;
        if assigned_id != 0 && [self.options.id, enlist.duplicate_id] == [assigned_id; 2] {
            self.set_id(0)?;
            // The run of `init` that assigned this id was also wrong about the ids of the others.
            self.directory.addresses.forget_store_ids();
        }
        if self.options.id == 0 && enlist.id != 0 {
            self.set_id(enlist.id)?;
            tracing::info!(store = enlist.id, "this node was assigned a node id");
        }
        if self.identity.is_none() && (enlist.id == 0 || enlist.id == self.options.id) {
            let peers = enlist.peers.iter().filter(|peer| peer.id != 0 && !peer.address.is_empty());
            self.add_hints(peers.cloned().collect());
        }
        Ok(Answer::StatusAnswer(self.status()))
    }
}
