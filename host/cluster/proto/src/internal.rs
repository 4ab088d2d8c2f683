//! Items for NoKV's own packages. They may change in any release.

use bytes::{Bytes, BytesMut};

const CHUNK_BYTES: usize = 2048;
/// Longer byte strings get an allocation of their own.
const SHORT_BYTES_MAX: usize = 256;

/// Copies short byte strings into shared chunks. A separate [`Bytes`] allocates once for the copy and once
/// for its first clone. Any string keeps its whole chunk alive, so use this only for short-lived ones.
#[derive(Debug, Default)]
pub struct Arena(BytesMut);

impl Arena {
    /// Returns a copy of `bytes`.
    pub fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.is_empty() || bytes.len() > SHORT_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        if self.0.capacity() < bytes.len() {
            self.0.reserve(CHUNK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }

    /// Like `clone`, but copies a short string, so that the original can still become a `Vec` without a copy.
    pub fn duplicate(&mut self, bytes: &Bytes) -> Bytes {
        if bytes.len() > SHORT_BYTES_MAX { bytes.clone() } else { self.copy(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_keep_their_bytes_across_chunks_and_short_ones_are_adjacent() {
        let mut arena = Arena::default();
        let originals: Vec<_> = (0..2 * SHORT_BYTES_MAX).map(|len| vec![len as u8; len]).collect();
        let copies: Vec<_> = originals.iter().map(|bytes| arena.copy(bytes)).collect();
        assert_eq!(copies, originals);
        assert_eq!(copies[1].as_ptr_range().end, copies[2].as_ptr());
    }
}
