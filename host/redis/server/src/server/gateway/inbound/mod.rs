//! Moves data into a cluster: `REPLICAOF` and the import of a dump.
//!
//! ```text
//! rows       what the cluster records: the role, the writer's lease, the position in the master's stream
//! role       the command and the setting; what the role means for every gateway
//! follower   the task that takes the lease and follows the master
//! retry      repeats a step while the cluster is unavailable
//! snapshot   stores a dump
//! stream     decodes the master's commands, and applies many in one transaction
//! import     `nokv import --format rdb`
//! ```
//! The whole cluster is the replica. One *writer* at a time holds a lease, and each of its commits depends on
//! the lease row. So the lease's timing only decides when another one takes over, never whether a write is
//! safe.
//!
//! | step | if the gateway dies after it |
//! |---|---|
//! | a. `REPLICAOF` commits the role | Gateways refuse writes and expiry; data is unchanged. Another does b |
//! | b. take the lease; this fences the previous writer | Another one does b when the lease is not renewed |
//! | c. without a usable position: receive and check a dump in an unlinked file | The same; no file is left |
//! | d. commit `is_partial` and delete the position | `LOADING`, and no cutover. The next writer does c |
//! | e. delete all keys and store the dump, in many commits | As d |
//! | f. clear `is_partial` and store the position | The next writer continues there, or does c if the master cannot |
//! | g. commit a batch with its position, if the old position is still stored | As f. A batch is applied once |
//! | h. a batch with a flush, which takes many commits, does d in its first commit and f after its last | As d |
//! | i. `REPLICAOF NO ONE` deletes role, lease and position | The cluster takes writes; the writer is fenced |
//!
//! While the cluster is unavailable, the writer repeats its current step. Steps d to f are idempotent, and e
//! resumes at its last acknowledged batch. After an unknown outcome of g or h, the stored position tells
//! whether the batch was applied.
//!
//! An import takes the lease as in b, and deletes nothing. It replaces each key of its dump atomically.

pub(crate) mod follower;
pub(super) mod import;
mod retry;
pub(crate) mod role;
mod rows;
mod snapshot;
mod stream;

pub use rows::{ROLE as ROLE_ROW, check_complete, is_of_role, is_partial_role};
