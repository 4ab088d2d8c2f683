//! Maps threads to counter shards.

use crate::sync::thread_number;

/// Counters are sharded because shared ones would be the engine's most contended cache lines.
pub(super) const SHARDS: usize = if cfg!(feature = "std") { 16 } else { 1 };

/// Which shard the calling thread counts in.
#[inline]
#[cfg_attr(not(feature = "std"), expect(clippy::modulo_one, reason = "without threads there is one shard"))]
pub(crate) fn shard_of_thread() -> usize {
    thread_number() % SHARDS
}
