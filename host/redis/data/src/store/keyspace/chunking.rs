//! The setting `nokv-chunk-all-databases`, and the log line that suggests it.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_core::formats::redis::SYSTEM_CHUNKS;

use super::Keyspace;
use crate::fail::{Answer, Fail};
use crate::store::backend::Table;

/// Rewrites of strings up to this length are too cheap to mention.
const CHEAP_BYTES_MAX: usize = 16 << 10;
/// The number of rewrites after which the setting is suggested.
const REWRITES_TO_SUGGEST: u64 = 16;

/// The number of rewrites of large strings. It is counted per process, like the log, because the keyspaces of
/// workers and region leaders last for only one request.
static REWRITES: AtomicU64 = AtomicU64::new(0);

impl Keyspace {
    /// Sets whether the next commands may split strings of space 0.
    #[doc(hidden)]
    pub const fn set_chunks_all_databases(&mut self, is_on: bool) {
        self.chunks_all_databases = is_on;
    }

    /// Returns whether the setting is on unless the user sets it.
    ///
    /// # Errors
    /// A storage operation failed.
    #[doc(hidden)]
    pub fn chunks_by_default(&self) -> Answer<bool> {
        let is_optimized = self.allows_packed && !self.is_shared;
        Ok(is_optimized && self.txn.backend().get(Table::System, SYSTEM_CHUNKS)?.is_some())
    }

    /// Checks that the setting can take effect. A cluster passes, because it switches its format by itself.
    ///
    /// # Errors
    /// The database does not have the optimized format.
    #[doc(hidden)]
    pub fn check_chunking(&self) -> Answer<()> {
        const NOT_OPTIMIZED: Fail = Fail::of(
            "ERR nokv-chunk-all-databases needs the optimized format: start the server once with \
             --nokv-optimized-format yes, which cannot be undone",
        );
        if self.is_shared || self.allows_packed { Ok(()) } else { Err(NOT_OPTIMIZED) }
    }

    /// Records that a string of `bytes` is written whole, although only a part of it or its expiry changes.
    pub(super) fn note_rewrite(&self, space: u8, bytes: usize) {
        if space != 0
            || bytes <= CHEAP_BYTES_MAX
            || REWRITES.fetch_add(1, Ordering::Relaxed) != REWRITES_TO_SUGGEST
        {
            return;
        }
        let advice = if self.chunks_all_databases {
            "nokv-chunk-all-databases takes effect once all nodes and gateways support cluster version 6"
        } else if self.check_chunking().is_ok() {
            "CONFIG SET nokv-chunk-all-databases yes stores them in chunks"
        } else {
            "a restart with --nokv-optimized-format yes --nokv-chunk-all-databases yes stores them in chunks"
        };
        tracing::warn!(bytes, "small changes rewrite large strings of Redis database 0: {advice}");
    }
}
