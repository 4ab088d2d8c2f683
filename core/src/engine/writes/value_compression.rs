//! Decides which values the value log stores compressed.
//!
//! A database of format 1 is migrated when it stores its first compressed value:
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. `CURRENT` has the new format number, durably | a database of format 2 without such a value |
//! | b. the value is appended | an unreferenced record, as for any value |

use alloc::vec::Vec;

use nokv_formats::versions::CURRENT_COMPRESSED_VALUES;

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::table::compress::{Backoff, Compression};
use crate::vfs::Vfs;
use crate::vlog;

pub(in crate::engine) struct ValueCompression {
    /// Whether step a is done.
    has_format: AtomicBool,
    /// The state that skips compression after failed attempts. A leaf lock. Concurrent writers may overwrite
    /// each other's updates.
    backoff: Mutex<Backoff>,
}

impl ValueCompression {
    /// `format` is the number in `CURRENT`.
    pub(in crate::engine) fn new(format: u16) -> Self {
        Self {
            has_format: AtomicBool::new(format >= CURRENT_COMPRESSED_VALUES),
            backoff: Mutex::new(Backoff::default()),
        }
    }

    pub(in crate::engine) fn compress(&self, codec: Compression, value: &[u8]) -> Option<Vec<u8>> {
        if codec == Compression::None {
            return None;
        }
        #[cfg(feature = "std")]
        if let Some(compressed) = super::compressed_ahead::take(codec, value) {
            return Some(compressed);
        }
        let mut backoff = *self.backoff.lock();
        let mut compressed = None;
        backoff.try_next(|| {
            compressed = vlog::compress(codec, value);
            compressed.is_some()
        });
        *self.backoff.lock() = backoff;
        compressed
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns the compressed form of `value`, if that is to be stored.
    pub(in crate::engine) fn compress_value(
        &self,
        codec: Compression,
        value: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let state = &self.value_compression;
        let compressed = state.compress(codec, value);
        if compressed.is_some() && !state.has_format.load(Ordering::Acquire) {
            // A checkpoint holds this lock for long, and must not delay writes.
            let Some(mut install) = self.install.try_lock() else { return Ok(None) };
            self.health.check_writable()?;
            // ORDER: before any compressed value is appended.
            install.manifest.require_format(CURRENT_COMPRESSED_VALUES).inspect_err(|error| {
                if install.manifest.dead().is_some() {
                    self.health.poison(error);
                }
            })?;
            state.has_format.store(true, Ordering::Release);
        }
        Ok(compressed)
    }
}
