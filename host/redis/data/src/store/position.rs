//! The stored replication position of a standalone server. It claims that the data is exactly that of a
//! replication stream at an offset, so any other writer of the data deletes it first.

use std::sync::Arc;

use nokv_core::formats::redis::{
    SPACES, SYSTEM_LOCAL_WRITES, SYSTEM_MASTER, SYSTEM_UNCONFIRMED, split_expiry_key,
};
use nokv_core::{Error, Result};

use super::backend::{Backend, CommitError, Table};
use super::txn::Txn;
use crate::fail::Answer;

/// Returns whether a replica's own clients have changed its data.
pub fn has_local_writes(backend: &dyn Backend) -> Result<bool> {
    Ok(backend.get(Table::System, SYSTEM_LOCAL_WRITES)?.is_some())
}

/// Why the data may lack writes that a replica has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unconfirmed {
    /// A repair has left entries out.
    Repaired = 0,
    /// It comes from a backup.
    Restored = 1,
}

/// Returns why replicas must not get this data yet.
pub fn unconfirmed(backend: &dyn Backend) -> Result<Option<Unconfirmed>> {
    Ok(backend.get(Table::System, SYSTEM_UNCONFIRMED)?.map(|row| match row.value[..] {
        [1] => Unconfirmed::Restored,
        _ => Unconfirmed::Repaired,
    }))
}

/// Stores that reason, or its end, in a commit of its own.
pub fn set_unconfirmed(backend: &Arc<dyn Backend>, why: Option<Unconfirmed>) -> Result<()> {
    let mut txn = Txn::new(backend.clone());
    txn.note_command(false);
    match why {
        Some(why) => txn.set(Table::System, SYSTEM_UNCONFIRMED, vec![why as u8]),
        None => txn.delete(Table::System, SYSTEM_UNCONFIRMED),
    }
    commit(txn)
}

/// Stores an encoded position in a commit of its own.
pub fn store(backend: &Arc<dyn Backend>, position: Vec<u8>) -> Result<()> {
    let mut txn = Txn::new(backend.clone());
    // As a command without `denyoom`, it may use the reserve of a full disk.
    txn.note_command(false);
    txn.set(Table::System, SYSTEM_MASTER, position);
    commit(txn)
}

/// Deletes the position in a commit of its own. A crash that undoes this also undoes all later writes.
pub fn forget(backend: &Arc<dyn Backend>) -> Result<()> {
    if backend.get(Table::System, SYSTEM_MASTER)?.is_none() && !has_local_writes(&**backend)? {
        return Ok(());
    }
    let mut txn = Txn::new(backend.clone());
    txn.delete(Table::System, SYSTEM_MASTER);
    txn.delete(Table::System, SYSTEM_LOCAL_WRITES);
    commit(txn)
}

fn commit(mut txn: Txn) -> Result<()> {
    match txn.commit() {
        Ok(_) => Ok(()),
        Err(CommitError::Conflict) => Err(Error::Conflict),
        Err(CommitError::Store(error)) => Err(error),
    }
}

/// Deletes the position if a program that does not know it may have changed the data.
pub(super) fn forget_if_in_doubt(backend: &Arc<dyn Backend>) -> Answer<()> {
    let Some(counters) = backend.counter_store() else { return Ok(()) };
    if backend.get(Table::System, SYSTEM_MASTER)?.is_none() {
        return Ok(());
    }
    if counters.accounts_for_all_writes()? && !may_have_lost_expired_keys(&**backend)? {
        return Ok(());
    }
    match forget(backend) {
        // Such a database cannot apply a stream either.
        Err(Error::ReadOnly(_)) => Ok(()),
        forgotten => Ok(forgotten?),
    }
}

/// Returns whether expired keys may have vanished: another program's compaction drops them without a write.
/// That matters because the master may have extended their life.
fn may_have_lost_expired_keys(backend: &dyn Backend) -> Answer<bool> {
    for space in 0..SPACES as u8 {
        let mut expiries = backend.scan_keys(Table::Expiries, &[space], Some(&[space + 1]))?;
        if expiries.advance()? && split_expiry_key(expiries.key())?.0 <= backend.expiry_cut_ms() {
            return Ok(true);
        }
    }
    Ok(false)
}
