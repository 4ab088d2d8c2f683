//! Keeps the commands for records away from a cluster whose data a restore or a master is replacing.

use std::pin::pin;

use futures_util::future::{Either, select};
use nokv_client::space::RESTORE_MARK;
use nokv_client::space::front::SYSTEM;
use nokv_client::{Bytes, Client, ClusterError, Net, Value};
use nokv_redis_cluster::internal::{ROLE_ROW, is_partial_role};

use crate::output::meter::note;
use crate::store::{Access, Failure, Result, of_cluster};

/// The rows are in the last regions. If only those are unavailable, the other keys must stay readable.
const LOOK_MS: u64 = 2000;

/// Fails during a restore or a full sync, and for a write to a cluster that follows a master. Otherwise
/// returns whether `SWAPDB` has replaced Redis database 0.
pub(super) fn refuse_partial(client: &Client, addresses: &str, access: Access) -> Result<bool> {
    let role = SYSTEM.span(ROLE_ROW, &[], None).start;
    let rows = look(client, &[RESTORE_MARK, role, of_cluster::numbering_key()]);
    let refuse = |what, next| Err(Failure::new(what, addresses, next));

    match rows.as_ref().map(Option::as_deref) {
        Ok(Some([Some(_), ..])) => refuse(
            "a restore into this cluster is not finished",
            "wait for it, or run nokv cluster restore again",
        ),
        Ok(Some([_, Some(role), _])) if is_partial_role(&role.value) => refuse(
            "the cluster holds only a part of its master's data",
            "wait for the full sync, or keep that part with REPLICAOF ABORT SYNC",
        ),
        Ok(Some([_, Some(_), _])) if !matches!(access, Access::Read | Access::Look) => refuse(
            "the cluster follows a master, whose next full sync would undo this write",
            "write to the master, or send REPLICAOF NO ONE to a gateway",
        ),
        Ok(None) => {
            note("the cluster is slow to say whether a restore is under way; going on without that check");
            Ok(false)
        }
        Ok(Some([.., numbering])) => Ok(of_cluster::is_swapped(numbering.as_ref())),
        // The command's own request meets the same error, unless a token only lacks the right to these rows.
        Ok(Some(_)) | Err(_) => Ok(false),
    }
}

/// The last check of [`refuse_partial`] alone, which any token may make.
pub(crate) fn is_swapped(client: &Client) -> bool {
    let rows = look(client, &[of_cluster::numbering_key()]);
    matches!(rows.as_ref().map(Option::as_deref), Ok(Some([numbering])) if of_cluster::is_swapped(numbering.as_ref()))
}

/// Reads `keys`; `None` after [`LOOK_MS`].
fn look(client: &Client, keys: &[Bytes]) -> std::result::Result<Option<Vec<Option<Value>>>, ClusterError> {
    let cluster = client.cluster();
    client.wait(async {
        match select(pin!(cluster.get_many(keys)), pin!(cluster.net().sleep(LOOK_MS))).await {
            Either::Left((rows, _)) => rows.map(Some),
            Either::Right(_) => Ok(None),
        }
    })
}
