//! Pointer of an entry into the value log.
//!
//! ```text
//! value_ptr := bucket u16, zero u16, segment u32, offset u64, value_len u32      20 bytes
//! offset    := bit 63 clear: position
//!              bit 63 set:   stored_len in bits 33 to 62, position in bits 0 to 32      a compressed value
//! ```
//! `position` is that of the record's first byte in the segment file. The two lengths give the sizes of the
//! value and of its record without a read. The record repeats key and version, so that a pointer to a wrong
//! place is noticed.

use alloc::vec::Vec;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::bytes::Malformed;
use crate::key::VALUE_BYTES_MAX;

/// Stored size of a pointer.
pub const VALUE_PTR_BYTES: usize = 20;

const COMPRESSED: u64 = 1 << 63;
const POSITION_BITS: u32 = 33;
/// The record of a compressed value starts below this position.
pub const COMPRESSED_POSITION_END: u64 = 1 << POSITION_BITS;

// A compressed value is shorter than the longest value.
const _: () = assert!(VALUE_BYTES_MAX as u64 <= COMPRESSED >> POSITION_BITS);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Stored {
    bucket: U16,
    zero: U16,
    segment: U32,
    offset: U64,
    value_len: U32,
}

const _: () = assert!(size_of::<Stored>() == VALUE_PTR_BYTES);

/// The location of a value in the value log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ValuePtr {
    /// Bucket of the value log.
    pub bucket: u16,
    /// Segment number within the bucket.
    pub segment: u32,
    /// Offset of the record in the segment file, in bytes. For a compressed value it also encodes
    /// [`ValuePtr::stored_len`]: use [`ValuePtr::position`].
    pub offset: u64,
    /// Length of the value, in bytes.
    pub value_len: u32,
}

impl ValuePtr {
    /// Whether the record holds the value in compressed form.
    #[inline]
    pub const fn is_compressed(&self) -> bool {
        self.offset & COMPRESSED != 0
    }

    /// Offset of the record in the segment file, in bytes.
    #[inline]
    pub const fn position(&self) -> u64 {
        if self.is_compressed() { self.offset % COMPRESSED_POSITION_END } else { self.offset }
    }

    /// The bytes that the value takes in its record.
    #[inline]
    pub const fn stored_len(&self) -> u32 {
        if self.is_compressed() {
            ((self.offset - COMPRESSED) >> POSITION_BITS) as u32
        } else {
            self.value_len
        }
    }

    /// This pointer for a record that holds the value compressed to `stored_len` bytes.
    #[must_use]
    pub const fn compressed_to(self, stored_len: u32) -> Self {
        assert!(self.offset < COMPRESSED_POSITION_END && (stored_len as usize) < VALUE_BYTES_MAX);
        Self { offset: COMPRESSED | (stored_len as u64) << POSITION_BITS | self.offset, ..self }
    }

    /// The stored form.
    pub fn to_bytes(&self) -> [u8; VALUE_PTR_BYTES] {
        let stored = Stored {
            bucket: self.bucket.into(),
            zero: 0.into(),
            segment: self.segment.into(),
            offset: self.offset.into(),
            value_len: self.value_len.into(),
        };
        zerocopy::transmute!(stored)
    }

    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    /// Reads the stored form; `bytes` must be exactly that long.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let stored =
            Stored::ref_from_bytes(bytes).map_err(|_| Malformed::new(0, "value pointer of 20 bytes"))?;
        if stored.zero.get() != 0 {
            return Err(Malformed::new(2, "zero in a value pointer"));
        }
        if stored.value_len.get() as usize > VALUE_BYTES_MAX {
            return Err(Malformed::new(16, "value length of at most 1 GiB"));
        }
        Ok(Self {
            bucket: stored.bucket.get(),
            segment: stored.segment.get(),
            offset: stored.offset.get(),
            value_len: stored.value_len.get(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(bucket: u16, segment: u32, offset: u64, value_len in 0u32..=1 << 30) {
            let ptr = ValuePtr { bucket, segment, offset, value_len };
            prop_assert_eq!(ValuePtr::decode(&ptr.to_bytes()), Ok(ptr));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            if let Ok(ptr) = ValuePtr::decode(&bytes) {
                prop_assert_eq!(&ptr.to_bytes()[..], &bytes[..]);
            }
        }
    }
}
