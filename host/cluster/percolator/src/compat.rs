//! Deprecated aliases of renamed public items.

use crate::{Lock, Reader, Refusal, Rows, blocks_read, commit_primary};

/// Former name of [`commit_primary`].
///
/// # Errors
/// See [`commit_primary`].
#[deprecated(note = "renamed to `commit_primary`")]
pub fn commit_first<R: Rows>(
    rows: &mut R,
    start: u64,
    primary: &[u8],
    keys: &[&[u8]],
    least: u64,
) -> Result<u64, Refusal<R::Error>> {
    commit_primary(rows, start, primary, keys, least)
}

/// Former name of [`blocks_read`].
#[deprecated(note = "renamed to `blocks_read`")]
pub fn is_in_the_way(lock: &Lock, reader: &Reader<'_>) -> bool {
    blocks_read(lock, reader)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `FinalStatus`")]
pub use crate::types::FinalStatus as Outcome;
