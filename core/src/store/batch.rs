//! Sets and deletes that a [`Store`](super::Store) applies atomically.

use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::{CfId, KeyRef, Kind, NEVER, Version};

use crate::error::{Error, Result};
use crate::raw_store::Limits;

/// The overhead charged for each operation of a batch: its slot in a list, and what an allocator adds.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 16;

/// Sets and deletes for [`Store::batch`](super::Store::batch). The last operation on a key decides.
#[derive(Debug, Clone, Default)]
pub struct Batch {
    /// The operations as the log holds them.
    pub(super) encoded: Vec<u8>,
    count: usize,
    /// The length of the longest key. The store checks both lengths before it decodes anything.
    key_bytes_max: usize,
    /// The length of the longest value.
    value_bytes_max: usize,
}

impl Batch {
    /// An empty batch.
    pub const fn new() -> Self {
        Self { encoded: Vec::new(), count: 0, key_bytes_max: 0, value_bytes_max: 0 }
    }

    /// Sets `key` to `value`.
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> &mut Self {
        self.push(Kind::Put, key, value)
    }

    /// Deletes `key`.
    pub fn delete(&mut self, key: &[u8]) -> &mut Self {
        self.push(Kind::Delete, key, &[])
    }

    /// The number of operations.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// True without operations.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn push(&mut self, kind: Kind, key: &[u8], value: &[u8]) -> &mut Self {
        self.key_bytes_max = self.key_bytes_max.max(key.len());
        self.value_bytes_max = self.value_bytes_max.max(value.len());
        let key = KeyRef::new(CfId::DEFAULT, key);
        let op = Op { kind, key, version: Version::MAX, meta: 0, expires_at: NEVER, value };
        self.encoded.reserve(op.encoded_len_max());
        op.encode(&mut self.encoded);
        self.count += 1;
        self
    }

    /// The operations of a batch that is within the limits; those always decode.
    #[cfg(target_has_atomic = "ptr")]
    pub(super) fn ops(&self) -> impl Iterator<Item = Op<'_>> {
        nokv_formats::batch::Ops::new(&self.encoded).map_while(core::result::Result::ok)
    }

    /// Checks the batch against `limits`, and gives an upper bound of the memory that its entries take.
    pub(super) fn check(&self, limits: &Limits) -> Result<usize> {
        limits.check_entry(self.key_bytes_max, self.value_bytes_max)?;
        let count = self.len() as u64;
        let limit = limits.batch_bytes() as u64;
        let bytes = self.encoded.len() as u64 + count * ENTRY_OVERHEAD_BYTES as u64;
        if bytes > limit { Err(Error::BatchTooLarge { bytes, count, limit }) } else { Ok(bytes as usize) }
    }
}
