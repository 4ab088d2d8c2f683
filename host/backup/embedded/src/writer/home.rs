//! Finds the history at an address that a database belongs to: the one that it continues if it may, and otherwise
//! the parent of its own.

use nokv_db::{Db, Error, Result, Vfs};

use super::holder::{Holder, Membership};
use super::{Destination, Standing};
use crate::histories::History;

/// Whether `holder` is the master that this server follows, or has followed until its promotion.
pub(super) fn is_master(holder: &Holder, standing: &Standing, is_promoted: bool) -> bool {
    let followed = match () {
        () if standing.is_replica && standing.is_linked => standing.replication_ids.first(),
        () if is_promoted => standing.replication_ids.get(1),
        () => None,
    };
    !holder.is_replica && followed.is_some() && holder.replication_ids.first() == followed
}

/// `histories` is not empty.
///
/// # Errors
/// [`Error::InvalidArgument`] if the address holds a checkpoint.
pub(super) fn home_among<'h, D: Vfs, V: Vfs>(
    histories: &'h [History<D>],
    db: &Db<V>,
    membership: &Membership,
    standing: &Standing,
    is_promoted: bool,
) -> Result<&'h History<D>> {
    if histories.iter().flat_map(|history| &history.holder).any(|holder| holder.is_checkpoint) {
        return Err(Error::InvalidArgument("this address holds a checkpoint; choose another one".to_owned()));
    }

    let last = Destination::last_of(db.engine().fs(), db.engine().dir());
    let database = db.engine().database_id();
    let is_own_id = |id: &String| standing.replication_ids.contains(id);
    let closeness = |history: &&History<D>| {
        let holder = history.holder.as_ref();
        let recency = holder.and_then(|holder| membership.recency_of(holder.tenure));
        let stream = holder.and_then(|holder| holder.replication_ids.first());
        let has_last_base = last.as_ref().is_some_and(|last| last.address == history.archive.dir);
        (
            history.closed_for().is_none(),
            recency.is_none() && holder.is_some_and(|holder| is_master(holder, standing, is_promoted)),
            recency,
            // The record of its own history may be damaged.
            holder.is_none() && has_last_base,
            membership.restored_from.as_deref() == Some(history.name()),
            stream.is_some_and(is_own_id),
            holder.is_some_and(|holder| holder.replication_ids.iter().any(is_own_id)),
            has_last_base,
            holder.is_some_and(|holder| holder.databases.contains(&database)),
            history.prominence(),
        )
    };
    Ok(histories.iter().max_by_key(closeness).expect("an address has a history"))
}
