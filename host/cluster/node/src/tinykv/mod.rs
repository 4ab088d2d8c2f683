//! The gRPC services of the Go original, `pb.TinyKv` and `pb.PD`, which let its clients use a cluster of this
//! release.
//!
//! A node serves them on its own port. Each request is translated into `nokv.v1` commands for the node's own
//! store or the control region.
//!
//! ```text
//! keys          translates keys and regions; these clients see only the column family `default`
//! errors        translates store errors into those of `pb`
//! local_store   checks the region epoch, and sends commands to the node's own store
//! rows          reads locks and transaction status records from the store's database
//! reads         KvGet, KvBatchGet, KvScan
//! prewrite      KvPrewrite
//! recent_reads  tracks the reads of each connection, to detect lost updates
//! commit_ts     chooses the commit timestamp of a transaction
//! commit        KvCommit, KvBatchRollback, KvResolveLock
//! status        KvCheckTxnStatus
//! service       the service `pb.TinyKv`
//! unary         unary gRPC calls and their memory accounting
//! control, pd   the client of the control region, and the service `pb.PD`
//! ```
//! 1. A transient error is retried here or returned as a region error, because these clients give up after a
//!    gRPC error.
//! 2. A reply without a region error always has a response message, even if it is empty.
//! 3. A transaction leaves a status record under each of its keys, not only the primary. A commit request
//!    does not name the primary, so each key must record its own outcome.
//! 4. The store executes these commands with the node's own permissions, so the caller's permissions are
//!    checked here, on admission.

use nokv_client::{Cluster, ClusterOptions, Wire};
use nokv_net::Service;

mod commit;
mod commit_ts;
mod control;
mod errors;
pub mod keys;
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

/// The maximum number of concurrent store commands for one client request.
const CONCURRENCY_MAX: usize = 64;
/// The maximum number of keys in one store command.
const KEYS_MAX: usize = 1024;
/// The maximum size of a response. The Go original's clients accept only 4 MiB by default.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// Creates both services for the store at the address `own`. `addresses` lists all known stores, this one
/// first. `db` is the store's database. No id below `first_id` is allocated.
pub(super) fn serve(
    wire: Wire,
    own: String,
    addresses: Vec<String>,
    db: nokv_db::Db,
    first_id: u64,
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
