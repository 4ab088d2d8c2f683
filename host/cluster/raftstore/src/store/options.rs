//! The configuration of a store.

use nokv_proto::v1::StoreInfo;

/// Configuration of a [`Store`](super::Store).
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The store id, unique in the cluster. With 0, the store uses the id on its disk, or waits for one to be
    /// assigned.
    pub id: u64,
    /// The advertised address, `HOST:PORT`.
    pub address: String,
    /// Address hints for other stores, with id 0 if only the address is known. Persisted addresses take
    /// precedence.
    pub others: Vec<StoreInfo>,
    /// A random seed, which must differ for every start of every store. Election timeouts and snapshot file
    /// ids derive from it.
    pub seed: u64,
    /// The coprocessor. Without one, the store declines coprocessor requests.
    pub evaluator: Option<std::sync::Arc<dyn crate::group::coprocessor::Evaluator>>,
    /// Raft timeouts and limits.
    pub raft: crate::group::raft::RaftOptions,
    /// Size on disk, in bytes, above which a region is split.
    pub split_bytes: u64,
    /// The GC lifetime in milliseconds: how long an unpinned snapshot stays readable.
    pub history_ms: u64,
    /// The store's failure domain; may be empty. The replicas of a region are spread across zones.
    pub zone: String,
    /// True if the store holds no data regions, only a replica of the control region.
    pub no_data: bool,
    /// The cluster version that the store advertises, at most [`CLUSTER_VERSION`](super::CLUSTER_VERSION). A
    /// lower value holds the cluster back, so that a downgrade stays possible.
    pub level: u32,
    /// Free space, in bytes, below which the disk counts as full.
    pub reserve_bytes: u64,
    /// Sustained load, in commands per second, above which a region is split; 0 = never.
    pub split_load: u64,
}
