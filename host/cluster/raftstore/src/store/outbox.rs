//! The outputs of a store.

use nokv_db::{BuiltinIndex, MemIndex, Vfs};
use nokv_proto::v1::{Beat as StoreHeartbeat, GroupMessage, Order};

use super::Reclaim;
use crate::group::{Reply, Ticket};
use crate::snapshot::{Export, Install};

/// The messages, replies and jobs that a store produces, which the driver must send or run.
pub struct Outbox<V: Vfs, I: MemIndex = BuiltinIndex> {
    /// Raft messages. Those for the same store must be sent in this order.
    pub messages: Vec<GroupMessage>,
    /// Raft snapshot messages, each to be sent after its data has been transferred.
    pub snapshots: Vec<(GroupMessage, Export<V, I>)>,
    /// Snapshot installations to run on any thread. Report each result with
    /// [`Event::Installed`](super::Event::Installed).
    pub installs: Vec<(u64, Install<V, I>)>,
    /// Garbage collection scans and compactions, to run on any thread. Run one compaction at a time.
    pub reclaims: Vec<Reclaim<V, I>>,
    /// Replies to client commands.
    pub replies: Vec<(Ticket, Reply)>,
    /// A store heartbeat, to be sent to all other stores.
    pub beat: Option<StoreHeartbeat>,
    /// Scheduling operators, each with the id of its target store.
    pub orders: Vec<(u64, Order)>,
}

impl<V: Vfs, I: MemIndex> Default for Outbox<V, I> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            snapshots: Vec::new(),
            installs: Vec::new(),
            reclaims: Vec::new(),
            replies: Vec::new(),
            beat: None,
            orders: Vec::new(),
        }
    }
}
