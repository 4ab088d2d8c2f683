//! The replica role of a cluster. Backups have its rows, but no copy of the data does: a cluster that got them
//! would follow the master of its original, whose data would replace the copy's.

use nokv_client::space::front::SYSTEM;
use nokv_client::{BlockingNet, Client};
use nokv_redis_cluster::internal::{ROLE_ROW, is_of_role, is_partial_role};

use super::{BackupError, Result};

/// Returns whether a copy leaves this row out.
pub(super) fn is_role(key: &[u8]) -> bool {
    SYSTEM.strip(key).is_some_and(is_of_role)
}

/// For the row of the role, returns whether it shows an unfinished full sync.
pub(super) fn is_syncing(key: &[u8], value: &[u8]) -> Option<bool> {
    (SYSTEM.strip(key) == Some(ROLE_ROW)).then(|| is_partial_role(value))
}

/// Fails if the snapshot at `at` has only a part of a master's data.
pub(super) fn check_not_syncing(client: &Client<impl BlockingNet>, at: u64) -> Result<()> {
    let role = client.wait(client.cluster().get_many_at(at, &[SYSTEM.key(ROLE_ROW)?]))?.pop().flatten();
    if role.is_some_and(|role| is_partial_role(&role.value)) { Err(BackupError::Syncing) } else { Ok(()) }
}
