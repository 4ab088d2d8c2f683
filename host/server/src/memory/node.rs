//! The memory budget of a cluster node, and of the processes of a local cluster.

use std::collections::BTreeSet;

use nokv_net::internal::REQUEST_COPIES;
use nokv_node::NodeOptions;
use nokv_node::internal::MEM_TABLE_BYTES_MIN;
use nokv_raftstore::group::raft::RaftOptions;
use nokv_raftstore::internal::memory::{CONNECTION_BYTES, RaftMemory};
use nokv_raftstore::limits::{CLIENT_BYTES, CLIENT_BYTES_MIN, CLIENTS};

use super::{Budget, MIB, Part, Parts, Shares, fraction};
use crate::Result;

/// The number of client connections that the smallest budget allows.
const CLIENTS_MIN: usize = 64;

impl Parts {
    /// Adds a node. `explicit` names the engine options that the user has set.
    pub fn node(self, options: &NodeOptions, explicit: BTreeSet<String>) -> Self {
        let requests = |bytes: usize| (bytes as u64).saturating_mul(REQUEST_COPIES as u64);
        let connections = |count: usize| (count as u64).saturating_mul(CONNECTION_BYTES as u64);
        let bytes = options.client_bytes.map(requests);
        let count = options.max_clients.map(connections);
        let mut database = options.database.clone();
        database.mem_table_bytes = database.mem_table_bytes.max(MEM_TABLE_BYTES_MIN);
        self.engine(&database, explicit, MEM_TABLE_BYTES_MIN as u64)
            .with(Part::NodeClients, requests(CLIENT_BYTES_MIN), requests(CLIENT_BYTES), bytes)
            .with(Part::Connections, connections(CLIENTS_MIN), connections(CLIENTS), count)
            .with(Part::Raft, RaftMemory::MIN.total() as u64, RaftMemory::MAX.total() as u64, None)
    }
}

impl Shares {
    /// Sizes the node's engine and buffers, and returns the limits that its options have no field for.
    pub fn size_node(&self, options: &mut NodeOptions) -> RaftMemory {
        let given = options.database.mem_table_bytes;
        options.database.mem_table_bytes = given.max(MEM_TABLE_BYTES_MIN);
        self.size_engine(&mut options.database);
        // Restore a size that is too small, so that the node raises it itself and logs a warning.
        if given < MEM_TABLE_BYTES_MIN {
            options.database.mem_table_bytes = given;
        }
        options.client_bytes.get_or_insert(self.of(Part::NodeClients) / REQUEST_COPIES);
        options.max_clients.get_or_insert(self.of(Part::Connections) / CONNECTION_BYTES);
        let mut memory = RaftMemory::within(self.of(Part::Raft));
        memory.lends = self.may_borrow_from(Part::NodeClients);
        options.raft.get_or_insert_with(RaftOptions::of_node).log_bytes_kept = memory.log_bytes_kept();
        memory
    }
}

/// The budgets of the processes of a local cluster.
#[derive(Debug, PartialEq, Eq)]
pub struct Divided {
    /// `--memory` of each node. `None` if the machine has enough memory for the defaults.
    pub node: Option<u64>,
    /// The budget of the supervisor with its Redis gateway.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "there is no gateway"))]
    pub gateway: Budget,
}

impl Budget {
    /// Divides the budget among `count` nodes and a gateway, in proportion to their defaults.
    pub fn among(self, count: u64) -> Result<Divided> {
        let node = Parts::default().node(&NodeOptions::new(1, ""), BTreeSet::new());
        let gateway = Parts::default();
        #[cfg(feature = "redis")]
        let gateway = gateway.redis(&super::redis_defaults());
        let min = count * node.min() + gateway.min();
        let default = count * node.default_bytes() + gateway.default_bytes();
        let total = self.bytes(min, default)?;
        if matches!(self, Self::Machine(_)) && total == default {
            return Ok(Divided { node: None, gateway: self });
        }
        if total < min {
            let needed = super::show(min);
            tracing::warn!(needed, "the cluster can exceed the available memory under heavy load");
        }
        let total = total.max(min);
        let own =
            gateway.min() + fraction(gateway.default_bytes() - gateway.min(), total - min, default - min);
        Ok(Divided { node: Some((total - own) / count / MIB * MIB), gateway: Self::Given(own) })
    }
}
