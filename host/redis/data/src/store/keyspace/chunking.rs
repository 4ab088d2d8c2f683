//! The setting `nokv-chunk-all-databases`, and the log line that suggests it.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::formats::redis::packed::is_allowed_by;
use nokv_core::formats::redis::{SYSTEM_CHUNKS, SYSTEM_SPACES};

use super::Keyspace;
use crate::fail::Answer;
use crate::store::backend::{CommitError, Table};

/// Rewrites of strings up to this length are too cheap to mention.
const CHEAP_BYTES_MAX: usize = 16 << 10;
/// The number of rewrites after which the setting is suggested.
const REWRITES_TO_SUGGEST: u64 = 16;

/// The number of rewrites of large strings. It is counted per process, like the log, because the keyspaces of
/// workers and region leaders last for only one request.
static REWRITES: AtomicU64 = AtomicU64::new(0);

impl Keyspace {
    /// Sets whether the next commands may split strings of space 0.
    pub const fn set_chunks_all_databases(&mut self, is_on: bool) {
        self.command.chunks_all_databases = is_on;
    }

    /// Returns whether the setting is on unless the user sets it.
    ///
    /// # Errors
    /// A storage operation failed.
    pub fn chunks_by_default(&self) -> Answer<bool> {
        Ok(!self.is_shared && self.txn.backend().get(Table::System, SYSTEM_CHUNKS)?.is_some())
    }

    /// Records that this new database splits the large strings of space 0 by default. Call it outside a
    /// transaction.
    ///
    /// # Errors
    /// The commit failed.
    pub fn format_new(&mut self) -> Answer<()> {
        if self.is_shared {
            return Ok(());
        }
        // A database that has been written keeps its default, even while it is empty.
        let spaces = self.txn.backend().get(Table::System, SYSTEM_SPACES)?;
        if spaces.is_some_and(|row| is_allowed_by(&row.value)) {
            return Ok(());
        }

        self.txn.begin();
        self.txn.set(Table::System, SYSTEM_CHUNKS, Vec::new());
        let committed = self.txn.commit();
        self.txn.begin();
        match committed {
            Ok(_) => Ok(()),
            Err(CommitError::Store(error)) => Err(error.into()),
            Err(CommitError::Conflict) => Err(nokv_core::Error::Conflict.into()),
        }
    }

    /// Records that a string of `bytes` is written whole, although only a part of it or its expiry changes.
    pub(super) fn note_rewrite(&self, space: u8, bytes: usize) {
        if space != 0
            || self.command.chunks_all_databases
            || bytes <= CHEAP_BYTES_MAX
            || REWRITES.fetch_add(1, Ordering::Relaxed) != REWRITES_TO_SUGGEST
        {
            return;
        }
        tracing::warn!(
            bytes,
            "small changes rewrite large strings of Redis database 0: CONFIG SET nokv-chunk-all-databases yes \
             stores them in chunks"
        );
    }
}
