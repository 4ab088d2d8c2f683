//! The size limits that follow from the RAM and storage arguments of `Store::open`.

use alloc::format;

use nokv_formats::key::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::error::{Error, ErrorKind, Result};

const RAM_BYTES_MIN: u64 = 16 << 10;

/// The validated RAM and storage limits of a store.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The RAM limit.
    pub heap_bytes: usize,
    /// The part of it from which the limits of keys, values and batches follow.
    pub ram_bytes: usize,
    /// The storage limit.
    pub storage_bytes: u64,
}

impl Limits {
    /// Validates the limits of a raw store, or of one on files.
    pub fn new(heap_bytes: usize, storage_bytes: u64, is_raw: bool) -> Result<Self> {
        let storage_kib_min = if is_raw { 32 } else { 128 };
        if storage_bytes < storage_kib_min << 10 {
            return Err(Error::InvalidArgument(format!(
                "a store needs at least {storage_kib_min} KiB of storage"
            )));
        }
        let needed = Self::heap_bytes_min(storage_bytes);
        if (heap_bytes as u64) < needed {
            let text = format!("a store of {storage_bytes} bytes needs at least {needed} bytes of RAM");
            return Err(Error::InvalidArgument(text));
        }
        // A batch must be small beside the storage, which keeps space for it.
        let ram_bytes = (heap_bytes as u64).min(storage_bytes / 8).min(VALUE_BYTES_MAX as u64) as usize;
        Ok(Self { heap_bytes, ram_bytes, storage_bytes })
    }

    /// The smallest RAM limit for so much storage.
    pub fn heap_bytes_min(storage_bytes: u64) -> u64 {
        RAM_BYTES_MIN.max(12 * storage_bytes.isqrt())
    }

    /// The longest key.
    pub fn key_bytes(&self) -> usize {
        (self.ram_bytes / 128).min(KEY_BYTES_MAX)
    }

    /// The longest value.
    pub const fn value_bytes(&self) -> usize {
        self.ram_bytes / 16
    }

    /// The largest batch.
    pub const fn batch_bytes(&self) -> usize {
        self.ram_bytes / 4
    }

    /// Checks the lengths of a key and a value.
    pub fn check_entry(&self, key_bytes: usize, value_bytes: usize) -> Result<()> {
        for (what, bytes, limit) in
            [("key", key_bytes, self.key_bytes()), ("value", value_bytes, self.value_bytes())]
        {
            if bytes > limit {
                let message = format!("the {what} of {bytes} bytes is above the limit of {limit}");
                return Err(Error::Other { kind: ErrorKind::TooLarge, message });
            }
        }
        Ok(())
    }
}
