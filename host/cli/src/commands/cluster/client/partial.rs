//! What the commands for records check before they start: whether a restore or a master is replacing the
//! data, and whether `SWAPDB` has replaced Redis database 0.

use std::pin::pin;

use futures_util::future::{Either, select};
use nokv_client::{Client, ClusterError, Net, internal};

use super::store::next_step;
use crate::output::meter::note;
use crate::store::{Access, Failure, Result, of_cluster};

/// The rows are in the last regions. If only those are unavailable, the other keys must stay readable.
const LOOK_MS: u64 = 2000;

/// Fails during a restore or a full sync, and for a write to a cluster that follows a master. Otherwise
/// returns the client to go on with, and [`is_swapped`].
pub(super) fn refuse_partial(client: Client, addresses: &str, access: Access) -> Result<(Client, bool)> {
    let access = match access {
        Access::Read | Access::Look => internal::Access::Read,
        _ => internal::Access::Write,
    };
    match look(&client, client.cluster().check_access(access)) {
        Ok(Some(())) => {
            let is_swapped = is_swapped(&client);
            Ok((client, is_swapped))
        }
        Ok(None) => {
            note("the cluster is slow to say whether a restore is under way; going on without that check");
            Ok((client.unfenced(), false))
        }
        Err(error @ (ClusterError::Restoring | ClusterError::Syncing | ClusterError::Following)) => {
            Err(Failure::new(error.to_string(), addresses, next_step(&error)))
        }
        // The command's own request meets the same error.
        Err(_) => Ok((client, false)),
    }
}

/// Whether Redis database 0 is known not to be the column family `default`.
pub(crate) fn is_swapped(client: &Client) -> bool {
    let row = look(client, client.cluster().get(of_cluster::numbering_key()));
    matches!(row, Ok(Some(numbering)) if of_cluster::is_swapped(numbering.as_ref()))
}

/// Waits for `read`; `None` after [`LOOK_MS`].
fn look<T>(
    client: &Client,
    read: impl Future<Output = nokv_client::Result<T>>,
) -> nokv_client::Result<Option<T>> {
    client.wait(async {
        match select(pin!(read), pin!(client.cluster().net().sleep(LOOK_MS))).await {
            Either::Left((found, _)) => found.map(Some),
            Either::Right(_) => Ok(None),
        }
    })
}
