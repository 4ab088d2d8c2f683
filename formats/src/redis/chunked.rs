//! A large string that is stored in chunks.
//!
//! ```text
//! value of the key := head     flags = 16, count = 1, bytes = length of the string,
//!                              longest = a lower bound on the number of stored chunks
//! part := index u32            value: up to 2048 bytes of the string, from index * 2048 on
//! ```
//! Bytes that no chunk holds are zero. No chunk is deleted before its string, so a string with fewer chunks than
//! its head says is corrupt. Release 0.9.0 leaves that bound as it is, and begins with 0. The entry's type byte is that of a Bloom filter, so that expiry,
//! backups and clusters treat the chunks as a collection's rows.

use alloc::vec::Vec;

use super::Kind;
use super::value::StoredValue;
use crate::bytes::Malformed;

/// The longest string of Redis.
const STRING_BYTES_MAX: u64 = 512 << 20;

/// Bytes of a full chunk. It stays below the default threshold of the value log.
pub const CHUNK_BYTES: usize = 2048;
/// The type byte of the entry.
pub const KIND: Kind = Kind::Bloom;

/// The type that clients see, given a key's entry. A head that does not decode has the type of its entry.
pub fn type_of(kind: u8, value: &[u8]) -> Option<Kind> {
    StoredValue::decode(kind, value).map(|value| value.kind()).ok().or(Kind::from_byte(kind))
}

/// The part of the chunk that holds the byte at `offset`.
pub const fn part_at(offset: usize) -> [u8; 4] {
    ((offset / CHUNK_BYTES) as u32).to_be_bytes()
}

/// The offset of a chunk's first byte. `None` if the part is malformed.
pub fn offset_of(part: &[u8]) -> Option<usize> {
    let index = u32::from_be_bytes(part.try_into().ok()?);
    usize::try_from(index).ok()?.checked_mul(CHUNK_BYTES)
}

/// Validates the stored length of a string.
///
/// # Errors
/// [`Malformed`] if it is missing or too large.
pub fn checked_len(len: Option<u64>) -> Result<usize, Malformed> {
    let len = len.filter(|len| *len <= STRING_BYTES_MAX).and_then(|len| usize::try_from(len).ok());
    len.ok_or(Malformed::new(0, "length of a chunked string"))
}

/// Fails if a string has fewer chunks than the `stored` of its head.
///
/// # Errors
/// [`Malformed`] if `found` is below `stored`.
pub const fn require_chunks(found: u32, stored: u32) -> Result<(), Malformed> {
    if found < stored { Err(Malformed::new(0, "every chunk that its head counts")) } else { Ok(()) }
}

/// Joins the chunks of a [`ChunkedString`](StoredValue::ChunkedString).
#[derive(Debug)]
pub struct Joiner {
    string: Vec<u8>,
    found: u32,
    stored: u32,
}

impl Joiner {
    /// Begins with zeros.
    ///
    /// # Errors
    /// [`Malformed`] if the length is missing or too large.
    pub fn new(len: Option<u64>, stored: u32) -> Result<Self, Malformed> {
        Ok(Self { string: alloc::vec![0; checked_len(len)?], found: 0, stored })
    }

    /// Copies a chunk to its position in the string.
    ///
    /// # Errors
    /// [`Malformed`] if the part is malformed, or the chunk ends after the string.
    pub fn add(&mut self, part: &[u8], chunk: &[u8]) -> Result<(), Malformed> {
        let range = offset_of(part).and_then(|at| Some(at..at.checked_add(chunk.len())?));
        let range = range.ok_or(Malformed::new(0, "index of a chunk"))?;
        self.string
            .get_mut(range)
            .ok_or(Malformed::new(0, "chunk within its string"))?
            .copy_from_slice(chunk);
        self.found = self.found.saturating_add(1);
        Ok(())
    }

    /// Returns the string.
    ///
    /// # Errors
    /// [`Malformed`] if a chunk is missing.
    pub fn finish(self) -> Result<Vec<u8>, Malformed> {
        require_chunks(self.found, self.stored).map(|()| self.string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::value::OwnedRows;

    #[test]
    fn joining_rejects_invalid_lengths_and_chunks() {
        assert!(Joiner::new(None, 0).is_err() && Joiner::new(Some(STRING_BYTES_MAX + 1), 0).is_err());
        let mut string = Joiner::new(Some(2050), 1).expect("a length");
        assert!(string.add(&part_at(2048), b"abc").is_err());
        assert!(string.add(&[1], b"a").is_err());
        string.add(&part_at(2048), b"ab").expect("a chunk");
        assert!(string.finish().expect("a string").ends_with(b"\0ab"));
    }

    #[test]
    fn joining_rejects_fewer_chunks_than_the_head_counts() {
        let join = |stored| {
            let mut string = Joiner::new(Some(5000), stored)?;
            string.add(&part_at(0), b"a")?;
            string.finish()
        };
        assert_eq!([0, 1, 2].map(|stored| join(stored).is_ok()), [true, true, false]);
    }

    #[test]
    fn a_chunked_string_matches_the_golden_bytes() {
        let golden: &[&[u8]] = &[
            &[3, 16, 0, 0],            // form, flags, zero
            &[0, 0, 0, 0],             // longest
            &[7, 0, 0, 0, 0, 0, 0, 0], // collection
            &[1, 0, 0, 0, 0, 0, 0, 0], // count
            &[0, 0, 1, 0, 0, 0, 0, 0], // length
        ];
        let value = golden.concat();
        let rows = OwnedRows { collection: 7, weight: 65_568 };
        let string = StoredValue::ChunkedString { rows, len: Some(65_536), stored: 0 };
        assert_eq!(StoredValue::decode(6, &value), Ok(string));
        assert_eq!(
            (StoredValue::collection(0, &value), StoredValue::collection(6, &value[1..])),
            (None, None)
        );
        assert_eq!(
            (part_at(4097), offset_of(&[0, 0, 0, 2]), offset_of(&[2])),
            ([0, 0, 0, 2], Some(4096), None)
        );
    }
}
