//! Reads and changes a dense HyperLogLog in its string, without loading the other registers.

use super::{DENSE, DENSE_BYTES, ENCODING_AT, HEADER_BYTES, STALE, STALE_AT, dense_get, dense_set, hash};
use crate::fail::Answer;
use crate::store::keyspace::{Keyspace, Parts};

/// The registers of a group. Four registers fill three bytes, so a group is read and written whole.
const GROUP_REGISTERS: usize = 4;
const GROUP_BYTES: usize = 3;

/// The header of a string that is a dense HyperLogLog.
pub(crate) struct DenseHeader(Vec<u8>);

impl DenseHeader {
    /// Reads the header of a dense HyperLogLog. Returns `None` for any other string.
    pub(crate) fn read(keys: &mut Keyspace, string: &Parts<'_>) -> Answer<Option<Self>> {
        if string.len() != DENSE_BYTES {
            return Ok(None);
        }
        let header = string.read(keys, 0..HEADER_BYTES)?;
        let is_dense = header.starts_with(b"HYLL") && header[ENCODING_AT] == DENSE;
        Ok(is_dense.then_some(Self(header)))
    }

    /// The stored cardinality, if it is up to date.
    pub(crate) fn stored_count(&self) -> Option<u64> {
        super::stored_count(&self.0)
    }

    /// Adds an element, and returns whether that changes the string. The caller saves it.
    pub(crate) fn add(
        &mut self,
        keys: &mut Keyspace,
        string: &mut Parts<'_>,
        element: &[u8],
    ) -> Answer<bool> {
        let (register, value) = hash::register_and_rank(element);
        let at = HEADER_BYTES + register / GROUP_REGISTERS * GROUP_BYTES;
        let mut group = string.read(keys, at..at + GROUP_BYTES)?;
        if value <= dense_get(&group, register % GROUP_REGISTERS) {
            return Ok(false);
        }

        dense_set(&mut group, register % GROUP_REGISTERS, value);
        string.write(keys, at, &group)?;
        if self.stored_count().is_some() {
            self.0[STALE_AT] |= STALE;
            string.write(keys, 0, &self.0)?;
        }
        Ok(true)
    }
}
