//! The insertion order of a hash or set that is too large to pack, but within Redis's limits for a listpack.
//!
//! ```text
//! redis.scores    space u8, collection u64      (CRC-32C of a field or member, u32)*, oldest first
//! ```
//! The row is only a hint: elements that it lacks come first, and entries without an element are ignored.
//! Releases that do not know it can therefore read and change the collection. Two names with one checksum
//! come out side by side.

use alloc::vec::Vec;

/// The entry for a field or member.
pub fn tag_of(name: &[u8]) -> u32 {
    crate::crc::crc32c(name)
}

/// The entries of a row.
pub fn decode(value: &[u8]) -> Vec<u32> {
    value.as_chunks().0.iter().map(|tag| u32::from_le_bytes(*tag)).collect()
}

/// The value of a row.
pub fn encode(tags: &[u32]) -> Vec<u8> {
    tags.iter().flat_map(|tag| tag.to_le_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_holds_the_checksums_of_its_names() {
        let row = [0x83, 0x92, 0x06, 0xe3, 0, 0, 0, 0];
        assert_eq!(encode(&[tag_of(b"123456789"), tag_of(b"")]), row);
        assert_eq!(decode(&row[..7]), [0xe306_9283]);
    }
}
