//! The services of NoKV 0.7, `pb.TinyKv` and `pb.PD`: its clients work on a cluster of this release.
//!
//! Who may call it: a node, which serves them on its port. Every request becomes commands of `nokv.v1` to the node's own store,
//! or to the control region.
//!
//! ```text
//! keys        keys and regions: these clients see the family `default` alone
//! errors      refusals as errors of `pb`
//! here        the node's own store: which region is meant, and one command until it is answered
//! rows        locks and outcomes, read from the store's database
//! reads       KvGet, KvBatchGet, KvScan
//! prewrite    KvPrewrite
//! recent      reads of each connection, to detect lost updates
//! decide      the commit timestamp of a transaction
//! ends        KvCommit, KvBatchRollback, KvResolveLock
//! status      KvCheckTxnStatus
//! service     the service of them
//! unary       one call of either service, and its memory
//! control, pd the control region, and the service `pb.PD`
//! ```
//! 1. What passes by itself is waited for, or is a region error: these clients give up after an error of gRPC.
//! 2. An answer without a region error has a response, if only an empty one.
//! 3. A transaction leaves an outcome under each of its keys, not under the first one alone: a request to commit does not name
//!    the first key, and each key must be able to say what became of it.
//! 4. The store sees these commands as the node's own. So the rights of the caller are checked here, when a request enters.

use nokv_client::{Cluster, ClusterOptions, Wire};
use nokv_net::Service;

mod commit;
mod commit_ts;
mod control;
mod errors;
pub(crate) mod keys;
mod local_store;
mod pd;
mod prewrite;
mod reads;
mod recent_reads;
mod rows;
mod service;
mod status;
mod unary;

use control::Control;
use local_store::{LocalStore, REQUEST_TIMEOUT_MS};

/// Requests of one caller's request that are under way at the same time.
const CONCURRENCY_MAX: usize = 64;
/// Keys in one command.
const KEYS_MAX: usize = 1024;
/// The largest answer: these clients take 4 MiB unless they are told otherwise.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// The services for the store at `own`. `addresses` are those of all known stores, this one first.
/// `db` is the store's database. No id below `first_id` is handed out.
pub(super) fn serve(
    wire: Wire,
    own: String,
    addresses: Vec<String>,
    (db, first_id): (crate::Db, u64),
) -> Vec<Box<dyn Service>> {
    let options = ClusterOptions {
        deadline_ms: REQUEST_TIMEOUT_MS,
        try_ms: REQUEST_TIMEOUT_MS / 3,
        ..Default::default()
    };
    let cluster = Cluster::new(wire, &addresses, options);
    let control = Control::new(cluster.clone(), addresses, first_id);
    let store = LocalStore::new(cluster, own, rows::Rows(db));
    vec![Box::new(service::Service(store)), Box::new(pd::Service(control))]
}
