//! The Redis users of a restore. They are written and announced before any data, so that a running gateway
//! never serves that data without the restored passwords.
//!
//! A user that the target cluster already has keeps its definition there, because the one in the backup may
//! have a revoked password. The only exception: a default user without a password is replaced by one with a
//! password.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::space::front::SYSTEM;
use nokv_client::{BlockingNet, Bytes, Client, Mutation, Txn, Value, put};
use nokv_redis_cluster::internal::SharedRow;

/// Returns which row of the gateways' shared state `key` is, or `None` if it is not one.
pub(crate) fn shared_row(key: &[u8]) -> Option<SharedRow<'_>> {
    SharedRow::of(SYSTEM.strip(key)?)
}

/// Returns whether [`Users`] restores this row.
pub(crate) fn is_restored_first(key: &[u8]) -> bool {
    matches!(shared_row(key), Some(SharedRow::User(_) | SharedRow::Adopted | SharedRow::Guard))
}

fn is_function(key: &[u8]) -> bool {
    SYSTEM.strip(key).is_some_and(|name| name.starts_with(nokv_core::formats::redis::SYSTEM_FUNCTION))
}

/// The write that makes gateways load the shared state again, once its commit timestamp is announced.
pub(crate) fn guard() -> nokv_client::Result<Mutation> {
    Ok(put(SYSTEM.key(SharedRow::GUARD)?, ""))
}

/// The rows of the users at the point that is restored. Every gateway holds them in memory too.
#[derive(Default)]
pub(crate) struct Users {
    rows: BTreeMap<Bytes, Bytes>,
    /// The names of the users that the target has.
    kept: BTreeSet<Vec<u8>>,
    /// Whether the backup has shared state. If not, a restore must add no row of its own.
    pub(crate) is_shared: bool,
    has_functions: bool,
}

impl Users {
    /// Takes note of a row of the backup, or of a later change.
    pub(crate) fn note(&mut self, key: &Bytes, value: &Value) {
        self.is_shared |= shared_row(key).is_some();
        self.has_functions |= is_function(key);
        if !is_restored_first(key) {
            return;
        }
        if value.deleted {
            self.rows.remove(key);
        } else {
            self.rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&value.value));
        }
    }

    /// Returns whether `key` is a function library of the target that the restore must delete. The backup's
    /// libraries replace those of the target, whose functions could have the same names.
    pub(crate) fn replaces(&self, key: &[u8]) -> bool {
        self.has_functions && is_function(key)
    }

    /// Takes note of a row of the target. Returns whether it is shared state or a script, which do not count
    /// as data.
    pub(crate) fn keep(&mut self, key: &[u8]) -> bool {
        let row = shared_row(key);
        if let Some(SharedRow::User(name)) = row {
            self.kept.insert(name.to_vec());
        }
        row.is_some() || SYSTEM.strip(key).is_some_and(SharedRow::is_script)
    }

    /// Forgets the rows of the target, before they are noted again.
    pub(crate) fn forget_target(&mut self) {
        self.kept.clear();
    }

    /// Adds the rows to the transaction that starts the restore.
    pub(crate) fn write<N: BlockingNet>(
        mut self,
        client: &Client<N>,
        txn: &mut Txn<N>,
    ) -> nokv_client::Result<()> {
        if !self.is_shared {
            return Ok(());
        }

        let default = SYSTEM.key(SharedRow::DEFAULT_USER)?;
        if self.rows.get(&default).is_some_and(|restored| !SharedRow::is_open(restored))
            && client.wait(txn.get(default))?.is_none_or(|own| SharedRow::is_open(&own.value))
        {
            self.kept.remove(&b"default"[..]);
        }

        let mut has_default = false;
        let mut skipped = BTreeSet::new();
        for (key, value) in self.rows {
            match shared_row(&key) {
                Some(SharedRow::User(name)) if self.kept.contains(name) => {
                    skipped.insert(String::from_utf8_lossy(name).into_owned());
                    continue;
                }
                Some(SharedRow::User(name)) => has_default |= name == b"default",
                _ => {}
            }
            txn.put(key, value);
        }

        if !skipped.is_empty() {
            tracing::warn!(users = ?skipped, "the cluster has these users already, so they are not restored");
        }
        if has_default {
            // Clients that are connected already have given no password.
            txn.put(SYSTEM.key(SharedRow::DEFAULT_CREATED)?, txn.start().to_be_bytes().to_vec().into());
        }

        // This also conflicts with a concurrent change of a user.
        txn.write(guard()?);
        Ok(())
    }
}
