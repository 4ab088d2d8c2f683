//! Whether `SWAPDB` has replaced Redis database 0, which the commands for records check before they start.

use std::pin::pin;

use futures_util::future::{Either, select};
use nokv_client::{Client, Net};

use crate::store::of_cluster;

/// The row is in one of the last regions. If only that is unavailable, the other keys must stay readable.
const LOOK_MS: u64 = 2000;

/// Whether Redis database 0 is known not to be the column family `default`.
pub(crate) fn is_swapped(client: &Client) -> bool {
    let cluster = client.cluster();
    let looked = client.wait(async {
        let read = pin!(cluster.get(of_cluster::numbering_key()));
        match select(read, pin!(cluster.net().sleep(LOOK_MS))).await {
            Either::Left((numbering, _)) => Ok(of_cluster::is_swapped(numbering?.as_ref())),
            Either::Right(_) => Ok(false),
        }
    });
    // After an error, the command's own request meets it too, and reports it.
    looked.unwrap_or(false)
}
